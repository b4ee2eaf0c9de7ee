//! Reads the row of one key as values, in the way that [`keyed_rows`](super::keyed_rows) describes.

use std::ops::Range;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::routing::partition_of_hash;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::maintainer::ends;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_formats::value::{Value, key_hash, row_of};
use alluvium_sql::error::SqlError;
use arrow::array::{Array, ArrayAccessor, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Int32Type, Int64Type};

use super::Context;
use super::keyed_rows::{Latest, has_built_copy, latest, pin_unapplied, read_copy};
use crate::host::Freshness;
use crate::views::dataflow::tables::event_columns;

/// The most events by which a stored row may lag before it is worth reading again. A busy copy
/// normally lags by fewer, and another read finds no newer row unless the copy has stepped.
const NEAR_EVENTS_MAX: u64 = 1_024;

/// The number of hidden columns up to the offset, which follows the partition.
const POSITION_COLUMNS: usize = 2;

/// A whole primary key whose values are plain and not null.
#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub values: Vec<Value>,
    /// The hash by which its row is routed and locked.
    pub hash: u64,
}

/// A row of a table.
#[derive(Debug)]
pub(crate) struct Row {
    /// The table's own columns.
    pub values: Vec<Value>,
    /// The version that an event which replaces the row has in `_replaces`.
    pub version: Value,
}

/// What this node's copy has for a key. It may lag.
#[derive(Debug)]
pub(crate) struct CopiedRow {
    pub row: Option<Row>,
    /// The frontier that the copy had applied.
    applied: Frontier,
}

impl Key {
    pub fn new(values: Vec<Value>) -> Option<Key> {
        let hash = key_hash(&values).filter(|_| !values.contains(&Value::Null))?;
        Some(Key { values, hash })
    }

    /// Returns the key of a row.
    pub fn of_row(table: &Stream, row: &[Value]) -> Option<Key> {
        Key::new(table.definition.partition_by.iter().map(|column| row[*column].clone()).collect())
    }

    pub fn partition(&self, table: &Stream) -> PartitionNumber {
        partition_of_hash(self.hash, table.definition.routed_partitions())
    }
}

impl Row {
    /// Returns one of some rows that have their hidden columns.
    pub fn at(table: &Stream, rows: &RecordBatch, row: usize) -> Option<Row> {
        let width = table.definition.schema.own_columns().len() + POSITION_COLUMNS;
        (row < rows.num_rows()).then(|| Row::with_position(row_of(rows, row, width)))
    }

    /// Splits values that end with a partition and an offset.
    fn with_position(mut values: Vec<Value>) -> Row {
        let version = values.pop().expect("a row has its offset");
        values.pop();
        Row { values, version }
    }
}

impl CopiedRow {
    /// Reads the copy. Returns `None` unless it is built for `plan` and the row is plain.
    pub fn read(context: &Context, plan: &DataflowPlan, key: &Key) -> Option<CopiedRow> {
        let table = &plan.streams[0];
        let key_columns = &table.definition.partition_by;
        let schema = plan.graph.output.schema();
        let mut typed = key_columns.iter().zip(&key.values);
        if !typed.all(|(column, value)| value.has_type(schema.field(*column).data_type())) {
            return None;
        }
        let partition = key.partition(table);
        let width = table.definition.schema.own_columns().len() + POSITION_COLUMNS;
        let (row, applied) = read_copy(context, plan, partition, |copy, plan| {
            copy.values(plan, &key.values, width)
        })?;
        Some(CopiedRow { row: row.map(Row::with_position), applied })
    }

    /// Returns true if the copy lacked only a few events of `frontier`.
    pub fn is_near(&self, frontier: &Frontier) -> bool {
        frontier.0.iter().all(|(partition, end)| {
            let start = self.applied.0.get(partition);
            start.is_some_and(|start| *end <= start.advance(NEAR_EVENTS_MAX))
        })
    }

    /// Returns the row that the key has at `frontier`, if it has one. Returns `None` if the tail
    /// does not suffice.
    pub async fn advance(
        self,
        context: &Context,
        table: &Stream,
        key: &Key,
        frontier: &Frontier,
    ) -> Option<Option<Row>> {
        let partition = key.partition(table);
        let (tail, range) =
            pin_unapplied(context, table, partition, &self.applied, frontier).await?;
        let key_columns = || table.definition.partition_by.iter().copied().zip(&key.values);
        let (first_column, first_value) = key_columns().next()?;
        let find = |events: &RecordBatch, mut rows: Range<usize>| loop {
            let row = last_row_with(first_value, events.column(first_column), rows.clone())?;
            if key_columns().skip(1).all(|(column, value)| value.is_at(events.column(column), row))
            {
                return Some(row);
            }
            rows.end = row;
        };
        Some(match latest(table, &tail, range, |events| Some(move |rows| find(events, rows)))? {
            Latest::Stored => self.row,
            Latest::Deleted => None,
            Latest::Event(events, row) => {
                let at = event_columns(table);
                let version = Value::at(events.column(at.offset), row);
                Some(Row { values: row_of(events, row, at.deleted), version })
            }
        })
    }
}

/// Returns the row that a key has at `frontier`, if it has one. Returns `None` if the copy has to
/// step.
pub(crate) async fn row_at(
    context: &Context,
    plan: &DataflowPlan,
    key: &Key,
    frontier: &Frontier,
) -> Option<Option<Row>> {
    CopiedRow::read(context, plan, key)?.advance(context, &plan.streams[0], key, frontier).await
}

/// Returns the frontier for a linearizable read of a key, unless another node must read its row.
pub(crate) async fn pin(
    context: &Context,
    plan: &DataflowPlan,
    key: &Key,
) -> Result<Option<Frontier>, SqlError> {
    let table = &plan.streams[0];
    if let Some(cut) = context.host.local_cut(table) {
        return Ok(Some(cut));
    }
    let is_placed = context.host.slice_count(table.id).is_some();
    if is_placed && !has_built_copy(context, plan, key.partition(table)) {
        return Ok(None);
    }
    let pins = Box::pin(context.pin_keys(plan, &[key.hash], &Freshness::Linearizable)).await?;
    Ok(Some(ends(&pins[&table.id].1)))
}

/// Returns the last of some rows in which a column has a value. The usual types of keys are
/// compared in place, because a busy table has hundreds of events to search.
fn last_row_with(value: &Value, column: &dyn Array, mut rows: Range<usize>) -> Option<usize> {
    fn last<A: ArrayAccessor<Item: PartialEq>>(
        column: A,
        value: &A::Item,
        mut rows: Range<usize>,
    ) -> Option<usize> {
        rows.rfind(|row| column.value(*row) == *value && column.is_valid(*row))
    }
    match (value, column.data_type()) {
        (Value::BigInt(it), DataType::Int64) => last(column.as_primitive::<Int64Type>(), it, rows),
        (Value::Integer(it), DataType::Int32) => last(column.as_primitive::<Int32Type>(), it, rows),
        (Value::Text(it), DataType::Utf8View) => last(column.as_string_view(), &it.as_str(), rows),
        _ => rows.rfind(|row| value.is_at(column, *row)),
    }
}
