//! Reads the messages of logical replication.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::foreign::progress::Commit;
use alluvium_core::time::Time;
use pg_walstream::{ColumnInfo, LogicalReplicationMessage, LogicalReplicationParser, TupleData};
use pgwire_replication::{Lsn, PgWireError, ReplicationClient, ReplicationEvent};

use crate::postgres::Connection;
use crate::postgres::connection::unavailable;
use crate::postgres::tunnel::Tunnel;
use crate::{ConnectorError, Result};

/// The start of 2000, from which PostgreSQL counts, in microseconds since 1970.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;

/// The interval at which the server is told the confirmed position.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The most messages that are read ahead. The client limits only their number, and each can hold a
/// whole row. The socket's buffer holds more of the small ones.
const BUFFERED_MAX: usize = 16;

/// An event in the log.
#[derive(Debug)]
pub enum Message {
    /// A committed transaction follows.
    Begin(Commit),
    /// A row was inserted, updated or deleted.
    Row(Box<RowMessage>),
    /// The tables with these OIDs were emptied.
    Truncate(Vec<u32>),
    /// Every transaction before this position has been returned whole.
    Reached(u64),
}

/// A change to a row, as the server sends it.
#[derive(Debug)]
pub struct RowMessage {
    /// The OID of the table.
    pub table: u32,
    /// The OID of the table or partition that has the row, if the server has just described it. It
    /// does so at the first change, and at the first after each change of the definition.
    pub described: Option<u32>,
    pub(super) columns: Arc<[ColumnInfo]>,
    pub(super) old: Option<TupleData>,
    pub(super) new: Option<TupleData>,
}

/// The transactions after a position, in the order of their commits.
pub struct ChangeStream<'a> {
    connection: &'a Connection,
    client: ReplicationClient,
    tunnel: Option<Tunnel>,
    parser: LogicalReplicationParser,
    relations: HashMap<u32, Arc<[ColumnInfo]>>,
    described: Option<u32>,
    is_in_transaction: bool,
}

impl std::fmt::Debug for ChangeStream<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeStream").finish_non_exhaustive()
    }
}

impl Connection {
    /// Starts reading an unused slot at `position`, which is thereby confirmed.
    pub async fn changes(
        &self,
        slot: &str,
        publication: &str,
        position: u64,
    ) -> Result<ChangeStream<'_>> {
        let tunnel = self.tunnel().await?;
        let config = self
            .replication(slot, publication, tunnel.as_ref())?
            .with_start_lsn(Lsn(position))
            .with_buffer_size(BUFFERED_MAX)
            .with_status_interval(STATUS_INTERVAL)
            .with_wakeup_interval(STATUS_INTERVAL);
        let failed = |error| self.replication_failed(&error, tunnel.as_ref());
        let mut client = ReplicationClient::connect(config).await.map_err(failed)?;
        client.wait_started().await.map_err(failed)?;
        Ok(ChangeStream {
            connection: self,
            client,
            tunnel,
            parser: LogicalReplicationParser::with_protocol_version(1),
            relations: HashMap::new(),
            described: None,
            is_in_transaction: false,
        })
    }

    fn replication_failed(&self, error: &PgWireError, tunnel: Option<&Tunnel>) -> ConnectorError {
        let failure = tunnel.and_then(Tunnel::failure);
        let cause = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
        ConnectorError::Unavailable(format!(
            "replication from server \"{}\": {error}{cause}",
            self.settings.name
        ))
    }
}

impl ChangeStream<'_> {
    /// Returns the next message, or `None` if none arrives within `wait`.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<Message>> {
        loop {
            let Ok(event) = tokio::time::timeout(wait, self.client.recv()).await else {
                return Ok(None);
            };
            let failed = |error| self.connection.replication_failed(&error, self.tunnel.as_ref());
            let event = event.map_err(failed)?;
            let message = match event {
                None | Some(ReplicationEvent::StoppedAt { .. }) => {
                    return Err(unavailable(&self.connection.settings, "it ended the replication"));
                }
                Some(ReplicationEvent::Begin { final_lsn, xid, commit_time_micros }) => {
                    self.is_in_transaction = true;
                    let time = Time(commit_time_micros.saturating_add(POSTGRES_EPOCH));
                    Some(Message::Begin(Commit { lsn: final_lsn.0, xid, time }))
                }
                Some(ReplicationEvent::Commit { end_lsn, .. }) => {
                    self.is_in_transaction = false;
                    Some(Message::Reached(end_lsn.0))
                }
                Some(ReplicationEvent::KeepAlive { wal_end, .. }) => {
                    (!self.is_in_transaction).then_some(Message::Reached(wal_end.0))
                }
                Some(ReplicationEvent::XLogData { data, .. }) => {
                    let parsed = self.parser.parse_wal_message_bytes(data).map_err(malformed)?;
                    self.message(parsed.message)?
                }
                Some(ReplicationEvent::Message { .. }) => None,
            };
            if message.is_some() {
                return Ok(message);
            }
        }
    }

    /// Lets the server discard its log before `position`.
    pub fn confirm(&self, position: u64) {
        self.client.update_applied_lsn(Lsn(position));
    }

    fn message(&mut self, message: LogicalReplicationMessage) -> Result<Option<Message>> {
        use LogicalReplicationMessage::{Delete, Insert, Relation, Truncate, Update};
        let (table, old, new) = match message {
            Relation { relation_id, columns, .. } => {
                self.relations.insert(relation_id, columns.into());
                self.described = Some(relation_id);
                return Ok(None);
            }
            Truncate { relation_ids, .. } => {
                self.described = None;
                return Ok(Some(Message::Truncate(relation_ids)));
            }
            Insert { relation_id, tuple } => (relation_id, None, Some(tuple)),
            Update { relation_id, old_tuple, new_tuple, .. } => {
                (relation_id, old_tuple, Some(new_tuple))
            }
            Delete { relation_id, old_tuple, .. } => (relation_id, Some(old_tuple), None),
            _ => return Ok(None),
        };
        let columns = self.relations.get(&table).cloned();
        let columns = columns.ok_or_else(|| malformed("a row came before its description"))?;
        let described = self.described.take();
        Ok(Some(Message::Row(Box::new(RowMessage { table, described, columns, old, new }))))
    }
}

pub(super) fn malformed(error: impl std::fmt::Display) -> ConnectorError {
    ConnectorError::Invalid(format!("the server sent malformed data: {error}"))
}
