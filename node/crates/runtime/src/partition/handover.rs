//! Holds back a change of voters until most of the new voters have the state of the folds.
//!
//! Once retention has deleted events, their effect exists only in that state. A new replica imports
//! it, which can take much longer than copying the log. The outgoing voters remain members
//! meanwhile, so they keep their state and are not removed from the cluster.
//!
//! Invariant: after a change, a majority of the voters has stored the state of each fold durably,
//! unless no member could supply it.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{GroupId, NodeId, Offset, Term, ViewId};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use super::PartitionActor;
use crate::peer::Peers;
use crate::peer::view_read::{ViewReadRequest, ViewSelection};
use crate::view::StoredPart;

/// The owner's progress in checking a change of voters.
#[derive(Debug, Default)]
pub(super) enum Handover {
    #[default]
    Idle,
    Asking,
    Confirmed(Change),
}

/// A change of voters, with all that its confirmation depends on.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// The voters after the change.
    voters: Vec<NodeId>,
    /// The first retained offset, which the state must have reached.
    start: Offset,
    views: Vec<ViewId>,
    /// The owner's term. Another owner may have replaced a learner since.
    term: Term,
}

/// Asks the members of a partition for the state of its folds.
struct Survey {
    peers: Arc<Peers>,
    group: GroupId,
    members: Vec<NodeId>,
    change: Change,
}

impl PartitionActor {
    /// Returns true if the voters may become `voters` now. Otherwise it asks the members, and the
    /// caller tries again later.
    pub(super) fn may_hand_over(&mut self, voters: &[NodeId]) -> bool {
        let members = self.shell.members();
        if members.voters == voters {
            // Only the learners change. One that returns has lost what it confirmed.
            if matches!(self.place.handover, Handover::Confirmed(_)) {
                self.place.handover = Handover::Idle;
            }
            return true;
        }
        let start = self.start();
        let folds = self.folds();
        if start == Offset::ZERO || folds.is_empty() {
            return true;
        }
        let views = Vec::from_iter(folds.keys().copied());
        let change =
            Change { voters: voters.to_vec(), start, views, term: self.shell.status().term };
        match std::mem::replace(&mut self.place.handover, Handover::Asking) {
            Handover::Asking => return false,
            Handover::Confirmed(confirmed) if confirmed == change => {
                self.place.handover = Handover::Idle;
                return true;
            }
            Handover::Idle | Handover::Confirmed(_) => {}
        }

        let members = [members.voters, members.learners].concat();
        let survey = Survey { peers: Arc::clone(&self.peers), group: self.group, members, change };
        let asked = self.peers.io().spawn(survey.run(folds));
        self.mailbox.spawn(asked, |actor, confirmed| {
            actor.place.handover = match confirmed {
                Ok(Some(change)) => Handover::Confirmed(change),
                Ok(None) | Err(_) => Handover::Idle,
            };
        });
        false
    }

    /// Returns this replica's state of each generation that folds the stream.
    fn folds(&self) -> BTreeMap<ViewId, StoredPart> {
        let mut folds = BTreeMap::new();
        for served in self.views.generations() {
            let maintained = served.compiled.as_ref().ok().and_then(|plan| plan.maintained());
            if maintained.is_some_and(|fold| fold.stream.id == self.stream.id)
                && let Some(Ok(part)) = served.parts.get(self.number.0 as usize)
            {
                folds.insert(served.view.id, part.stored().clone());
            }
        }
        folds
    }
}

impl Survey {
    /// Returns the change if it endangers the state of no fold.
    async fn run(self, folds: BTreeMap<ViewId, StoredPart>) -> Option<Change> {
        let mut checks = Vec::new();
        for own in folds.values() {
            checks.push(self.is_safe(own));
        }
        let verdicts = join_all(checks).await;
        (!verdicts.contains(&false)).then_some(self.change)
    }

    /// Returns true if most of the new voters have a fold's state, or if no member has it. State
    /// that is lost must not keep the log from being repaired.
    async fn is_safe(&self, own: &StoredPart) -> bool {
        let mut answers = FuturesUnordered::new();
        for node in &self.members {
            answers.push(self.holder(*node, own));
        }
        let voters = &self.change.voters;
        let mut is_anywhere = false;
        let mut voter_count = 0;
        while let Some(answer) = answers.next().await {
            let Some(holder) = answer else { continue };
            is_anywhere = true;
            voter_count += usize::from(voters.contains(&holder));
            if voters.len() < 2 * voter_count {
                return true;
            }
        }
        !is_anywhere
    }

    /// Returns the node if it has durably folded the deleted events.
    async fn holder(&self, node: NodeId, own: &StoredPart) -> Option<NodeId> {
        let at_least = self.change.start;
        let has_state = if node == self.peers.cluster().me() {
            let own = own.clone();
            let flushed = tokio::task::spawn_blocking(move || own.flush_to(at_least)).await;
            matches!(flushed, Ok(Ok(true)))
        } else {
            let ask = ViewSelection::Durable;
            let request = ViewReadRequest { group: self.group, view: own.view(), at_least, ask };
            self.peers.read_view(node, &request).await.is_ok()
        };
        has_state.then_some(node)
    }
}
