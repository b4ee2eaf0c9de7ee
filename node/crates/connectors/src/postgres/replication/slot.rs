//! The replication slot and the publication of a source, and positions in the server's log.
//!
//! A source's own publication has its remote name, with which the name of its slot begins.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Binding;
use crate::postgres::connection::unavailable;
use crate::postgres::table::{field, required};
use crate::postgres::{Connection, Row, identifier, literal};
use crate::{ConnectorError, Result};

/// The slots and the WAL senders that `pg_basebackup` needs.
const BACKUP_SLOTS: i64 = 1;
const BACKUP_SENDERS: i64 = 2;

/// The state of a server.
#[derive(Clone, Debug)]
pub struct ServerState {
    /// The time at which it started.
    pub start: String,
    /// The end of its log on disk.
    pub log_end: u64,
    /// The OID of the source's publication, if that exists.
    pub publication: Option<u32>,
}

/// A slot that has all the log that it needs.
#[derive(Clone, Debug)]
pub struct SlotState {
    /// The name.
    pub name: String,
    /// The position before which it sends nothing.
    pub confirmed: u64,
    /// True if a session is reading it.
    pub is_active: bool,
}

/// Writes a position as PostgreSQL does.
#[must_use]
pub fn lsn_text(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position as u32)
}

/// Parses a position such as `0/16B3748`.
#[must_use]
pub fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    let half = |digits| u32::from_str_radix(digits, 16).ok().map(u64::from);
    Some((half(high)? << 32) | half(low)?)
}

impl Connection {
    /// Runs statements, and returns their last row. It is empty if there is none.
    pub(super) async fn last_row(&self, sql: &str) -> Result<Row> {
        Ok(self.query(sql).await?.pop().unwrap_or_default())
    }

    /// Checks that the server and the role allow one more source, and that it would harm neither
    /// commits nor backups. `others` has the ids of the server's sources, which may not have taken
    /// their slots and WAL senders yet.
    pub async fn check_replication(&self, creates_publication: bool, others: &[u64]) -> Result<()> {
        let others = Vec::from_iter(others.iter().map(u64::to_string)).join(",");
        let lacking = format!(
            "SELECT count(*) FROM unnest('{{{others}}}'::text[]) id WHERE NOT EXISTS \
             (SELECT FROM pg_replication_slots WHERE slot_name ~ ('^alluvium_[^_]+_' || id || '_')"
        );
        let sql = format!(
            "SELECT current_setting('wal_level') = 'logical', NOT pg_is_in_recovery(), \
             EXISTS (SELECT FROM pg_roles WHERE rolname = current_user \
                AND (rolsuper OR rolreplication) \
                OR rolname = 'rds_replication' AND pg_has_role(oid, 'MEMBER')), \
             has_database_privilege(current_database(), 'CREATE'), \
             current_setting('max_replication_slots')::int - count(*) - ({lacking})), \
             current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication) \
                - ({lacking} AND active)), \
             strpos(current_setting('synchronous_standby_names'), '*') = 0 \
             FROM pg_replication_slots"
        );
        let row = self.last_row(&sql).await?;
        let holds = |index| field(&row, index) == Some('t');
        let free_slots: i64 = required(&row, 4)?;
        let free_senders: i64 = required(&row, 5)?;
        let checks = [
            (holds(0), "does not have wal_level = logical; set it, or use mode 'poll'"),
            (holds(1), "is a standby; name its primary"),
            (holds(2), "does not let the role replicate; run ALTER ROLE … REPLICATION there"),
            (
                holds(3) || !creates_publication,
                "does not let the role create a publication; grant it CREATE on the database, or \
                 name a publication",
            ),
            (
                BACKUP_SLOTS < free_slots,
                "would have no slot left for pg_basebackup; raise max_replication_slots, or copy \
                 all tables with one CREATE SOURCE … FROM SERVER … SCHEMA …",
            ),
            (
                BACKUP_SENDERS < free_senders,
                "would have too few WAL senders left for pg_basebackup; raise max_wal_senders, or \
                 copy all tables with one CREATE SOURCE … FROM SERVER … SCHEMA …",
            ),
            (
                holds(6),
                "would take the source for a synchronous standby, and make commits wait for it; \
                 replace the * in synchronous_standby_names with the names of the standbys",
            ),
        ];
        let server = &self.settings.name;
        let failed = checks.iter().filter(|(is_met, _)| !is_met);
        let problems =
            Vec::from_iter(failed.map(|(_, text)| format!("server \"{server}\" {text}")));
        if problems.is_empty() { Ok(()) } else { Err(ConnectorError::Invalid(problems.join("\n"))) }
    }

    /// Returns the state of the server.
    pub async fn server_state(&self, publication: &str) -> Result<ServerState> {
        let sql = format!(
            "SELECT pg_postmaster_start_time(), pg_current_wal_flush_lsn() - '0/0', \
             (SELECT oid FROM pg_publication WHERE pubname = {})",
            literal(publication)
        );
        let row = self.last_row(&sql).await?;
        Ok(ServerState {
            start: required(&row, 0)?,
            log_end: required(&row, 1)?,
            publication: field(&row, 2),
        })
    }

    /// Returns a position after all visible commits, which the stream of changes will soon reach.
    /// The connection must not be in a transaction.
    pub async fn present_position(&self) -> Result<u64> {
        // Only log that is on disk is sent. Taking an id makes this commit, which flushes the rest.
        let sql = "SELECT lsn - '0/0', \
            CASE WHEN pg_current_wal_flush_lsn() < lsn THEN pg_current_xact_id() END \
            FROM pg_current_wal_insert_lsn() lsn";
        required(&self.last_row(sql).await?, 0)
    }

    /// Returns the slot of a source.
    pub async fn slot(&self, source: &str) -> Result<Option<SlotState>> {
        let sql = format!(
            "SELECT slot_name, confirmed_flush_lsn - '0/0', active {} AND wal_status <> 'lost' \
             AND confirmed_flush_lsn IS NOT NULL AND database = current_database()",
            slots_of(source)
        );
        let Some(row) = self.query(&sql).await?.pop() else { return Ok(None) };
        Ok(Some(SlotState {
            name: required(&row, 0)?,
            confirmed: required(&row, 1)?,
            is_active: field(&row, 2) == Some('t'),
        }))
    }

    /// Returns the size of the log that the server keeps for a source. A slot keeps it even while
    /// its creation waits for open transactions.
    pub async fn retained_bytes(&self, source: &str) -> Result<u64> {
        let sql = format!(
            "SELECT greatest(pg_current_wal_lsn() - min(restart_lsn), 0) {}",
            slots_of(source)
        );
        required(&self.last_row(&sql).await?, 0)
    }

    /// Creates a slot once the server's open transactions have ended, and returns its position.
    pub async fn create_slot(&self, name: &str) -> Result<u64> {
        let sql = format!(
            "SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0; \
             SELECT lsn - '0/0' FROM pg_create_logical_replication_slot({}, 'pgoutput')",
            literal(name)
        );
        required(&self.last_row(&sql).await?, 0)
    }

    /// Returns the server's major version.
    pub(super) async fn major_version(&self) -> Result<u32> {
        let sql = "SELECT current_setting('server_version_num')::int / 10000";
        required(&self.last_row(sql).await?, 0)
    }

    /// Creates a source's own publication, without tables.
    pub async fn create_publication(&self, source: &str) -> Result<()> {
        let mut options = "publish_via_partition_root = true".to_owned();
        if 18 <= self.major_version().await? {
            options.push_str(", publish_generated_columns = stored");
        }
        let sql = format!("CREATE PUBLICATION {} WITH ({options})", identifier(source));
        self.query(&sql).await.map(drop)
    }

    /// Makes a source's own publication list just the tables that can be copied, since PostgreSQL
    /// refuses updates of a published table without an identity. Returns the outcome for each table
    /// that had to be added, by its index.
    pub async fn publish(
        &self,
        source: &str,
        tables: &[Result<Binding>],
    ) -> Result<Vec<(usize, Result<()>)>> {
        let sql = format!(
            "SELECT prrelid, prrelid::regclass FROM pg_publication_rel r \
             JOIN pg_publication p ON p.oid = prpubid WHERE pubname = {}",
            literal(source)
        );
        let mut listed: BTreeMap<u32, String> = BTreeMap::new();
        for row in self.query(&sql).await? {
            listed.insert(required(&row, 0)?, required(&row, 1)?);
        }
        let alter = format!("ALTER PUBLICATION {}", identifier(source));
        let mut added = Vec::new();
        for (index, binding) in tables.iter().enumerate() {
            if let Ok(binding) = binding
                && listed.remove(&binding.oid()).is_none()
            {
                let sql = format!("{alter} ADD TABLE ONLY {}", binding.remote_name());
                added.push((index, self.query(&sql).await.map(drop)));
            }
        }
        self.unpublish(source, Vec::from_iter(listed.into_values())).await;
        Ok(added)
    }

    /// Returns the tables whose updates fail because a source's own publication lists them. Such a
    /// table, or a partition of it, has no replica identity or a virtual column in it.
    pub async fn blocked_tables(&self, source: &str) -> Result<Vec<String>> {
        let sql = format!(
            "WITH RECURSIVE members (root, oid) AS ( \
                SELECT prrelid, prrelid FROM pg_publication_rel r \
                JOIN pg_publication p ON p.oid = prpubid WHERE pubname = {} \
                UNION ALL SELECT root, inhrelid FROM members m \
                JOIN pg_inherits ON inhparent = m.oid \
                JOIN pg_class c ON c.oid = inhrelid AND relispartition) \
             SELECT DISTINCT root::regclass FROM members JOIN pg_class c USING (oid) \
             WHERE relkind = 'r' AND CASE relreplident \
                WHEN 'f' THEN EXISTS (SELECT FROM pg_attribute \
                    WHERE attrelid = c.oid AND attgenerated = 'v') \
                ELSE NOT EXISTS (SELECT FROM pg_index \
                    WHERE indrelid = c.oid AND indimmediate AND indisvalid AND CASE relreplident \
                        WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END) END",
            literal(source)
        );
        self.query(&sql).await?.iter().map(|row| required(row, 0)).collect()
    }

    /// Removes tables from a source's own publication. A locked table holds up no other, and stays
    /// until the next call.
    pub async fn unpublish(&self, source: &str, tables: Vec<String>) {
        for table in tables {
            let sql = format!(
                "SET LOCAL lock_timeout = '2s'; ALTER PUBLICATION {} DROP TABLE ONLY {table}",
                identifier(source)
            );
            if let Err(error) = self.query(&sql).await {
                tracing::warn!(%error, table, "cannot remove a table from a publication");
            }
        }
    }

    /// Drops the slots of a source, and its own publication.
    pub async fn drop_slots(&self, source: &str) -> Result<()> {
        self.release_slots(source).await?;
        let slots = format!("SELECT pg_drop_replication_slot(slot_name) {}", slots_of(source));
        let sql = format!("{slots}; DROP PUBLICATION IF EXISTS {}", identifier(source));
        self.query(&sql).await.map(drop)
    }

    /// Ends the sessions that read the slots of a source. Those of a dead node can linger.
    pub async fn release_slots(&self, source: &str) -> Result<()> {
        let sql =
            format!("SELECT pg_terminate_backend(active_pid) {} AND active", slots_of(source));
        for _ in 0..500 {
            if self.query(&sql).await?.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err(unavailable(&self.settings, "another session is using the replication slot"))
    }
}

fn slots_of(source: &str) -> String {
    let prefix = literal(&format!("{source}_"));
    format!("FROM pg_replication_slots WHERE starts_with(slot_name, {prefix})")
}
