//! Transfers that are loads. They read their accounts only once they have begun, like a `COPY` that
//! checks row policies, so any write that passes a load is a lost update.

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::time::Time;
use alluvium_core::transaction::{Participant, Step, TransactionId};

use super::ClusterScenario;
use super::writer::QueuedStep;
use crate::harness::{Mutant, World};

impl World<ClusterScenario> {
    /// Reads the rows of a partition in which a load has begun, and goes on with its pieces.
    pub(super) fn on_loading(
        &mut self,
        id: NodeId,
        group: GroupId,
        transaction: TransactionId,
        end: u64,
    ) {
        let Some(session) = self.transaction_state(id).sessions.get_mut(&transaction) else {
            return;
        };
        if session.loading.insert(group) {
            self.scenario.transactions.ledger.read_again(transaction.nonce, group, end);
            self.advance_session(id, transaction, Some(group));
        }
    }

    /// Has an owner refuse its load without regard to age, so that it races with a live client.
    pub(super) fn refuse_load(&mut self, id: NodeId, group: GroupId) {
        let Some(load) = self.participant(id, group).and_then(Participant::load) else { return };
        if !self.has_mutant(Mutant::LostLoadKept) {
            let refusal = QueuedStep { from: id, transaction: load.id, step: Step::Refuse };
            self.transaction_state(id).queues.entry(group).or_default().push(refusal);
        }
    }

    /// Limits the horizon of an owner, so that its load can take any time.
    pub(super) fn limit_to_load(&self, id: NodeId, group: GroupId, horizon: Time) -> Time {
        let load = self.participant(id, group).and_then(Participant::load);
        load.map_or(horizon, |load| horizon.min(load.id.started))
    }
}
