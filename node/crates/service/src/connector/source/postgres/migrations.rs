//! Ends a long read of a remote table as soon as a migration waits for it.
//!
//! While a migration waits for its lock, all later statements on the table wait behind it. Since
//! one step of a migration makes the source compare the table, the next step often meets a read.

use std::time::Duration;

use alluvium_connectors::ConnectorError;
use alluvium_connectors::postgres::Connection;
use alluvium_connectors::postgres::replication::Binding;

use super::PostgresSource;
use crate::connector::task::{Result, TaskError};

/// The time between two looks at the server's locks. A shorter read always finishes.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

impl PostgresSource {
    /// Runs a read on a connection, or cancels it and fails. The caller then drops the connection,
    /// which frees the lock.
    pub(super) async fn giving_way<T>(
        &self,
        connection: &Connection,
        binding: &Binding,
        read: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let reader = connection.process().await?;
        tokio::select! {
            outcome = read => outcome,
            waiter = Box::pin(self.first_waiter(reader)) => {
                let table = binding.remote_name();
                Err(TaskError::Connector(ConnectorError::Unavailable(format!(
                    "stopped reading {table}, because process {waiter} was waiting to lock it"
                ))))
            }
        }
    }

    async fn first_waiter(&self, reader: u32) -> u32 {
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            // A look that fails is no reason to give up the read.
            if let Ok(Some(waiter)) = self.waiter(reader).await {
                return waiter;
            }
        }
    }

    async fn waiter(&self, reader: u32) -> Result<Option<u32>> {
        let pooled = self.connectors.pooled(&self.settings()?).await?;
        let waiter = pooled.connection.waiting_for(reader).await?;
        pooled.release();
        Ok(waiter)
    }
}
