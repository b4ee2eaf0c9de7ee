//! Adds the writes of a statement to its transaction.

use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_core::view::View;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use arrow::array::{BooleanArray, RecordBatch};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};

use super::Context;
use crate::events::Keys;
use crate::host::transactions::OpenTransaction;
use crate::transaction::buffer::{Buffer, KEY_BYTES, convert};
use crate::transaction::{KeptCause, WriteState, no_memory, too_large};

/// The size limit of a transaction on a node with ample memory.
const TRANSACTION_BYTES_MAX: usize = 256 << 20;

/// Returns the cluster's side of the statement's transaction. Returns `None` if the statement has
/// no transaction, or the cluster version has none.
pub(crate) fn open(context: &Context) -> Result<Option<Arc<dyn OpenTransaction>>, SqlError> {
    let Some(transaction) = &context.transaction else { return Ok(None) };
    transaction.open(context.host.as_ref(), &context.user())
}

/// Returns the size limit of a transaction.
pub(crate) fn bytes_max(context: &Context) -> usize {
    TRANSACTION_BYTES_MAX.min(context.runtimes.statement_bytes_max / 4)
}

/// Adds all writes of a statement to its transaction, which must be [`open`].
pub(crate) fn stage(
    context: &Context,
    stream: &Arc<Stream>,
    write: &dyn Fn(&mut Buffer) -> Result<(), SqlError>,
) -> Result<(), SqlError> {
    let Some(transaction) = &context.transaction else {
        return Err(SqlError::internal("a write has no transaction"));
    };
    transaction.write(stream, bytes_max(context), &|| reserve(context), write)
}

/// Marks the keys that no earlier step of the statement has written. Returns `None` for all.
pub(crate) fn unwritten(
    context: &Context,
    table: &Arc<Stream>,
    keys: &Keys,
) -> Result<Option<BooleanArray>, SqlError> {
    let (Some(transaction), Some(start)) = (&context.transaction, &context.statement_start) else {
        return Ok(None);
    };
    transaction.read(table, |buffer| buffer.unwritten_since(start.mark(table.id), keys))
}

fn reserve(context: &Context) -> MemoryReservation {
    MemoryConsumer::new("uncommitted rows").register(&context.runtime().memory_pool)
}

/// Records that the statement is about to write rows which neither an error nor a rollback undoes.
pub(crate) fn record_direct_write(context: &Context) {
    context.progress.set(WriteState::Appended);
    if let Some(transaction) = &context.transaction {
        let has_transactions = context.host.open_transaction(&context.user()).is_some();
        let cause = if has_transactions { KeptCause::Size } else { KeptCause::ClusterVersion };
        transaction.record_kept_rows(cause);
    }
}

/// Lets a statement that alone exceeds the size limit write outside its transaction, and returns
/// the warning for its client. Its rows must not overtake uncommitted ones of the same stream.
pub(crate) fn leave_transaction(context: &Context, stream: &Stream) -> Result<String, SqlError> {
    if context.statement_start.is_some()
        || context.transaction.as_ref().is_some_and(|transaction| transaction.touches(stream.id))
    {
        return Err(too_large(bytes_max(context)));
    }
    Ok(format!(
        "the statement exceeds the {} MiB of a transaction, so its rows were written at once and \
         cannot be rolled back",
        bytes_max(context).div_ceil(1 << 20)
    ))
}

/// Returns the warning for a materialized view that lacks writes of the statement's transaction.
/// `inputs` are the streams of a dataflow.
pub(crate) fn view_notice(
    context: &Context,
    view: &View,
    inputs: &[Arc<Stream>],
) -> Option<String> {
    let transaction = context.transaction.as_ref()?;
    let mut inputs = inputs.iter().map(|stream| stream.id).chain(view.definition.folds);
    let name = &view.definition.name;
    inputs.any(|stream| transaction.has_written(stream)).then(|| {
        format!("materialized view \"{name}\" shows this transaction's writes only after COMMIT")
    })
}

/// The events of an `INSERT` or `COPY`, held back until it is known whether they fit a transaction.
#[derive(Debug, Default)]
pub(crate) struct HeldEvents {
    /// Each batch with the definition whose log schema it has.
    batches: Vec<(Arc<Stream>, RecordBatch)>,
    bytes: usize,
    memory: Option<MemoryReservation>,
}

impl HeldEvents {
    /// Adds a batch. Returns false if the events now exceed the size limit.
    pub fn push(
        &mut self,
        context: &Context,
        stream: &Arc<Stream>,
        events: RecordBatch,
    ) -> Result<bool, SqlError> {
        // The newest batch is in memory anyway, so a statement with only one reserves nothing.
        if self.bytes != 0 {
            let memory = self.memory.get_or_insert_with(|| reserve(context));
            memory.try_resize(self.bytes).map_err(|_| no_memory())?;
        }
        let keys = if stream.definition.schema.is_table() { events.num_rows() } else { 0 };
        self.bytes += own_bytes(&events) + KEY_BYTES * keys;
        self.batches.push((Arc::clone(stream), events));
        Ok(self.bytes <= bytes_max(context))
    }

    /// Returns the events in the log schema of the newest definition.
    pub fn into_batches(self, stream: &Stream) -> Result<Vec<RecordBatch>, SqlError> {
        self.batches.iter().map(|(from, events)| convert(events, from, stream)).collect()
    }
}
