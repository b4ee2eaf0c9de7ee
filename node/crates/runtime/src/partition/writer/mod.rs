//! The owner's side of transactions: one writer for each partition.
//!
//! `locking` grants row locks, `steps` logs the steps of all commits in shared entries, and
//! `upserts` orders the plain appends of a table with both. `loads` watches over a large `COPY`.
//!
//! No row changes between its lock and the release of its holder's write:
//!
//! - Until the write is proposed, an upsert invalidates the holder's token.
//! - From then on its keys count as staged, and are neither granted nor upserted.

mod loads;
mod locking;
mod steps;
mod upserts;

use std::collections::BTreeMap;
use std::time::Duration;

use actix::Message;
use alluvium_base::clock::Stopwatch;
use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, Index, Term};
use alluvium_core::partition::Command;
use alluvium_core::partition::Outcome;
use alluvium_core::replica::{Applied, Reply, Role};
use alluvium_core::transaction::{Holder, Load, Locks, Step, TransactionId};
use alluvium_store::Plug;
use tokio::sync::{mpsc, oneshot};

use self::locking::Waiters;
use self::steps::Steps;
use super::mailbox::Receive;
use super::{LONE_BYTES_MAX, PartitionActor, PartitionHandle, Serving};
use crate::peer::transact::{Request, Response};

/// The age from which a lock or an unfinished commit is reported as a [`Stall`].
const STALL_AGE: Duration = Duration::from_millis(900);

/// The time between two searches for stalls.
const STALL_INTERVAL: Duration = Duration::from_millis(450);

/// A transaction that may have lost its node. The owner repeats the report while it applies.
#[derive(Debug)]
pub enum Stall {
    /// It holds locks in this partition.
    Locks(GroupId, Holder),
    /// It has staged pieces in this partition, and has not prepared.
    Pieces(GroupId, TransactionId),
    /// It is the load of this partition, and has not prepared.
    Load(GroupId, TransactionId),
    /// It has prepared with these participants, and has been unfinished for this time.
    Commit(TransactionId, Vec<GroupId>, Duration),
}

#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Transact(Request, Responder, Option<Plug>);

/// The reply channel of a request. Dropping it means [`Response::Lost`].
#[derive(Debug)]
struct Responder(oneshot::Sender<Response>);

impl Responder {
    fn send(self, response: Response) {
        // The caller may have gone away.
        let _ = self.0.send(response);
    }
}

/// What a replica keeps in memory about transactions.
#[derive(Debug)]
pub(super) struct Writer {
    /// The term in which this replica leads.
    term: Option<Term>,
    /// The entries up to this index may stage keys that the writer does not know of.
    barrier: Index,
    clock: Stopwatch,
    locks: Locks,
    waiters: Waiters,
    steps: Steps,
    /// The newest schema version among the applied events.
    schema_version: u32,
    /// The time since the first entry of transactions that no checkpoint covers.
    pub(super) unsealed_since: Option<Stopwatch>,
    stalls: mpsc::Sender<Stall>,
    searched_at: Duration,
    /// The time at which a search first found each unfinished transaction.
    found_at: BTreeMap<TransactionId, Duration>,
    /// The last load that a search has found, and the time at which it first had that size.
    seen_load: Option<(Load, Duration)>,
}

impl Writer {
    pub(super) fn new(stalls: mpsc::Sender<Stall>) -> Writer {
        Writer {
            term: None,
            barrier: Index(0),
            clock: Stopwatch::start(),
            locks: Locks::default(),
            waiters: Waiters::default(),
            steps: Steps::default(),
            schema_version: 0,
            unsealed_since: None,
            stalls,
            searched_at: Duration::ZERO,
            found_at: BTreeMap::new(),
            seen_load: None,
        }
    }

    /// Notes an applied entry. Its callers get their responses once its events are readable.
    pub(super) fn observe(&mut self, applied: &Applied<Outcome>) {
        if matches!(applied.outcome, Outcome::Transacted { .. }) {
            self.unsealed_since.get_or_insert_with(Stopwatch::start);
            self.steps.applied(applied.request);
            self.waiters.may_advance = true;
        }
    }
}

impl PartitionHandle {
    /// Sends a request to the local replica's writer. Returns `None` if that takes none.
    pub fn submit(
        &self,
        request: Request,
        plug: Option<Plug>,
    ) -> Option<oneshot::Receiver<Response>> {
        let Serving::Running { mailbox, .. } = &self.serving else { return None };
        let (reply, response) = oneshot::channel();
        let is_lone = plug.is_none() && is_for_one_row(&request);
        mailbox.send(Transact(request, Responder(reply), plug), is_lone).ok()?;
        Some(response)
    }
}

/// Returns true for the requests of a statement by key that is in no group.
fn is_for_one_row(request: &Request) -> bool {
    match request {
        Request::Lock(request, _) => request.keys.len() == 1,
        Request::Unlock(_) | Request::UnlockRequests(..) => true,
        Request::Step(_, Step::Prepare(write), _) => {
            write.event_count <= 1 && write.payload.len() <= LONE_BYTES_MAX
        }
        Request::Step(..) | Request::Split(_) | Request::Inherit(_) => false,
    }
}

impl Receive<Transact> for PartitionActor {
    fn receive(&mut self, Transact(request, reply, plug): Transact) {
        if self.writer.term.is_none() {
            return reply.send(Response::NotOwner);
        }
        self.activity.hibernates(false);
        match request {
            Request::Lock(request, wait) => self.writer.request_locks(request, wait, reply),
            Request::Unlock(holder) => {
                self.writer.unlock(holder);
                reply.send(Response::Accepted);
            }
            Request::UnlockRequests(holder, sequences) => {
                self.writer.unlock_requests(holder, &sequences);
                reply.send(Response::Accepted);
            }
            Request::Split(routing) => {
                let now = self.peers.cluster().clock().now();
                reply.send(self.adopt_routing(routing, &Command::Split { routing, now }));
            }
            Request::Inherit(parent) => {
                reply.send(self.adopt_routing(parent.routing, &Command::Inherit(*parent)));
            }
            Request::Step(id, step, locks) => {
                self.queue_step(id, step, locks, reply);
                self.record_exempt_if_due();
            }
        }
        self.drive_writer();
        self.propose_pending();
        drop(plug);
    }
}

impl PartitionActor {
    /// Does what has become possible. Runs after each request and each step of the replica.
    pub(super) fn drive_writer(&mut self) {
        self.answer_steps();

        // Locks and requests do not outlive a term.
        let status = self.shell.status();
        let term = (status.role == Role::Leader).then_some(status.term);
        if self.writer.term != term {
            self.writer.term = term;
            self.writer.barrier = status.last_index;
            self.writer.locks = Locks::new(status.term);
            self.writer.waiters = Waiters::default();
            std::mem::take(&mut self.writer.steps).reject_queued(&Response::NotOwner);
        }

        self.grant_locks();
        self.propose_steps();
    }

    /// Proposes a step of a growth, unless that has taken effect.
    fn adopt_routing(&mut self, routing: Routing, step: &Command) -> Response {
        let partition = self.shell.machine();
        if let Some(parent) = partition.as_parent(routing) {
            return Response::Split(Box::new(parent));
        }
        if partition.transactions().load().is_none() {
            self.propose_own(step);
        }
        Response::Accepted
    }

    /// Handles a reply of the replica if the request was the writer's.
    pub(super) fn writer_replied(&mut self, reply: &Reply) {
        self.writer.waiters.replied(reply);
        if self.writer.steps.abandon(reply.request()) {
            self.writer.barrier = self.shell.status().last_index;
            self.writer.waiters.may_advance = true;
        }
    }

    /// True if each staged key is in the applied state or in the writer's entry in flight.
    fn knows_staged_keys(&self) -> bool {
        self.writer.barrier <= self.shell.status().applied
    }

    /// Does the periodic work. A step of the replica must follow.
    pub(super) fn tick_writer(&mut self) {
        if self.is_writer_idle() {
            return;
        }
        self.writer.waiters.may_advance = true;
        self.writer.steps.tick();
        self.refuse_late_upserts();
        let now = self.writer.clock.elapsed();
        if self.writer.searched_at + STALL_INTERVAL <= now {
            self.writer.searched_at = now;
            self.report_stalls(now);
        }
    }

    fn report_stalls(&mut self, now: Duration) {
        let mut stalls = Vec::from_iter(self.stalled_load(now));
        let writer = &mut self.writer;
        let holders = writer.locks.held_before(now.saturating_sub(STALL_AGE));
        stalls.extend(holders.map(|holder| Stall::Locks(self.group, holder)));

        let before = std::mem::take(&mut writer.found_at);
        let mut age_of = |id: TransactionId| {
            let found_at = before.get(&id).copied().unwrap_or(now);
            writer.found_at.insert(id, found_at);
            now - found_at
        };
        let participant = self.shell.machine().transactions();
        let loading = participant.load().map(|load| load.id);
        let with_pieces = participant.unprepared().filter(|id| Some(*id) != loading);
        for id in with_pieces.filter(|id| STALL_AGE <= age_of(*id)) {
            stalls.push(Stall::Pieces(self.group, id));
        }
        for (id, participants) in participant.unfinished() {
            let age = age_of(id);
            if STALL_AGE <= age {
                stalls.push(Stall::Commit(id, participants.to_vec(), age));
            }
        }

        for stall in stalls {
            // The next search repeats a report that does not fit.
            let _ = writer.stalls.try_send(stall);
        }
    }

    /// True if the writer needs no ticks.
    pub(super) fn is_writer_idle(&self) -> bool {
        let Writer { term, locks, waiters, steps, .. } = &self.writer;
        let participant = self.shell.machine().transactions();
        let is_finished =
            participant.unfinished().next().is_none() && participant.unprepared().next().is_none();
        term.is_none() || is_finished && locks.is_empty() && waiters.is_empty() && steps.is_empty()
    }
}
