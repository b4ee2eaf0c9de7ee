//! Transfers that also delete an event, in which the catalog takes part.
//!
//! Each deletes an offset of its own from the first partition of the first stream. A reader then
//! has the rows of a transfer exactly if its catalog has that offset.

use std::collections::{BTreeMap, btree_map};
use std::sync::Arc;

use alluvium_core::ids::{GroupId, NodeId, Offset, PartitionNumber};
use alluvium_core::meta::{Deletion, DeletionStep, MetaCommand};
use alluvium_core::schema::{DeletedEvents, OffsetSet};
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_core::transaction::{Coordinator, Participant, Step, TransactionId, Verdict};

use super::ledger::{Kind, deleted_by};
use super::sessions::Session;
use super::{ClusterScenario, Message, Rpc, TransactionRequest};
use crate::harness::requests::Pending;
use crate::harness::{Counter, Mutant, Result, World};
use crate::scenario::cluster::ClusterRequest;
use crate::scenario::cluster::admin::stream_name;

const PARTITION: PartitionNumber = PartitionNumber(0);

impl World<ClusterScenario> {
    /// Sends the requests that a deletion still needs. Returns true once its rows may prepare.
    pub(super) fn advance_deletion(
        &mut self,
        id: NodeId,
        transaction: TransactionId,
        session: &Session,
        responder: Option<GroupId>,
    ) -> bool {
        // The deletion becomes pending first.
        let participants = Vec::from_iter(session.writes.keys().copied());
        let Some(serial) = session.serial else {
            let Some(stream) = self.first_stream(id).map(|stream| stream.id) else { return false };
            let mut events = DeletedEvents::default();
            events.add(PARTITION, vec![deleted_by(transaction.nonce)]);
            let events = BTreeMap::from([(stream, events)]);
            let step =
                DeletionStep::Prepare(Arc::new(Deletion { participants, has_rows: true, events }));
            self.call_owner(id, GroupId::META, Message::Deletion(transaction, step));
            return self.has_mutant(Mutant::DeletionNotAwaited);
        };
        if self.has_mutant(Mutant::DeletionNotAnnounced) {
            return true;
        }

        // Then each participant logs its number.
        for &group in participants.iter().filter(|group| !session.announced.contains(*group)) {
            if responder.is_none_or(|responder| responder == group) {
                self.call_owner(id, group, Message::Step(transaction, Step::Announce(serial)));
            }
        }
        session.announced.len() == participants.len()
    }

    pub(super) fn propose_deletion(
        &mut self,
        id: NodeId,
        client: NodeId,
        transaction: TransactionId,
        step: DeletionStep,
    ) -> Result {
        let request = match step {
            DeletionStep::Prepare(_) => TransactionRequest::Deletion { client, transaction },
            DeletionStep::Commit(_) | DeletionStep::Abort => TransactionRequest::Resolution,
        };
        // The simulated nodes stay at the first cluster version, whose leader would not admit this.
        let command = MetaCommand::Deletion { id: transaction, step }.encode();
        let pending = Pending::Scenario(ClusterRequest::Transaction(request));
        self.propose(id, GroupId::META, command, pending)
    }

    pub(super) fn send_pending(&mut self, id: NodeId, client: NodeId, transaction: TransactionId) {
        let Some(catalog) = self.node(id).catalog() else { return };
        let pending = Message::Pending(transaction, catalog.deletions().serial);
        self.call(id, client, Rpc::Transaction(GroupId::META, pending));
    }

    pub(super) fn on_pending(&mut self, id: NodeId, transaction: TransactionId, serial: u64) {
        let session = self.transaction_state(id).sessions.get_mut(&transaction);
        if let Some(session) = session.filter(|session| session.serial.is_none()) {
            session.serial = Some(serial);
            self.advance_session(id, transaction, None);
        }
    }

    pub(super) fn on_deletion_announced(
        &mut self,
        id: NodeId,
        group: GroupId,
        transaction: TransactionId,
        heard: u64,
    ) {
        let Some(session) = self.transaction_state(id).sessions.get_mut(&transaction) else {
            return;
        };
        if session.serial.is_some_and(|serial| serial <= heard) && session.announced.insert(group) {
            self.advance_session(id, transaction, Some(group));
        }
    }

    /// Records the end offset that came with a status, for the commit of a deletion.
    pub(super) fn record_end(
        &mut self,
        id: NodeId,
        group: GroupId,
        transaction: TransactionId,
        end: Offset,
    ) {
        if self.kind_of(transaction) == Kind::Deletion {
            let ends = self.transaction_state(id).ends.entry(transaction).or_default();
            let known = ends.entry(group).or_default();
            *known = end.max(*known);
        }
    }

    /// Tells the catalog the outcome of a deletion, once. If that is lost, the meta leader asks.
    pub(super) fn resolve_deletion(
        &mut self,
        id: NodeId,
        transaction: TransactionId,
        verdict: Verdict,
    ) {
        let Some(ends) = self.transaction_state(id).ends.get(&transaction).cloned() else { return };
        let step = match verdict {
            Verdict::Committed(_) => {
                self.coverage.count(Counter::DeletionCommitted);
                DeletionStep::Commit(ends)
            }
            Verdict::Aborted | Verdict::Forgotten => DeletionStep::Abort,
        };
        self.call_owner(id, GroupId::META, Message::Deletion(transaction, step));
    }

    /// On the meta leader, starts coordinators for the pending deletions about once a second.
    pub(super) fn recover_deletions(&mut self, id: NodeId) {
        let node = self.node(id);
        let Some(catalog) = node.catalog().filter(|_| node.leads(GroupId::META)) else { return };
        let pending = catalog.deletions().pending.clone();
        if pending.is_empty() || self.has_mutant(Mutant::LostDeletionKept) || !self.rng.once_in(10)
        {
            return;
        }
        for (transaction, deletion) in pending {
            let entry = self.transaction_state(id).coordinators.entry(transaction);
            if let btree_map::Entry::Vacant(vacant) = entry {
                vacant.insert(Coordinator::recover(&deletion.participants));
                self.coverage.count(Counter::DeletionRecovered);
            }
        }
    }

    /// Limits the horizon of an owner, so that it keeps the outcomes that the catalog may need.
    pub(super) fn limit_to_deletions(&self, id: NodeId, group: GroupId, horizon: Time) -> Time {
        if self.has_mutant(Mutant::PendingOutcomeExpires) {
            return horizon;
        }
        // An entry that is not applied yet may announce a deletion.
        let status = self.replica(id, group).map(|replica| replica.status());
        let is_applied = status.is_some_and(|status| status.applied == status.last_index);
        let heard = self.participant(id, group).map_or(0, Participant::heard_deletion);
        let catalog = self.node(id).catalog().filter(|_| is_applied);
        catalog.map_or(Time::default(), |meta| meta.deletions().limit_horizon(horizon, heard))
    }

    /// Returns the deleted events according to a node's catalog.
    pub(super) fn deleted_events(&self, id: NodeId) -> OffsetSet {
        let stream = self.first_stream(id);
        stream.map(|stream| stream.definition.schema.deleted().of(PARTITION)).unwrap_or_default()
    }

    /// Returns the offset that a stale read on a node must reach.
    pub(super) fn deletion_floor(&self, id: NodeId, group: GroupId) -> u64 {
        let catalog = self.node(id).catalog().filter(|_| !self.has_mutant(Mutant::FloorsIgnored));
        catalog.map_or(0, |meta| meta.deletions().floor(group).0)
    }

    /// Checks a read that began with the events `deleted` and has chosen its cut, unless its node
    /// would wait or start again.
    pub(super) fn check_read_deletions(
        &mut self,
        id: NodeId,
        deleted: &OffsetSet,
        heard: u64,
        ends: &BTreeMap<GroupId, u64>,
    ) -> Result {
        let Some(catalog) = self.node(id).catalog() else { return Ok(()) };
        let known = catalog.deletions();
        let is_behind = known.serial < heard && !self.has_mutant(Mutant::HeardDeletionIgnored);
        let is_undecided =
            !known.pending.is_empty() && !self.has_mutant(Mutant::PendingDeletionIgnored);
        let is_overtaken =
            self.deleted_events(id) != *deleted && !self.has_mutant(Mutant::OvertakenReadKept);
        if is_behind || is_undecided || is_overtaken {
            self.coverage.count(Counter::DeletionAwaited);
            return Ok(());
        }
        self.coverage.add(Counter::DeletionRead, u64::from(deleted.end() != Offset::ZERO));
        self.scenario.transactions.ledger.check_read(deleted, ends)
    }

    /// Checks the deletions of the node that is the first to apply a command of the catalog.
    pub fn check_catalog_deletions(&self, id: NodeId) -> Result {
        let Some(catalog) = self.node(id).catalog() else { return Ok(()) };
        let pending = catalog.deletions().pending.keys().map(|pending| pending.nonce).collect();
        self.scenario.transactions.ledger.check_catalog(&self.deleted_events(id), &pending)
    }

    fn first_stream(&self, id: NodeId) -> Option<&Arc<Stream>> {
        self.node(id).catalog()?.stream(&stream_name(0))
    }
}
