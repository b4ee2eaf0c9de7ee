//! Reads the changes of one table by logical replication.

use std::time::Duration;

use alluvium_core::time::Time;
use pg_walstream::{ColumnInfo, LogicalReplicationMessage, LogicalReplicationParser, TupleData};
use pgwire_replication::{Lsn, ReplicationClient, ReplicationEvent};

use super::connection::unavailable;
use super::rows::{select, unpadded};
use super::tunnel::Tunnel;
use super::{Connection, Slot, identifier, literal};
use crate::{ConnectorError, Result};

/// The start of 2000, from which PostgreSQL counts, in microseconds since 1970.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;

/// The interval at which the server is told the confirmed position.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The values of a row as text.
pub type Row = Vec<Option<String>>;

/// An event in the log. Rows have the local table's columns.
#[derive(Debug)]
pub enum Change {
    /// The row with the key of `old` goes, and then `new` is written.
    Row {
        /// A row of which only the key is set.
        old: Option<Row>,
        /// A whole row.
        new: Option<Row>,
    },
    /// The table was emptied.
    Truncated,
    /// The table's columns are no longer those for which the slot was made.
    Altered,
    /// Every transaction before this position has been returned. The time is that of the last
    /// one's commit, or `None` if the server has nothing more to send.
    Reached(u64, Option<Time>),
}

/// The changes after a position, in the order of their commits.
pub struct ChangeStream<'a> {
    connection: &'a Connection,
    slot: &'a Slot,
    client: ReplicationClient,
    tunnel: Option<Tunnel>,
    parser: LogicalReplicationParser,
    /// The index in a tuple of each of the slot's columns.
    positions: Vec<usize>,
    /// The id of the transaction whose changes are being read.
    transaction: Option<u32>,
}

impl std::fmt::Debug for ChangeStream<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeStream").field("slot", &self.slot.name).finish_non_exhaustive()
    }
}

impl Connection {
    /// Starts reading a slot after `position`.
    pub async fn changes<'a>(&'a self, slot: &'a Slot, position: u64) -> Result<ChangeStream<'a>> {
        self.release(slot).await?;
        let tunnel = self.tunnel().await?;
        let config = self
            .replication(&slot.name, &slot.publication, tunnel.as_ref())?
            .with_start_lsn(Lsn(position))
            .with_status_interval(STATUS_INTERVAL)
            .with_wakeup_interval(STATUS_INTERVAL);
        let failed = |error| self.replication_failed(&error, tunnel.as_ref());
        let client = ReplicationClient::connect(config).await.map_err(failed)?;
        let parser = LogicalReplicationParser::with_protocol_version(1);
        let positions = Vec::new();
        Ok(ChangeStream {
            connection: self,
            slot,
            client,
            tunnel,
            parser,
            positions,
            transaction: None,
        })
    }
}

impl ChangeStream<'_> {
    /// Returns the next event that matters, or `None` if none arrives within `wait`.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<Change>> {
        loop {
            let Ok(event) = tokio::time::timeout(wait, self.client.recv()).await else {
                return Ok(None);
            };
            let failed = |error| self.connection.replication_failed(&error, self.tunnel.as_ref());
            let event = event.map_err(failed)?;
            let change = match event {
                None | Some(ReplicationEvent::StoppedAt { .. }) => {
                    return Err(unavailable(&self.connection.settings, "it ended the replication"));
                }
                Some(ReplicationEvent::Begin { xid, .. }) => {
                    self.transaction = Some(xid);
                    None
                }
                Some(ReplicationEvent::Commit { end_lsn, commit_time_micros, .. }) => {
                    self.transaction = None;
                    let at = Time(commit_time_micros.saturating_add(POSTGRES_EPOCH));
                    Some(Change::Reached(end_lsn.0, Some(at)))
                }
                Some(ReplicationEvent::KeepAlive { wal_end, .. }) => {
                    self.transaction.is_none().then_some(Change::Reached(wal_end.0, None))
                }
                Some(ReplicationEvent::XLogData { data, .. }) => {
                    let parsed = self.parser.parse_wal_message_bytes(data).map_err(malformed)?;
                    self.change(parsed.message).await?
                }
                Some(ReplicationEvent::Message { .. }) => None,
            };
            if change.is_some() {
                return Ok(change);
            }
        }
    }

    /// Lets the server discard its log before `position`.
    pub fn confirm(&self, position: u64) {
        self.client.update_applied_lsn(Lsn(position));
    }

    async fn change(&mut self, message: LogicalReplicationMessage) -> Result<Option<Change>> {
        use LogicalReplicationMessage::{Delete, Insert, Relation, Truncate, Update};
        let oid = self.slot.table.oid;
        Ok(match message {
            Relation { relation_id, columns, .. } if relation_id == oid => {
                self.positions = self.positions_in(&columns).unwrap_or_default();
                self.positions.is_empty().then_some(Change::Altered)
            }
            Insert { relation_id, tuple } if relation_id == oid => {
                Some(Change::Row { old: None, new: Some(self.row(&tuple, None)?.0) })
            }
            Update { relation_id, old_tuple, new_tuple, key_type } if relation_id == oid => {
                let old = old_tuple.as_ref().map(|tuple| (tuple, key_type == Some('O')));
                let (new, is_whole) = self.row(&new_tuple, old)?;
                let old = old_tuple.map(|old| self.row(&old, None)).transpose()?;
                let old =
                    old.map(|(old, _)| self.key_of(&old)).filter(|old| *old != self.key_of(&new));
                Some(Change::Row {
                    old,
                    new: if is_whole { Some(new) } else { self.completed(&new_tuple, new).await? },
                })
            }
            Delete { relation_id, old_tuple, .. } if relation_id == oid => Some(Change::Row {
                old: Some(self.key_of(&self.row(&old_tuple, None)?.0)),
                new: None,
            }),
            Truncate { relation_ids, .. } if relation_ids.contains(&oid) => Some(Change::Truncated),
            _ => None,
        })
    }

    fn positions_in(&self, sent: &[ColumnInfo]) -> Option<Vec<usize>> {
        let positions = self.slot.columns.iter().map(|column| {
            let at = sent.iter().position(|it| *it.name == *column.name)?;
            let is_same = (sent[at].type_id, sent[at].type_modifier) == column.declared;
            (is_same && (sent[at].is_key() || !column.is_key)).then_some(at)
        });
        positions.collect()
    }

    /// Returns the values of a tuple, and false if some are missing. The log omits a large value
    /// that an update left alone, unless it is in the old tuple: in its key, or in a whole one.
    fn row(&self, tuple: &TupleData, old: Option<(&TupleData, bool)>) -> Result<(Row, bool)> {
        if self.positions.is_empty() {
            return Err(malformed("a row came before its table's description"));
        }
        let (mut row, mut is_whole) = (Row::with_capacity(self.positions.len()), true);
        for (&at, column) in self.positions.iter().zip(&self.slot.columns) {
            let mut value = tuple.get_column(at).ok_or_else(|| malformed("a row is too short"))?;
            if let Some((old, _)) =
                old.filter(|(_, is_full)| value.is_unchanged() && (*is_full || column.is_key))
            {
                value = old.get_column(at).unwrap_or(value);
            }
            is_whole &= !value.is_unchanged();
            let text = value.is_text().then(|| str::from_utf8(value.as_bytes())).transpose();
            row.push(text.map_err(malformed)?.map(str::to_owned));
        }
        Ok((unpadded(&self.slot.columns, row), is_whole))
    }

    fn key_of(&self, row: &Row) -> Row {
        let values = self.slot.columns.iter().zip(row);
        values.map(|(column, value)| value.as_ref().filter(|_| column.is_key).cloned()).collect()
    }

    /// Fills in the omitted values from the table as it is now. If they have changed since, or the
    /// row is gone, a later event says so.
    async fn completed(&self, tuple: &TupleData, mut row: Row) -> Result<Option<Row>> {
        let Slot { table, columns, .. } = self.slot;
        let keys =
            columns.iter().zip(&row).filter(|(column, _)| column.is_key).map(|(column, value)| {
                format!(
                    "{} = {}",
                    identifier(&column.name),
                    literal(value.as_deref().unwrap_or_default())
                )
            });

        let sql =
            format!("{} WHERE {}", select(table, columns), keys.collect::<Vec<_>>().join(" AND "));
        self.wait_until_visible().await?;
        let Some(present) = self.connection.query(&sql).await?.pop() else { return Ok(None) };
        for ((value, present), &at) in
            row.iter_mut().zip(unpadded(columns, present)).zip(&self.positions)
        {
            if tuple.get_column(at).is_some_and(|sent| sent.is_unchanged()) {
                *value = present;
            }
        }
        Ok(Some(row))
    }

    /// Waits until other sessions see the current transaction. It is in the log before they do,
    /// for as long as its commit waits for a synchronous standby.
    async fn wait_until_visible(&self) -> Result<()> {
        let sql = format!(
            "SELECT 1 FROM pg_stat_activity WHERE backend_xid::text = '{}'",
            self.transaction.unwrap_or_default()
        );
        while !self.connection.query(&sql).await?.is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }
}

fn malformed(error: impl std::fmt::Display) -> ConnectorError {
    ConnectorError::Invalid(format!("the server sent a malformed change: {error}"))
}
