//! The clients that transfer amounts, and the coordinators on their nodes.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::transaction::{Status, Step, TransactionId, Verdict, Write};

use super::ledger::{Account, Kind, payload_of};
use super::sessions::Session;
use super::{ClusterScenario, Message, TransactionEvent};
use crate::harness::{Counter, Mutant, Result, World};

/// The accounts of a partition: few, so that transfers often conflict.
const ACCOUNTS: u64 = 6;

impl World<ClusterScenario> {
    /// Reads up to three accounts, and begins to commit new balances with the same sum.
    pub(super) fn start_transfer(&mut self) {
        let every = self.scenario.transactions.transfer_every;
        self.schedule_fault(every, TransactionEvent::Transfer.into());
        let Some(id) = self.pick_contact() else { return };
        let partitions = self.partitions();
        let mut accounts = BTreeSet::new();
        for _ in 0..self.rng.between(2, 4) {
            let group = *self.rng.pick(&partitions);
            accounts.insert(Account { group, key: self.rng.between(0, ACCOUNTS) });
        }
        let amount = self.rng.between(1, 1_000).cast_signed();
        let mut piece_count = *self.rng.pick(&[0, 0, 0, 0, 1, 2]);
        let special = self.scenario.transactions.special;
        let kind =
            if special != Kind::Plain && self.rng.once_in(5) { special } else { Kind::Plain };
        if kind == Kind::Load {
            piece_count += 1;
        }
        let nonce = self.scenario.transactions.ledger.begin(&accounts, amount, piece_count, kind);
        let transaction = TransactionId { started: self.cluster_time(id), nonce };
        self.log(format_args!("{id} commits {transaction:?} to {accounts:?}"));

        // Each write has one event, which names the transfer.
        let mut participants = Vec::from_iter(accounts.iter().map(|account| account.group));
        participants.dedup();
        let mut writes = BTreeMap::new();
        for &group in &participants {
            let mut keys = self.scenario.transactions.ledger.keys(nonce, group);
            if self.has_mutant(Mutant::KeysNotLocked) {
                keys = vec![nonce];
            }
            // A load has all keys from its beginning.
            if kind == Kind::Load {
                keys.clear();
            }
            let participants = participants.clone();
            let write = Write {
                participants,
                routing: Routing::default(),
                keys,
                stamp: None,
                event_count: 1,
                payload: payload_of(nonce, piece_count),
            };
            writes.insert(group, write);
        }
        let session = Session { writes, ..Session::default() };
        self.transaction_state(id).sessions.insert(transaction, session);
        self.advance_session(id, transaction, None);
    }

    /// Resends the steps of some of a node's coordinators. A few of their clients time out first.
    pub(super) fn retry_transactions(&mut self, id: NodeId) {
        let mut coordinators = std::mem::take(&mut self.transaction_state(id).coordinators);
        for (transaction, coordinator) in &mut coordinators {
            if self.rng.once_in(20) {
                coordinator.cancel();
            }
            if self.rng.once_in(3) {
                self.send_steps(id, *transaction, coordinator.steps());
            }
        }
        self.transaction_state(id).coordinators = coordinators;
    }

    pub(super) fn send_steps(
        &mut self,
        id: NodeId,
        transaction: TransactionId,
        steps: Vec<(GroupId, Step)>,
    ) {
        for (group, step) in steps {
            self.call_owner(id, group, Message::Step(transaction, step));
        }
    }

    /// Passes a participant's reply to its coordinator, and sends the steps that follow from it.
    pub(super) fn on_status(
        &mut self,
        id: NodeId,
        group: GroupId,
        transaction: TransactionId,
        status: Status,
    ) -> Result {
        self.log(format_args!("{id} hears from {group} that {transaction:?} is {status:?}"));
        self.coverage
            .add(Counter::ReleaseDelayed, u64::from(matches!(status, Status::Committed(_))));
        let status = match (self.mutant, status) {
            (Some(Mutant::CommitAtFirstPrepare), Status::Prepared(bid)) => {
                Status::Committed(bid.next())
            }
            (Some(Mutant::BidsIgnored), Status::Prepared(_)) => {
                Status::Prepared(transaction.started)
            }
            (Some(Mutant::AckBeforeRelease), Status::Committed(time)) => Status::Released(time),
            (Some(Mutant::ExpiredMeansAborted), Status::Expired) => Status::Aborted,
            (_, status) => status,
        };
        let coordinators = &mut self.transaction_state(id).coordinators;
        let Some(coordinator) = coordinators.get_mut(&transaction) else { return Ok(()) };
        let sent = coordinator.steps();
        let had_verdict = coordinator.verdict().is_some();
        coordinator.observe(group, status);
        let verdict = coordinator.verdict().filter(|_| !had_verdict);
        let mut steps = coordinator.steps();
        if steps.is_empty() {
            coordinators.remove(&transaction);
        }
        steps.retain(|step| !sent.contains(step));
        self.send_steps(id, transaction, steps);

        let Some(verdict) = verdict else { return Ok(()) };
        self.coverage.count(match verdict {
            Verdict::Committed(_) => Counter::TransactionCommitted,
            Verdict::Aborted => Counter::TransactionAborted,
            Verdict::Forgotten => Counter::TransactionForgotten,
        });
        self.resolve_deletion(id, transaction, verdict);
        self.scenario.transactions.ledger.on_verdict(transaction.nonce, verdict)
    }
}
