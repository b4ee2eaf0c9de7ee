//! Waits until tables have reached a position.
//!
//! The waiter inspects the server itself, since the source may not have noticed a migration yet.
//! For the same reason, only its own inspection decides that a table cannot be copied.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::foreign::ForeignObject;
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
    /// The shapes of the tables that can be copied, by their local names, and the other tables.
    shapes: Vec<(String, Shape)>,
    left_out: Vec<String>,
    age: Stopwatch,
}

/// The end of a wait.
pub(super) struct Reached {
    pub position: u64,
    /// The local names of the tables that cannot be copied at present.
    left_out: Vec<String>,
}

impl PostgresSource {
    /// Runs `WAIT FOR SOURCE`, and returns the tables that it has left out.
    pub(crate) async fn wait(
        &self,
        lsn: Option<u64>,
    ) -> std::result::Result<Vec<String>, SqlError> {
        Ok(self.wait_for(&self.object.source_tables(), lsn).await?.left_out)
    }

    /// Waits for those of some tables that can be copied. Fails if none can.
    pub(super) async fn wait_for(
        &self,
        tables: &[SourceTable],
        lsn: Option<u64>,
    ) -> Result<Reached> {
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
                && (!is_all || !seen.left_out.is_empty() || present.state() == "running");
            // Reads of a table that is left out must have their notice by the end of the wait.
            for name in &seen.left_out {
                is_reached &= present.table_status(name).state != TableState::Running;
            }
            for (name, shape) in &seen.shapes {
                let record = progress.tables.get(name).copied().unwrap_or_default();
                let status = present.table_status(name);
                is_reached &= record.is_valid
                    && record.shape.serves(shape)
                    && status.state == TableState::Running
                    && status.gate.closed_for != Some(record.completed);
            }
            if is_reached {
                return Ok(Reached { position: progress.position, left_out: seen.left_out });
            }
            if !seen.is_held_up(&present) {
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
        let mut left_out = Vec::new();
        let mut refusal = None;
        for (table, binding) in tables.iter().zip(bindings) {
            // The source adds a table to its own publication by itself.
            let published = binding.and_then(|binding| match &self.options.publication {
                Some(publication) => binding.check_published(publication).map(|()| binding),
                None => Ok(binding),
            });
            let name = table.local.clone();
            match published {
                Ok(binding) => {
                    shapes.push((name, self.shape(&binding, &self.local(&table.local)?)?))
                }
                Err(error) => {
                    left_out.push(name);
                    refusal.get_or_insert(error);
                }
            }
        }
        if let Some(error) = refusal.filter(|_| shapes.is_empty()) {
            return Err(error.into());
        }
        Ok(Inspection { server_start, position, shapes, left_out, age: Stopwatch::start() })
    }
}

impl Inspection {
    /// Returns true if the source is failing, and not only because of tables that are not awaited.
    fn is_held_up(&self, source: &ForeignObject) -> bool {
        let is_failing = |name: &str| source.table_status(name).state == TableState::Failing;
        let has_failing = source.replication.tables.keys().any(|name| is_failing(name));
        source.status.is_failing
            && (!has_failing || self.shapes.iter().any(|(name, _)| is_failing(name)))
    }
}
