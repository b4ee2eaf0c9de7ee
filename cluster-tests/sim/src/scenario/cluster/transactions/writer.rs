//! The owner of a partition: it checks writes by their locks or rows, logs steps in batches, and
//! takes over transactions that are unfinished.

use std::collections::btree_map;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, Offset};
use alluvium_core::partition::{Appended, Command};
use alluvium_core::transaction::{Coordinator, Entry, Holder, Piece, Status, Step, TransactionId};

use super::ledger::Kind;
use super::{ClusterScenario, Message, Rpc, TransactionRequest};
use crate::harness::machine::ALWAYS_CHECKED;
use crate::harness::requests::Pending;
use crate::harness::{Counter, Mutant, Result, World};
use crate::scenario::cluster::ClusterRequest;

/// The time for which outcomes are kept. It is so short that many faults outlast it.
const OUTCOME_LIFETIME: Duration = Duration::from_secs(2);

/// A step that waits for the next entry.
pub struct QueuedStep {
    /// The node of its coordinator.
    pub from: NodeId,
    /// The transaction.
    pub transaction: TransactionId,
    /// The step.
    pub step: Step,
}

impl World<ClusterScenario> {
    pub(super) fn on_step(&mut self, id: NodeId, group: GroupId, queued: QueuedStep) -> Result {
        let Some(participant) = self.participant(id, group) else { return Ok(()) };
        if !participant.needs(queued.transaction, &queued.step) {
            self.send_status(id, group, queued.from, queued.transaction);
            return Ok(());
        }
        if queued.step == Step::Refuse && self.has_mutant(Mutant::RefusalNotLogged) {
            let refusal = Message::Status(queued.transaction, Status::Aborted, Offset::ZERO);
            self.call(id, queued.from, Rpc::Transaction(group, refusal));
            return Ok(());
        }
        self.transaction_state(id).queues.entry(group).or_default().push(queued);
        // Some steps wait for the next one or for a tick, so that entries have several.
        if self.rng.once_in(4) { Ok(()) } else { self.propose_steps(id, group) }
    }

    pub(super) fn send_status(
        &mut self,
        id: NodeId,
        group: GroupId,
        to: NodeId,
        transaction: TransactionId,
    ) {
        let Some(participant) = self.participant(id, group) else { return };
        let end = self.node(id).end_offset(group).unwrap_or(0);
        let is_needed =
            |number: &u32| participant.needs(transaction, &Step::Stage(*number, Piece::default()));
        let message = match participant.status(transaction) {
            Status::Unknown => {
                Message::Staged(transaction, (0..u32::MAX).find(is_needed).unwrap_or(0))
            }
            status => Message::Status(transaction, status, Offset(end)),
        };

        // Loads and deletions have a further step before they prepare.
        let has_begun = participant.load().is_some_and(|load| load.id == transaction);
        let progress = match self.kind_of(transaction) {
            Kind::Plain => None,
            Kind::Load => has_begun.then_some(Message::Loading(transaction, end)),
            Kind::Deletion => Some(Message::Announced(transaction, participant.heard_deletion())),
        };
        for message in std::iter::once(message).chain(progress) {
            self.call(id, to, Rpc::Transaction(group, message));
        }
    }

    /// Proposes the queued steps. About once a second it also recovers and expires transactions.
    pub(super) fn tick_writer(&mut self, id: NodeId, group: GroupId) -> Result {
        let Some(participant) = self.participant(id, group) else { return Ok(()) };
        let is_due = !participant.is_empty() && self.node(id).leads(group) && self.rng.once_in(10);
        if is_due && !self.has_mutant(Mutant::RecoveryDisabled) {
            self.recover_transactions(id, group);
            self.refuse_load(id, group);
        }
        if is_due || self.transaction_state(id).queues.contains_key(&group) {
            self.propose_steps(id, group)?;
        }
        Ok(())
    }

    /// Starts coordinators without regard to age, so that they race with those of live clients.
    fn recover_transactions(&mut self, id: NodeId, group: GroupId) {
        let Some(participant) = self.participant(id, group).cloned() else { return };
        for (transaction, participants) in participant.unfinished() {
            let entry = self.transaction_state(id).coordinators.entry(transaction);
            if let btree_map::Entry::Vacant(vacant) = entry {
                vacant.insert(Coordinator::recover(participants));
                self.coverage.count(Counter::TransactionRecovered);
            }
        }
    }

    fn propose_steps(&mut self, id: NodeId, group: GroupId) -> Result {
        let queue = self.transaction_state(id).queues.remove(&group).unwrap_or_default();
        let Some(end) = self.node(id).end_offset(group) else { return Ok(()) };
        let mut steps = Vec::new();
        let mut callers = Vec::new();
        for QueuedStep { from, transaction, mut step } in queue {
            // Refuse a write if one of its rows may have changed since the client read it.
            let is_checked = matches!(step, Step::Prepare(_))
                && self.kind_of(transaction) != Kind::Load
                && !self.has_mutant(Mutant::RowsNotChecked);
            let holder = Holder { node: from, number: transaction.nonce };
            if step == Step::BeginLoad && self.scenario.transactions.has_locks {
                if !self.admit_load(id, group, holder) {
                    step = Step::Refuse;
                }
            } else if is_checked && self.scenario.transactions.has_locks {
                if !self.admit_by_token(id, group, holder) {
                    step = Step::Refuse;
                }
            } else if is_checked
                && self.scenario.transactions.ledger.conflicts(transaction.nonce, group, end)
            {
                self.coverage.count(Counter::WriteConflict);
                step = Step::Refuse;
            }
            steps.push((transaction, step));
            callers.push((from, transaction));
        }
        if let Some(participant) =
            self.participant(id, group).filter(|_| self.has_mutant(Mutant::SettledAlone))
        {
            steps.extend(
                participant.unfinished().map(|(transaction, _)| (transaction, Step::Settle)),
            );
        }
        let now = self.cluster_time(id);
        let checked_at =
            if self.has_mutant(Mutant::StaleCheckAccepted) { ALWAYS_CHECKED } else { Offset(end) };
        let horizon = match self.scenario.transactions.special {
            Kind::Plain => now.before(OUTCOME_LIFETIME),
            Kind::Load => self.limit_to_load(id, group, now.before(OUTCOME_LIFETIME)),
            Kind::Deletion => self.limit_to_deletions(id, group, now.before(OUTCOME_LIFETIME)),
        };
        // No partition here is of an older release, so none may get a floor for its append times.
        // An owner that has not heard a majority of the clocks would otherwise set one.
        let partition = self.replica(id, group).and_then(|replica| replica.machine().partition());
        let now = partition.map_or(now, |partition| now.max(partition.time()));
        let entry = Entry { now, checked_at, horizon, steps };
        let request = ClusterRequest::Transaction(TransactionRequest::Entry(callers));
        self.propose(id, group, Command::Transact(entry).encode(), Pending::Scenario(request))
    }

    /// Checks events that have got their offsets, on the first node that applies them.
    pub fn record_events(&mut self, id: NodeId, group: GroupId, appended: &Appended) -> Result {
        let mut appended = appended.clone();
        let partition = self.replica(id, group).and_then(|replica| replica.machine().partition());
        let partition = partition.expect("the replica has just stepped");
        let is_plain = !appended.parts.is_empty();
        let has_bid =
            is_plain && partition.transactions().lowest_bid() == Some(appended.appended_at);
        if has_bid && self.has_mutant(Mutant::AppendsIgnoreBids) {
            appended.appended_at = partition.time();
        }
        self.coverage.add(Counter::AppendPassedTransaction, u64::from(has_bid));
        let latest = self.latest_plausible_time();
        self.scenario.transactions.ledger.on_events(group, &appended, latest)
    }
}
