//! Writes any number of events to a table as one commit, while only a batch of them is in memory.
//!
//! The load locks all partitions of the table, and then [begins](Step::BeginLoad) in their logs, so
//! that no failover can break its hold. The partitions keep its pieces on disk. It commits like any
//! other transaction, and until then has no bid for which a reader would wait. If its node is lost
//! before, the partitions abort it.
//!
//! The pieces have the append times at which they were staged. In each partition that has some, the
//! commit adds one event that [ends them](alluvium_core::schema::table), and so records its time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::growth::Routing;
use alluvium_core::ids::GroupId;
use alluvium_core::schema::StreamSchema;
use alluvium_core::schema::table::LOAD_END;
use alluvium_core::stream::Stream;
use alluvium_core::transaction::{ALL_KEYS, Holder, Piece, Status, Step, Token, TransactionId};
use alluvium_formats::columns::log_schema;
use alluvium_formats::layout::Layout;
use alluvium_formats::rows::encode_payload;
use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, new_null_array};

use super::owners::{RETRY_INTERVAL, join_all};
use super::{Pieces, Transaction, TransactionError};
use crate::peer::transact::{Request, Response};

/// The attempts to begin a load. Another is needed only after a deadlock or a lost lock.
const BEGINS_MAX: usize = 5;

/// A load that has not committed. Dropping it aborts it.
///
/// It takes its locks in the name of a transaction, so that deadlocks with that are found, but it
/// commits apart from the transaction's other writes.
#[derive(Debug)]
pub struct TableLoad {
    transaction: Arc<Transaction>,
    id: TransactionId,
    /// The transaction's locks from this mark on are the load's.
    lock_mark: u64,
    /// The partitions in which the load may have begun, each with the number of its pieces.
    piece_counts: BTreeMap<GroupId, u32>,
    /// The partitions that have pieces, each with the number of its events.
    event_counts: BTreeMap<GroupId, i64>,
    /// The columns of the table when the load began.
    schema: StreamSchema,
    /// Its routing then. No partition splits during a load.
    routing: Routing,
}

impl Transaction {
    /// Begins a load, once the table's other writers have ended. `row_count` is its weight in a
    /// deadlock, and `timeout` limits the wait in each partition.
    pub async fn begin_load(
        self: &Arc<Self>,
        table: &Stream,
        row_count: u64,
        timeout: Option<Duration>,
    ) -> Result<TableLoad, TransactionError> {
        let mut attempts = 1;
        loop {
            let served = self.node.streams.of(table).ok_or(TransactionError::Dropped)?;
            let served = served.grown().await.map_err(|_| TransactionError::Refused)?;
            let id = self.next_attempt(&mut self.state.lock());
            let mut load = TableLoad {
                transaction: Arc::clone(self),
                id,
                lock_mark: self.lock_mark(),
                piece_counts: BTreeMap::new(),
                event_counts: BTreeMap::new(),
                schema: table.definition.schema.clone(),
                routing: served.stream.definition.routing(),
            };
            match load.begin(&served.stream, row_count, timeout).await {
                Ok(()) => return Ok(load),
                Err(TransactionError::Refused | TransactionError::Deadlock(_))
                    if attempts < BEGINS_MAX => {}
                Err(error) => return Err(error),
            }
            attempts += 1;
        }
    }
}

impl TableLoad {
    async fn begin(
        &mut self,
        table: &Stream,
        row_count: u64,
        timeout: Option<Duration>,
    ) -> Result<(), TransactionError> {
        // Take all locks first. Upserts wait from the beginning of a load, but not for its locks.
        let transaction = Arc::clone(&self.transaction);
        let mut tokens = Vec::new();
        for &group in &table.groups {
            transaction.state.lock().wanted = row_count;
            tokens.push((group, transaction.lock_apart(table, group, ALL_KEYS, timeout).await?));
        }

        // The outcome of an attempt expires by its start, which must not include that wait.
        self.id = transaction.next_attempt(&mut transaction.state.lock());
        self.piece_counts = table.groups.iter().map(|group| (*group, 0)).collect();
        let mut calls = Vec::new();
        for (group, token) in tokens {
            calls.push(self.log(group, Step::BeginLoad, Some((transaction.holder, token))));
        }
        join_all(calls).await.into_iter().collect()
    }

    /// Adds events in the log schema of `planned`, which may be an earlier definition of the table.
    /// After an error, the load must be dropped.
    pub async fn stage(
        &mut self,
        planned: &Stream,
        events: Vec<RecordBatch>,
    ) -> Result<(), TransactionError> {
        let mut encoded = Pieces::default();
        self.transaction.encode(&mut encoded, planned, events)?;

        // Number the pieces of each partition.
        let mut numbered = Vec::new();
        let mut row_count = 0;
        let mut byte_count = 0;
        for (group, pieces) in encoded.by_group {
            let count = self.piece_counts.get_mut(&group).ok_or(TransactionError::Refused)?;
            let mut steps = Vec::new();
            for piece in pieces {
                let Piece { event_count, payload } = &piece;
                row_count += u64::from(*event_count);
                byte_count += payload.len() as u64;
                *self.event_counts.entry(group).or_default() += i64::from(*event_count);
                steps.push(Step::Stage(*count, piece));
                *count += 1;
            }
            numbered.push((group, steps));
        }

        // Each partition takes its pieces in order, and all do so at once.
        let mut calls = Vec::new();
        for (group, steps) in numbered {
            calls.push(self.log_in_order(group, steps));
        }
        for logged in join_all(calls).await {
            logged?;
        }
        let mut state = self.transaction.state.lock();
        state.loaded_rows += row_count;
        state.loaded_bytes += byte_count;
        Ok(())
    }

    /// Commits all events. The transaction can go on afterwards.
    pub async fn commit(mut self) -> Result<(), TransactionError> {
        let mut ends = BTreeMap::new();
        for group in self.piece_counts.keys() {
            let end = self.event_counts.get(group).map(|count| end_of_load(&self.schema, *count));
            ends.insert(*group, end.unwrap_or_default());
        }
        self.transaction.commit_load(self.id, self.routing, ends).await?;

        // The release has freed every lock of the transaction in these partitions.
        let released = std::mem::take(&mut self.piece_counts);
        self.transaction.state.lock().held.retain(|group, _| !released.contains_key(group));
        Ok(())
    }

    async fn log_in_order(&self, group: GroupId, steps: Vec<Step>) -> Result<(), TransactionError> {
        for step in steps {
            self.log(group, step, None).await?;
        }
        Ok(())
    }

    /// Repeats a step until it is applied. Fails if the partition has aborted the load.
    async fn log(
        &self,
        group: GroupId,
        step: Step,
        locks: Option<(Holder, Token)>,
    ) -> Result<(), TransactionError> {
        let node = &self.transaction.node;
        let mut silence = Stopwatch::start();
        loop {
            self.transaction.check()?;
            let called = node.call(group, Request::Step(self.id, step.clone(), locks)).await;
            match called.response {
                Response::Status(Status::Unknown, _) => return Ok(()),
                Response::Status(..) => return Err(TransactionError::Refused),
                Response::Blocked(_) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    silence = Stopwatch::start();
                }
                _ => node.pause_after(called, silence).await?,
            }
        }
    }
}

impl Drop for TableLoad {
    fn drop(&mut self) {
        let mut state = self.transaction.state.lock();
        state.is_committing = false;
        state.wanted = 0;
        state.loaded_rows = 0;
        state.loaded_bytes = 0;
        drop(state);
        self.transaction.unlock_since(self.lock_mark);

        // A refusal has no effect where the load has prepared. A partition that misses it aborts
        // the load by itself, but only once the transaction is over.
        let id = self.id;
        for &group in self.piece_counts.keys() {
            let node = Arc::clone(&self.transaction.node);
            let transaction = Arc::downgrade(&self.transaction);
            self.transaction.node.peers.io().spawn(async move {
                loop {
                    let refused = node.log_step(group, id, Step::Refuse).await;
                    let is_missed = matches!(refused, Err(TransactionError::Unavailable(_)));
                    if !is_missed || transaction.strong_count() == 0 {
                        return;
                    }
                }
            });
        }
    }
}

/// Returns the event that follows `event_count` loaded ones in a partition.
fn end_of_load(schema: &StreamSchema, event_count: i64) -> Piece {
    let log = log_schema(schema);
    let own = &log.fields()[..schema.own_columns().len()];
    let mut columns: Vec<ArrayRef> =
        own.iter().map(|field| new_null_array(field.data_type(), 1)).collect();
    columns.push(Arc::new(BooleanArray::from(vec![true])));
    columns.push(Arc::new(Int64Array::from(vec![event_count])));
    columns.push(Arc::new(Int64Array::from(vec![LOAD_END])));
    let event = RecordBatch::try_new(log, columns).expect("every column of a table is nullable");
    Piece { event_count: 1, payload: encode_payload(&Layout::new(schema).to_stored(event)) }
}

#[cfg(test)]
mod tests {
    use alluvium_core::schema::table::{DELETED, REPLACES, SNAPSHOT};
    use alluvium_core::schema::{Column, ColumnType};
    use alluvium_formats::rows::decode_payload;
    use arrow::array::AsArray;
    use arrow::datatypes::Int64Type;

    use super::*;

    #[test]
    fn the_end_of_a_load_keeps_its_stored_form() {
        let mut key = Column::new("id", ColumnType::BigInt, false);
        key.options.is_key = true;
        let schema = StreamSchema::of_table(vec![key]).unwrap();
        let event = decode_payload(end_of_load(&schema, 70).payload, &log_schema(&schema)).unwrap();
        let numbers = |name: &str| Vec::from_iter(event[name].as_primitive::<Int64Type>());
        assert_eq!(["id", REPLACES, SNAPSHOT].map(numbers), [[None], [Some(70)], [Some(0)]]);
        assert!(event[DELETED].as_boolean().value(0));
    }
}
