//! Ends what no session will: transactions over their time limit, those of lost nodes, and those
//! with a purged participant.
//!
//! It is safe to take a node for lost. At worst, its transactions must try to commit again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::transaction::{Status, Step, TransactionId, Verdict};
use tokio::sync::mpsc;

use super::Transactions;
use super::commit::Attempt;
use super::owners::{OWNER_WAIT_MAX, join_all};
use crate::partition::Stall;
use crate::peer::transact::{Request, Response};

/// The time between two rounds of upkeep.
const UPKEEP_INTERVAL: Duration = Duration::from_millis(250);

impl Transactions {
    /// Enforces the time limit and handles the reports of this node's partitions, until they stop.
    pub async fn run(self: Arc<Self>, mut reports: mpsc::Receiver<Stall>) {
        let mut deletions = BTreeMap::new();
        while !reports.is_closed() {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            for transaction in self.all() {
                if let Some(cause) = transaction.overdue() {
                    transaction.end(cause);
                }
            }
            let stalls = Vec::from_iter(std::iter::from_fn(|| reports.try_recv().ok()));
            if !stalls.is_empty() {
                self.handle_stalls(stalls).await;
            }
            self.recover_deletions(&mut deletions).await;
        }
    }

    async fn handle_stalls(self: &Arc<Self>, stalls: Vec<Stall>) {
        let open = self.list().await;
        let open = BTreeMap::from_iter(open.iter().map(|it| (it.holder.number, it.is_committing)));
        let is_driven = |id: TransactionId| open.get(&id.nonce) == Some(&true);
        for stall in stalls {
            match stall {
                Stall::Locks(group, holder) if !open.contains_key(&holder.number) => {
                    self.tell(group, Request::Unlock(holder));
                }
                Stall::Load(group, id) if !open.contains_key(&id.nonce) => {
                    self.tell(group, Request::Step(id, Step::Refuse, None));
                }
                Stall::Pieces(group, id) if !is_driven(id) => {
                    self.tell(group, Request::Step(id, Step::Refuse, None));
                }
                // A live coordinator may be cut off from a participant that this node can reach.
                Stall::Commit(id, participants, age) if !is_driven(id) || OWNER_WAIT_MAX < age => {
                    self.recover(id, participants);
                }
                Stall::Locks(..) | Stall::Load(..) | Stall::Pieces(..) | Stall::Commit(..) => {}
            }
        }
    }

    pub(super) fn recover(self: &Arc<Self>, id: TransactionId, participants: Vec<GroupId>) {
        if !self.recovering.lock().insert(id) {
            return;
        }
        self.peers.cluster().metrics().transactions.recovered.inc();
        let node = Arc::clone(self);
        self.peers.io().spawn(async move {
            let mut attempt = Attempt::new(Arc::clone(&node), id, participants);
            attempt.deletion = node.peers.cluster().known().deletions.pending.get(&id).cloned();
            attempt.drive().await;
            node.recovering.lock().remove(&id);
        });
    }

    /// Ends a transaction among the participants that remain after a purge, and records their end
    /// offsets. Returns `None` if none was purged, or if it must be tried again.
    pub(super) async fn resolve_purged(
        &self,
        id: TransactionId,
        participants: &[GroupId],
        ends: &mut BTreeMap<GroupId, Offset>,
    ) -> Option<Verdict> {
        if self.existing(participants).len() == participants.len() {
            return None;
        }
        // A catalog that is behind also lacks the newest groups.
        self.meta.catch_up().await.ok()?;
        let remaining = self.existing(participants);
        let purged =
            u32::try_from(participants.len() - remaining.len()).ok().filter(|it| *it != 0)?;

        // Once all are frozen, no other decision can reach them.
        let frozen = self.log_in_all(id, &remaining, Step::Freeze(purged), ends).await?;
        let committed_at = frozen.iter().find_map(|status| status.committed_at());
        let decision = Step::Resolve(purged, committed_at);
        let resolved = self.log_in_all(id, &remaining, decision, ends).await?;
        if resolved
            .iter()
            .any(|it| matches!(it, Status::Unknown | Status::Prepared(_) | Status::Committed(_)))
        {
            return None;
        }

        // A later purge may have overruled the decision.
        if resolved.is_empty() || resolved.contains(&Status::Aborted) {
            return Some(Verdict::Aborted);
        }
        for &group in &remaining {
            self.call(group, Request::Step(id, Step::Settle, None)).await;
        }
        Some(committed_at.map_or(Verdict::Forgotten, Verdict::Committed))
    }

    fn existing(&self, groups: &[GroupId]) -> Vec<GroupId> {
        let known = self.peers.cluster().known();
        groups.iter().copied().filter(|group| known.placements.contains_key(group)).collect()
    }

    /// Sends a step to each group, and returns their statuses if all respond.
    async fn log_in_all(
        &self,
        id: TransactionId,
        groups: &[GroupId],
        step: Step,
        ends: &mut BTreeMap<GroupId, Offset>,
    ) -> Option<Vec<Status>> {
        let mut calls = Vec::new();
        for &group in groups {
            calls.push(self.call(group, Request::Step(id, step.clone(), None)));
        }
        let mut statuses = Vec::new();
        for called in join_all(calls).await {
            let Response::Status(status, end) = called.response else { return None };
            ends.insert(called.group, end);
            statuses.push(status);
        }
        Some(statuses)
    }
}
