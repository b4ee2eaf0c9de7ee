//! The replication slot and the publication of a source.
//!
//! A slot's name ends with a digest of the table's identity and of the columns on both sides. When
//! one of them changes, the source finds no slot, and so copies the table again.

use alluvium_core::schema::Column;
use pgwire_replication::{Lsn, ReplicationClient};

use super::connection::unavailable;
use super::tunnel::Tunnel;
use super::{Connection, RemoteColumn, RemoteTable, identifier, literal};
use crate::{ConnectorError, Result};

/// The slot that a source needs for the present definitions of its tables.
#[derive(Clone, Debug)]
pub struct Slot {
    pub(super) name: String,
    /// The start of the names of all slots of the source, and the name of its own publication.
    source: String,
    pub(super) publication: String,
    pub(super) table: RemoteTable,
    /// The remote column for each local one.
    pub(super) columns: Vec<RemoteColumn>,
}

impl Slot {
    /// Checks that the changes of `table` can keep a local table with these columns equal to it.
    /// Without `publication`, the source creates its own.
    pub fn new(
        source: &str,
        publication: Option<&str>,
        table: &RemoteTable,
        local: &[Column],
    ) -> Result<Slot> {
        let columns: Vec<RemoteColumn> = table.matching(local)?.into_iter().cloned().collect();
        let refused = |reason: &str| {
            Err(ConnectorError::Invalid(format!("{} {reason}; or use mode 'poll'", table.sql)))
        };
        let key_count = table.columns.iter().filter(|column| column.is_key).count();
        // Publishing such a table would make its owner's updates fail.
        if key_count == 0 || !table.logs_key {
            return refused("needs a primary key, and REPLICA IDENTITY DEFAULT or FULL");
        }
        if local.iter().filter(|column| column.options.is_key).count() != key_count
            || local.iter().zip(&columns).any(|(own, remote)| own.options.is_key != remote.is_key)
        {
            return refused("must have the same primary key as the table here");
        }
        if let Some(RemoteColumn { name, .. }) = columns.iter().find(|column| column.is_generated) {
            return refused(&format!(
                "does not replicate its generated column \"{name}\"; leave it out"
            ));
        }
        let shapes =
            local.iter().zip(&columns).map(|(own, RemoteColumn { number, declared, .. })| {
                let (type_id, modifier) = declared;
                format!("{} {} {number} ({type_id}, {modifier}),", own.name, own.column_type)
            });
        let shape = format!("{} {}", table.oid, shapes.collect::<String>());
        let digest = xxhash_rust::xxh3::xxh3_64(shape.as_bytes()) >> 32;
        Ok(Slot {
            name: format!("{source}_{digest:08x}"),
            source: source.to_owned(),
            publication: publication.unwrap_or(source).to_owned(),
            table: table.clone(),
            columns,
        })
    }

    /// Returns true if both slots serve the same definitions.
    #[must_use]
    pub fn is_same(&self, other: &Slot) -> bool {
        self.name == other.name
    }
}

impl Connection {
    /// Checks that the server and the role allow logical replication.
    pub async fn check_replication(&self) -> Result<()> {
        let sql = "SELECT 1 WHERE current_setting('wal_level') = 'logical'";
        if self.query(sql).await?.is_empty() {
            return Err(ConnectorError::Invalid(format!(
                "server \"{}\" does not have wal_level = logical; set it, or use mode 'poll'",
                self.settings.name
            )));
        }
        Ok(())
    }

    /// Returns true if the slot exists and has all the log that it needs.
    pub async fn has_slot(&self, slot: &Slot) -> Result<bool> {
        let sql = format!(
            "SELECT 1 FROM pg_replication_slots WHERE slot_name = {} AND wal_status <> 'lost'",
            literal(&slot.name)
        );
        Ok(!self.query(&sql).await?.is_empty())
    }

    /// Replaces the source's slots by a new one, and begins a transaction that sees the table as it
    /// was at the slot's start. Returns that position.
    pub async fn create_slot(&self, slot: &Slot) -> Result<u64> {
        self.drop_slots(&slot.source).await?;
        let (publication, table) = (identifier(&slot.publication), &slot.table.sql);
        if slot.publication == slot.source {
            let options = "publish_via_partition_root = true";
            self.query(&format!(
                "CREATE PUBLICATION {publication} FOR TABLE {table} WITH ({options})"
            ))
            .await?;
        }
        self.check_publication(slot).await?;
        let tunnel = self.tunnel().await?;
        let failed = |error| self.replication_failed(&error, tunnel.as_ref());
        let config = self.replication(&slot.name, &slot.publication, tunnel.as_ref())?;
        let mut client = ReplicationClient::connect_gated(config).await.map_err(failed)?;
        let create =
            format!("CREATE_REPLICATION_SLOT {} LOGICAL pgoutput EXPORT_SNAPSHOT", slot.name);
        let created = client.simple_query(&create).await.map_err(failed)?;
        let field = |at: usize| str::from_utf8(created.first()?.get(at)?.as_ref()?).ok();
        let (Some(Ok(start)), Some(snapshot)) = (field(1).map(Lsn::parse), field(2)) else {
            return Err(unavailable(&self.settings, "it exported no snapshot"));
        };
        // Replication ignores row security, so a copy that it limits would not match the changes.
        self.query(&format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {}; \
             SET LOCAL row_security = off; SET LOCAL statement_timeout = 0",
            literal(snapshot)
        ))
        .await?;
        Ok(start.0)
    }

    /// Checks that the publication has all changes of the table.
    pub async fn check_publication(&self, slot: &Slot) -> Result<()> {
        let sql = format!(
            "SELECT 1 FROM pg_publication p JOIN pg_publication_tables t USING (pubname) \
             WHERE pubname = {} AND format('%I.%I', schemaname, tablename)::regclass = {}::oid \
             AND pubinsert AND pubupdate AND pubdelete AND pubtruncate \
             AND to_jsonb(t) ->> 'rowfilter' IS NULL",
            literal(&slot.publication),
            slot.table.oid
        );
        if self.query(&sql).await?.is_empty() {
            return Err(ConnectorError::Invalid(format!(
                "publication \"{}\" does not publish all changes of {}",
                slot.publication, slot.table.sql
            )));
        }
        Ok(())
    }

    /// Drops the slots of a source, and its own publication.
    pub async fn drop_slots(&self, source: &str) -> Result<()> {
        self.release_slots(source).await?;
        let (slots, publication) = (slots_of(source), identifier(source));
        let drop = format!("SELECT pg_drop_replication_slot(slot_name) {slots}");
        self.query(&format!("{drop}; DROP PUBLICATION IF EXISTS {publication}")).await.map(|_| ())
    }

    /// Ends the sessions that read the slots of a source. Those of a dead node can linger.
    async fn release_slots(&self, source: &str) -> Result<()> {
        let sql =
            format!("SELECT pg_terminate_backend(active_pid) {} AND active", slots_of(source));
        for _ in 0..100 {
            if self.query(&sql).await?.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        Err(unavailable(&self.settings, "another session is using the replication slot"))
    }

    pub(super) async fn release(&self, slot: &Slot) -> Result<()> {
        self.release_slots(&slot.source).await
    }

    pub(super) fn replication_failed(
        &self,
        error: &pgwire_replication::PgWireError,
        tunnel: Option<&Tunnel>,
    ) -> ConnectorError {
        let failure = tunnel.and_then(Tunnel::failure);
        let cause = failure.map(|failure| format!(" ({failure})")).unwrap_or_default();
        ConnectorError::Unavailable(format!(
            "replication from server \"{}\": {error}{cause}",
            self.settings.name
        ))
    }
}

fn slots_of(source: &str) -> String {
    let prefix = literal(&format!("{source}_"));
    format!("FROM pg_replication_slots WHERE starts_with(slot_name, {prefix})")
}
