//! Reads of all partitions at a cut of their timelines. A read that loses a message never ends.

use std::collections::BTreeMap;

use alluvium_core::ids::{GroupId, Index, NodeId, Offset};
use alluvium_core::invariant::Invariant;
use alluvium_core::schema::OffsetSet;
use alluvium_core::time::Time;
use alluvium_core::timeline::{Boundary, cut_time};
use alluvium_core::transaction::{Closing, Participant};

use super::{ClusterEvent, ClusterScenario, Message, Rpc, TransactionEvent, TransactionRequest};
use crate::harness::{Counter, Mutant, Result, World, ensure};
use crate::scenario::cluster::ClusterRequest;

/// A read in progress.
#[derive(Default)]
pub struct Cut {
    /// The events that each partition had when the read began, all of which it must see.
    floors: BTreeMap<GroupId, u64>,
    /// The replies of the first round.
    newest: BTreeMap<GroupId, (u64, Boundary)>,
    /// The replies of the second round.
    ends: BTreeMap<GroupId, u64>,
    /// The deleted events in the reader's catalog when the read began.
    deleted: OffsetSet,
    /// The highest number of a deletion that came with a reply.
    heard_deletion: u64,
}

/// A read that waits until a replica has all events up to its time.
pub struct Waiter {
    group: GroupId,
    reader: NodeId,
    read: u64,
    closing: Closing,
}

impl World<ClusterScenario> {
    pub(super) fn start_cut(&mut self) -> Result {
        self.schedule_fault(self.config.read_every, TransactionEvent::Read.into());
        let Some(id) = self.pick_contact() else { return Ok(()) };
        let read = self.next_id();
        // Some reads name a time, as a timer of a view would. They skip the first round.
        let named_time = self.rng.coin().then(|| self.cluster_time(id));
        let mut cut = Cut { deleted: self.deleted_events(id), ..Cut::default() };
        for group in self.partitions() {
            let (floor, message) = match named_time {
                Some(time) => (0, Message::Close { read, time }),
                None => (self.groups[&group].oracle.event_count(), Message::GetNewest { read }),
            };
            cut.floors.insert(group, floor);
            self.call_owner(id, group, message);
        }
        self.transaction_state(id).cuts.insert(read, cut);
        self.start_stale_cut(id)
    }

    /// Starts a read from recent offsets of any replicas, where folds might stand.
    fn start_stale_cut(&mut self, id: NodeId) -> Result {
        let read = self.next_id();
        let floors = self.partitions().into_iter().map(|group| (group, 0)).collect();
        let cut = Cut { floors, deleted: self.deleted_events(id), ..Cut::default() };
        self.transaction_state(id).cuts.insert(read, cut);
        for group in self.partitions() {
            let lag = self.rng.between(0, 4);
            let nodes = self.live_nodes().into_iter();
            let mut points = Vec::from_iter(nodes.filter_map(|node| self.point(node, group, lag)));
            let floor = self.deletion_floor(id, group);
            points.retain(|(end, _)| floor <= *end);
            if !points.is_empty() {
                let (end, boundary) = *self.rng.pick(&points);
                self.on_newest(id, group, read, end, boundary)?;
            }
        }
        Ok(())
    }

    /// Returns the offset that is `lag` before the end of a replica, and its boundary.
    fn point(&self, id: NodeId, group: GroupId, lag: u64) -> Option<(u64, Boundary)> {
        let end = self.node(id).end_offset(group)?.saturating_sub(lag);
        Some((end, self.replica(id, group)?.machine().timeline.boundary(Offset(end))?))
    }

    /// Has a replica confirm its leadership.
    pub(super) fn confirm(
        &mut self,
        id: NodeId,
        group: GroupId,
        request: TransactionRequest,
    ) -> Result {
        self.read_index(id, group, ClusterRequest::Transaction(request))
    }

    pub(super) fn send_newest(&mut self, id: NodeId, group: GroupId, reader: NodeId, read: u64) {
        let (end, boundary) = self.point(id, group, 0).expect("the replica has just stepped");
        self.call(id, reader, Rpc::Transaction(group, Message::Newest { read, end, boundary }));
    }

    /// Records that the rows of a read may follow the deletion with this number.
    pub(super) fn hear_deletion(&mut self, id: NodeId, read: u64, serial: u64) {
        if let Some(cut) = self.transaction_state(id).cuts.get_mut(&read) {
            cut.heard_deletion = cut.heard_deletion.max(serial);
        }
    }

    /// Once all partitions have reported, extends those that may lack a release of the cut.
    pub(super) fn on_newest(
        &mut self,
        id: NodeId,
        group: GroupId,
        read: u64,
        end: u64,
        boundary: Boundary,
    ) -> Result {
        let end = if self.has_mutant(Mutant::CutInsideRelease) {
            end
        } else {
            end.max(boundary.offset.0)
        };
        self.hear_deletion(id, read, boundary.heard_deletion);
        let Some(cut) = self.transaction_state(id).cuts.get_mut(&read) else { return Ok(()) };
        cut.newest.entry(group).or_insert((end, boundary));
        if cut.newest.len() < cut.floors.len() {
            return Ok(());
        }
        let time = cut_time(cut.newest.values().map(|(_, boundary)| *boundary));
        for (group, (end, boundary)) in cut.newest.clone() {
            if boundary.complete < time && !self.has_mutant(Mutant::CutNotExtended) {
                self.call_owner(id, group, Message::Close { read, time });
            } else {
                self.on_closed(id, group, read, end)?;
            }
        }
        Ok(())
    }

    pub(super) fn on_close(
        &mut self,
        id: NodeId,
        group: GroupId,
        reader: NodeId,
        read: u64,
        time: Time,
    ) -> Result {
        if !self.close_on_clock(id, time) {
            let again = Box::new(Rpc::Transaction(group, Message::Close { read, time }));
            self.schedule(self.config.sync, ClusterEvent::Rpc(reader, id, again).into());
            return Ok(());
        }
        if self.has_mutant(Mutant::CloseUnconfirmed) && self.node(id).leads(group) {
            return self.wait_until_final(id, group, reader, read, time);
        }
        self.confirm(id, group, TransactionRequest::Close { reader, read, time })
    }

    pub(super) fn wait_until_final(
        &mut self,
        id: NodeId,
        group: GroupId,
        reader: NodeId,
        read: u64,
        time: Time,
    ) -> Result {
        let replica = self.replica(id, group).expect("the replica has just stepped");
        let mut closing = Closing { time, last_index: replica.status().last_index };
        if self.has_mutant(Mutant::CloseIgnoresProposals) {
            closing.last_index = Index(0);
        }
        self.transaction_state(id).waiters.push(Waiter { group, reader, read, closing });
        self.serve_cuts(id, group)
    }

    /// Replies to the reads whose events a replica has.
    pub fn serve_cuts(&mut self, id: NodeId, group: GroupId) -> Result {
        for waiter in std::mem::take(&mut self.transaction_state(id).waiters) {
            let end = if waiter.group == group { self.end_if_complete(id, &waiter) } else { None };
            let Some(end) = end else {
                self.transaction_state(id).waiters.push(waiter);
                continue;
            };
            let time = waiter.closing.time;
            self.log(format_args!("{id} {group} has closed {time}"));
            self.scenario.transactions.ledger.on_closed(group, time, end)?;
            let replica = self.replica(id, group).expect("the replica has just stepped");
            let mut timeline = replica.machine().timeline.clone();
            timeline.close(time);
            // A replica that was restored from a checkpoint may have forgotten the time.
            let Some(Offset(end)) = timeline.end_at(time) else { continue };
            let heard_deletion = self.participant(id, group).map_or(0, Participant::heard_deletion);
            let closed = Message::Closed { read: waiter.read, end, heard_deletion };
            self.call(id, waiter.reader, Rpc::Transaction(group, closed));
        }
        Ok(())
    }

    fn end_if_complete(&self, id: NodeId, waiter: &Waiter) -> Option<u64> {
        let replica = self.replica(id, waiter.group)?;
        let partition = replica.machine().partition()?;
        let none = Participant::default();
        let transactions = if self.has_mutant(Mutant::CloseIgnoresBids) {
            &none
        } else {
            partition.transactions()
        };
        waiter
            .closing
            .is_complete(replica.status().applied, transactions)
            .then(|| partition.end().0)
    }

    /// Checks a read, once all partitions have closed its time.
    pub(super) fn on_closed(&mut self, id: NodeId, group: GroupId, read: u64, end: u64) -> Result {
        let cuts = &mut self.transaction_state(id).cuts;
        let Some(mut cut) = cuts.remove(&read) else { return Ok(()) };
        let end = cut.newest.get(&group).map_or(end, |(first, _)| end.max(*first));
        let floor = cut.floors[&group];
        ensure(Invariant::ReadsSeeAcked, floor <= end, || {
            format!("{id} reads {group} up to {end}, but it had {floor} events before")
        })?;
        cut.ends.insert(group, end);
        if cut.ends.len() < cut.floors.len() {
            cuts.insert(read, cut);
            return Ok(());
        }
        self.coverage.count(Counter::CutRead);
        self.scenario.transactions.ledger.check_sum(&cut.ends)?;
        // A deletion has no time, so a read at a named time gets the catalog as it is.
        if cut.newest.is_empty() {
            return Ok(());
        }
        self.check_read_deletions(id, &cut.deleted, cut.heard_deletion, &cut.ends)
    }
}
