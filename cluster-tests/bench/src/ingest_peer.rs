//! One interface to the systems that ingest is compared with.

use anyhow::Result;

use crate::peers::{Figures, Worker};
use crate::postgres::Postgres;

/// A system to compare ingest with.
pub enum Peer {
    /// An engine embedded in a Python process.
    Worker(Box<Worker>),
    /// A PostgreSQL server.
    Postgres(Postgres),
}

impl Peer {
    /// Ingests into a fresh table.
    pub async fn run(&mut self) -> Result<Figures> {
        match self {
            Peer::Worker(worker) => worker.ingest().await,
            Peer::Postgres(postgres) => postgres.ingest().await,
        }
    }

    /// Stops the peer's processes.
    pub async fn stop(self) {
        match self {
            Peer::Worker(worker) => worker.stop().await,
            Peer::Postgres(postgres) => drop(postgres),
        }
    }
}
