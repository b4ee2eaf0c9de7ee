//! Detects an outdated data directory by exchanging log sync counts with peers.
//!
//! This module reports the local count, persists the counts observed from peers and reacts when
//! this node turns out to be outdated. The rules are in [`alluvium_core::syncs`].

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::syncs::{ObservedSyncs, Outdated, SyncCounts, SyncReport};
use alluvium_store::{Store, StoreError};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The interval at which observed counts are persisted. A crash loses no more than this.
const PERSIST_INTERVAL: Duration = Duration::from_secs(1);

/// This node's sync count and the counts observed from its peers.
#[derive(Debug)]
pub struct Syncs {
    store: Arc<Store>,
    /// This process's random id. `None` if the operator chose to accept the data directory as it
    /// is.
    process: Option<u64>,
    heard: Mutex<SyncCounts>,
    /// The observed counts as last persisted.
    kept: Mutex<SyncCounts>,
    /// The reason this node is outdated, once that is known.
    outdated: watch::Sender<Option<String>>,
}

impl Syncs {
    /// Loads the persisted counts. Without a `process` id the node reports no count, so no peer
    /// rejects it.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn new(store: Arc<Store>, process: Option<u64>) -> Result<Syncs, StoreError> {
        if process.is_none() {
            store.mark_outdated(None)?;
        }
        let (heard, outdated) = (store.peer_sync_counts()?, watch::Sender::new(store.outdated()?));
        let (kept, heard) = (Mutex::new(heard.clone()), Mutex::new(heard));
        Ok(Syncs { store, process, heard, kept, outdated })
    }

    /// Returns the report to attach to messages that were created before this call.
    pub fn said(&self) -> Option<SyncReport> {
        let (at_start, now) = self.store.sync_counts();
        self.process.map(|process| SyncReport { process, at_start, now })
    }

    /// Returns the count observed from `node`, which that node compares with its own.
    pub fn heard_of(&self, node: NodeId) -> Option<ObservedSyncs> {
        self.heard.lock().0.get(&node).copied()
    }

    /// Records a node's report about itself.
    ///
    /// # Errors
    /// Fails if the node is outdated. Its messages must not be delivered.
    pub fn hear(&self, node: NodeId, said: Option<SyncReport>) -> Result<(), Outdated> {
        self.heard.lock().hear(node, said)
    }

    /// Checks a peer's observation of this node. Returns true if this node may continue.
    pub fn compare(&self, by: NodeId, heard: Option<ObservedSyncs>) -> bool {
        if let Some(Err(outdated)) = self.said().map(|said| said.check(heard)) {
            self.refused(by, &outdated.to_string());
        }
        self.outdated.borrow().is_none()
    }

    /// Records that a peer found this node outdated.
    pub fn refused(&self, by: NodeId, reason: &str) {
        let reason = format!(
            "the data directory has lost what it had synced, or is a copy of an earlier time: {by} \
             says that {reason}. Start the node with an empty directory and --rejoin"
        );
        self.outdated.send_if_modified(|outdated| outdated.replace(reason).is_none());
    }

    /// Returns the reason this node is outdated, if it is known to be.
    pub fn why_outdated(&self) -> Option<String> {
        self.outdated.borrow().clone()
    }

    /// Persists observed counts periodically until this node is found outdated, then returns the
    /// reason.
    pub async fn run(self: Arc<Self>) -> String {
        let mut outdated = self.outdated.subscribe();
        loop {
            // The checks below cover both a change and a timeout.
            let _ = tokio::time::timeout(PERSIST_INTERVAL, outdated.changed()).await;
            let reason = self.why_outdated();
            if reason.is_some() || *self.heard.lock() != *self.kept.lock() {
                let syncs = self.clone();
                // Fails only while the runtime shuts down.
                let _ = tokio::task::spawn_blocking(move || syncs.keep()).await;
            }
            if let Some(reason) = reason {
                return reason;
            }
        }
    }

    /// Persists the observed counts and marks the directory if it is outdated. Without the mark,
    /// each restart would raise its count until the rollback became undetectable. Blocks.
    pub fn keep(&self) {
        let heard = self.heard.lock().clone();
        let marked = self.why_outdated().map(|reason| self.store.mark_outdated(Some(&reason)));
        match marked.unwrap_or(Ok(())).and_then(|()| self.store.save_peer_sync_counts(&heard)) {
            Ok(()) => *self.kept.lock() = heard,
            Err(error) => tracing::warn!(%error, "failed to persist the sync counts"),
        }
    }
}
