//! Corruption inside the two databases, which no single group or view can repair.
//!
//! RocksDB stops accepting writes once a compaction meets a corrupt block, so the database must be
//! replaced while it is closed. A marker file carries the finding to the next process: for the
//! state database see [`crate::databases::salvage`], and for the log database
//! [`crate::replacement`].

use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::error::StoreError;
use crate::files;

/// One of the two databases, in order of the effort that its repair takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Database {
    /// View state and checkpoints. A restart keeps what is readable.
    State,
    /// The Raft logs, or checkpoints that they depend on. Only other nodes can replace them.
    Log,
}

impl Database {
    /// Returns the name of the file that marks the database as corrupt.
    pub(crate) fn marker(self) -> &'static str {
        match self {
            Database::State => "corrupt-state",
            Database::Log => "corrupt-log",
        }
    }
}

/// Corruption that was found in a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The affected database.
    pub database: Database,
    /// The location and nature of the corruption.
    pub reason: String,
}

/// The gravest corruption that this process has found.
#[derive(Debug)]
pub(crate) struct Findings {
    dir: PathBuf,
    found: Mutex<Option<Corruption>>,
}

impl Findings {
    pub(crate) fn new(dir: &Path) -> Findings {
        Findings { dir: dir.to_path_buf(), found: Mutex::new(None) }
    }

    pub(crate) fn get(&self) -> Option<Corruption> {
        self.found.lock().clone()
    }

    pub(crate) fn record(&self, database: Database, reason: String) {
        let mut found = self.found.lock();
        if found.as_ref().is_none_or(|found| found.database < database) {
            tracing::error!(?database, reason, "corruption detected");
            *found = Some(Corruption { database, reason });
        }
    }

    /// Records `error` if it reports corruption.
    pub(crate) fn note(&self, database: Database, error: &rocksdb::Error) {
        if error.kind() == rocksdb::ErrorKind::Corruption {
            self.record(database, error.to_string());
        }
    }

    /// Like [`Findings::note`], and returns the error for the caller.
    pub(crate) fn convert(
        &self,
        database: Database,
        action: &'static str,
        error: rocksdb::Error,
    ) -> StoreError {
        self.note(database, &error);
        StoreError::database(action)(error)
    }

    /// Leaves the finding, if there is one, for the next process.
    pub(crate) fn persist(&self) {
        let Some(Corruption { database, reason }) = self.get() else { return };
        if let Err(error) = files::write_atomic(&self.dir, database.marker(), reason.as_bytes()) {
            tracing::error!(%error, "cannot mark the data directory as corrupt");
        }
    }
}
