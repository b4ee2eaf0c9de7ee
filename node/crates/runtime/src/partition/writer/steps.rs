//! Logs the steps of commits. Those that arrive while an entry is in flight share the next one.

use std::collections::{BTreeMap, VecDeque};

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::RequestId;
use alluvium_core::partition::Command;
use alluvium_core::replica::Input;
use alluvium_core::time::Time;
use alluvium_core::transaction::{
    ALL_KEYS, Entry, Holder, Participant, Status, Step, Token, TransactionId, overlap,
};

use super::Responder;
use crate::partition::PartitionActor;
use crate::peer::transact::Response;

/// The size limit of an entry with several steps.
const ENTRY_BYTES_MAX: usize = 4 << 20;

/// The ticks for which a response waits for committed rows to be released.
const RELEASE_TICKS: u64 = 5;

/// The ticks without an entry after which settle steps get one of their own.
const SETTLE_TICKS: u64 = 2;

/// The steps that have no response yet.
#[derive(Debug, Default)]
pub(super) struct Steps {
    queue: VecDeque<Queued>,
    settled: Vec<TransactionId>,
    in_flight: Option<InFlight>,
    /// The callers whose step is applied.
    applied: Vec<Caller>,
    /// Times the entry that was just applied.
    latency: Option<Stopwatch>,
    /// The holders whose locks end with the release of a write.
    holders: BTreeMap<TransactionId, Holder>,
    may_answer: bool,
    ticks: u64,
    /// The value of `ticks` at the last proposal.
    proposed_at: u64,
}

#[derive(Debug)]
struct Caller {
    id: TransactionId,
    reply: Responder,
    /// The tick from which it no longer waits for a release.
    deadline: u64,
}

#[derive(Debug)]
struct Queued {
    caller: Caller,
    step: Step,
    locks: Option<(Holder, Token)>,
}

#[derive(Debug)]
struct InFlight {
    request: RequestId,
    callers: Vec<Caller>,
    /// The keys of all writes, ascending.
    keys: Vec<u64>,
    proposed: Stopwatch,
}

impl Steps {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_none() && self.applied.is_empty()
    }

    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        self.may_answer = true;
    }

    /// True if one of the keys is staged or about to be.
    pub(super) fn has_staged(&self, participant: &Participant, keys: &[u64]) -> bool {
        participant.has_staged(keys)
            || self.in_flight.as_ref().is_some_and(|entry| overlap(&entry.keys, keys))
    }

    /// True if it is the turn of writes with keys. They are checked against the applied events, so
    /// no append may be in flight. Appends have their turn while that entry is in flight.
    pub(super) fn awaits_check(&self) -> bool {
        self.in_flight.is_none() && self.queue.iter().any(|queued| !queued.step.keys().is_empty())
    }

    pub(super) fn applied(&mut self, request: Option<RequestId>) {
        self.may_answer = true;
        if let Some(entry) = self.in_flight.take_if(|entry| Some(entry.request) == request) {
            self.applied.extend(entry.callers);
            self.latency = Some(entry.proposed);
        }
    }

    /// Gives up the entry in flight and returns true, if it has this request.
    pub(super) fn abandon(&mut self, request: RequestId) -> bool {
        self.in_flight.take_if(|entry| entry.request == request).is_some()
    }

    pub(super) fn reject_queued(&mut self, response: &Response) {
        for queued in self.queue.drain(..) {
            queued.caller.reply.send(response.clone());
        }
    }

    fn is_due(&self) -> bool {
        let settles = !self.settled.is_empty() && self.proposed_at + SETTLE_TICKS <= self.ticks;
        self.in_flight.is_none() && (settles || !self.queue.is_empty())
    }

    /// Returns the number of queued steps that fit into the next entry.
    fn entry_length(&self) -> usize {
        let mut bytes = 0;
        let excess = self.queue.iter().position(|Queued { step, .. }| {
            bytes += size_of_val(step.keys()) + step.events().map_or(0, |(_, it)| it.len());
            ENTRY_BYTES_MAX < bytes
        });
        excess.map_or(self.queue.len(), |length| length.max(1))
    }
}

impl PartitionActor {
    pub(super) fn queue_step(
        &mut self,
        id: TransactionId,
        step: Step,
        locks: Option<(Holder, Token)>,
        reply: Responder,
    ) {
        if self.shell.is_suspended() {
            return reply.send(Response::NotServed(self.missing_sites()));
        }
        let awaits_seal = self.awaits_seal(&step);
        let steps = &mut self.writer.steps;
        let caller = Caller { id, reply, deadline: steps.ticks + RELEASE_TICKS };
        if !self.shell.machine().transactions().needs(id, &step) {
            steps.applied.push(caller);
            steps.may_answer = true;
        } else if step == Step::Settle {
            steps.settled.push(id);
            caller.reply.send(Response::Accepted);
        } else if step.events().is_some() && !self.place.has_room() {
            caller.reply.send(Response::DiskFull);
        } else if awaits_seal {
            caller.reply.send(Response::Blocked(Vec::new()));
        } else {
            steps.queue.push_back(Queued { caller, step, locks });
        }
    }

    pub(super) fn propose_steps(&mut self) {
        if !self.writer.steps.is_due() || self.shell.is_transferring_leadership() {
            return;
        }
        if self.shell.is_suspended() {
            let response = Response::NotServed(self.missing_sites());
            return self.writer.steps.reject_queued(&response);
        }
        if self.writer.steps.awaits_check() {
            if self.appends.has_in_flight() || !self.knows_staged_keys() {
                return;
            }
            self.make_way_for_upsert();
        }

        let request = self.next_request();
        let steps = self.take_steps(request);
        let now = self.peers.cluster().clock().now();
        let partition = self.shell.machine();
        let horizon = partition.transactions().next_horizon(now);
        let heard = partition.transactions().heard_deletion();
        let horizon = self.peers.cluster().known().deletions.limit_horizon(horizon, heard);
        // Entries that are not applied yet may have announced a deletion or begun a load.
        let horizon = if self.knows_staged_keys() { horizon } else { Time::default() };
        let entry = Entry { now, checked_at: partition.end(), horizon, steps };
        self.step(Input::Propose { request, command: Command::Transact(entry).encode() });
    }

    /// Takes the steps of the next entry, and records that as in flight.
    fn take_steps(&mut self, request: RequestId) -> Vec<(TransactionId, Step)> {
        let steps = &mut self.writer.steps;
        let mut taken = Vec::from_iter(steps.settled.drain(..).map(|id| (id, Step::Settle)));
        let mut callers = Vec::new();
        let mut keys = Vec::new();
        let length = steps.entry_length();
        for Queued { caller, mut step, locks } in steps.queue.drain(..length) {
            match locks {
                // A load has read nothing, so it needs only the lock, and no token.
                Some((holder, _))
                    if step == Step::BeginLoad && self.writer.locks.holds_all(holder) =>
                {
                    keys.push(ALL_KEYS);
                    steps.holders.insert(caller.id, holder);
                }
                _ if step == Step::BeginLoad => step = Step::Refuse,
                _ if step.keys().is_empty() => {}
                Some((holder, token)) if self.writer.locks.token(holder) == Some(token) => {
                    keys.extend_from_slice(step.keys());
                    steps.holders.insert(caller.id, holder);
                }
                // This has no effect if an earlier copy of the write has prepared.
                _ => step = Step::Refuse,
            }
            taken.push((caller.id, step));
            callers.push(caller);
        }
        keys.sort_unstable();
        steps.in_flight = Some(InFlight { request, callers, keys, proposed: Stopwatch::start() });
        steps.proposed_at = steps.ticks;
        taken
    }

    /// Frees the locks of released writes, and responds to the callers of applied steps.
    pub(super) fn answer_steps(&mut self) {
        let steps = &mut self.writer.steps;
        if !std::mem::take(&mut steps.may_answer) {
            return;
        }
        if let Some(proposed) = steps.latency.take() {
            self.peers.cluster().metrics().commit_seconds.observe(proposed.elapsed().as_secs_f64());
        }
        let partition = self.shell.machine();
        let participant = partition.transactions();

        steps.holders.retain(|id, holder| match participant.status(*id) {
            Status::Unknown | Status::Prepared(_) | Status::Committed(_) => true,
            Status::Released(_) | Status::Settled(_) => {
                self.writer.locks.unlock(*holder);
                false
            }
            // The holder keeps its locks for another attempt.
            Status::Aborted | Status::Expired => false,
        });

        let now = steps.ticks;
        let is_due = |caller: &mut Caller| {
            caller.deadline <= now || !matches!(participant.status(caller.id), Status::Committed(_))
        };
        for caller in steps.applied.extract_if(.., is_due) {
            caller.reply.send(Response::Status(participant.status(caller.id), partition.end()));
        }
    }
}
