//! The transactions of this node's sessions, and the recovery of those whose node is lost.
//!
//! | module | job |
//! |---|---|
//! | `open` | the state of one transaction, and its end |
//! | `locking` | waits for row locks and detects deadlocks |
//! | `pieces` | routes and encodes the events of a commit |
//! | `commit` | drives [`alluvium_core::transaction::Coordinator`] |
//! | `load` | stages more events than fit into memory, and commits them |
//! | `deletions` | takes the catalog through a commit that deletes events of streams |
//! | `backups` | lets a backup take turns with such commits |
//! | `recovery` | cleans up after lost nodes and purged partitions |
//! | `lookup` | finds the outcome of a commit that was in doubt |
//! | `splits` | splits the partitions of a growing stream, between their transactions |
//! | `owners` | sends requests to the writers of partitions |

mod backups;
mod commit;
mod deletions;
mod error;
mod load;
mod locking;
mod lookup;
mod open;
mod owners;
mod pieces;
mod recovery;
mod splits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use alluvium_base::metrics::Metrics;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version::TRANSACTIONS;
use alluvium_core::transaction::{Activity, Holder, TransactionId};
use alluvium_store::LogWriter;
use parking_lot::Mutex;

use self::owners::join_all;
use crate::ingest::streams::Streams;
use crate::meta::MetaHandle;
use crate::peer::{PeerError, Peers};

pub use self::error::TransactionError;
pub use self::load::TableLoad;
pub use self::lookup::{CommitId, CommitStatus};
pub use self::open::Transaction;
pub use self::pieces::{PIECE_BYTES, Pieces};

/// The capacity of the channel for [`crate::partition::Stall`] reports.
pub const STALLS_MAX: usize = 16_384;

/// The node's registry of open transactions.
#[derive(Debug)]
pub struct Transactions {
    streams: Arc<Streams>,
    peers: Arc<Peers>,
    meta: Arc<MetaHandle>,
    metrics: Arc<Metrics>,
    log_writer: LogWriter,
    /// The time limit of a transaction.
    timeout: Duration,
    open: Mutex<BTreeMap<u64, Weak<Transaction>>>,
    /// The commits of other coordinators that this node is finishing.
    recovering: Mutex<BTreeSet<TransactionId>>,
    /// The newest commits that this node has reported as in doubt.
    doubted: Mutex<BTreeMap<TransactionId, CommitStatus>>,
}

impl Transactions {
    /// Creates the registry. The caller must spawn [`Transactions::run`].
    pub fn new(
        streams: Arc<Streams>,
        peers: Arc<Peers>,
        meta: Arc<MetaHandle>,
        metrics: Arc<Metrics>,
        log_writer: LogWriter,
        timeout: Duration,
    ) -> Transactions {
        Transactions {
            streams,
            peers,
            meta,
            metrics,
            log_writer,
            timeout,
            open: Mutex::default(),
            recovering: Mutex::default(),
            doubted: Mutex::default(),
        }
    }

    /// Opens a transaction. Returns `None` if the cluster version has none.
    pub fn open(self: &Arc<Self>, user: &Caller) -> Option<Arc<Transaction>> {
        if self.peers.cluster().known().version < TRANSACTIONS {
            return None;
        }
        let transaction = Arc::new(Transaction::new(Arc::clone(self), user.clone()));
        self.open.lock().insert(transaction.holder.number, Arc::downgrade(&transaction));
        Some(transaction)
    }

    /// Returns the open transactions. None may be dropped while the registry is locked.
    fn all(&self) -> Vec<Arc<Transaction>> {
        self.open.lock().values().filter_map(Weak::upgrade).collect()
    }

    /// Returns the transactions that are open on this node.
    pub fn list_here(&self) -> Vec<Activity> {
        self.all().iter().map(|transaction| transaction.activity()).collect()
    }

    /// Returns the transactions of this node and of the live nodes that respond in time.
    pub async fn list(&self) -> Vec<Activity> {
        let cluster = self.peers.cluster();
        let known = cluster.known();
        if known.version < TRANSACTIONS {
            return Vec::new();
        }
        let mut calls = Vec::new();
        for node in cluster.others() {
            if known.members.get(&node).is_none_or(|member| member.alive) {
                calls.push(self.peers.list_transactions(node));
            }
        }
        let lists = join_all(calls).await;
        lists.into_iter().flatten().flatten().chain(self.list_here()).collect()
    }

    /// Rolls back a transaction of this node. Returns false if it is over or is committing.
    pub fn kill_here(&self, number: u64) -> bool {
        let found = self.open.lock().get(&number).and_then(Weak::upgrade);
        found.is_some_and(|transaction| transaction.end(TransactionError::Killed))
    }

    /// Like [`Transactions::kill_here`], on any node.
    pub async fn kill(&self, holder: Holder) -> Result<bool, PeerError> {
        if holder.node == self.peers.cluster().me() {
            return Ok(self.kill_here(holder.number));
        }
        self.peers.kill_transaction(holder).await
    }
}
