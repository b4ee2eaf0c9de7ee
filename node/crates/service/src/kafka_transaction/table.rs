//! The table `sys_kafka_transactions`, which has the states of transactional ids and their
//! uncommitted records. The lock on the [`Kind::Producer`] row of an id covers all its rows.

use std::sync::Arc;

use alluvium_core::codec::Malformed;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version;
use alluvium_core::schema::table::DELETED;
use alluvium_core::stream::Frontier;
use alluvium_core::transactional_producer::{BYTES_MAX, OpenTransaction, Producer, StagedBatch};
use alluvium_query::SqlError;
use alluvium_query::host::Freshness;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::transaction::TransactionError;
use arrow::array::{
    ArrayRef, AsArray, BinaryArray, BooleanArray, Int64Array, RecordBatch, StringArray,
};
use arrow::datatypes::Int64Type;
use bytes::Bytes;

use super::writes::Writes;
use super::{Change, Error, Result};
use crate::client::ClientContext;
use crate::node::Node;
use crate::subscription::consumers::{Consumers, TRANSACTIONS};

/// The indexes of columns.
const KEY: [usize; 2] = [1, 2];
const NUMBER: usize = 3;
const CONTENT: usize = 4;

/// The largest read. It has room for the chunks of a transaction as they are stored.
const READ_BYTES_MAX: usize = 3 * BYTES_MAX as usize;

/// The names of the user and of the transactional id.
type Key = [String; 2];

/// The kinds of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The state of an id.
    Producer,
    /// A copy of that state from the start of the open transaction, or from its latest offsets.
    /// These rows are an index of the open transactions.
    Open,
    /// A chunk of the open transaction's records.
    Chunk,
}

/// The table as a node reaches it.
#[derive(Debug)]
pub struct Table<'a> {
    node: &'a Node,
    served: Arc<ServedStream>,
}

/// The rows of an id that the request has locked.
pub(super) struct LockedRows<'a> {
    table: &'a Table<'a>,
    key: Key,
    /// A frontier after all changes to them.
    frontier: Frontier,
}

/// A change of one row of an id. Without content, it deletes the row.
struct Row {
    kind: Kind,
    number: u32,
    content: Option<Bytes>,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Producer => "producer",
            Kind::Open => "open",
            Kind::Chunk => "chunk",
        }
    }
}

impl<'a> Table<'a> {
    /// Creates the table unless it exists.
    pub async fn create(node: &'a Node) -> Result<Table<'a>> {
        if node.cluster.known().version < version::TRANSACTIONS {
            node.meta.catch_up().await.map_err(SqlError::unavailable)?;
            if node.cluster.known().version < version::TRANSACTIONS {
                return Err(Error::Unsupported);
            }
        }
        Box::pin(Consumers::of(node).create(TRANSACTIONS)).await?;
        Ok(Table { node, served: node.appends.stream(TRANSACTIONS.0).await? })
    }

    /// Returns the table if this node's catalog has it. A user's table of that name does not count.
    #[must_use]
    pub fn known(node: &'a Node) -> Option<Table<'a>> {
        let served = node.streams.get(TRANSACTIONS.0)?;
        let is_unowned = node.cluster.known().access.owner(TRANSACTIONS.0).is_none();
        is_unowned.then_some(Table { node, served })
    }

    /// Returns the table if it exists.
    pub(super) async fn find(node: &'a Node) -> Result<Option<Table<'a>>> {
        match node.appends.stream(TRANSACTIONS.0).await {
            Ok(_) | Err(AppendError::UnknownStream { .. }) => Ok(Table::known(node)),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the Raft group of the table's partition.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.served.stream.groups[0]
    }

    pub(super) async fn lock(&'a self, writes: &Writes<'_>, key: Key) -> Result<LockedRows<'a>> {
        let row = Row { kind: Kind::Producer, number: 0, content: None };
        let frontier = writes.lock(&self.served.stream, &self.events(&key, &[row]).await?).await?;
        Ok(LockedRows { table: self, key, frontier })
    }

    /// Reads all states of one kind.
    pub(super) async fn producers(
        &self,
        kind: Kind,
        freshness: Freshness,
    ) -> Result<Vec<(Key, Producer)>> {
        let rows = self.lookup(&[kind.name()], &freshness).await?;
        let mut producers = Vec::new();
        for row in 0..rows.num_rows() {
            let key = KEY.map(|index| rows.column(index).as_string::<i32>().value(row).into());
            let producer = Producer::decode(content(&rows, row))?;
            producers.push((key, producer.in_cluster(&self.node.cluster.id())));
        }
        Ok(producers)
    }

    /// Reads the rows whose primary key starts with some values. Planning a query for that would
    /// take longer than all the rest of a request.
    async fn lookup(&self, prefix: &[&str], freshness: &Freshness) -> Result<RecordBatch> {
        let engine = self.node.appends.engine()?;
        let stored = engine.stored(TRANSACTIONS.0)?.ok_or(TransactionError::Dropped)?;
        let column = |value: &&str| Arc::new(StringArray::from(vec![*value])) as ArrayRef;
        let keys = (0, prefix.iter().map(column).collect());
        Ok(engine.lookup(&stored, keys, (usize::MAX, READ_BYTES_MAX), freshness).await?.rows)
    }

    async fn events(&self, [owner, name]: &Key, rows: &[Row]) -> Result<RecordBatch> {
        let repeated = |text: &str| Arc::new(StringArray::from(vec![text; rows.len()]));
        let kinds = StringArray::from_iter_values(rows.iter().map(|row| row.kind.name()));
        let numbers = Int64Array::from_iter_values(rows.iter().map(|row| row.number.into()));
        let contents = BinaryArray::from_iter(rows.iter().map(|row| row.content.as_ref()));
        let deleted = BooleanArray::from_iter(rows.iter().map(|row| Some(row.content.is_none())));
        let columns: [(&str, ArrayRef); 6] = [
            ("kind", Arc::new(kinds)),
            ("owner", repeated(owner)),
            ("name", repeated(name)),
            ("number", Arc::new(numbers)),
            ("content", Arc::new(contents)),
            (DELETED, Arc::new(deleted)),
        ];
        events(self.node, &self.served, ClientRows::Rows(RecordBatch::try_from_iter(columns)?))
            .await
    }
}

impl LockedRows<'_> {
    pub async fn producer(&self) -> Result<Producer> {
        let rows = self.lookup(Kind::Producer).await?;
        if rows.num_rows() == 0 {
            return Ok(Producer::default());
        }
        Ok(Producer::decode(content(&rows, 0))?)
    }

    /// Reads the batches of the open transaction in their order.
    pub async fn batches(&self, open: &OpenTransaction) -> Result<Vec<StagedBatch>> {
        let rows = self.lookup(Kind::Chunk).await?;
        let numbers = rows.column(NUMBER).as_primitive::<Int64Type>();
        let mut order = Vec::from_iter(0..rows.num_rows());
        order.sort_unstable_by_key(|row| numbers.value(*row));
        let series = Vec::from_iter(order.into_iter().map(|row| content(&rows, row))).concat();
        if series.len() as u64 != open.byte_count {
            return Err(Malformed::inconsistent("the chunks do not match their transaction").into());
        }
        Ok(StagedBatch::decode_all(&series.into())?)
    }

    /// Writes a new state and its chunks, and deletes the chunks of a transaction that has ended.
    pub async fn store(
        &self,
        writes: &mut Writes<'_>,
        before: &Producer,
        change: Change,
    ) -> Result<()> {
        let Change { producer: after, chunks } = change;
        let state = (after != Producer::default()).then(|| after.encode());
        let mut rows = vec![Row { kind: Kind::Producer, number: 0, content: state.clone() }];
        if before.open().map(|open| &open.offsets) != after.open().map(|open| &open.offsets) {
            rows.push(Row { kind: Kind::Open, number: 0, content: after.open().and(state) });
        }
        if let Some(ended) = before.open().filter(|_| after.open().is_none()) {
            let deletion = |number| Row { kind: Kind::Chunk, number, content: None };
            rows.extend((0..ended.chunk_count).map(deletion));
        }
        for (number, chunk) in chunks {
            rows.push(Row { kind: Kind::Chunk, number, content: Some(chunk) });
        }

        let stream = &self.table.served.stream;
        let events = self.table.events(&self.key, &rows).await?;
        writes.lock(stream, &events).await?;
        writes.add(stream, vec![events], None)
    }

    async fn lookup(&self, kind: Kind) -> Result<RecordBatch> {
        let reached = vec![(self.table.served.stream.id, self.frontier.clone())];
        let [owner, name] = &self.key;
        self.table.lookup(&[kind.name(), owner, name], &Freshness::AtLeast(reached)).await
    }
}

/// Converts rows of one of the node's own tables to events.
pub(super) async fn events(
    node: &Node,
    table: &Arc<ServedStream>,
    rows: ClientRows,
) -> Result<RecordBatch> {
    let by = ClientContext::new(Caller::Unrestricted, None);
    Ok(Box::pin(node.appends.fit_records(&by, Arc::clone(table), rows)).await?.1)
}

fn content(rows: &RecordBatch, row: usize) -> &[u8] {
    rows.column(CONTENT).as_binary::<i32>().value(row)
}
