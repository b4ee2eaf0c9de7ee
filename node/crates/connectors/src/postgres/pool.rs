//! Keeps the connections of queries open for the next ones.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Connection;
use crate::{ConnectorError, Connectors, Result, Settings};

/// The most connections that the queries on one node use at a time.
const ACTIVE_MAX: usize = 64;

/// The most connections that are kept, and for how long.
const IDLE_MAX: usize = 8;
const IDLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Pool {
    active: Arc<Semaphore>,
    idle: Mutex<Vec<(Stopwatch, Connection)>>,
}

impl Default for Pool {
    fn default() -> Pool {
        Pool { active: Arc::new(Semaphore::new(ACTIVE_MAX)), idle: Mutex::default() }
    }
}

/// A connection of a query. It is closed unless it is [released](Pooled::release).
#[derive(Debug)]
pub struct Pooled {
    /// The connection.
    pub connection: Connection,
    pool: Arc<Pool>,
    _permit: OwnedSemaphorePermit,
}

impl Connectors {
    /// Returns an idle or a new connection.
    pub async fn pooled(&self, settings: &Settings) -> Result<Pooled> {
        // A query that waited here could be waiting for one of its own scans.
        let permit = Arc::clone(&self.pool.active).try_acquire_owned().map_err(|_| {
            ConnectorError::Unavailable(format!(
                "this node is running {ACTIVE_MAX} scans of foreign tables, its limit; try again"
            ))
        })?;
        let idle = {
            let mut idle = self.pool.idle.lock();
            idle.retain(|(_, it)| !it.client.is_closed());
            idle.iter().rposition(|(_, it)| it.settings == *settings).map(|at| idle.remove(at).1)
        };
        let connection = match idle {
            Some(connection) => connection,
            None => self.connect(settings).await?,
        };
        Ok(Pooled { connection, pool: Arc::clone(&self.pool), _permit: permit })
    }
}

impl Pooled {
    /// Gives back a connection whose last query has ended.
    pub fn release(self) {
        let Pooled { connection, pool, .. } = self;
        if pool.idle.lock().len() < IDLE_MAX {
            pool.idle.lock().push((Stopwatch::start(), connection));
            tokio::spawn(async move {
                tokio::time::sleep(IDLE_TIME).await;
                pool.idle.lock().retain(|(since, _)| since.elapsed() < IDLE_TIME);
            });
        }
    }
}
