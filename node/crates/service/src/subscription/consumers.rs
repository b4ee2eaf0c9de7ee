//! The positions of named consumers and Kafka consumer groups, and the members of those groups.
//!
//! Both are rows of ordinary tables that a node creates at their first use, so they are replicated,
//! compacted and backed up like any other, and put no load on the meta group. A consumer's key
//! includes its owner, and [`ConsumerRights`] decides which key a name stands for.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_base::clock;
use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::consumers::{ConsumerKey, ConsumerRights};
use alluvium_core::schema::ColumnType;
use alluvium_core::schema::table::DELETED;
use alluvium_core::time::Time;
use alluvium_query::host::{ConsumerRow, Freshness};
use alluvium_query::{ErrorKind, Parameter, SqlError};
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_runtime::ingest::streams::{ServedStream, Streams};
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use serde_json::{Value, json};

use super::position::check_frontier;
use super::reader::held_offsets;
use crate::append::{AppendService, Input, sql_error};
use crate::client::ClientContext;
use crate::node::Node;
use crate::view::Begin;

/// A table's name and columns.
pub(crate) type Table = (&'static str, &'static str);

pub(crate) const POSITIONS: Table = (
    "sys_consumer_offsets",
    "owner TEXT, name TEXT, stream_id BIGINT, partition_number BIGINT, next_offset BIGINT NOT NULL, \
     metadata TEXT NOT NULL, committed_at_us BIGINT NOT NULL, \
     PRIMARY KEY (owner, name, stream_id, partition_number)",
);

const GROUPS: Table = (
    "sys_consumer_groups",
    "owner TEXT, name TEXT, state BYTEA NOT NULL, PRIMARY KEY (owner, name)",
);

/// The table of [`crate::kafka_transaction`].
pub(crate) const TRANSACTIONS: Table = (
    "sys_kafka_transactions",
    "kind TEXT, owner TEXT, name TEXT, number BIGINT, content BYTEA, \
     PRIMARY KEY (kind, owner, name, number)",
);

/// The offsets that mirrors have copied, which have no owner. A row whose owner is `/` and a name
/// says that this owner has deleted its position, which the copy must not bring back.
const MIRRORED: Table = ("sys_mirrored_offsets", POSITIONS.1);

const POSITION_COLUMNS: &str =
    "stream_id, partition_number, next_offset, metadata, committed_at_us, owner, name";

/// The longest name of a consumer.
const NAME_BYTES_MAX: usize = 255;

/// A consumer's name, among those of its owner.
#[derive(Clone, Debug)]
pub struct Consumer {
    caller: Caller,
    /// The owner's name, which is empty if clients do not log in, and the consumer's.
    key: [String; 2],
}

/// A consumer's position in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The stream.
    pub stream: StreamId,
    /// The partition.
    pub partition: PartitionNumber,
    /// The offset at which the consumer goes on.
    pub next: Offset,
    /// The text that a Kafka client has stored with the offset.
    pub metadata: String,
}

/// Access to the consumers of the cluster. The caller checks the privileges on their streams.
#[derive(Clone, Copy, Debug)]
pub struct Consumers<'a> {
    pub(crate) appends: &'a AppendService,
    pub(crate) streams: &'a Streams,
    pub(crate) cluster: &'a Cluster,
}

/// Returns true for the tables in which consumers and transactional producers are kept.
#[must_use]
pub fn is_internal(table: &str) -> bool {
    [POSITIONS.0, MIRRORED.0, GROUPS.0, TRANSACTIONS.0].contains(&table)
}

impl Consumer {
    /// Names a consumer of `caller`.
    pub fn new(caller: &Caller, name: &str) -> Result<Consumer, SqlError> {
        if name.is_empty() || NAME_BYTES_MAX < name.len() || name.contains(char::is_control) {
            let reason = format!("a consumer's name has 1 to {NAME_BYTES_MAX} bytes of plain text");
            return Err(SqlError::new(ErrorKind::InvalidArgument, reason));
        }
        Ok(Consumer {
            caller: caller.clone(),
            key: [caller.owner().unwrap_or_default(), name.into()],
        })
    }

    /// Returns the names of the owner and of the consumer.
    #[must_use]
    pub fn key(&self) -> &[String; 2] {
        &self.key
    }

    fn with_owner(&self, owner: String) -> Consumer {
        Consumer { caller: self.caller.clone(), key: [owner, self.key[1].clone()] }
    }

    /// Returns the key of the rows of [`MIRRORED`] that record deleted positions.
    fn as_deleted(&self) -> Consumer {
        self.with_owner(format!("/{}", self.key[0]))
    }
}

impl Commit {
    /// Returns true if both positions are in the same partition.
    #[must_use]
    pub fn has_partition_of(&self, other: &Commit) -> bool {
        self.stream == other.stream && self.partition == other.partition
    }
}

impl<'a> Consumers<'a> {
    /// Returns the consumers as a node reaches them.
    #[must_use]
    pub fn of(node: &'a Node) -> Consumers<'a> {
        Consumers { appends: &node.appends, streams: &node.streams, cluster: &node.cluster }
    }

    /// Returns the privileges of a caller on consumers.
    #[must_use]
    pub fn rights(self, caller: &Caller) -> ConsumerRights {
        ConsumerRights::new(&self.cluster.known().access, caller)
    }

    /// Returns the consumer as which a caller reads: its own, or one that was granted to it.
    pub fn used(self, caller: &Caller, name: &str) -> Result<Consumer, SqlError> {
        let key = self.rights(caller).used(name).map_err(invalid)?;
        Ok(Consumer { key, ..Consumer::new(caller, name)? })
    }

    /// Returns the consumer that a caller wants to see.
    pub async fn seen(self, caller: &Caller, name: &str) -> Result<Consumer, SqlError> {
        let used = self.used(caller, name)?;
        let rights = self.rights(caller);
        // The usual request is about the caller's own consumer, and needs no list of all.
        if !rights.sees_others() || !self.positions(&used).await?.is_empty() {
            return Ok(used);
        }
        let key = rights.administered(name, &self.keys(caller).await?).map_err(invalid)?;
        Ok(Consumer { key, ..used })
    }

    /// Returns the consumer that a caller wants to change without being its member.
    pub async fn changed(self, caller: &Caller, name: &str) -> Result<Consumer, SqlError> {
        let consumer = self.seen(caller, name).await?;
        if self.rights(caller).changes(&consumer.key) {
            return Ok(consumer);
        }
        Err(SqlError::denied(format!(
            "permission denied: USAGE on consumer '{}' is not granted to role \"{caller}\"",
            consumer.key.join("/")
        )))
    }

    /// Returns a consumer's positions in all streams.
    pub async fn positions(self, consumer: &Consumer) -> Result<Vec<Commit>, SqlError> {
        let batches = self.select(POSITIONS, POSITION_COLUMNS, &consumer.key).await?;
        Ok(each_row(&batches).map(|(rows, row)| commit(rows, row)).collect())
    }

    /// Stores positions, and returns once they are durable.
    pub async fn commit(self, consumer: &Consumer, commits: &[Commit]) -> Result<(), SqlError> {
        let rows = commits.iter().map(|commit| position_row(&consumer.key, commit));
        self.write(POSITIONS, consumer, rows.collect()).await
    }

    /// Stores the offsets that a group of this name has in a mirrored topic.
    pub(crate) async fn store_mirrored(
        self,
        group: &Consumer,
        commits: &[Commit],
    ) -> Result<(), SqlError> {
        self.write_mirrored(&group.with_owner(String::new()), commits).await
    }

    /// Returns the copied offsets that apply to a group. Those in `latest` replace the stored ones.
    pub(crate) async fn mirrored(
        self,
        group: &Consumer,
        mut latest: Vec<Commit>,
    ) -> Result<Vec<Commit>, SqlError> {
        if self.streams.get(MIRRORED.0).is_none() {
            return Ok(latest);
        }
        let mut stored = self.read_mirrored(&group.with_owner(String::new())).await?;
        stored.retain(|copy| !latest.iter().any(|newer| newer.has_partition_of(copy)));
        latest.extend(stored);
        let deleted = self.read_mirrored(&group.as_deleted()).await?;
        latest.retain(|copy| !deleted.iter().any(|gone| gone.has_partition_of(copy)));
        Ok(latest)
    }

    async fn read_mirrored(self, of: &Consumer) -> Result<Vec<Commit>, SqlError> {
        let batches = self.select(MIRRORED, POSITION_COLUMNS, &of.key).await?;
        Ok(each_row(&batches).map(|(rows, row)| commit(rows, row)).collect())
    }

    async fn write_mirrored(self, of: &Consumer, commits: &[Commit]) -> Result<(), SqlError> {
        let rows = commits.iter().map(|commit| position_row(&of.key, commit)).collect();
        self.write(MIRRORED, of, rows).await
    }

    /// Stores the frontier with this text as a consumer's position.
    pub(crate) async fn advance(self, consumer: &Consumer, text: &str) -> Result<(), SqlError> {
        let Some(Begin::Frontier { stream: name, frontier, view }) = Begin::after(text) else {
            let reason = format!("\"{text}\" is not a frontier, such as rides=0:41230,1:41199");
            return Err(SqlError::new(ErrorKind::InvalidArgument, reason));
        };
        let served = self.appends.stream(&name).await.map_err(sql_error)?;
        check_frontier(&served, (&name, view), &frontier).await?;
        let stream = served.stream.id;
        let commit =
            |(partition, next)| Commit { stream, partition, next, metadata: String::new() };
        self.commit(consumer, &Vec::from_iter(frontier.0.into_iter().map(commit))).await
    }

    /// Forgets a consumer's positions. Returns false if it had none.
    pub async fn forget(self, consumer: &Consumer) -> Result<bool, SqlError> {
        let commits = self.positions(consumer).await?;
        self.delete(consumer, &commits).await.map(|()| !commits.is_empty())
    }

    /// Forgets some positions of a consumer.
    pub async fn delete(self, consumer: &Consumer, commits: &[Commit]) -> Result<(), SqlError> {
        let mut copies = self.mirrored(consumer, Vec::new()).await?;
        copies.retain(|copy| commits.iter().any(|commit| commit.has_partition_of(copy)));
        self.write_mirrored(&consumer.as_deleted(), &copies).await?;
        let rows = commits.iter().map(|it| {
            json!({ "stream_id": it.stream.0, "partition_number": it.partition.0, DELETED: true })
        });
        self.write(POSITIONS, consumer, rows.collect()).await
    }

    /// Returns the consumers that have a position or members, at least those that `caller` sees.
    pub async fn keys(self, caller: &Caller) -> Result<BTreeSet<ConsumerKey>, SqlError> {
        let owner = [caller.owner().unwrap_or_default()];
        let prefix = if self.rights(caller).sees_others() { &[][..] } else { &owner };
        let mut keys = BTreeSet::new();
        for table in [POSITIONS, GROUPS] {
            let batches = self.select(table, "DISTINCT owner, name", prefix).await?;
            keys.extend(
                each_row(&batches).map(|(rows, row)| [text(rows, 0, row), text(rows, 1, row)]),
            );
        }
        Ok(keys)
    }

    /// Returns the rows of `system.consumers`.
    pub(crate) async fn rows(self) -> Result<Vec<ConsumerRow>, SqlError> {
        let (batches, streams) =
            (self.select(POSITIONS, POSITION_COLUMNS, &[]).await?, self.streams.all());
        let (mut listed, mut known) = (Vec::new(), std::collections::BTreeMap::new());
        for (rows, row) in Vec::from_iter(each_row(&batches)) {
            let Commit { stream, partition, next, .. } = commit(rows, row);
            let served = streams.values().find(|served| served.stream.id == stream);
            let Some(served) = served.filter(|it| partition.0 < it.stream.definition.partitions)
            else {
                continue;
            };
            let held = match known.get(&(stream, partition)) {
                Some(held) => Option::clone(held),
                None => held_offsets(served, partition).await.ok(),
            };
            known.insert((stream, partition), held.clone());
            listed.push(ConsumerRow {
                name: text(rows, 6, row),
                owner: Some(text(rows, 5, row)).filter(|owner| !owner.is_empty()),
                stream: served.stream.definition.name.clone(),
                partition,
                next,
                held,
                committed_at: Time(number(rows, 4, row)),
            });
        }
        Ok(listed)
    }

    /// Returns the table of groups, if it exists. The owner of its partition coordinates them.
    #[must_use]
    pub fn group_table(self) -> Option<Arc<ServedStream>> {
        self.streams.get(GROUPS.0)
    }

    /// Creates the table of groups unless it exists.
    pub async fn create_group_table(self) -> Result<(), SqlError> {
        self.create(GROUPS).await
    }

    /// Returns the stored state of a group.
    pub async fn group(self, group: &Consumer) -> Result<Option<Vec<u8>>, SqlError> {
        let batches = self.select(GROUPS, "state", &group.key).await?;
        Ok(each_row(&batches)
            .next()
            .map(|(it, row)| it.column(0).as_binary::<i32>().value(row).into()))
    }

    /// Stores the state of a group, or deletes it.
    pub async fn store_group(self, group: &Consumer, state: Option<&[u8]>) -> Result<(), SqlError> {
        let hex = |state: &[u8]| String::from_iter(state.iter().map(|byte| format!("{byte:02x}")));
        let row = match state {
            Some(state) => json!({ "state": format!("\\x{}", hex(state)) }),
            None => json!({ DELETED: true }),
        };
        self.write(GROUPS, group, vec![row]).await
    }

    /// Reads the rows whose key starts with `key`.
    async fn select(
        self,
        (table, _): Table,
        columns: &str,
        key: &[String],
    ) -> Result<Vec<RecordBatch>, SqlError> {
        match self.appends.stream(table).await {
            Err(AppendError::UnknownStream { .. }) => return Ok(Vec::new()),
            found => found.map_err(sql_error).and(self.check_unowned(table))?,
        }
        let condition = ["true", "owner = $1", "owner = $1 AND name = $2"][key.len()];
        let sql = format!("SELECT {columns} FROM public.{table} WHERE {condition}");
        let parameter =
            |it: &String| Parameter { column_type: ColumnType::Text, text: Some(it.into()) };
        let key = Vec::from_iter(key.iter().map(parameter));
        let engine = self.appends.engine().map_err(sql_error)?;
        engine.run_with(&sql, &key, Freshness::Linearizable).await?.collect().await
    }

    async fn write(self, table: Table, by: &Consumer, rows: Vec<Value>) -> Result<(), SqlError> {
        if rows.is_empty() {
            return Ok(());
        }
        self.create(table).await?;
        let lines = rows.into_iter().map(|mut row| {
            [row["owner"], row["name"]] = by.key.clone().map(Value::from);
            row.to_string()
        });
        let rows = ClientRows::Json(String::from_iter(lines).into());
        let rows = Input { is_internal: true, ..Input::from(rows) };
        let owner = ClientContext::new(by.caller.clone(), None);
        let appended = Box::pin(self.appends.append_waiting(&owner, table.0, None, rows)).await;
        appended.map(drop).map_err(sql_error)
    }

    /// Creates one of the tables unless it exists.
    pub(crate) async fn create(self, (table, columns): Table) -> Result<(), SqlError> {
        if self.streams.get(table).is_none() {
            // Every record of a transaction passes through the log of its table.
            let history = if table == TRANSACTIONS.0 { "2 minutes" } else { "1 hour" };
            let options = format!("partitions = 1, history = '{history}'");
            let sql =
                format!("CREATE TABLE IF NOT EXISTS public.{table} ({columns}) WITH ({options})");
            self.appends.engine().map_err(sql_error)?.run(&sql, Freshness::Linearizable).await?;
            self.appends.stream(table).await.map_err(sql_error)?;
        }
        self.check_unowned(table)
    }

    /// Refuses a table that a user has created under this name, and could change at will.
    fn check_unowned(self, table: &str) -> Result<(), SqlError> {
        self.cluster.known().access.owner(table).map_or(Ok(()), |owner| {
            let reason =
                format!("consumers need the name \"{table}\"; rename the table of {owner}");
            Err(SqlError::new(ErrorKind::InvalidArgument, reason))
        })
    }
}

/// Returns the row of [`POSITIONS`] for a position.
pub(crate) fn position_row([owner, name]: &ConsumerKey, commit: &Commit) -> Value {
    json!({
        "owner": owner, "name": name,
        "stream_id": commit.stream.0, "partition_number": commit.partition.0,
        "next_offset": commit.next.0, "metadata": commit.metadata,
        "committed_at_us": clock::now().0,
    })
}

fn invalid(reason: impl ToString) -> SqlError {
    SqlError::new(ErrorKind::InvalidArgument, reason.to_string())
}

fn each_row(batches: &[RecordBatch]) -> impl Iterator<Item = (&RecordBatch, usize)> {
    batches.iter().flat_map(|rows| (0..rows.num_rows()).map(move |row| (rows, row)))
}

/// Reads a row of [`POSITION_COLUMNS`].
fn commit(rows: &RecordBatch, row: usize) -> Commit {
    Commit {
        stream: StreamId(number(rows, 0, row).cast_unsigned()),
        partition: PartitionNumber(number(rows, 1, row).try_into().unwrap_or(u32::MAX)),
        next: Offset(number(rows, 2, row).cast_unsigned()),
        metadata: text(rows, 3, row),
    }
}

fn number(rows: &RecordBatch, column: usize, row: usize) -> i64 {
    rows.column(column).as_primitive::<Int64Type>().value(row)
}

fn text(rows: &RecordBatch, column: usize, row: usize) -> String {
    rows.column(column).as_string::<i32>().value(row).to_owned()
}
