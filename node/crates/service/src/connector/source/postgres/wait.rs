//! Waits until tables have reached a position.
//!
//! The waiter inspects the server itself, since the source may not have noticed a migration yet.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::foreign::progress::Shape;
use alluvium_core::foreign::replication::{SourceTable, TableState};
use alluvium_query::SqlError;

use super::PostgresSource;
use crate::connector::task::{Result, TaskError};

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
const INSPECTION_INTERVAL: Duration = Duration::from_millis(500);

/// The time after which a failure of the source ends the wait. It allows for one retry.
const FAILURE_TOLERATED: Duration = Duration::from_secs(30);

struct Inspection {
    server_start: String,
    position: u64,
    shapes: Vec<Shape>,
    age: Stopwatch,
}

impl PostgresSource {
    /// Runs `WAIT FOR SOURCE`.
    pub(crate) async fn wait(&self, lsn: Option<u64>) -> std::result::Result<(), SqlError> {
        self.wait_for(&self.object.source_tables(), lsn).await?;
        Ok(())
    }

    /// Returns the position that the tables have reached.
    pub(super) async fn wait_for(&self, tables: &[SourceTable], lsn: Option<u64>) -> Result<u64> {
        let started = Stopwatch::start();
        let is_all = tables.len() == self.object.source_tables().len();
        let mut seen = Box::pin(self.inspection(tables)).await?;
        let target = lsn.unwrap_or(seen.position);
        let mut healthy = started;
        loop {
            let progress = self.read_progress().await?;
            self.meta.catch_up().await?;
            let present = self.present()?;
            let mut is_reached = target <= progress.position
                && progress.server_start == seen.server_start
                && (!is_all || present.state() == "running");
            for (table, shape) in tables.iter().zip(&seen.shapes) {
                let record = progress.tables.get(&table.local).copied().unwrap_or_default();
                let status = present.table_status(&table.local);
                is_reached &= record.is_valid
                    && record.shape.serves(shape)
                    && status.state == TableState::Running
                    && status.gate.closed_for != Some(record.completed);
            }
            if is_reached {
                return Ok(progress.position);
            }
            if !present.status.is_failing {
                healthy = Stopwatch::start();
            }
            if present.is_paused || FAILURE_TOLERATED < healthy.elapsed() {
                let state = present.state();
                let reason = format!("source \"{}\" is {state}; see system.sources", present.name);
                return Err(TaskError::Other(reason));
            }
            tokio::time::sleep((started.elapsed() / 4).clamp(PAUSE_MIN, PAUSE_MAX)).await;
            if INSPECTION_INTERVAL < seen.age.elapsed() {
                seen = Box::pin(self.inspection(tables)).await?;
            }
        }
    }

    async fn inspection(&self, tables: &[SourceTable]) -> Result<Inspection> {
        let pooled = self.connectors.pooled(&self.settings()?).await?;
        let position = pooled.connection.present_position().await?;
        let server_start = pooled.connection.server_state(self.publication()).await?.start;
        let bindings = self.bind(&pooled.connection, tables).await?;
        pooled.release();
        let mut shapes = Vec::new();
        for (table, binding) in tables.iter().zip(bindings) {
            shapes.push(self.shape(&binding?, &self.local(&table.local)?)?);
        }
        Ok(Inspection { server_start, position, shapes, age: Stopwatch::start() })
    }
}
