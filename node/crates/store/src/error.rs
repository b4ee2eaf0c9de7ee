//! The store's error type.

use std::path::{Path, PathBuf};

use alluvium_core::codec::Malformed;
use alluvium_core::ids::{GroupId, Offset};

use crate::view_partition::ViewPartitionId;

/// A failed store operation. Callers handle the errors for which [`StoreError::is_corruption`] or
/// [`StoreError::is_full`] is true; other failures need an operator's attention.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has the data directory open.
    #[error("data directory {} is in use{}", dir.display(), holder(*pid))]
    InUse {
        /// The data directory.
        dir: PathBuf,
        /// The process that holds the lock, if it recorded its id.
        pid: Option<u32>,
    },
    /// A file in tiered storage cannot be read. The call can be retried.
    #[error("cannot read {key} from tiered storage: {reason}")]
    Tier {
        /// The key of the file.
        key: String,
        /// The cause.
        reason: String,
    },
    /// A file in tiered storage is missing or damaged. A retry fails in the same way.
    #[error(
        "tiered storage has lost {key}: {reason}; check --tier-url and put the object back, or \
         give up its events with a DELETE by _partition and _offset, as in the node's log"
    )]
    TierLost {
        /// The key of the file.
        key: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The directory has a format that this version does not support.
    #[error("data directory {} has format {found:?}, expected {known:?}", dir.display())]
    Format {
        /// The data directory.
        dir: PathBuf,
        /// The format recorded in the directory.
        found: String,
        /// The format that this version writes.
        known: &'static str,
    },
    /// The target directory of a restore is not empty.
    #[error("{} is not empty; restore into an empty or new directory", dir.display())]
    NotEmpty {
        /// The target directory.
        dir: PathBuf,
    },
    /// A restore into the directory did not finish, so data may be missing.
    #[error("the restore into {} is incomplete; run it again", dir.display())]
    Unfinished {
        /// The data directory.
        dir: PathBuf,
    },
    /// A file operation failed.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The failed operation, as an imperative verb.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// A RocksDB operation failed.
    #[error("{action}: {reason}")]
    Database {
        /// The failed operation, as an imperative verb.
        action: &'static str,
        /// The message from RocksDB.
        reason: String,
    },
    /// A database is corrupt or has lost synced writes, so the directory cannot be opened as it is.
    #[error("{reason}")]
    Unusable {
        /// The nature of the damage.
        reason: String,
    },
    /// A recovery of the directory did not finish.
    #[error("the recovery of {} is incomplete; run alluvium recover again", dir.display())]
    Recovering {
        /// The data directory.
        dir: PathBuf,
    },
    /// Stored data of a group is corrupt and must not be served.
    #[error("{what} of {group} is damaged: {detail}")]
    Corrupt {
        /// The affected group.
        group: GroupId,
        /// The kind of data, such as "the log".
        what: &'static str,
        /// The location and nature of the corruption.
        detail: String,
    },
    /// Stored state of a view is corrupt. It must not be served, but the view can be rebuilt from
    /// the event log.
    #[error("{what} of {} in partition {} is damaged at key {}: {reason}", id.view,
        id.partition, hex(key))]
    CorruptView {
        /// The affected view partition.
        id: ViewPartitionId,
        /// The kind of data, such as "a group".
        what: &'static str,
        /// The group key if a group is corrupt, otherwise empty.
        key: Vec<u8>,
        /// The nature of the corruption.
        reason: String,
    },
    /// Retention has deleted the requested events.
    #[error("the events of {group} before {start} are past retention")]
    Gone {
        /// The partition's group.
        group: GroupId,
        /// The first retained offset.
        start: Offset,
    },
    /// The group does not exist in this store.
    #[error("group {group} does not exist on this node")]
    UnknownGroup {
        /// The requested group.
        group: GroupId,
    },
    /// The group was removed during the operation.
    #[error("group {group} was removed")]
    Removed {
        /// The removed group.
        group: GroupId,
    },
    /// A snapshot from the leader replaced the group's log during the operation, or is about to.
    /// Nothing was changed, and the operation can be retried.
    #[error("the log of {group} was replaced by a snapshot from its leader")]
    Replaced {
        /// The affected group.
        group: GroupId,
    },
    /// The group has not been sealed or checkpointed yet, so it has no snapshot.
    #[error("{group} has no durable checkpoint yet")]
    NoCheckpoint {
        /// The requested group.
        group: GroupId,
    },
    /// A received snapshot was rejected. The group's stored data is unchanged.
    #[error("stage a snapshot of {group}: {reason}")]
    Staging {
        /// The snapshot's group.
        group: GroupId,
        /// The reason for the rejection.
        reason: String,
    },
    /// View state received from another node was rejected.
    #[error("import {} in partition {}: {reason}", id.view, id.partition)]
    Import {
        /// The affected view partition.
        id: ViewPartitionId,
        /// The reason for the rejection.
        reason: String,
    },
    /// Free disk space is below the reserve.
    #[error("free disk space is below the reserve")]
    NoSpace,
    /// Rows could not be encoded as a segment, or the call is inconsistent with the stored data.
    #[error("{action} of {group}: {reason}")]
    Rows {
        /// The affected group.
        group: GroupId,
        /// The failed operation.
        action: &'static str,
        /// The cause of the failure.
        reason: String,
    },
    /// The store is being closed.
    #[error("the store is closing")]
    Closing,
}

impl StoreError {
    /// True if stored data is corrupt, in which case the group or view must not be served.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        matches!(
            self,
            StoreError::Corrupt { .. }
                | StoreError::CorruptView { .. }
                | StoreError::Unusable { .. }
        ) || matches!(self, StoreError::Database { reason, .. } if reason.starts_with("Corruption"))
    }

    /// True if the disk is full. The call may succeed once space has been freed.
    #[must_use]
    pub fn is_full(&self) -> bool {
        match self {
            StoreError::NoSpace => true,
            StoreError::Io { source, .. } => is_out_of_space(source),
            StoreError::Database { reason, .. } => reason.contains("No space left"),
            StoreError::InUse { .. }
            | StoreError::Format { .. }
            | StoreError::NotEmpty { .. }
            | StoreError::Unfinished { .. }
            | StoreError::Unusable { .. }
            | StoreError::Recovering { .. }
            | StoreError::Corrupt { .. }
            | StoreError::CorruptView { .. }
            | StoreError::Gone { .. }
            | StoreError::Tier { .. }
            | StoreError::TierLost { .. }
            | StoreError::UnknownGroup { .. }
            | StoreError::Removed { .. }
            | StoreError::Replaced { .. }
            | StoreError::NoCheckpoint { .. }
            | StoreError::Staging { .. }
            | StoreError::Import { .. }
            | StoreError::Rows { .. }
            | StoreError::Closing => false,
        }
    }

    pub(crate) fn io(
        action: &'static str,
        path: &Path,
    ) -> impl FnOnce(std::io::Error) -> StoreError {
        let path = path.to_path_buf();
        move |source| StoreError::Io { action, path, source }
    }

    pub(crate) fn database(action: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
        move |error| StoreError::Database { action, reason: error.into_string() }
    }

    /// Converts the error of opening a database. A file that its manifest lists may be missing.
    pub(crate) fn opening(action: &'static str) -> impl FnOnce(rocksdb::Error) -> StoreError {
        move |error| {
            let is_missing = error.as_ref().contains("No such file or directory");
            match error.kind() == rocksdb::ErrorKind::Corruption || is_missing {
                true => StoreError::Unusable { reason: format!("{action}: {error}") },
                false => StoreError::database(action)(error),
            }
        }
    }

    /// Converts a RocksDB corruption error into [`StoreError::Corrupt`] for the group being read.
    pub(crate) fn of_group(self, group: GroupId) -> StoreError {
        match self {
            StoreError::Database { reason, .. } if reason.starts_with("Corruption") => {
                StoreError::Corrupt { group, what: "the stored state", detail: reason }
            }
            other => other,
        }
    }

    /// Converts a RocksDB corruption error into [`StoreError::CorruptView`] for the view being
    /// read.
    pub(crate) fn of_view(self, id: ViewPartitionId, what: &'static str, key: &[u8]) -> StoreError {
        match self {
            StoreError::Database { reason, .. } if reason.starts_with("Corruption") => {
                StoreError::CorruptView { id, what, key: key.to_vec(), reason }
            }
            other => other,
        }
    }

    pub(crate) fn malformed_view(
        id: ViewPartitionId,
        what: &'static str,
        key: &[u8],
    ) -> impl FnOnce(Malformed) -> StoreError {
        let key = key.to_vec();
        move |malformed| StoreError::CorruptView { id, what, key, reason: malformed.to_string() }
    }

    pub(crate) fn corrupt(
        group: GroupId,
        what: &'static str,
        detail: impl Into<String>,
    ) -> StoreError {
        StoreError::Corrupt { group, what, detail: detail.into() }
    }

    pub(crate) fn malformed(
        group: GroupId,
        what: &'static str,
    ) -> impl FnOnce(Malformed) -> StoreError {
        move |malformed| StoreError::Corrupt { group, what, detail: malformed.to_string() }
    }
}

/// True if the error reports a full disk or an exceeded quota.
pub(crate) fn is_out_of_space(error: &std::io::Error) -> bool {
    matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded)
}

fn hex(key: &[u8]) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn holder(pid: Option<u32>) -> String {
    match pid {
        Some(pid) => format!(" by process {pid}"),
        None => String::new(),
    }
}
