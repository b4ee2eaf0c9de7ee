//! Sets the data of a node aside when its log is unusable, so that it can join its cluster anew.
//!
//! A node that has lost its log has also lost its votes, so it must not take part under its id
//! again. Its data moves to `damaged/<node id>`, where it stays until the cluster has removed that
//! id. The file `peers`, one address a line, lets the node find the cluster without a catalog.

use std::path::{Path, PathBuf};

use alluvium_core::ids::NodeId;

use crate::corruption::Database;
use crate::databases::log_tail;
use crate::error::StoreError;
use crate::identity::{self, Identity};
use crate::lock::DirectoryLock;
use crate::{directory, files};

const DAMAGED: &str = "damaged";
const PEERS: &str = "peers";

/// The parts of a data directory that are read and changed without opening its databases.
#[derive(Clone, Copy, Debug)]
pub struct Replacement<'a>(pub &'a Path);

impl Replacement<'_> {
    /// Returns the peer addresses of the other members, or `None` if they were never saved.
    #[must_use]
    pub fn peers(self) -> Option<Vec<String>> {
        let text = std::fs::read_to_string(self.0.join(PEERS)).ok()?;
        Some(text.lines().map(String::from).collect())
    }

    /// Saves the peer addresses of the other members. Blocks.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_peers(self, peers: &[String]) -> Result<(), StoreError> {
        files::write_atomic(self.0, PEERS, peers.join("\n").as_bytes())
    }

    /// Returns the directory's identity, if it has one.
    ///
    /// # Errors
    /// If the file is unreadable or corrupt.
    pub fn identity(self) -> Result<Option<Identity>, StoreError> {
        identity::read(self.0)
    }

    /// Returns the reason, if an earlier process has marked the log as corrupt.
    #[must_use]
    pub fn marked(self) -> Option<String> {
        std::fs::read_to_string(self.0.join(Database::Log.marker())).ok()
    }

    /// Moves the data of `node` aside, which leaves an empty directory. Blocks.
    ///
    /// # Errors
    /// If another process uses the directory, or a file cannot be moved.
    pub fn set_aside(self, node: NodeId) -> Result<PathBuf, StoreError> {
        let _lock = DirectoryLock::acquire(self.0)?;
        let (marker, aside) = (Database::Log.marker(), self.aside(node));
        // The marker moves with the identity, last, so that an interrupted move is repeated.
        if self.marked().is_none() {
            files::write_atomic(self.0, marker, b"the log is unusable")?;
        }
        std::fs::create_dir_all(&aside).map_err(StoreError::io("create", &aside))?;
        let data = [
            "raft",
            "state",
            "segments",
            log_tail::WITNESS,
            "outdated",
            Database::State.marker(),
            "token",
        ];
        for names in [&data[..], &["identity"], &[marker]] {
            for name in names.iter().filter(|name| self.0.join(name).exists()) {
                let path = self.0.join(name);
                std::fs::rename(&path, aside.join(name)).map_err(StoreError::io("move", &path))?;
            }
            [&aside, &self.0.join(DAMAGED), self.0].into_iter().try_for_each(files::sync_dir)?;
        }
        Ok(aside)
    }

    /// Removes the mark of a corrupt log.
    ///
    /// # Errors
    /// If the marker cannot be removed.
    pub fn unmark(self) -> Result<(), StoreError> {
        self.marked().map_or(Ok(()), |_| directory::remove(&self.0.join(Database::Log.marker())))
    }

    /// Returns the identities whose data is set aside here.
    #[must_use]
    pub fn former(self) -> Vec<Identity> {
        let all = files::list(&self.0.join(DAMAGED)).unwrap_or_default();
        all.iter().filter_map(|aside| identity::read(aside).ok()?).collect()
    }

    /// Deletes the data that was set aside for `node`. Blocks.
    ///
    /// # Errors
    /// If it cannot be deleted.
    pub fn discard(self, node: NodeId) -> Result<(), StoreError> {
        directory::remove(&self.aside(node))
    }

    fn aside(self, node: NodeId) -> PathBuf {
        self.0.join(DAMAGED).join(node.to_string())
    }
}
