//! The part of the host interface that reaches foreign data.

use std::sync::Arc;

use alluvium_connectors::Connectors;
use alluvium_core::foreign::replication::{SourceTable, notices};
use alluvium_core::foreign::{ForeignCatalog, ForeignObject, Remote};
use alluvium_core::ids::NodeId;
use alluvium_core::meta::ForeignCommand;
use alluvium_core::time::Time;
use alluvium_sql::error::SqlError;
use async_trait::async_trait;

use super::HostError;

/// The comparison of a source's table with the remote one.
#[derive(Clone, Copy, Debug)]
pub struct SourceAudit {
    /// The position that the copy had reached.
    pub position: u64,
    /// The remote rows that can be stored.
    pub rows: usize,
    /// Those that cannot.
    pub omitted: usize,
    /// The number of ranges of keys.
    pub ranges: usize,
    /// The number of those that differed.
    pub differing: usize,
    /// The number of those that differ in the end, after a repair if there was one.
    pub remaining: usize,
}

/// The catalog's foreign objects and the node's connectors. The default methods provide none.
#[async_trait]
pub trait ForeignHost: Send + Sync {
    /// Returns the current foreign objects.
    fn foreign(&self) -> ForeignCatalog {
        ForeignCatalog::default()
    }

    /// Returns the node that runs a source or sink, unless that is paused.
    fn link_runner(&self, link: &ForeignObject) -> Option<NodeId> {
        let _ = link;
        None
    }

    /// Returns the connectors.
    fn connectors(&self) -> Result<Arc<Connectors>, HostError> {
        Err(without_connectors())
    }

    /// Returns the node's time, which new sources and sinks record.
    fn now(&self) -> Time {
        Time(0)
    }

    /// Applies a change. A new object is owned by `owner`.
    async fn change_foreign(
        &self,
        command: ForeignCommand,
        owner: Option<String>,
    ) -> Result<(), HostError> {
        let _ = (command, owner);
        Err(without_connectors())
    }

    /// Returns the warnings for a read of tables whose sources may be behind.
    fn source_notices(&self, read: &[&str]) -> Vec<String> {
        notices(&self.foreign(), read, self.now())
    }

    /// Returns the reason why clients may not write to a mirror, or to a table that a source of a
    /// schema copies.
    fn copy_refusal(&self, table: &str) -> Option<String> {
        let catalog = self.foreign();
        if let Some(mirror) = catalog.values().find(|source| source.mirrors(table)) {
            let name = &mirror.name;
            return Some(format!("\"{table}\" is a mirror; write to Kafka, or DROP SOURCE {name}"));
        }
        let source = catalog.values().find(|source| {
            source
                .replication_link()
                .is_some_and(|link| matches!(link.remote, Remote::Schema { .. }))
                && source.replicates(table)
        })?;
        Some(format!(
            "\"{table}\" is a copy that only source \"{}\" writes; write to PostgreSQL, or free the \
             table with ALTER SOURCE … DROP TABLE",
            source.name
        ))
    }

    /// Fences a paused source that replicates, and undoes its unfinished changes.
    async fn settle_source(&self, source: &ForeignObject) -> Result<(), SqlError> {
        let _ = source;
        Err(without_connectors().into())
    }

    /// Waits until a source's tables include a position, by default the server's present one.
    /// Returns the tables that were left out because they cannot be copied.
    async fn wait_for_source(
        &self,
        source: &ForeignObject,
        lsn: Option<u64>,
    ) -> Result<Vec<String>, SqlError> {
        let _ = (source, lsn);
        Err(without_connectors().into())
    }

    /// Compares a table of a source with the server's, and mends it if asked to.
    async fn audit_source(
        &self,
        source: &ForeignObject,
        table: &SourceTable,
        repairs: bool,
    ) -> Result<SourceAudit, SqlError> {
        let _ = (source, table, repairs);
        Err(without_connectors().into())
    }

    /// Removes what a dropped source or webhook sink has left behind. The error tells the user what
    /// to remove.
    async fn clean_up(&self, source: &ForeignObject) -> Result<(), String> {
        let _ = source;
        Ok(())
    }
}

fn without_connectors() -> HostError {
    HostError::Invalid { reason: "this node does not support foreign data".into() }
}
