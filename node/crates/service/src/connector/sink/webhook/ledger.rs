//! The table in which a webhook sink keeps its state, as entries by name.
//!
//! The table has one partition, so a write is atomic. It is written by a producer, whose epoch
//! fences the sink's earlier attempts.

use std::collections::BTreeMap;

use alluvium_connectors::postgres::texts;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::table::DELETED;
use alluvium_query::host::Freshness;
use alluvium_runtime::ingest::ClientRows;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::append::Input;
use crate::connector::source::writer::{Writer, sink_producer};
use crate::connector::task::{Result, Task, TaskError};

/// The table's `history`, which bounds how long delivered requests and removed rows stay on disk.
///
/// The sink reads only the present entries, so any length is correct. But each compaction copies
/// all entries and rewrites the node's Raft log, which is too costly to do every few seconds.
const HISTORY: &str = "30 seconds";

/// The entries of a ledger, by name.
pub(super) type Entries = BTreeMap<String, Entry>;

/// The new entry for each of some names, or `None` to delete it.
pub(super) type Updates = BTreeMap<String, Option<Entry>>;

/// An entry, which is stored as JSON. Its tag has the version of its format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Entry {
    /// The request that the endpoint may not have accepted yet.
    #[serde(rename = "request.v1")]
    Request { id: String, body: String },
    /// The progress in a partition of a stream.
    #[serde(rename = "partition.v1")]
    Partition(Place),
    /// The row that the endpoint has been given for a key of a table or view.
    #[serde(rename = "row.v1")]
    Row(Row),
    /// The frontier of a change log up to which all changes are in requests.
    #[serde(rename = "frontier.v1")]
    Frontier(String),
    /// A request that has yet to be opened, with the updates that go with that. It counts only if
    /// the ledger has its frontier.
    #[serde(rename = "queued.v1")]
    Queued { frontier: String, body: String, updates: Updates },
}

/// The end of the events that have been put into requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Place {
    /// The offset of the next event.
    pub next: u64,
    /// The append time of the last event in microseconds, or 0 before the first.
    pub appended_at: i64,
}

/// A row as a JSON object, with the number of rows that equal it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Row {
    pub json: String,
    pub copies: i64,
}

pub(super) struct Ledger {
    writer: Writer,
}

/// Returns the name of the table of the webhook sink with this id.
pub(crate) fn ledger_of_sink(sink: u64) -> String {
    format!("alluvium_sink_{sink}")
}

impl Ledger {
    /// Fences the sink's earlier attempts, and returns all that they have written.
    pub async fn open(task: &Task) -> Result<(Ledger, Entries)> {
        let table = ledger_of_sink(task.object.id);
        let engine = task.node.statements.engine(&Caller::Unrestricted);
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {table} (name TEXT PRIMARY KEY, state TEXT) \
             WITH (partitions = 1, history = '{HISTORY}')"
        );
        engine.run(&create, Freshness::Linearizable).await?;
        if task.node.cluster.known().access.owner(&table).is_some() {
            let reason = format!("a user's table is named \"{table}\"; rename it");
            return Err(TaskError::Other(reason));
        }
        let writer = Writer::open_as(task, &table, &sink_producer(task.object.id)).await?;

        let damaged = || TaskError::Other(format!("\"{table}\" is damaged; drop it to start over"));
        let select = format!("SELECT name, state FROM {table}");
        let mut batches = engine.run(&select, Freshness::Linearizable).await?.batches;
        let mut entries = Entries::new();
        while let Some(rows) = batches.try_next().await? {
            for (name, state) in texts(rows.column(0))?.into_iter().zip(texts(rows.column(1))?) {
                let (name, state) = name.zip(state).ok_or_else(damaged)?;
                entries.insert(name, serde_json::from_str(&state).map_err(|_| damaged())?);
            }
        }
        Ok((Ledger { writer }, entries))
    }

    /// Stores all updates or none, and returns once they are durable.
    pub async fn write(&mut self, updates: Updates) -> Result<()> {
        let mut lines = String::new();
        for (name, entry) in updates {
            let row = match entry {
                Some(entry) => json!({ "name": name, "state": json!(entry).to_string() }),
                None => json!({ "name": name, DELETED: true }),
            };
            lines.push_str(&row.to_string());
            lines.push('\n');
        }
        let rows = Input { is_internal: true, ..Input::from(ClientRows::Json(lines.into())) };
        self.writer.append(rows, 0).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_keep_their_stored_form() {
        let stored = [
            (
                Entry::Request { id: "i".into(), body: "b".into() },
                r#"{"request.v1":{"id":"i","body":"b"}}"#,
            ),
            (
                Entry::Partition(Place { next: 3, appended_at: 4 }),
                r#"{"partition.v1":{"next":3,"appended_at":4}}"#,
            ),
            (
                Entry::Row(Row { json: "{}".into(), copies: 2 }),
                r#"{"row.v1":{"json":"{}","copies":2}}"#,
            ),
            (Entry::Frontier("v=0:1@2".into()), r#"{"frontier.v1":"v=0:1@2"}"#),
        ];
        for (entry, text) in stored {
            assert_eq!(json!(entry).to_string(), text);
            assert_eq!(serde_json::from_str::<Entry>(text).unwrap(), entry);
        }
        let text = r#"{"queued.v1":{"frontier":"f","body":"b","updates":{"n":null}}}"#;
        let updates = [("n".into(), None)].into();
        let queued = Entry::Queued { frontier: "f".into(), body: "b".into(), updates };
        assert_eq!(serde_json::from_str::<Entry>(text).unwrap(), queued);
    }
}
