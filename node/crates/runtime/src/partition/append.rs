//! The append path of a partition: groups parts into log entries and acknowledges them.
//!
//! Small appends accumulate while a write is in flight and are then proposed as one entry. A lone
//! append does not wait, and many appends share one fsync without a timer.
//!
//! If another node is elected while entries are in flight, parts with a producer sequence are
//! forwarded to it immediately, ahead of later parts of the same producers. Resending the other
//! parts could duplicate events, so they wait until this replica sees their outcome in the log.
//!
//! The replica stops tracking an entry as soon as it loses its quorum, or one election timeout
//! after a new term. Its parts then go on *watching* the entry's position in the log, so that a
//! stall of a few seconds is a delay for their clients and not an unknown outcome.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use actix::Message;
use alluvium_base::clock::Stopwatch;
use alluvium_base::trace;
use alluvium_core::growth::Routing;
use alluvium_core::ids::{Index, RequestId, Term};
use alluvium_core::partition::{self, Appended, Part, PartOutcome};
use alluvium_core::replica::{Input, LogPosition, Reply};
use alluvium_core::stream::Survive;
use alluvium_formats::rows;
use alluvium_formats::{columns, layout};
use alluvium_store::EncodedRows;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tracing::Span;

use super::PartitionActor;
use super::gathering::{Gathering, Run};
use super::mailbox::Receive;
use crate::error::AppendError;

/// A permit from the append budget, shared by the parts of a batch and released when all complete.
pub type Permit = Arc<OwnedSemaphorePermit>;

/// Appends one part of a batch to this partition. The reply follows once it is durable and applied.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Append {
    /// The producer sequence and the event count.
    pub part: Part,
    /// The routing of its batch.
    pub routing: Routing,
    /// The events in their stored layout, or `None` for an empty part.
    pub rows: Option<RecordBatch>,
    /// The encoded events, if they were worth encoding early or arrived encoded.
    pub payload: Option<Bytes>,
    /// The memory size of the events.
    pub bytes: usize,
    /// The batch's permit from the append budget.
    pub permit: Permit,
    /// The reply channel.
    pub reply: PartReply,
    /// The source of the part.
    pub origin: Origin,
    /// Measures the time since the part was created.
    pub since: Stopwatch,
    /// The trace span, which ends with the reply.
    pub span: Span,
    /// The keys of the events, once the writer has compared them with those of transactions.
    pub held_keys: Vec<u64>,
    /// True if the part is of a large load, and its producer sends the next without waiting.
    pub is_followed: bool,
    /// True if the part is small and is all of one append, so its sender may write it.
    pub is_lone: bool,
}

/// The source of a part, which determines its handling if this node is not the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A client of this node. The part is forwarded to the owner.
    Client,
    /// The forwarder, which returned the part because this node has become the owner.
    Forwarder,
    /// Another node, which is redirected: a part is forwarded only one hop.
    Peer,
}

impl Append {
    /// Creates the message for a part from a client of this node.
    pub fn new(part: Part, rows: Option<RecordBatch>, permit: Permit, reply: PartReply) -> Append {
        let (origin, since) = (Origin::Client, Stopwatch::start());
        let bytes = rows.as_ref().map_or(0, rows::own_bytes);
        let (payload, span) = (None, Span::none());
        Append {
            part,
            rows,
            payload,
            bytes,
            permit,
            reply,
            origin,
            since,
            span,
            routing: Routing::default(),
            held_keys: Vec::new(),
            is_followed: false,
            is_lone: false,
        }
    }

    /// Creates the message for a part that another node sent in the log encoding. A small part is
    /// encoded again if it is grouped with others.
    pub fn received(
        part: Part,
        rows: Option<RecordBatch>,
        payload: Bytes,
        permit: Permit,
        reply: PartReply,
    ) -> Append {
        let payload = rows.as_ref().map(|_| payload);
        Append { payload, origin: Origin::Peer, ..Append::new(part, rows, permit, reply) }
    }

    /// Returns the events in the log encoding, or no bytes for an empty part.
    pub fn payload(&self) -> Bytes {
        match (&self.payload, &self.rows) {
            (Some(payload), _) => payload.clone(),
            (None, Some(rows)) => rows::encode_payload(rows),
            (None, None) => Bytes::new(),
        }
    }

    /// True if the part gets an entry of its own.
    fn is_large(&self) -> bool {
        ENCODE_EARLY_ROWS_MIN <= self.part.event_count as usize
    }

    /// True if the part has a producer sequence, which makes resending it idempotent.
    fn has_sequence(&self) -> bool {
        self.part.producer.is_some()
    }
}

/// The most entries in flight per partition. It lets the backlog from one slow fsync go out with
/// the next.
const ENTRIES_IN_FLIGHT_MAX: usize = 32;

/// No further entry is proposed once this many bytes are in flight. More would only queue in the
/// log writer and the outbox.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;

/// Small appends of this total size need not wait for a single entry in flight. They do wait for
/// two, because a busy partition gains more from grouping them.
const SECOND_ENTRY_BYTES_MIN: usize = 16 << 10;

/// The most parts in one entry: enough to amortize the cost of an entry, few enough that
/// concatenating them does not stall the partition.
const JOINED_PARTS_MAX: usize = 512;

/// The most bytes grouped into one entry. An entry is replicated in one message, so it must not
/// grow much beyond the largest batch, and a part with few events can still be large.
const JOINED_BYTES_MAX: usize = 4 << 20;

/// The longest time for which an entry is watched: several elections, and less than a part may
/// spend looking for an owner.
const WATCH_MAX: Duration = Duration::from_secs(10);

/// The appends that have arrived and have no reply yet.
#[derive(Debug, Default)]
pub struct Appends {
    pending: VecDeque<Append>,
    /// Each producer's parts in here come after its pending ones.
    pub(super) gathering: Gathering,
    in_flight: BTreeMap<RequestId, InFlight>,
    /// Entries proposed under a leadership that has ended. The log will show their outcome.
    followed: BTreeMap<RequestId, InFlight>,
}

#[derive(Debug)]
struct InFlight {
    rows: Option<RecordBatch>,
    /// The parts in entry order. `None` marks a part that was forwarded to the next owner.
    parts: Vec<Option<Append>>,
    bytes: usize,
    proposed: Stopwatch,
    /// The position at which the entry was proposed.
    position: LogPosition,
    /// The time since the replica stopped tracking the entry, if it has.
    watched: Option<Stopwatch>,
}

impl InFlight {
    /// Removes and returns, in order, the parts that are safe to resend.
    fn take_sequenced(&mut self) -> Vec<Append> {
        self.parts.iter_mut().filter_map(|slot| slot.take_if(|part| part.has_sequence())).collect()
    }

    /// True if a part waits for the outcome.
    fn is_awaited(&self) -> bool {
        self.parts.iter().any(Option::is_some)
    }

    /// True if an entry that was neither applied nor skipped by a checkpoint can no longer commit.
    /// `applied_term` is the term of any applied entry: terms never decrease along the log.
    fn is_overwritten(&self, applied: Index, applied_term: Option<Term>) -> bool {
        self.position.index <= applied || applied_term.is_some_and(|term| self.position.term < term)
    }
}

impl Appends {
    /// Counts the parts that have no reply yet.
    pub(super) fn count(&self) -> usize {
        let entries = self.in_flight.values().chain(self.followed.values());
        let proposed = entries.map(|entry| entry.parts.iter().flatten().count());
        self.pending.len() + self.gathering.count() + proposed.sum::<usize>()
    }

    /// Removes and returns the parts that have not been proposed.
    pub(super) fn take_pending(&mut self) -> VecDeque<Append> {
        self.pending.extend(self.gathering.take_all());
        std::mem::take(&mut self.pending)
    }

    /// Removes the next run of a load, if nothing holds it back.
    fn take_run(&mut self) -> Option<Run> {
        let (has_room, pending) = (self.has_room(), &self.pending);
        self.gathering.take_ready(|run| {
            run.encoded.is_none() || has_room && !pending.iter().any(|it| run.shares_producer(it))
        })
    }

    /// Returns the part that is proposed next.
    pub(super) fn first_pending(&self) -> Option<&Append> {
        self.pending.front()
    }

    /// True if an entry is in flight.
    pub(super) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// True if a caller waits for the log to show the outcome of an append.
    pub(super) fn is_followed(&self) -> bool {
        !self.followed.is_empty()
    }

    /// Handles the loss of leadership. Returns, in order, the parts that are safe to resend. The
    /// others keep their positions in their entries.
    fn follow(&mut self) -> Vec<Append> {
        let mut stamped = Vec::new();
        for (request, mut entry) in std::mem::take(&mut self.in_flight) {
            stamped.extend(entry.take_sequenced());
            if entry.is_awaited() {
                self.followed.insert(request, entry);
            }
        }
        stamped
    }

    /// Starts to watch an entry that the replica has reported lost. Returns, in order, the parts
    /// that are safe to resend instead.
    fn watch(&mut self, request: RequestId, mut entry: InFlight) -> Vec<Append> {
        let stamped = entry.take_sequenced();
        if entry.is_awaited() {
            entry.watched = Some(Stopwatch::start());
            self.followed.insert(request, entry);
        }
        stamped
    }

    /// Returns the request of the watched entry at `position`.
    pub(super) fn watched_at(&self, position: LogPosition) -> Option<RequestId> {
        let mut watched = self.followed.iter().filter(|(_, entry)| entry.watched.is_some());
        watched.find(|(_, entry)| entry.position == position).map(|(request, _)| *request)
    }

    /// Removes the watched entries that `is_done` selects, and returns their parts in order.
    fn take_watched(&mut self, is_done: impl Fn(&InFlight) -> bool) -> Vec<Append> {
        let mut parts = Vec::new();
        for (request, entry) in std::mem::take(&mut self.followed) {
            if entry.watched.is_some() && is_done(&entry) {
                parts.extend(entry.parts.into_iter().flatten());
            } else {
                self.followed.insert(request, entry);
            }
        }
        parts
    }

    fn take_proposed(&mut self, request: RequestId) -> Option<InFlight> {
        self.in_flight.remove(&request).or_else(|| self.followed.remove(&request))
    }

    /// True if all pending parts should be proposed now. While entries are in flight, small appends
    /// wait to be grouped, unless a large one is pending. Grouping cannot cross a large part, and
    /// parts near the size threshold would otherwise go out two per fsync, slower than they arrive.
    fn is_due(&self) -> bool {
        let waiting = || self.pending.iter().take(JOINED_PARTS_MAX);
        let bytes = || waiting().map(|append| append.bytes).sum::<usize>();
        self.in_flight.is_empty()
            || self.in_flight.len() == 1 && SECOND_ENTRY_BYTES_MIN <= bytes()
            || waiting().any(Append::is_large)
    }

    /// True if parts are pending and the in-flight limits allow another entry.
    fn may_propose(&self) -> bool {
        !self.pending.is_empty() && self.has_room()
    }

    fn has_room(&self) -> bool {
        self.in_flight.len() < ENTRIES_IN_FLIGHT_MAX
            && self.in_flight.values().map(|entry| entry.bytes).sum::<usize>() < IN_FLIGHT_BYTES_MAX
    }

    /// Takes the parts of the next entry: one large append, or a run of small ones that have the
    /// same schema version and routing.
    fn take_entry(&mut self) -> Vec<Append> {
        let (mut taken, mut bytes, mut version) = (Vec::new(), 0, None);
        while let Some(next) = self.pending.front() {
            let large = next.is_large();
            bytes += next.bytes;
            let is_full = taken.len() == JOINED_PARTS_MAX || JOINED_BYTES_MAX < bytes;
            let own = next.rows.as_ref().map(|rows| layout::version_of(rows.schema_ref()));
            let differs = own.is_some_and(|own| *version.get_or_insert(own) != own);
            let is_rerouted =
                taken.last().is_some_and(|last: &Append| last.routing != next.routing);
            if (large || is_full || differs || is_rerouted) && !taken.is_empty() {
                break;
            }
            taken.extend(self.pending.pop_front());
            if large {
                break;
            }
        }
        taken
    }
}

impl Receive<Append> for PartitionActor {
    fn receive(&mut self, append: Append) {
        match append.origin {
            Origin::Forwarder => self.forwarder.taken_back(),
            // The part must not overtake earlier ones that are still being forwarded.
            Origin::Client if self.forwarder.is_busy() => return self.forwarder.push(append),
            // The forwarding node checked only its own disk.
            Origin::Peer if self.shell.leads() && !self.place.has_room() => {
                // The caller may have gone away.
                let _ = append.reply.send(Err(AppendError::DiskFull));
                return;
            }
            Origin::Client | Origin::Peer => {}
        }
        self.record_exempt_if_due();
        if self.gathers(&append) {
            self.gather(append);
        } else {
            self.appends.pending.push_back(append);
        }
        self.propose_pending();
    }
}

impl PartitionActor {
    /// Proposes pending parts up to the in-flight limits. During a leadership transfer Raft would
    /// reject them, so they wait for the next owner.
    pub(super) fn propose_pending(&mut self) {
        let is_suspended = self.is_suspended();
        if is_suspended
            || self.shell.is_transferring_leadership()
            || self.appends.pending.is_empty() && self.appends.gathering.is_empty()
        {
            return;
        }
        if !self.shell.leads() {
            for append in self.appends.take_pending() {
                self.forward_or_redirect(append);
            }
            return;
        }
        while let Some(Run { parts, encoded, .. }) = self.appends.take_run() {
            match encoded.filter(|rows| self.log.layout().enforced_from() <= rows.version()) {
                Some(rows) => self.propose_payload(parts, None, rows.payload().clone()),
                None => self.appends.pending.extend(parts),
            }
        }
        self.refuse_unchecked();
        let is_due = self.appends.is_due();
        while is_due && self.appends.may_propose() {
            let mut taken = self.appends.take_entry();
            let admitted = self.admit_upserts(&mut taken);
            for held in taken.drain(admitted..).rev() {
                self.appends.pending.push_front(held);
            }
            if taken.is_empty() {
                break;
            }
            self.propose_entry(taken);
        }
    }

    /// Refuses the pending parts that were checked before their stream gained a constraint.
    fn refuse_unchecked(&mut self) {
        let enforced_from = self.log.layout().enforced_from();
        if enforced_from == 0 {
            return;
        }
        let is_unchecked =
            |rows: &RecordBatch| layout::version_of(rows.schema_ref()) < enforced_from;
        for append in std::mem::take(&mut self.appends.pending) {
            if append.rows.as_ref().is_some_and(is_unchecked) {
                let reason = "the stream has just gained a constraint";
                // The caller may have gone away.
                let _ = append.reply.send(Err(AppendError::Busy { reason }));
            } else {
                self.appends.pending.push_back(append);
            }
        }
    }

    fn propose_entry(&mut self, taken: Vec<Append>) {
        let batches: Vec<_> = taken.iter().filter_map(|append| append.rows.clone()).collect();
        let (rows, payload) = if 1 < batches.len() {
            let rows = rows::concat(&batches[0].schema(), &batches);
            let payload = rows::encode_payload(&rows);
            (Some(rows), payload)
        } else {
            let lone = taken.iter().find(|append| append.rows.is_some());
            (batches.into_iter().next(), lone.map(Append::payload).unwrap_or_default())
        };
        self.propose_payload(taken, rows, payload);
    }

    /// Proposes parts as one entry. `rows` are the events of the payload, if they are at hand.
    fn propose_payload(&mut self, taken: Vec<Append>, rows: Option<RecordBatch>, payload: Bytes) {
        let parts = taken.iter().map(|append| append.part).collect();
        let bytes = payload.len();
        let appended_at = self.peers.cluster().clock().now();
        let command = partition::Append { appended_at, parts, payload }.routed(taken[0].routing);
        let request = self.next_request();
        self.shell.follow(trace::log_sync(taken.iter().map(|append| &append.span)));
        let parts = taken.into_iter().map(Some).collect();
        let proposed = Stopwatch::start();
        let status = self.shell.status();
        let position = LogPosition { index: status.last_index.next(), term: status.term };
        let entry = InFlight { rows, parts, bytes, proposed, position, watched: None };
        self.appends.in_flight.insert(request, entry);
        self.step(Input::Propose { request, command: command.encode() });
    }

    /// Adds the events of an applied entry to the tail and acknowledges its parts.
    pub(super) fn appended(&mut self, request: Option<RequestId>, appended: &Appended) {
        let in_flight = request.and_then(|request| self.appends.take_proposed(request));
        let (rows, parts) = match in_flight {
            Some(InFlight { rows, parts, proposed, .. }) => {
                let seconds = proposed.elapsed().as_secs_f64();
                self.peers.cluster().metrics().commit_seconds.observe(seconds);
                (rows, parts)
            }
            None => (None, Vec::new()),
        };
        if let Some(encoded) = encoded_rows(appended).filter(|it| is_whole(appended, it)) {
            self.metrics.append_applied(encoded.row_count());
            self.log
                .append_encoded(appended.first, appended.appended_at, encoded)
                .expect("applied events follow each other");
            self.advanced.send_replace(appended.end);
        } else if appended.first < appended.end {
            let rows = rows.unwrap_or_else(|| self.decode(appended));
            let kept = match appended.kept.as_slice() {
                [whole] if whole.len() == rows.num_rows() => rows,
                ranges => rows::keep(&rows, ranges),
            };
            self.observe_events(&kept, appended);
            let mut rows = columns::with_hidden(&kept, appended.first, appended.appended_at);
            let has_gaps = rows.num_rows() as u64 != appended.end.since(appended.first);
            if has_gaps {
                rows = columns::offsets::replaced(&rows, appended.offsets());
            }
            self.metrics.append_applied(rows.num_rows() as u64);
            self.log
                .append_covering(appended.first..appended.end, appended.appended_at, rows)
                .expect("applied events follow each other and have the stream's schema");
            if has_gaps && appended.first.0 == 0 {
                // A mirror has moved the start to that of its topic.
                self.log.retain(self.start());
            }
            self.advanced.send_replace(appended.end);
        }
        for (part, outcome) in parts.into_iter().zip(&appended.parts) {
            if let Some(part) = part {
                // The caller may have gone away.
                let _ = part.reply.send(Ok(*outcome));
            }
        }
    }

    pub(super) fn decode(&self, appended: &Appended) -> RecordBatch {
        if appended.payload.is_empty() {
            // The entry has only a gap. Both hidden columns are added later.
            let none = RecordBatch::new_empty(self.log.layout().segment().clone());
            let own = Vec::from_iter(0..none.num_columns() - 2);
            return none.project(&own).expect("these are columns of the segment");
        }
        if let Some(encoded) = encoded_rows(appended) {
            return encoded.decode();
        }
        self.log
            .layout()
            .payloads()
            .decode(&appended.payload)
            .expect("a payload that passed its checksum was encoded by this code")
    }

    /// Handles an entry that was rejected or whose outcome is unknown.
    pub(super) fn append_refused(&mut self, request: RequestId, reply: &Reply) {
        let Some(in_flight) = self.appends.take_proposed(request) else {
            return;
        };
        if matches!(reply, Reply::Lost { .. }) && self.can_watch(in_flight.position) {
            for part in self.appends.watch(request, in_flight) {
                self.lose(part);
            }
            return;
        }
        for part in in_flight.parts.into_iter().flatten() {
            match reply {
                Reply::NotOwner { .. } => self.forward_or_redirect(part),
                Reply::Busy { .. } if part.routing < self.shell.machine().routing() => {
                    drop(part.reply.send(Err(AppendError::Split)));
                }
                Reply::Busy { .. } => {
                    let reason = "the partition's log is behind";
                    // The caller may have gone away, here and below.
                    let _ = part.reply.send(Err(AppendError::Busy { reason }));
                }
                Reply::Suspended { .. } => {
                    let reason = self.missing_sites();
                    let _ = part.reply.send(Err(AppendError::Suspended { reason }));
                }
                Reply::Lost { .. } | Reply::ReadReady { .. } | Reply::MembersChanged { .. } => {
                    self.lose(part);
                }
            }
        }
    }

    /// True if the log has yet to show the outcome of the entry at `position`. If the stream must
    /// survive the loss of a site, a commit alone does not allow an ack.
    fn can_watch(&self, position: LogPosition) -> bool {
        self.stream.definition.survive == Survive::Node
            && self.shell.status().applied < position.index
    }

    /// Completes the watched entries that a step has not applied but has decided otherwise. Must be
    /// called after each step's applied entries, with the term of the last of them and the position
    /// of the checkpoint that the step has installed.
    pub(super) fn resolve_watched(
        &mut self,
        applied_term: Option<Term>,
        installed: Option<LogPosition>,
    ) {
        if !self.appends.is_followed() {
            return;
        }

        // A checkpoint does not tell which entries it covers.
        let is_unknown = |entry: &InFlight| {
            installed.is_some_and(|checkpoint| entry.position.index <= checkpoint.index)
                || entry.watched.is_some_and(|since| WATCH_MAX < since.elapsed())
        };
        for part in self.appends.take_watched(is_unknown) {
            self.lose(part);
        }

        // An overwritten entry has appended nothing, so its parts can go to the next owner.
        let applied = self.shell.status().applied;
        for part in self.appends.take_watched(|entry| entry.is_overwritten(applied, applied_term)) {
            self.forward_or_redirect(part);
        }
    }

    /// After another node was elected, forwards the in-flight parts that are safe to resend. Must
    /// be called before any later part is forwarded.
    pub(super) fn follow_appends(&mut self) {
        if !self.shell.leads() {
            for part in self.appends.follow() {
                self.lose(part);
            }
        }
    }

    /// Handles a part with an unknown outcome: resends it if that is idempotent, else reports it
    /// lost.
    fn lose(&self, part: Append) {
        if part.has_sequence() && part.origin != Origin::Peer {
            self.forwarder.push(part);
        } else {
            // The caller may have gone away.
            let _ = part.reply.send(Err(AppendError::Lost));
        }
    }

    /// Forwards a part to the owner, or redirects the peer that sent it.
    fn forward_or_redirect(&self, mut part: Append) {
        if part.origin == Origin::Peer {
            let owner = self.shell.status().leader;
            let _ = part.reply.send(Err(AppendError::NotOwner { owner }));
        } else {
            part.origin = Origin::Client;
            self.forwarder.push(part);
        }
    }

    /// Forwards all outstanding parts because the replica is stopping. Proposed parts without a
    /// producer sequence are reported lost instead.
    pub(super) fn forward_all(&mut self) {
        let followed = std::mem::take(&mut self.appends.followed).into_values();
        let proposed = followed.chain(std::mem::take(&mut self.appends.in_flight).into_values());
        for part in proposed.flat_map(|entry| entry.parts).flatten() {
            if part.has_sequence() {
                self.forward_or_redirect(part);
            } else {
                let _ = part.reply.send(Err(AppendError::Lost));
            }
        }
        for part in self.appends.take_pending() {
            self.forward_or_redirect(part);
        }
    }
}

/// Returns the events of an entry that has them as row groups.
fn encoded_rows(appended: &Appended) -> Option<EncodedRows> {
    let parsed =
        EncodedRows::is_in(&appended.payload).then(|| EncodedRows::parse(&appended.payload));
    parsed.transpose().expect("a payload that passed its checksum was encoded by this code")
}

/// True if all events of an entry were appended, at consecutive offsets.
fn is_whole(appended: &Appended, rows: &EncodedRows) -> bool {
    let kept: u64 = appended.kept.iter().map(|range| range.len() as u64).sum();
    kept == rows.row_count() && kept == appended.end.since(appended.first)
}

/// The row count from which a part is encoded before it reaches its partition. Smaller parts are
/// likely to be grouped there and encoded together.
pub const ENCODE_EARLY_ROWS_MIN: usize = 256;

/// The reply channel for one part.
pub type PartReply = oneshot::Sender<Result<PartOutcome, AppendError>>;

#[cfg(test)]
mod tests {
    use alluvium_core::ids::{Epoch, ProducerId, Sequence};
    use alluvium_core::partition::ProducerSequence;
    use arrow::array::StringArray;
    use tokio::sync::{Semaphore, oneshot};

    use super::*;

    /// Returns a part with one event of this size.
    fn append(bytes: usize) -> Append {
        let text = Arc::new(StringArray::from(vec!["x".repeat(bytes)]));
        let rows = RecordBatch::try_from_iter([("text", text as _)]).unwrap();
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        let (reply, _) = oneshot::channel();
        let part = Part { producer: None, event_count: 1 };
        Append::new(part, Some(rows), Arc::new(permit), reply)
    }

    fn in_flight(bytes: usize) -> InFlight {
        InFlight {
            rows: None,
            parts: Vec::new(),
            bytes,
            proposed: Stopwatch::start(),
            position: at(10, 2),
            watched: None,
        }
    }

    fn at(index: u64, term: u64) -> LogPosition {
        LogPosition { index: Index(index), term: Term(term) }
    }

    #[test]
    fn a_lost_entry_is_recognized_by_its_index_and_term() {
        let entry = || InFlight { parts: vec![Some(append(1))], ..in_flight(0) };
        let mut appends = Appends::default();
        appends.followed.insert(RequestId(1), entry());
        assert_eq!(appends.watched_at(at(10, 2)), None, "the replica still tracks it");
        assert!(appends.take_watched(|_| true).is_empty());

        assert!(appends.watch(RequestId(2), entry()).is_empty());
        assert_eq!(appends.watched_at(at(10, 2)), Some(RequestId(2)));
        assert_eq!(appends.watched_at(at(10, 3)), None);
        assert_eq!(appends.watched_at(at(11, 2)), None);
        assert_eq!(appends.take_watched(|_| true).len(), 1);
        assert_eq!(appends.count(), 1);
    }

    #[test]
    fn an_entry_is_overwritten_at_its_index_or_by_a_later_term() {
        for (applied, term, is_overwritten) in
            [(9, None, false), (9, Some(2), false), (9, Some(3), true), (10, None, true)]
        {
            let found = in_flight(0).is_overwritten(Index(applied), term.map(Term));
            assert_eq!(found, is_overwritten, "applied {applied} in term {term:?}");
        }
    }

    #[test]
    fn small_appends_wait_for_others_but_hold_up_no_large_one() {
        // `s` is small, `h` is half the threshold for a second entry, `L` is large.
        let part = |kind| match kind {
            's' => append(1),
            'h' => append(SECOND_ENTRY_BYTES_MIN / 2),
            _ => Append { part: Part { producer: None, event_count: 1_000 }, ..append(1) },
        };
        for (entries, pending, is_due) in [
            (0, "s", true),
            (1, "sss", false),
            (1, "hs", false),
            (1, "hsh", true),
            (2, "hhhh", false),
            (4, "sL", true),
            (4, "sLs", true),
        ] {
            let mut appends = Appends::default();
            appends.in_flight.extend((0..entries).map(|it| (RequestId(it), in_flight(1))));
            appends.pending.extend(pending.chars().map(part));
            assert_eq!(appends.is_due(), is_due, "{pending} behind {entries} entries");
            assert!(appends.may_propose());
            appends.in_flight.insert(RequestId(9), in_flight(IN_FLIGHT_BYTES_MAX));
            assert!(!appends.may_propose());
        }
    }

    #[test]
    fn few_large_events_are_not_joined_beyond_what_one_message_takes() {
        let mut appends = Appends::default();
        let third = JOINED_BYTES_MAX / 3;
        let sizes = [10, 10, third, third, third, 2 * JOINED_BYTES_MAX, 10];
        appends.pending.extend(sizes.map(append));
        let taken: Vec<usize> =
            std::iter::from_fn(|| Some(appends.take_entry().len()).filter(|count| 0 < *count))
                .collect();
        assert_eq!(taken, [4, 1, 1, 1], "one that is too large by itself goes alone");
    }

    #[test]
    fn sequenced_parts_are_forwarded_in_order_and_others_stay() {
        let stamped = |sequence| {
            let sequence = Sequence(sequence);
            let stamp = ProducerSequence {
                producer: ProducerId(1),
                epoch: Epoch(1),
                sequence,
                position: 0,
            };
            Append { part: Part { producer: Some(stamp), event_count: 1 }, ..append(1) }
        };
        let mut appends = Appends::default();
        let entries = [vec![append(1), stamped(5), append(1)], vec![stamped(6), stamped(7)]];
        for (request, parts) in (1..).map(RequestId).zip(entries) {
            let parts = parts.into_iter().map(Some).collect();
            appends.in_flight.insert(request, InFlight { parts, ..in_flight(0) });
        }
        let gone = appends.follow();
        let sequences: Vec<_> = gone.iter().filter_map(|it| it.part.producer).collect();
        let sequences: Vec<u64> = sequences.iter().map(|stamp| stamp.sequence.0).collect();
        assert_eq!(sequences, [5, 6, 7]);
        assert_eq!(appends.count(), 2);
        assert!(appends.is_followed() && appends.follow().is_empty());
        let waiting = appends.take_proposed(RequestId(1)).expect("two wait for it");
        let places: Vec<bool> = waiting.parts.iter().map(Option::is_some).collect();
        assert_eq!(places, [true, false, true]);
        assert!(appends.take_proposed(RequestId(2)).is_none(), "no part waits for it");
    }
}
