//! Takes the snapshot under which a table is read, and tells which transactions it includes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Binding;
use crate::postgres::table::{field, required};
use crate::postgres::{Connection, literal};
use crate::{ConnectorError, Result};

/// The pause between two looks at other transactions, and the most looks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLLS_MAX: usize = 500;

/// The transactions that were visible at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The first id from which on no transaction had ended.
    end: u32,
    running: BTreeSet<u32>,
}

impl Snapshot {
    /// Parses the text of a `pg_snapshot`. The log has only the low half of each id.
    pub(super) fn parse(text: &str) -> Option<Snapshot> {
        let id = |digits: &str| digits.parse::<u64>().ok().map(|id| id as u32);
        let (end, running) = text.split_once(':')?.1.split_once(':')?;
        let running = running.split_terminator(',').map(id).collect::<Option<_>>()?;
        Some(Snapshot { end: id(end)?, running })
    }

    /// Returns true if the snapshot shows the changes of a committed transaction.
    #[must_use]
    pub fn includes(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.end).cast_signed() < 0 && !self.running.contains(&xid)
    }
}

impl Connection {
    /// Returns the snapshot of the connection's transaction, or else a new one.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        let text: String = required(&self.last_row("SELECT pg_current_snapshot()").await?, 0)?;
        Snapshot::parse(&text)
            .ok_or_else(|| ConnectorError::Invalid("the server sent a malformed snapshot".into()))
    }

    /// Waits for the transactions that are writing to a table.
    ///
    /// Such a transaction may have written before the table was published. It may also be in the
    /// log already and yet invisible, while it waits for a standby. It keeps its locks until it is
    /// visible, so a later snapshot includes all that the stream has left out or has sent so far.
    pub async fn wait_for_writers(&self, binding: &Binding) -> Result<()> {
        let members = Vec::from_iter(binding.upstream.members().map(|oid| oid.to_string()));
        let all = format!(
            "SELECT array_agg(virtualtransaction), min(pid) FROM pg_locks WHERE granted \
             AND mode = 'RowExclusiveLock' AND relation = ANY ('{{{}}}') \
             AND database = (SELECT oid FROM pg_database WHERE datname = current_database())",
            members.join(",")
        );
        let mut row = self.last_row(&all).await?;
        for _ in 0..POLLS_MAX {
            let Some(writers) = field::<String>(&row, 0) else { return Ok(()) };
            tokio::time::sleep(POLL_INTERVAL).await;
            let remaining = format!("{all} AND virtualtransaction = ANY ({})", literal(&writers));
            row = self.last_row(&remaining).await?;
        }
        let writer = field::<u32>(&row, 1).map(|pid| format!(" of process {pid}"));
        Err(ConnectorError::Unavailable(format!(
            "waiting for the end of a transaction{} that has written to {}",
            writer.unwrap_or_default(),
            binding.remote_name()
        )))
    }

    /// Returns the id of the server's process for this connection.
    pub async fn process(&self) -> Result<u32> {
        required(&self.last_row("SELECT pg_backend_pid()").await?, 0)
    }

    /// Returns a process that is waiting to lock a table which `reader` has locked.
    pub async fn waiting_for(&self, reader: u32) -> Result<Option<u32>> {
        let sql = format!(
            "SELECT min(pid) FROM pg_locks WHERE CASE WHEN NOT granted AND locktype = 'relation' \
             THEN {reader} = ANY (pg_blocking_pids(pid)) END"
        );
        Ok(field(&self.last_row(&sql).await?, 0))
    }

    /// Turns off the timeouts that would end each attempt at a large table or transaction at the
    /// same point. Older servers lack them.
    pub async fn lift_timeouts(&self) -> Result<()> {
        let sql = "SELECT set_config(name, '0', false) FROM pg_settings \
            WHERE name IN ('idle_session_timeout', 'transaction_timeout')";
        self.query(sql).await.map(drop)
    }

    /// Begins a transaction in which a table is read. The caller ends it.
    pub async fn begin_snapshot(&self, binding: &Binding) -> Result<Snapshot> {
        // A table that is rewritten after the snapshot looks empty, so the lock comes first. A role
        // that may read only some columns cannot lock, and relies on the next check of the shape.
        let mut sql = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; \
            SET LOCAL row_security = off; SET LOCAL statement_timeout = 0; \
            SET LOCAL idle_in_transaction_session_timeout = 0; SET LOCAL lock_timeout = '10s'"
            .to_owned();
        if binding.upstream.flag("can_lock") {
            sql = format!("{sql}; LOCK {} IN ACCESS SHARE MODE", binding.upstream.relation());
        }
        self.query(&sql).await?;
        self.snapshot().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_includes_what_had_ended_also_across_a_wraparound() {
        let snapshot = Snapshot::parse("10:20:10,15").unwrap();
        assert_eq!([9, 10, 19, 20].map(|xid| snapshot.includes(xid)), [true, false, true, false]);
        let wrapped = Snapshot::parse("4294967301:4294967301:").unwrap();
        assert_eq!([u32::MAX, 4, 5].map(|xid| wrapped.includes(xid)), [true, true, false]);
    }
}
