//! The server side of requests. A node collects batches, proposes them as one entry, and responds
//! to each producer when the outcome is known. Membership changes and the scenario's own requests
//! are tracked the same way.

use std::fmt::Debug;

use alluvium_core::ids::{Epoch, GroupId, Index, NodeId, ProducerId, RequestId};
use alluvium_core::invariant::Invariant;
use alluvium_core::partition::{self, Append, Command, Part, PartOutcome};
use alluvium_core::replica::{Input, Reply, Step};
use bytes::Bytes;

use super::machine::Outcome;
use super::producer::{Attempt, Request, Response};
use super::world::Timer;
use super::{Counter, Event, Result, Scenario, Violation, World};

/// The return address of a producer's request.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The producer's attempt.
    pub attempt: Attempt,
    /// The node that forwarded the request, if any.
    pub via: Option<NodeId>,
}

/// A request that a replica has yet to complete. `P` is the type of the scenario's own requests.
#[derive(Debug)]
pub enum Pending<P> {
    /// Batches proposed as one entry.
    Append(Vec<Caller>),
    /// A producer's fence.
    Fence(Caller),
    /// A membership change. `promotes` is true if it turns learners into voters.
    Membership { promotes: bool },
    /// A command that the owner proposed on its own.
    Maintenance,
    /// A request of the scenario.
    Scenario(P),
}

/// The way in which a replica completed a request.
#[derive(Debug)]
pub enum Completion {
    /// The proposal was applied.
    Applied(Outcome),
    /// The read index is confirmed and has been applied locally.
    ReadReady(Index),
    /// The membership change is done.
    MembersChanged,
    /// The replica is not the leader. It names the leader if it knows one.
    NotOwner(Option<NodeId>),
    /// The request was refused or its outcome is unknown.
    Failed,
}

impl Completion {
    /// Returns the violation for a completion that does not fit the kind of its request.
    pub fn mismatch(&self, id: NodeId, group: GroupId, pending: &impl Debug) -> Violation {
        let invariant = match self {
            Completion::ReadReady(_) => Invariant::ReadsSeeAcked,
            Completion::MembersChanged => Invariant::OneChangeOfVoters,
            Completion::Applied(_) | Completion::NotOwner(_) | Completion::Failed => {
                Invariant::AckedExactlyOnce
            }
        };
        Violation::new(invariant, format!("{id} {group} completed {pending:?} with {self:?}"))
    }
}

impl<S: Scenario> World<S> {
    /// Passes a producer's request to the scenario, or postpones it while the node is paused.
    pub(super) fn on_request(&mut self, id: NodeId, request: Request) -> Result {
        if let Some(until) = self.paused_until(id) {
            self.schedule_at(until, Event::Request(id, request));
            return Ok(());
        }
        S::on_request(self, id, request)
    }

    /// Serves a producer's request with the node's running replica, unless the disk is full.
    pub fn serve(
        &mut self,
        id: NodeId,
        group: GroupId,
        request: Request,
        via: Option<NodeId>,
    ) -> Result {
        let caller = Caller { attempt: request.attempt(), via };
        if self.is_disk_full(id) {
            self.coverage.count(Counter::RefusedDiskFull);
            self.respond(id, caller, Response::Retry);
            return Ok(());
        }
        match request {
            Request::Append(_, values) => {
                let hosted = self.hosted_mut(id, group).expect("the replica is running");
                hosted.batches.push((caller, values));
                if hosted.batches.len() == 1 {
                    self.set_timer(id, self.config.linger, Timer::Flush(group));
                }
                Ok(())
            }
            Request::Fence(attempt) => {
                let (producer, epoch) = (ProducerId(attempt.producer), Epoch(attempt.epoch));
                let command = Command::Fence { producer, epoch, now: S::entry_time(self, id) };
                self.propose(id, group, command.encode(), Pending::Fence(caller))
            }
        }
    }

    /// Proposes the collected batches as one entry, occasionally followed by a maintenance command.
    pub(super) fn flush_batches(&mut self, id: NodeId, group: GroupId) -> Result {
        let Some(hosted) = self.hosted_mut(id, group) else { return Ok(()) };
        let batches = std::mem::take(&mut hosted.batches);
        if batches.is_empty() {
            return Ok(());
        }
        let mut payload = Vec::new();
        let mut parts = Vec::new();
        let mut callers = Vec::new();
        for (caller, values) in batches {
            let event_count = u32::try_from(values.len()).expect("batches are small");
            parts.push(Part { producer: Some(caller.attempt.producer_sequence()), event_count });
            payload.extend(values.iter().flat_map(|value| value.0.to_le_bytes()));
            callers.push(caller);
        }
        let append =
            Append { appended_at: S::entry_time(self, id), parts, payload: payload.into() };
        self.propose(id, group, Command::Append(append).encode(), Pending::Append(callers))?;
        if self.node(id).leads(group) && self.rng.once_in(50) {
            let command = S::maintenance_command(self, id, group);
            return self.propose(id, group, command.encode(), Pending::Maintenance);
        }
        Ok(())
    }

    /// Proposes an encoded command.
    pub fn propose(
        &mut self,
        id: NodeId,
        group: GroupId,
        command: Bytes,
        pending: Pending<S::Pending>,
    ) -> Result {
        let request = self.register(id, group, pending);
        self.submit(id, group, Input::Propose { request, command })
    }

    /// Requests a read index on behalf of the scenario.
    pub fn read_index(&mut self, id: NodeId, group: GroupId, pending: S::Pending) -> Result {
        let request = self.register(id, group, Pending::Scenario(pending));
        self.submit(id, group, Input::ReadIndex { request })
    }

    /// Takes one step of a move: a leadership transfer or a membership change.
    pub fn take_move_step(&mut self, id: NodeId, group: GroupId, step: Step) -> Result {
        let (members, promotes) = match step {
            Step::Done => return Ok(()),
            Step::Transfer(to) => {
                self.log(format_args!("{id} {group} transfers leadership to {to}"));
                self.group_mut(group).transfer_target = Some(to);
                return self.submit(id, group, Input::TransferLeader { to });
            }
            Step::AddLearners(members) | Step::RemoveLearners(members) => (members, false),
            Step::Promote(members) => (members, true),
        };
        self.log(format_args!("{id} {group} proposes {members:?}"));
        let request = self.register(id, group, Pending::Membership { promotes });
        self.submit(id, group, Input::ChangeMembers { request, members })
    }

    /// Assigns an id to a request and records it as pending. If the replica is not running, the
    /// request is dropped and its sender has to retry.
    fn register(&mut self, id: NodeId, group: GroupId, pending: Pending<S::Pending>) -> RequestId {
        let request = RequestId(self.next_id());
        if self.replica(id, group).is_some() {
            self.node_mut(id).requests.insert(request, (group, pending));
        }
        request
    }

    /// Completes a request for which a replica has a reply instead of an applied command.
    pub(super) fn on_reply(&mut self, id: NodeId, reply: &Reply) -> Result {
        let (request, completion) = match *reply {
            Reply::NotOwner { request, owner } => {
                self.coverage.count(Counter::NotOwner);
                (request, Completion::NotOwner(owner))
            }
            Reply::Busy { request } => (request, Completion::Failed),
            Reply::Suspended { request } => {
                self.coverage.count(Counter::ZoneMissing);
                (request, Completion::Failed)
            }
            Reply::Lost { request } => {
                self.coverage.count(Counter::ProposalLost);
                (request, Completion::Failed)
            }
            Reply::ReadReady { request, index } => (request, Completion::ReadReady(index)),
            Reply::MembersChanged { request } => (request, Completion::MembersChanged),
        };
        self.complete(id, request, completion)
    }

    /// Completes a pending request. Each request must be completed at most once.
    pub(super) fn complete(
        &mut self,
        id: NodeId,
        request: RequestId,
        completion: Completion,
    ) -> Result {
        let Some((group, pending)) = self.node_mut(id).requests.remove(&request) else {
            let details = format!("{id} completed {request}, which is not pending");
            return Err(Violation::new(Invariant::AckedExactlyOnce, details));
        };
        match (pending, completion) {
            (Pending::Scenario(pending), completion) => {
                S::on_completion(self, id, group, pending, completion)?;
            }
            (pending, Completion::NotOwner(owner)) => {
                self.reject(id, pending, Response::NotOwner(owner));
            }
            (pending, Completion::Failed) => self.reject(id, pending, Response::Retry),
            (Pending::Membership { promotes }, Completion::MembersChanged) => {
                self.coverage.count(Counter::MembersChanged);
                self.coverage.add(Counter::LearnerPromoted, u64::from(promotes));
            }
            (pending, Completion::Applied(Outcome::Partition(outcome))) => {
                self.on_partition_outcome(id, group, pending, outcome)?;
            }
            (pending, completion) => return Err(completion.mismatch(id, group, &pending)),
        }
        Ok(())
    }

    fn on_partition_outcome(
        &mut self,
        id: NodeId,
        group: GroupId,
        pending: Pending<S::Pending>,
        outcome: partition::Outcome,
    ) -> Result {
        match (pending, outcome) {
            (Pending::Append(callers), partition::Outcome::Appended(appended)) => {
                for (caller, part) in callers.into_iter().zip(appended.parts) {
                    let response = self.batch_response(part);
                    self.respond(id, caller, response);
                }
            }
            (pending @ Pending::Append(_), partition::Outcome::Locked) => {
                self.coverage.count(Counter::AppendLocked);
                self.reject(id, pending, Response::Retry);
            }
            (Pending::Fence(caller), partition::Outcome::Fenced { known }) => {
                let superseded = caller.attempt.epoch < known.epoch.0;
                let opened = Response::Opened { next: known.next.0 };
                self.respond(id, caller, if superseded { Response::Fenced } else { opened });
            }
            (Pending::Maintenance, partition::Outcome::Clock) => {}
            (Pending::Maintenance, partition::Outcome::Retained { .. }) => {
                self.coverage.count(Counter::Retained);
            }
            (pending, outcome) => {
                let completion = Completion::Applied(Outcome::Partition(outcome));
                return Err(completion.mismatch(id, group, &pending));
            }
        }
        Ok(())
    }

    fn batch_response(&mut self, outcome: PartOutcome) -> Response {
        match outcome {
            PartOutcome::Appended { first, end } => Response::Acked(Some((first.0, end.0))),
            PartOutcome::Duplicate { offsets } => {
                self.coverage.count(Counter::DuplicateRecognised);
                Response::Acked(offsets.map(|(first, end)| (first.0, end.0)))
            }
            PartOutcome::Fenced { .. } => {
                self.coverage.count(Counter::Fenced);
                Response::Fenced
            }
            PartOutcome::OutOfSequence { .. } => {
                self.coverage.count(Counter::OutOfSequence);
                Response::Retry
            }
        }
    }

    /// Drops all pending requests of a replica that is being removed, and tells the producers among
    /// them to retry.
    pub fn abort_requests(&mut self, id: NodeId, group: GroupId) {
        let requests = &mut self.node_mut(id).requests;
        let aborted: Vec<_> = requests.extract_if(.., |_, (of, _)| *of == group).collect();
        for (_, (_, pending)) in aborted {
            self.reject(id, pending, Response::Retry);
        }
    }

    /// Sends a negative response to every producer that waits for a request.
    fn reject(&mut self, id: NodeId, pending: Pending<S::Pending>, response: Response) {
        match pending {
            Pending::Append(callers) => {
                callers.into_iter().for_each(|caller| self.respond(id, caller, response));
            }
            Pending::Fence(caller) => self.respond(id, caller, response),
            Pending::Membership { .. } | Pending::Maintenance | Pending::Scenario(_) => {}
        }
    }

    /// Responds to a producer. The response is lost if the link to the forwarding node is blocked.
    pub fn respond(&mut self, id: NodeId, caller: Caller, response: Response) {
        if caller.via.is_none_or(|via| !self.links.is_blocked(id, via)) {
            self.send_client_message(Event::Response(caller.attempt, response));
        }
    }
}
