//! The row locks of an owner. They are broken early and often, which must be safe.

use std::time::Duration;

use alluvium_core::ids::{GroupId, Index, NodeId};
use alluvium_core::transaction::{ALL_KEYS, Holder, LockRequest, Locks, TransactionId, overlap};

use super::{ClusterScenario, Message, Rpc};
use crate::harness::{Counter, Mutant, World};

/// The age at which a lock is broken. This also ends deadlocks.
const LOCK_AGE_MAX: Duration = Duration::from_millis(200);

/// The locks of one partition in one term.
pub struct OwnerLocks {
    locks: Locks,
    /// The keys of proposed writes, each with the index of its entry.
    proposed: Vec<(Index, Vec<u64>)>,
}

impl World<ClusterScenario> {
    fn owner_locks(&mut self, id: NodeId, group: GroupId) -> Option<&mut OwnerLocks> {
        let term = self.replica(id, group).filter(|_| self.node(id).leads(group))?.status().term;
        let new = OwnerLocks { locks: Locks::new(term), proposed: Vec::new() };
        Some(self.transaction_state(id).locks.entry((group, term)).or_insert(new))
    }

    /// Grants locks on a confirmed owner, unless something blocks them. The client then asks again.
    pub(super) fn try_grant(
        &mut self,
        id: NodeId,
        group: GroupId,
        client: NodeId,
        transaction: TransactionId,
    ) {
        let Some(replica) = self.replica(id, group) else { return };
        let partition = replica.machine().partition().expect("the group is a partition");
        let applied = replica.status().applied;
        let end = partition.end().0;
        let now = Duration::from_micros(self.now);
        let keys = self.scenario.transactions.ledger.keys(transaction.nonce, group);

        // A write that has passed its check keeps its keys, even if it has lost its locks.
        let passes_load =
            partition.transactions().load().is_some() && self.has_mutant(Mutant::LoadedKeysGranted);
        let is_staged = partition.transactions().has_staged(&keys)
            && !passes_load
            && !self.has_mutant(Mutant::StagedKeysGranted);
        let heeds_proposals = !self.has_mutant(Mutant::ProposedKeysGranted);
        let Some(OwnerLocks { locks, proposed }) = self.owner_locks(id, group) else { return };
        proposed.retain(|(index, _)| heeds_proposals && applied < *index);
        let is_proposed = proposed.iter().any(|(_, written)| overlap(written, &keys));

        for old in Vec::from_iter(locks.held_before(now.saturating_sub(LOCK_AGE_MAX))) {
            locks.unlock(old);
        }
        let holder = Holder { node: client, number: transaction.nonce };
        locks.request(LockRequest { holder, sequence: 0, keys, delays_upserts: Duration::ZERO });
        locks.grant(now, &|_| is_staged || is_proposed);
        locks.withdraw(holder);
        if let Some(token) = locks.token(holder) {
            let granted = Message::Granted { transaction, token, end };
            self.call(id, client, Rpc::Transaction(group, granted));
        }
    }

    /// Returns true if a load has the lock of all keys. It must then begin in the next entry.
    pub(super) fn admit_load(&mut self, id: NodeId, group: GroupId, holder: Holder) -> bool {
        let Some(replica) = self.replica(id, group) else { return false };
        let index = Index(replica.status().last_index.0 + 1);
        let is_checked = !self.has_mutant(Mutant::LoadNotLocked);
        let breaks_lock = self.rng.coin();
        let Some(owner) = self.owner_locks(id, group) else { return false };
        if is_checked && !owner.locks.holds_all(holder) {
            return false;
        }
        owner.proposed.push((index, vec![ALL_KEYS]));
        if breaks_lock {
            owner.locks.unlock(holder);
        }
        true
    }

    /// Returns true if the token of a write is valid. The write must then be in the next entry.
    pub(super) fn admit_by_token(&mut self, id: NodeId, group: GroupId, holder: Holder) -> bool {
        let Some(replica) = self.replica(id, group) else { return false };
        let index = Index(replica.status().last_index.0 + 1);
        let token = self.scenario.transactions.tokens[&(holder.number, group)];
        let keys = self.scenario.transactions.ledger.keys(holder.number, group);
        let is_checked = !self.has_mutant(Mutant::TokenNotChecked);
        let breaks_lock = self.rng.coin();
        let Some(owner) = self.owner_locks(id, group) else { return false };
        if is_checked && owner.locks.token(holder) != Some(token) {
            self.coverage.count(Counter::LockLost);
            return false;
        }
        owner.proposed.push((index, keys));
        if breaks_lock {
            owner.locks.unlock(holder);
        }
        true
    }
}
