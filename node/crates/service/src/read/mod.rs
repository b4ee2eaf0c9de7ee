//! Reads streams for queries.
//!
//! `pin` fixes the offset range that a query reads in each partition. If the local replica is
//! missing or lags, `remote` chooses another replica and [`fragment`] sends it a plan fragment.

pub(crate) mod cut;
pub mod ends;
pub mod fragment;
pub mod pin;
pub mod remote;
pub(crate) mod together;

use std::time::Duration;

use alluvium_query::host::HostError;
use alluvium_runtime::error::{RETRY_AFTER, ReadError};
use alluvium_runtime::ingest::streams::ServedStream;

/// The maximum number of retries of a read whose partitions are moving between nodes. A move
/// completes within a second.
pub const MOVED_TRIES_MAX: u32 = 50;

/// The delay between those retries.
pub const MOVED_WAIT: Duration = Duration::from_millis(50);

pub(crate) fn read_error(served: &ServedStream, error: &ReadError) -> HostError {
    named_read_error(&served.stream.definition.name, error)
}

fn named_read_error(stream: &str, error: &ReadError) -> HostError {
    let reason = format!("stream \"{stream}\": {error}");
    match error {
        ReadError::NoOwner { .. } | ReadError::NotServed { .. } | ReadError::Moved { .. } => {
            HostError::Unavailable { reason }
        }
        ReadError::Busy { .. } => HostError::Busy { reason, retry_after: RETRY_AFTER },
    }
}
