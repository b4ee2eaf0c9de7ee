//! Makes forwarding idempotent by having this node act as a producer in the partition.
//!
//! When forwarding a part that has no producer sequence, this node adds its own. If the connection
//! fails before the ack, it opens a new producer epoch on the next owner. That fences the old
//! epoch, and the returned producer state reveals which parts were appended. Those are acknowledged
//! and the rest are resent.
//!
//! The cost is a sequence in the log for each part, two small entries before the first part and
//! after each failure, and one producer in the partition's state for each node that forwarded
//! recently. Idle node producers expire like any other.
//!
//! Invariants: a sequence is reused only if the part that had it is known not to be appended, and
//! no two forwarders of a partition use the same producer id at the same time.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::{Epoch, NodeId, ProducerId, Sequence};
use alluvium_core::partition::{Part, PartOutcome, ProducerSequence, ProducerState};
use parking_lot::Mutex;

use crate::error::AppendError;

/// The producer slots of this node that are in use in one partition. While a replica arrives or
/// leaves, the previous forwarder may still be running.
#[derive(Clone, Debug, Default)]
pub(super) struct ProducerSlots(Arc<Mutex<BTreeSet<u8>>>);

/// The producer of one forwarder.
#[derive(Debug)]
pub(super) struct NodeProducer {
    node: NodeId,
    /// `None` if all slots are taken, in which case parts get no sequence.
    slot: Option<u8>,
    slots: ProducerSlots,
    /// The newest epoch requested, whether or not it started.
    asked: Epoch,
    /// The open epoch. `None` initially and after a part's outcome became unknown.
    open: Option<OpenEpoch>,
}

#[derive(Debug)]
struct OpenEpoch {
    epoch: Epoch,
    /// The sequence of the next part.
    next: Sequence,
}

impl ProducerSlots {
    fn take(&self) -> Option<u8> {
        let mut taken = self.0.lock();
        (0..=u8::MAX).find(|slot| taken.insert(*slot))
    }
}

impl NodeProducer {
    pub fn new(node: NodeId, slots: ProducerSlots) -> NodeProducer {
        NodeProducer { node, slot: slots.take(), slots, asked: Epoch(0), open: None }
    }

    /// Returns the producer id under which the partition knows this forwarder.
    pub fn producer(&self) -> Option<ProducerId> {
        self.slot.map(|slot| ProducerId::of_node(self.node, slot))
    }

    /// True if the part was sent with a sequence of this producer and its outcome is unknown.
    pub fn is_sent(&self, part: &Part) -> bool {
        part.producer.is_some_and(|stamp| Some(stamp.producer) == self.producer())
    }

    /// True if an epoch must start before the part is sent.
    pub fn needs_epoch(&self, part: &Part) -> bool {
        let is_own = part.producer.is_none() || self.is_sent(part);
        is_own && self.open.is_none() && self.slot.is_some()
    }

    /// Returns the next epoch to request, given the one that the partition knows. Returns `None` if
    /// the epochs are exhausted.
    pub fn next_epoch(&mut self, known: Epoch) -> Option<Epoch> {
        self.asked = Epoch(known.max(self.asked).0.checked_add(1)?);
        Some(self.asked)
    }

    /// Opens an epoch from the producer state that the partition returned.
    pub fn begin(&mut self, said: &ProducerState) {
        self.open = Some(OpenEpoch { epoch: said.epoch, next: said.next });
    }

    /// Closes the epoch because sent parts have an unknown outcome. The next epoch must resolve
    /// them before other parts follow.
    pub fn end(&mut self) {
        self.open = None;
    }

    /// Assigns the next sequence to a part that has none, if an epoch is open.
    pub fn stamp(&mut self, part: &mut Part) {
        if let (None, Some(producer), Some(open)) = (part.producer, self.producer(), &mut self.open)
        {
            let (epoch, sequence) = (open.epoch, open.next);
            part.producer = Some(ProducerSequence { producer, epoch, sequence, position: 0 });
            open.next = sequence.next();
        }
    }

    /// Handles the response to a part sent with a sequence of this producer. Returns true if the
    /// part must be resent.
    pub fn answered(
        &mut self,
        part: &mut Part,
        answer: &mut Result<PartOutcome, AppendError>,
    ) -> bool {
        match answer {
            Ok(PartOutcome::Appended { .. }) => false,
            Err(AppendError::Lost) => {
                self.end();
                true
            }
            Ok(PartOutcome::OutOfSequence { expected }) => {
                self.take_back(part);
                // Either the part follows a rejected one, or the partition has expired this
                // producer.
                if self.open.as_ref().is_some_and(|open| open.next != *expected) {
                    self.end();
                }
                true
            }
            Ok(PartOutcome::Fenced { .. }) => {
                self.take_back(part);
                self.end();
                true
            }
            Ok(PartOutcome::Duplicate { .. }) => {
                // Unexpected, because each sequence is sent only once.
                self.end();
                *answer = Err(AppendError::Lost);
                false
            }
            Err(AppendError::NotOwner { .. }) => {
                self.take_back(part);
                true
            }
            Err(_) => {
                self.take_back(part);
                false
            }
        }
    }

    /// Reclaims the sequence of a part that was not and will not be appended. The partition still
    /// expects that sequence.
    fn take_back(&mut self, part: &mut Part) {
        let stamp = part.producer.take();
        if let (Some(stamp), Some(open)) = (stamp, &mut self.open) {
            open.next = open.next.min(stamp.sequence);
        }
    }
}

impl Drop for NodeProducer {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.slots.0.lock().remove(&slot);
        }
    }
}

/// Determines the outcome of a part sent in an earlier epoch, from the producer state `before` the
/// new epoch and at its start (`now`). Returns `None` if the part was not appended and can be
/// resent.
pub(super) fn outcome(
    stamp: &ProducerSequence,
    before: &ProducerState,
    now: &ProducerState,
) -> Option<Result<PartOutcome, AppendError>> {
    // By the owners' clocks, the producer was idle for so long that the partition expired it.
    let is_forgotten = before.epoch < stamp.epoch || now.next < before.next;
    if is_forgotten {
        return Some(Err(AppendError::Lost));
    }
    if now.next <= stamp.sequence {
        return None;
    }
    let remembered = now.window.iter().find(|batch| batch.sequence == stamp.sequence);
    Some(Ok(match remembered {
        Some(batch) => PartOutcome::Appended { first: batch.first, end: batch.end },
        None => PartOutcome::Duplicate { offsets: None },
    }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use alluvium_core::ids::{Index, Offset};
    use alluvium_core::partition::{
        Append, Command, NO_EPOCH, Outcome, PRODUCER_IDLE_MAX, Partition,
    };
    use alluvium_core::replica::Machine;
    use alluvium_core::time::Time;
    use bytes::Bytes;

    use super::*;

    /// The state of a partition, independent of its owner.
    #[derive(Default)]
    struct Log {
        partition: Partition,
        now: Time,
    }

    impl Log {
        fn apply(&mut self, command: &Command) -> Outcome {
            self.partition.apply(Index(1), &command.encode()).unwrap()
        }

        fn append(&mut self, part: Part) -> Result<PartOutcome, AppendError> {
            let (appended_at, parts, payload) = (self.now, vec![part], Bytes::new());
            let append = Command::Append(Append { appended_at, parts, payload });
            let Outcome::Appended(appended) = self.apply(&append) else { panic!("not appended") };
            Ok(appended.parts[0])
        }

        fn fence(&mut self, producer: ProducerId, epoch: Epoch) -> ProducerState {
            let fence = Command::Fence { producer, epoch, now: self.now };
            let Outcome::Fenced { known } = self.apply(&fence) else { panic!("not fenced") };
            known
        }

        /// Starts an epoch as a forwarder does. Returns the producer state before and after.
        fn begin(&mut self, own: &mut NodeProducer) -> (ProducerState, ProducerState) {
            let producer = own.producer().unwrap();
            let before = self.fence(producer, NO_EPOCH);
            let now = self.fence(producer, own.next_epoch(before.epoch).unwrap());
            own.begin(&now);
            (before, now)
        }
    }

    fn plain() -> Part {
        Part { producer: None, event_count: 1 }
    }

    fn stamped(own: &mut NodeProducer) -> Part {
        let mut part = plain();
        assert!(!own.needs_epoch(&part));
        own.stamp(&mut part);
        assert!(own.is_sent(&part));
        part
    }

    fn appended(first: u64) -> PartOutcome {
        PartOutcome::Appended { first: Offset(first), end: Offset(first + 1) }
    }

    #[test]
    fn the_next_epoch_resolves_unacknowledged_parts() {
        let (mut log, mut own) =
            (Log::default(), NodeProducer::new(NodeId(2), ProducerSlots::default()));
        assert!(own.needs_epoch(&plain()));
        log.begin(&mut own);
        let parts = [(); 3].map(|()| stamped(&mut own));
        for (part, first) in parts.iter().zip(0..2) {
            assert_eq!(log.append(*part).unwrap(), appended(first));
        }
        // The owner died before it acknowledged the second part, and never received the third.
        own.end();
        let (before, now) = log.begin(&mut own);
        let fate = |part: &Part| outcome(&part.producer.unwrap(), &before, &now);
        assert_matches!(fate(&parts[1]), Some(Ok(found)) if found == appended(1));
        assert!(fate(&parts[2]).is_none());
        let late = log.append(parts[2]).unwrap();
        assert_matches!(late, PartOutcome::Fenced { .. });
        assert_eq!(log.append(stamped(&mut own)).unwrap(), appended(2));
    }

    #[test]
    fn a_refused_part_holds_up_nothing_that_follows() {
        let (mut log, mut own) =
            (Log::default(), NodeProducer::new(NodeId(2), ProducerSlots::default()));
        log.begin(&mut own);
        let [mut refused, mut next] = [(); 2].map(|()| stamped(&mut own));
        let mut busy = Err(AppendError::Busy { reason: "it is" });
        assert!(!own.answered(&mut refused, &mut busy), "the forwarder decides whether it waits");
        let mut early = log.append(next);
        assert!(own.answered(&mut next, &mut early), "{early:?}");
        own.stamp(&mut next);
        assert_eq!(log.append(next).unwrap(), appended(0));
    }

    #[test]
    fn an_expired_producer_leaves_outcomes_unknown() {
        let (mut log, mut own) =
            (Log::default(), NodeProducer::new(NodeId(2), ProducerSlots::default()));
        log.begin(&mut own);
        let [sent, mut next] = [(); 2].map(|()| stamped(&mut own));
        assert_eq!(log.append(sent).unwrap(), appended(0));
        log.now = Time(i64::try_from(PRODUCER_IDLE_MAX.as_micros()).unwrap());
        let mut answer = log.append(next);
        assert!(own.answered(&mut next, &mut answer) && own.needs_epoch(&next), "{answer:?}");
        let (before, now) = log.begin(&mut own);
        let fate = outcome(&sent.producer.unwrap(), &before, &now);
        assert_matches!(fate, Some(Err(AppendError::Lost)));
        own.stamp(&mut next);
        assert_eq!(log.append(next).unwrap(), appended(1));
    }

    #[test]
    fn forwarders_of_one_partition_are_different_producers() {
        let slots = ProducerSlots::default();
        let [one, other] = [(); 2].map(|()| NodeProducer::new(NodeId(2), slots.clone()));
        assert_ne!(one.producer(), other.producer());
        let free = one.producer();
        drop(one);
        assert_eq!(NodeProducer::new(NodeId(2), slots).producer(), free);
    }
}
