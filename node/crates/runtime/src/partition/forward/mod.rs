//! Forwards parts to the owner of their partition, in order.
//!
//! Each partition has a queue for use while its owner is, or recently was, another node. A part
//! that is rejected because ownership moved goes to the next owner, along with all parts behind it.
//! A part with an unknown outcome is resent too. Its producer sequence makes that idempotent, and
//! if it has none, this node adds its own (see `node_producer`). Clients therefore see an ownership
//! change only as a delay.
//!
//! The same holds for a short refusal of a part that has this node's sequence. Other partitions may
//! have appended the rest of its batch, so its client could not safely send that again.
//!
//! Invariant: parts reach an owner in the order they were pushed, and each gets exactly one reply.
//! Parts that the local replica returns after losing leadership are pushed behind those that
//! arrived meanwhile. A batch that is rejected as out of sequence for that reason is resent once
//! its predecessors are acknowledged
//! ([`PendingAppend::acknowledged`](crate::ingest::PendingAppend::acknowledged)).

mod node_producer;

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use alluvium_core::ids::{Epoch, GroupId, NodeId, ProducerId};
use alluvium_core::partition::{NO_EPOCH, PartOutcome, ProducerState};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::node_producer::{NodeProducer, ProducerSlots};
use super::{Append, LocalReplica, Origin};
use crate::error::AppendError;
use crate::peer::{PartResponses, PartSender, PeerError, PeerResponse, Peers};
use crate::shortage::Shortage;

/// The time a part spends looking for an owner before it fails: several elections.
const OWNER_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay between attempts to find an owner, cut short by a cluster change.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The idle time after which the stream to the owner is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The handle to a partition's forwarding queue.
pub struct Forwarder {
    queue: mpsc::UnboundedSender<Append>,
    shared: Arc<Shared>,
    slots: ProducerSlots,
}

struct Shared {
    group: GroupId,
    peers: Arc<Peers>,
    /// The newest local replica. A forwarder shares this with its predecessors, whose parts would
    /// otherwise never arrive if the partition moves to this node.
    local: Arc<Mutex<Option<Arc<Local>>>>,
    /// The number of parts that were pushed and have neither a reply nor been returned to the local
    /// replica.
    waiting: Arc<AtomicUsize>,
    /// The owner's refusals for lack of disk space or memory.
    shortage: Shortage,
}

/// A local replica, and the count of the forwarder that it tells of each returned part.
struct Local {
    replica: LocalReplica,
    waiting: Arc<AtomicUsize>,
}

/// The task that drains the queue and sends the parts.
struct Sender {
    shared: Arc<Shared>,
    queue: mpsc::UnboundedReceiver<Append>,
    /// Parts not yet sent, or to be resent.
    unsent: VecDeque<Append>,
    /// The round-robin position among the candidate owners.
    turn: usize,
    own: NodeProducer,
}

/// An event on the stream to the owner.
enum Event {
    Answer(Result<PartOutcome, AppendError>),
    Broken,
}

/// The handling of parts that have no producer sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sequencing {
    /// This node adds its own sequence.
    NodeProducer,
    /// They are sent unchanged. The owner refused to start an epoch and can report the reason for
    /// each part.
    Plain,
}

/// The reason this node could not start a producer epoch.
enum EpochError {
    /// Another node owns the partition, or soon will.
    Remote,
    /// The owner refused.
    Refused,
}

/// One stream to one node.
struct Session {
    sender: PartSender,
    answers: PartResponses,
    sent: VecDeque<Append>,
    /// Parts to resend on the next stream, in order.
    again: VecDeque<Append>,
    /// True if nothing more is sent on this stream, because ownership moved or sequences restart.
    moved: bool,
}

impl Forwarder {
    /// Starts the forwarder of a partition. `before` is its previous forwarder, which may still be
    /// running.
    pub fn start(group: GroupId, peers: Arc<Peers>, before: Option<&Forwarder>) -> Forwarder {
        let (queue, received) = mpsc::unbounded_channel();
        let local = before.map(|before| Arc::clone(&before.shared.local)).unwrap_or_default();
        let waiting = Arc::default();
        let slots = before.map(|before| before.slots.clone()).unwrap_or_default();
        let own = NodeProducer::new(peers.cluster().me(), slots.clone());
        let shortage = Shortage::default();
        let shared = Arc::new(Shared { group, peers, local, waiting, shortage });
        let (unsent, turn) = (VecDeque::new(), 0);
        let sender = Sender { shared: shared.clone(), queue: received, unsent, turn, own };
        shared.peers.io().spawn(sender.run());
        Forwarder { queue, shared, slots }
    }

    /// Connects the local replica, once there is one.
    pub fn meet(&self, replica: LocalReplica) {
        let waiting = Arc::clone(&self.shared.waiting);
        *self.shared.local.lock() = Some(Arc::new(Local { replica, waiting }));
    }

    /// Queues a part. The result arrives on its reply channel. The append budget bounds the queue.
    pub fn push(&self, part: Append) {
        self.shared.waiting.fetch_add(1, Ordering::AcqRel);
        if let Err(mpsc::error::SendError(part)) = self.queue.send(part) {
            self.shared.answer(part, Err(AppendError::Stopping));
        }
    }

    /// True if parts are being forwarded. Later parts must not overtake them.
    pub fn is_busy(&self) -> bool {
        self.shared.waiting.load(Ordering::Acquire) != 0
    }

    /// Records that the local replica has received a returned part.
    pub fn taken_back(&self) {
        self.shared.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waiting = self.shared.waiting.load(Ordering::Relaxed);
        f.debug_struct("Forwarder").field("waiting", &waiting).finish_non_exhaustive()
    }
}

impl Shared {
    fn answer(&self, part: Append, outcome: Result<PartOutcome, AppendError>) {
        self.waiting.fetch_sub(1, Ordering::AcqRel);
        // The caller may have gone away.
        let _ = part.reply.send(outcome);
    }

    /// Returns true if the owner has refused a part for a reason that may soon pass.
    fn waits_after(&self, answer: &Result<PartOutcome, AppendError>) -> bool {
        if matches!(answer, Ok(PartOutcome::Appended { .. })) {
            self.shortage.end();
        }
        matches!(answer, Err(AppendError::Busy { .. } | AppendError::DiskFull))
            && self.shortage.waits_after_refusal()
    }

    /// Records that `node` is not the owner, along with its hint about the actual owner.
    fn not_owner(&self, node: NodeId, owner: Option<NodeId>) {
        let cluster = self.peers.cluster();
        if cluster.owner(self.group).is_none_or(|known| known == node) {
            cluster.seems_led_by(self.group, owner.filter(|owner| *owner != node));
        }
    }

    /// Starts a producer epoch at the owner, which may be this node.
    async fn fence(
        &self,
        owner: NodeId,
        producer: ProducerId,
        epoch: Epoch,
    ) -> Result<ProducerState, EpochError> {
        if owner == self.peers.cluster().me() {
            let local = self.local.lock().clone().ok_or(EpochError::Remote)?;
            return local.replica.fence(producer, epoch).await.ok_or(EpochError::Remote);
        }
        match self.peers.fence(owner, self.group, producer, epoch).await {
            Ok(PeerResponse::Here(known)) => Ok(known),
            Ok(PeerResponse::Remote(next)) => {
                self.not_owner(owner, next);
                Err(EpochError::Remote)
            }
            // Do not fall back to parts without a sequence: a departing node would leave them in
            // doubt.
            Err(PeerError::Unreachable { .. } | PeerError::Unknown { .. }) => {
                self.not_owner(owner, None);
                Err(EpochError::Remote)
            }
            Ok(PeerResponse::NotServed(_)) if self.peers.cluster().is_stopping(owner) => {
                Err(EpochError::Remote)
            }
            Ok(PeerResponse::NotServed(_)) | Err(PeerError::Refused { .. }) => {
                Err(EpochError::Refused)
            }
        }
    }
}

impl Sender {
    async fn run(mut self) {
        let mut changes = self.shared.peers.cluster().changes();
        loop {
            if self.unsent.is_empty() {
                match self.queue.recv().await {
                    Some(part) => self.unsent.push_back(part),
                    None => return,
                }
            }
            while let Ok(part) = self.queue.try_recv() {
                self.unsent.push_back(part);
            }
            changes.mark_unchanged();
            if !self.try_once().await {
                self.expire();
                let _ = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await;
            }
        }
    }

    /// Makes one attempt to deliver the queued parts. Returns false if it made no progress.
    async fn try_once(&mut self) -> bool {
        let cluster = self.shared.peers.cluster().clone();
        let group = self.shared.group;
        if !cluster.known().placements.contains_key(&group) {
            // The stream was dropped.
            for part in std::mem::take(&mut self.unsent) {
                self.give_up(part);
            }
            return true;
        }
        let owner = cluster.owner(group);
        if owner == Some(cluster.me()) {
            let is_ready = !self.has_sent() || self.prepare(cluster.me()).await.is_some();
            return is_ready && self.give_back();
        }
        let candidates = cluster.candidates(group);
        let Some(node) = owner.or_else(|| {
            self.turn += 1;
            candidates.get(self.turn % candidates.len().max(1)).copied()
        }) else {
            return false;
        };
        let opened = tokio::select! {
            opened = self.shared.peers.append(node, group) => opened,
            () = self.shared.peers.until_succeeded(group, node, owner) => return true,
        };
        match opened {
            Ok(stream) => match self.prepare(node).await {
                Some(sequencing) => self.session(node, stream, sequencing).await,
                None => false,
            },
            Err(_) => {
                if cluster.owner(group) == Some(node) {
                    cluster.seems_led_by(group, None);
                }
                false
            }
        }
    }

    fn give_back(&mut self) -> bool {
        let Some(local) = self.shared.local.lock().clone() else { return false };
        while let Some(mut part) = self.unsent.pop_front() {
            part.origin = Origin::Forwarder;
            // Until it arrives, the part counts for the replica's own forwarder.
            local.waiting.fetch_add(1, Ordering::AcqRel);
            if let Err(part) = local.replica.append(part) {
                local.waiting.fetch_sub(1, Ordering::AcqRel);
                self.unsent.push_front(part);
                return false;
            }
            self.shared.waiting.fetch_sub(1, Ordering::AcqRel);
        }
        true
    }

    /// True if parts sent with this node's sequences have an unknown outcome.
    fn has_sent(&self) -> bool {
        self.unsent.iter().any(|part| self.own.is_sent(&part.part))
    }

    /// True if the next part needs a producer epoch of this node and none is open.
    fn needs_epoch(&self) -> bool {
        self.unsent.front().is_some_and(|part| self.own.needs_epoch(&part.part))
    }

    /// Starts a producer epoch at the owner if any part needs one. Returns `None` if nothing may be
    /// sent to that node now.
    async fn prepare(&mut self, owner: NodeId) -> Option<Sequencing> {
        if !self.unsent.iter().any(|part| self.own.needs_epoch(&part.part)) {
            return Some(Sequencing::NodeProducer);
        }
        let (peers, group) = (Arc::clone(&self.shared.peers), self.shared.group);
        let begun = tokio::select! {
            begun = self.begin(owner) => begun,
            // A former owner may hang without responding.
            () = peers.until_succeeded(group, owner, Some(owner)) => Err(EpochError::Remote),
        };
        match begun {
            Ok(()) => Some(Sequencing::NodeProducer),
            Err(EpochError::Refused) if !self.has_sent() => Some(Sequencing::Plain),
            Err(EpochError::Refused | EpochError::Remote) => None,
        }
    }

    async fn begin(&mut self, owner: NodeId) -> Result<(), EpochError> {
        let producer = self.own.producer().ok_or(EpochError::Refused)?;
        let before = self.shared.fence(owner, producer, NO_EPOCH).await?;
        let epoch = self.own.next_epoch(before.epoch).ok_or(EpochError::Refused)?;
        let now = self.shared.fence(owner, producer, epoch).await?;
        self.own.begin(&now);
        for mut part in std::mem::take(&mut self.unsent) {
            let sent = part.part.producer.filter(|_| self.own.is_sent(&part.part));
            match sent.and_then(|stamp| node_producer::outcome(&stamp, &before, &now)) {
                Some(outcome) => self.shared.answer(part, outcome),
                None => {
                    part.part.producer = part.part.producer.filter(|_| sent.is_none());
                    self.unsent.push_back(part);
                }
            }
        }
        Ok(())
    }

    async fn session(
        &mut self,
        node: NodeId,
        (sender, answers): (PartSender, PartResponses),
        sequencing: Sequencing,
    ) -> bool {
        let (sent, again) = (VecDeque::new(), VecDeque::new());
        let mut session = Session { sender, answers, sent, again, moved: false };
        // `answered` is true if a part was completed or the next attempt can start at once.
        let (mut answered, mut is_open) = (false, true);
        let peers = Arc::clone(&self.shared.peers);
        let moved_on = peers.until_succeeded(self.shared.group, node, Some(node));
        tokio::pin!(moved_on);
        // Finish the queued parts even after the queue is closed.
        while !session.moved && (is_open || !self.unsent.is_empty()) || !session.sent.is_empty() {
            let Session { sender, answers, sent, moved, .. } = &mut session;
            let event = tokio::select! {
                biased;
                answer = answers.next(), if !sent.is_empty() => match answer {
                    Some(answer) => Event::Answer(answer),
                    None => Event::Broken,
                },
                ready = sender.ready(), if !*moved && !self.unsent.is_empty() => match ready {
                    // The next stream starts with a new epoch.
                    Some(_) if sequencing == Sequencing::NodeProducer && self.needs_epoch() => {
                        *moved = true;
                        answered = true;
                        continue;
                    }
                    Some(ready) => {
                        let mut part = self.unsent.pop_front().expect("checked above");
                        self.own.stamp(&mut part.part);
                        let Append { routing, ref span, is_followed, .. } = part;
                        ready.send(&part.part, routing, part.payload(), span, is_followed);
                        sent.push_back(part);
                        continue;
                    }
                    None => Event::Broken,
                },
                next = self.queue.recv(), if !*moved && is_open => {
                    match next {
                        Some(part) => self.unsent.push_back(part),
                        None => is_open = false,
                    }
                    continue;
                }
                // A former owner may hang without responding.
                () = &mut moved_on => Event::Broken,
                () = tokio::time::sleep(IDLE_MAX), if sent.is_empty() => return true,
            };
            match event {
                Event::Answer(answer) => {
                    answered |= session.answered(&self.shared, &mut self.own, node, answer);
                }
                Event::Broken => break,
            }
        }
        if !session.sent.is_empty() {
            // The stream broke: the node is down or unreachable.
            let cluster = self.shared.peers.cluster();
            if cluster.owner(self.shared.group) == Some(node) {
                cluster.seems_led_by(self.shared.group, None);
            }
        }
        self.recover(session);
        answered
    }

    /// Requeues unacknowledged parts ahead of all later ones, if resending them is safe.
    fn recover(&mut self, session: Session) {
        let Session { sent, mut again, .. } = session;
        for part in sent {
            if self.own.is_sent(&part.part) {
                self.own.end();
            }
            if part.part.producer.is_some() {
                again.push_back(part);
            } else {
                self.shared.answer(part, Err(AppendError::Lost));
            }
        }
        while let Some(part) = again.pop_back() {
            self.unsent.push_front(part);
        }
    }

    /// Fails the parts that have waited too long for an owner.
    fn expire(&mut self) {
        let (late, unsent) = std::mem::take(&mut self.unsent)
            .into_iter()
            .partition(|part: &Append| OWNER_TIMEOUT < part.since.elapsed());
        self.unsent = unsent;
        let late: VecDeque<Append> = late;
        for part in late {
            self.give_up(part);
        }
    }

    fn give_up(&self, part: Append) {
        let error = match self.shared.peers.cluster().missing_majority(self.shared.group) {
            _ if self.own.is_sent(&part.part) => AppendError::Lost,
            Some(missing) => AppendError::NoMajority { missing },
            None => AppendError::NotOwner { owner: None },
        };
        self.shared.answer(part, Err(error));
    }
}

impl Session {
    /// Handles the response to the oldest part in flight. Returns true if it completes the part.
    fn answered(
        &mut self,
        shared: &Shared,
        own: &mut NodeProducer,
        node: NodeId,
        mut answer: Result<PartOutcome, AppendError>,
    ) -> bool {
        let mut part = self.sent.pop_front().expect("a response implies a part in flight");
        if let Err(AppendError::NotOwner { owner }) = &answer {
            shared.not_owner(node, *owner);
        }
        let goes_again = if own.is_sent(&part.part) {
            // After a part that was not appended, the sequences of the following parts are too
            // high.
            self.moved |= !matches!(answer, Ok(PartOutcome::Appended { .. }));
            own.answered(&mut part.part, &mut answer) || shared.waits_after(&answer)
        } else {
            let stamped = part.part.producer.map(|stamp| stamp.producer);
            match &answer {
                Err(AppendError::NotOwner { .. }) => true,
                Err(AppendError::Lost) => stamped.is_some(),
                // Resend only if the gap is an earlier part of this producer that will be resent.
                Ok(PartOutcome::OutOfSequence { .. }) => self.waits_for(stamped),
                Ok(_) | Err(_) => false,
            }
        };
        if goes_again {
            self.moved = true;
            self.again.push_back(part);
        } else {
            shared.answer(part, answer);
        }
        !goes_again
    }

    fn waits_for(&self, producer: Option<ProducerId>) -> bool {
        producer.is_some()
            && self.again.iter().any(|part| part.part.producer.map(|s| s.producer) == producer)
    }
}
