//! What a client does before it commits: it locks and reads its rows, and stages its pieces.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::transaction::{Coordinator, Piece, Step, Token, TransactionId, Write};

use super::ledger::{Kind, payload_of};
use super::{ClusterScenario, Message};
use crate::harness::{Counter, Mutant, World};

/// A transfer that has no coordinator yet.
#[derive(Default)]
pub struct Session {
    /// The write of each partition.
    pub writes: BTreeMap<GroupId, Write>,
    /// The number of pieces that each partition has staged.
    pub staged: BTreeMap<GroupId, u32>,
    /// The partitions in which its load has begun.
    pub loading: BTreeSet<GroupId>,
    /// The number of its deletion, once that is pending.
    pub serial: Option<u64>,
    /// The partitions that have logged that number.
    pub announced: BTreeSet<GroupId>,
}

impl World<ClusterScenario> {
    /// Sends the requests that a session still needs, or begins its commit. After a response, only
    /// the `responder` gets a request.
    pub(super) fn advance_session(
        &mut self,
        id: NodeId,
        transaction: TransactionId,
        responder: Option<GroupId>,
    ) {
        let Some(session) = self.transaction_state(id).sessions.remove(&transaction) else {
            return;
        };
        let nonce = transaction.nonce;
        let is_load = self.kind_of(transaction) == Kind::Load;
        let skips_locks = is_load && self.has_mutant(Mutant::LoadNotLocked);
        let begins_load = is_load && !self.has_mutant(Mutant::LoadNotBegun);
        let mut is_ready = true;
        for &group in session.writes.keys() {
            let load = &self.scenario.transactions;
            let staged = session.staged.get(&group).copied().unwrap_or(0);
            let needs_lock = load.has_locks && !load.tokens.contains_key(&(nonce, group));
            let request = if needs_lock && !skips_locks {
                is_ready = false;
                Message::Lock(transaction)
            } else if begins_load && !session.loading.contains(&group) {
                is_ready = false;
                Message::Step(transaction, Step::BeginLoad)
            } else if staged < load.ledger.piece_count(nonce) {
                let is_last = staged + 1 == load.ledger.piece_count(nonce);
                is_ready &= is_last && self.has_mutant(Mutant::PieceNotAwaited);
                let piece = Piece { event_count: 1, payload: payload_of(nonce, staged) };
                Message::Step(transaction, Step::Stage(staged, piece))
            } else {
                continue;
            };
            if responder.is_none_or(|responder| responder == group) {
                self.call_owner(id, group, request);
            }
        }
        if is_ready && self.kind_of(transaction) == Kind::Deletion {
            is_ready = self.advance_deletion(id, transaction, &session, responder);
        }
        if is_ready {
            let coordinator = Coordinator::commit(session.writes);
            self.send_steps(id, transaction, coordinator.steps());
            self.transaction_state(id).coordinators.insert(transaction, coordinator);
        } else {
            self.transaction_state(id).sessions.insert(transaction, session);
        }
    }

    /// Repeats the requests of a node's sessions. Some vanish, and leave their locks and pieces.
    pub(super) fn retry_sessions(&mut self, id: NodeId) {
        for transaction in Vec::from_iter(self.transaction_state(id).sessions.keys().copied()) {
            if self.rng.once_in(8) {
                self.transaction_state(id).sessions.remove(&transaction);
            }
            self.advance_session(id, transaction, None);
        }
    }

    /// Reads the rows of a partition at the end offset of its first grant.
    pub(super) fn on_granted(
        &mut self,
        id: NodeId,
        group: GroupId,
        transaction: TransactionId,
        token: Token,
        end: u64,
    ) {
        let load = &mut self.scenario.transactions;
        if load.tokens.contains_key(&(transaction.nonce, group)) {
            return;
        }
        load.tokens.insert((transaction.nonce, group), token);
        load.ledger.read_again(transaction.nonce, group, end);
        self.advance_session(id, transaction, Some(group));
    }

    pub(super) fn on_staged(
        &mut self,
        id: NodeId,
        group: GroupId,
        transaction: TransactionId,
        count: u32,
    ) {
        let Some(session) = self.transaction_state(id).sessions.get_mut(&transaction) else {
            return;
        };
        let staged = session.staged.entry(group).or_default();
        if *staged < count {
            *staged = count;
            self.coverage.count(Counter::PieceStaged);
            self.advance_session(id, transaction, Some(group));
        }
    }
}
