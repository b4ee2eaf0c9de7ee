//! Appends from clients that route to owners themselves.
//!
//! Such an append is accepted only if this node owns every partition of the batch. Otherwise the
//! error names the owner. Ownership may change right after the check; the batch is then forwarded
//! and acknowledged like any other.

use std::sync::Arc;

use alluvium_core::partition::ProducerSequence;
use arrow::record_batch::RecordBatch;

use super::parts::own_turn;
use super::streams::{NotLocalOwner, ServedStream};
use super::{Ingest, Split};
use crate::error::AppendError;

/// The reason a batch that must not be forwarded was not acknowledged.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LocalAppendError {
    /// This node does not own all partitions of the batch. Nothing was appended.
    #[error(transparent)]
    NotLocalOwner(#[from] NotLocalOwner),
    /// An ordinary append error.
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl Ingest {
    /// Like [`Ingest::split`], but requires this node to own every partition of the batch.
    pub fn split_here(
        &self,
        stream: Arc<ServedStream>,
        stamp: Option<ProducerSequence>,
        batch: RecordBatch,
    ) -> Result<Split, NotLocalOwner> {
        let turn = own_turn(&stream, stamp.as_ref());
        let split = self.split_at_turn(stream, stamp, batch, turn);
        split.stream.check_owned_here(split.parts.iter().map(|(number, _)| *number))?;
        Ok(split)
    }
}
