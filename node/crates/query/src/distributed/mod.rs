//! Distributed execution on `datafusion-distributed`.
//!
//! The *coordinator*, the node that received a statement, authorizes it and fixes the offset range
//! of each partition. It then reads the events in one of two ways:
//!
//! - A statement with few remote events runs on the coordinator. It *pulls* those events: a replica
//!   executes a *fragment*, which is a scan with a filter and a limit (`pull`).
//! - Any other is cut into *stages* (`stages`), each of which runs as one *task* on each of the
//!   statement's nodes (`routing`, `worker`). Tasks exchange rows through `channel`, unless the
//!   partitioning of their streams makes that unnecessary (`colocation`).
//!
//! Invariant: routing affects speed but never the result. A scan names offsets instead of files,
//! and pulls those that its node cannot read (`scan`).
//!
//! Invariant: an operator goes to another node only if it means the same there (`codec`), and only
//! to a node of the same version ([`compatibility_key`]).

pub mod batches;
mod channel;
pub(crate) mod codec;
mod colocation;
mod coordinator;
mod local;
mod memory;
mod metrics;
pub(crate) mod pull;
pub(crate) mod request;
pub(crate) mod routing;
pub(crate) mod scan;
pub(crate) mod snapshot_scan;
pub(crate) mod stages;
pub(crate) mod worker;

use std::sync::{Arc, LazyLock};

use alluvium_core::codec::{Reader, Writer};
use alluvium_sql::error::SqlError;
use arrow::array::{ArrayRef, Int64Array, StringViewArray};
use datafusion::common::hash_utils::create_hashes;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::repartition::REPARTITION_RANDOM_STATE;

pub(crate) use self::batches::encoded;
pub(crate) use self::metrics::ADDED_OPERATOR;
pub use self::pull::FragmentInput;

type Plan = Arc<dyn ExecutionPlan>;

/// The version of the messages between nodes. Increment it whenever their encoding, the set of
/// functions or the state of an aggregate changes.
const VERSION: u8 = 7;

/// The hash of a fixed row. DataFusion does not guarantee the same hashes on all CPUs.
static FINGERPRINT: LazyLock<u64> = LazyLock::new(|| {
    let text = StringViewArray::from(vec!["longer than a view holds by itself"]);
    let row: [ArrayRef; 2] = [Arc::new(Int64Array::from(vec![1])), Arc::new(text)];
    let mut hash = [0];
    create_hashes(&row, REPARTITION_RANDOM_STATE.random_state(), &mut hash)
        .expect("integers and strings are hashable");
    hash[0]
});

/// Returns the compatibility key that two nodes must share to exchange plans. It covers the
/// encoding, the functions and aggregate states, and the hash that assigns keys to tasks.
pub fn compatibility_key() -> String {
    let (ours, engine) = (env!("CARGO_PKG_VERSION"), datafusion::DATAFUSION_VERSION);
    format!("{VERSION}/{ours}/{engine}/{:x}", *FINGERPRINT)
}

/// Begins a message to another node.
fn begin_message() -> Writer {
    let mut to = Writer::new();
    to.text(&compatibility_key());
    to
}

/// Opens a message from another node, which must have the same [`compatibility_key`].
fn open_message(bytes: &[u8]) -> Result<Reader<'_>, SqlError> {
    let mut from = Reader::new(bytes);
    if from.text()? != compatibility_key() {
        let reason = "this node runs a different version than the node that sent the plan";
        return Err(SqlError::unavailable(reason));
    }
    Ok(from)
}
