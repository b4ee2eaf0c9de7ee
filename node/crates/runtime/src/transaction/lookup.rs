//! Finds the outcome of a commit that was in doubt.

use std::fmt;
use std::time::Duration;

use alluvium_core::ids::GroupId;
use alluvium_core::meta::version::TRANSACTIONS;
use alluvium_core::time::Time;
use alluvium_core::transaction::{OUTCOME_AGE_MAX, Status, Step, TransactionId};

use super::{TransactionError, Transactions};

/// The number of commits in doubt whose outcome a node remembers.
const DOUBTED_MAX: usize = 16_384;

/// No attempt starts further ahead of this node's reading of the cluster's time.
const AHEAD_MAX: Duration = Duration::from_secs(60);

/// Names an attempt to commit and one of its participants, so that any node can look it up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitId {
    pub(super) attempt: TransactionId,
    pub(super) group: GroupId,
}

impl fmt::Display for CommitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.group.0, self.attempt.nonce, self.attempt.started.0)
    }
}

impl CommitId {
    fn parse(text: &str) -> Option<CommitId> {
        let (group, rest) = text.split_once('-')?;
        let (nonce, started) = rest.split_once('-')?;
        let attempt =
            TransactionId { started: Time(started.parse().ok()?), nonce: nonce.parse().ok()? };
        Some(CommitId { attempt, group: GroupId(group.parse().ok()?) })
    }
}

/// The result of `SHOW TRANSACTION`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitStatus {
    /// The transaction has committed.
    Committed,
    /// It has no effect, and will have none.
    Aborted,
    /// It is not decided yet.
    InProgress,
    /// The cluster does not know it, or no longer.
    Unknown,
}

impl CommitStatus {
    /// Returns the name in SQL.
    pub fn name(self) -> &'static str {
        match self {
            CommitStatus::Committed => "committed",
            CommitStatus::Aborted => "aborted",
            CommitStatus::InProgress => "in progress",
            CommitStatus::Unknown => "unknown",
        }
    }
}

impl Transactions {
    pub(super) fn remember_doubt(&self, id: TransactionId) {
        let mut doubted = self.doubted.lock();
        doubted.insert(id, CommitStatus::InProgress);
        if DOUBTED_MAX < doubted.len() {
            doubted.pop_first();
        }
    }

    /// Looks up a [`CommitId`], or the id of an open transaction.
    pub async fn status(&self, id: &str) -> Result<CommitStatus, TransactionError> {
        let Some(CommitId { attempt, group }) = CommitId::parse(id) else {
            let open = self.list().await;
            let is_open = open.iter().any(|it| it.holder.to_string() == id);
            return Ok(if is_open { CommitStatus::InProgress } else { CommitStatus::Unknown });
        };
        let remembered = self.doubted.lock().get(&attempt).copied();
        if let Some(status) = remembered {
            return Ok(status);
        }

        // Only a plausible id may reach a log.
        let cluster = self.peers.cluster();
        let now = cluster.clock().now();
        let plausible = now.before(OUTCOME_AGE_MAX)..now.after(AHEAD_MAX);
        if cluster.known().version < TRANSACTIONS || !plausible.contains(&attempt.started) {
            return Ok(CommitStatus::Unknown);
        }

        // If the write has not arrived, the refusal makes sure that it never will.
        match self.log_step(group, attempt, Step::Refuse).await {
            Ok(Status::Committed(_) | Status::Released(_) | Status::Settled(_)) => {
                Ok(CommitStatus::Committed)
            }
            Ok(Status::Aborted) => Ok(CommitStatus::Aborted),
            Ok(Status::Unknown | Status::Prepared(_)) => Ok(CommitStatus::InProgress),
            Ok(Status::Expired) | Err(TransactionError::Dropped) => Ok(CommitStatus::Unknown),
            Err(error) => Err(error),
        }
    }
}
