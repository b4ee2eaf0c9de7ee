//! The part of the host interface that reaches foreign data.

use std::sync::Arc;

use alluvium_connectors::Connectors;
use alluvium_core::foreign::{ForeignCatalog, ForeignObject};
use alluvium_core::meta::ForeignCommand;
use alluvium_core::time::Time;
use async_trait::async_trait;

use super::HostError;

/// The catalog's foreign objects and the node's connectors. The default methods provide none.
#[async_trait]
pub trait ForeignHost: Send + Sync {
    /// Returns the current foreign objects.
    fn foreign(&self) -> ForeignCatalog {
        ForeignCatalog::default()
    }

    /// Returns the connectors.
    fn connectors(&self) -> Result<Arc<Connectors>, HostError> {
        Err(without_connectors())
    }

    /// Returns the time that new sources and sinks record.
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

    /// Removes what a dropped source has left behind. The error tells the user what to remove.
    async fn clean_up(&self, source: &ForeignObject) -> Result<(), String> {
        let _ = source;
        Ok(())
    }
}

fn without_connectors() -> HostError {
    HostError::Invalid { reason: "this node does not support foreign data".into() }
}
