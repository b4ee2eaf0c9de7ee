//! Moves a partition to its planned nodes (on the owner), and restores a replica that is too far
//! behind from the leader's checkpoint.
//!
//! [`alluvium_core::replica::next_step`] chooses each reconfiguration step. This module executes
//! one step at a time and reports completion to the catalog.

use std::sync::Arc;

use actix::Message;
use alluvium_core::ids::{Index, NodeId, Term};
use alluvium_core::meta::{MetaCommand, Placement};
use alluvium_core::partition::Command;
use alluvium_core::replica::{Envelope, Fetch, Goal, Input, intact_successor};
use alluvium_store::{Staged, Store};
use tokio::sync::oneshot;
use tokio::task::AbortHandle;

use super::PartitionActor;
use super::handover::Handover;
use super::mailbox::Receive;
use crate::meta::MetaLink;
use crate::replication::snapshot_fetch::{FetchError, FetchedCheckpoint, fetch};

/// Ticks between repeated reports of the same move to the catalog, since a report can be lost.
const REPORT_TICKS: u32 = 20;

/// The result of fetching the leader's checkpoint.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Fetched {
    /// The number of the fetch.
    number: u64,
    result: Result<FetchedCheckpoint, FetchError>,
}

/// A replica's state for reconfiguration and checkpoint transfer.
#[derive(Debug)]
pub struct PlacementState {
    pub(super) meta: MetaLink,
    files: Arc<Store>,
    /// True if a follower needs a checkpoint.
    pub(super) wanted: bool,
    /// Ticks until the next report to the catalog.
    report_ticks: u32,
    /// The number of fetches started. Only the latest counts: files staged by an earlier fetch must
    /// not be mistaken for the checkpoint being installed.
    fetches: u64,
    /// The latest fetch, while it runs.
    fetching: Option<AbortOnDrop>,
    /// The staged files of the checkpoint being installed.
    staged: Option<Staged>,
    /// Callers that wait for this replica to give up leadership.
    pub(super) stepping_down: Vec<oneshot::Sender<()>>,
    pub(super) handover: Handover,
}

impl PlacementState {
    pub(super) fn new(meta: MetaLink, files: Arc<Store>) -> PlacementState {
        let (fetches, fetching, staged, stepping_down) = (0, None, None, Vec::new());
        PlacementState {
            meta,
            files,
            wanted: false,
            report_ticks: 0,
            fetches,
            fetching,
            staged,
            stepping_down,
            handover: Handover::Idle,
        }
    }

    /// True if this node's disk has space for more events.
    pub(super) fn has_room(&self) -> bool {
        self.files.has_space()
    }

    /// True if a message carries events that do not fit on this node's disk. Commands that free
    /// space are always accepted.
    pub(super) fn is_too_full_for(&self, envelope: &Envelope) -> bool {
        let brings_events = || {
            let commands = envelope.commands();
            commands.iter().any(|it| match Command::decode(it) {
                Ok(Command::Transact(entry)) => {
                    entry.steps.iter().any(|(_, step)| step.events().is_some())
                }
                command => matches!(command, Ok(Command::Append(_) | Command::Routed(..))),
            })
        };
        !self.files.has_space_to_follow() && brings_events()
    }
}

/// Aborts a task when dropped.
#[derive(Debug)]
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl PartitionActor {
    fn placement(&self) -> Option<Placement> {
        self.peers.cluster().known().placements.get(&self.group).cloned()
    }

    fn me(&self) -> NodeId {
        self.peers.cluster().me()
    }

    pub(super) fn shall_campaign(&self) -> bool {
        let me = self.me();
        self.shell.members().voters == [me]
            || self.placement().is_some_and(|placement| placement.leader == me)
    }

    /// Campaigns again if the partition has never had an owner. When it was created, the other
    /// replicas may not have been running yet to vote.
    pub(super) fn begin(&mut self) {
        let status = self.shell.status();
        if status.leader.is_none() && status.term == Term(0) && self.shall_campaign() {
            self.step(Input::Campaign);
        }
    }

    /// True if, according to this replica, the node may delete its replica.
    pub(super) fn may_go(&self, caller: NodeId, term: Term) -> bool {
        let Some(placement) = self.placement() else { return false };
        let learners = self.peers.cluster().learners(self.group);
        let Placement { wanted, leader, .. } = &placement;
        let goal = Goal { voters: wanted, learners: &learners, leader: *leader };
        self.shell.may_delete_replica(&goal, caller, term)
    }

    /// True if the group matches its planned placement and the catalog has recorded that.
    pub(super) fn is_in_place(&self) -> bool {
        let Some(placement) = self.placement() else { return false };
        let members = self.shell.members();
        members.contains(self.me())
            && members.voters == placement.wanted
            && members.learners == self.peers.cluster().learners(self.group)
            && self.shell.status().leader == Some(placement.leader)
            && !placement.lacks(&members.voters)
            && !self.peers.cluster().is_damaged(self.group, self.me())
    }

    /// Takes the next step towards the planned placement, if this node is responsible for it.
    pub(super) fn reconcile_placement(&mut self) {
        self.place.report_ticks = self.place.report_ticks.saturating_sub(1);
        if !self.shell.leads() {
            return self.begin();
        }
        let Some(placement) = self.placement() else { return };
        let Placement { wanted, leader, .. } = &placement;
        let cluster = self.peers.cluster();
        let (me, damaged) = (cluster.me(), cluster.damaged_replicas(self.group));
        if !damaged.is_empty()
            && let Some(to) =
                intact_successor(me, &damaged, &self.shell.members(), &self.shell.progress())
        {
            return self.step(Input::TransferLeader { to });
        }
        let learners = cluster.learners(self.group);
        // Do not transfer leadership back to a node that is shutting down.
        let leader = if cluster.is_stopping(*leader) { cluster.me() } else { *leader };
        let goal = Goal { voters: wanted, learners: &learners, leader }.avoiding(&damaged, me);
        if self.leaving.keeps_away(&goal) {
            return;
        }
        let next = self.shell.next_input(&goal, &mut self.requests);
        // A replica that is stepping down takes no steps that could reclaim leadership.
        if let Some(input) = next.filter(|_| self.place.stepping_down.is_empty()) {
            let may_step = match &input {
                Input::ChangeMembers { members, .. } => self.may_hand_over(&members.voters),
                _ => true,
            };
            if may_step {
                self.step(input);
            }
        }
        let members = self.shell.members();
        // A departing node stays in the catalog until it has also left the group.
        let under_way = members.voters == *wanted && members.learners != learners;
        if self.shell.is_settled() && !under_way && placement.lacks(&members.voters) {
            self.report_moved(members.voters, placement.placed_at);
        }
    }

    fn report_moved(&mut self, voters: Vec<NodeId>, by: Index) {
        if self.place.report_ticks == 0 {
            self.place.report_ticks = REPORT_TICKS;
            let (group, as_of) = (self.group, self.shell.status().applied);
            self.place.meta.tell(MetaCommand::Moved { group, voters, as_of, by });
        }
    }

    /// Starts fetching a checkpoint to replace truncated log entries. Aborts any fetch from a
    /// former leader: it may be slow for the same reason that it lost leadership, and both fetches
    /// would write the same files.
    pub(super) fn fetch(&mut self, asked: Fetch) {
        drop(self.place.fetching.take());
        let own = self.mailbox.addr().clone();
        self.place.fetches += 1;
        let number = self.place.fetches;
        let (store, peers, group) = (self.place.files.clone(), self.peers.clone(), self.group);
        let fetching = self.peers.io().spawn(async move {
            // Bounded: a fetch is requested again only after an election or after this one ends.
            own.do_send(Fetched { number, result: fetch(store, peers, group, asked).await });
        });
        self.place.fetching = Some(AbortOnDrop(fetching.abort_handle()));
    }

    /// Exposes the segments of a newly installed checkpoint to readers.
    pub(super) fn installed(&mut self) {
        let Some(staged) = self.place.staged.take() else {
            tracing::error!(group = %self.group, "installed a checkpoint that was not fetched");
            return;
        };
        if self.stream.definition.schema.is_table() {
            // An earlier cut could lack rows that compaction has moved.
            self.log.timeline().forget();
        }
        if let Err(error) = self.log.install(&staged) {
            tracing::error!(group = %self.group, %error, "failed to open the installed segments");
            return;
        }
        self.log.retain(staged.start());
        self.advanced.send_replace(staged.sealed_end());
    }
}

impl Receive<Fetched> for PartitionActor {
    fn receive(&mut self, Fetched { number, result }: Fetched) {
        if number != self.place.fetches {
            return;
        }
        drop(self.place.fetching.take());
        match result {
            Ok(FetchedCheckpoint { checkpoint, staged }) => {
                self.place.staged = staged;
                self.step(Input::Fetched { checkpoint });
            }
            Err(error) => {
                tracing::warn!(group = %self.group, %error, "failed to fetch a checkpoint");
                self.step(Input::FetchFailed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dropping_the_guard_aborts_the_task() {
        let task = tokio::spawn(std::future::pending::<()>());
        drop(AbortOnDrop(task.abort_handle()));
        assert!(task.await.unwrap_err().is_cancelled());
    }
}
