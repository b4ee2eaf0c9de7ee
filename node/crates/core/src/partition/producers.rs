//! Idempotent producers: deduplicates retries so that each batch is appended once.
//!
//! # Sequence numbers
//!
//! A producer numbers its batches for a stream 0, 1, 2, and so on. Unlike in Kafka, the sequence is
//! per stream and continues across epochs. Every batch is proposed to every partition of the
//! stream, as an empty sub-batch if necessary, so each partition sees a dense sequence and knows
//! which number comes next. The check runs at apply time: a batch that is proposed twice, by two
//! leaders or by a client's retry, appears twice in the Raft log but is appended once.
//!
//! # Epochs
//!
//! Reopening a producer raises its epoch. The new epoch takes over with a fence command, which also
//! tells it where to resume, or with its first batch, even if that batch is rejected. All older
//! epochs are fenced from then on.
//!
//! # Expiry
//! A named producer is kept until it is dropped. An anonymous or dropped one expires after being
//! idle for [`PRODUCER_IDLE_MAX`], measured only by the times in the log. It is then unknown, and
//! its next batch must have sequence 0. Only the catalog knows the names, so the owner lists such
//! producers in an expire command.
//!
//! The producers of forwarding nodes expire without being listed, and so do all producers until the
//! partition's first expire command. That expiry is checked on every access, not only by clock
//! commands: partitions receive those at different times, and one that still knew the producer
//! would mistake its new batches for duplicates. A producer can still outlast its state in some
//! partitions; [`is_partially_expired`] detects that.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::command::ProducerSequence;
use super::kafka_sequence;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Epoch, Offset, ProducerId, Sequence};
use crate::time::Time;

/// Number of recent batches per producer whose offsets are retained, enough for all that a client
/// has in flight. A retry of an older batch is still deduplicated, but gets no offsets.
pub const RECENT_BATCHES_MAX: usize = 8;

/// Idle time after which an anonymous producer expires: longer than a client's outage over a long
/// weekend, yet short enough that producers of one-off jobs do not accumulate.
pub const PRODUCER_IDLE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Idle time after which a Kafka producer expires, as in Kafka. Each start of a client is a new
/// one.
const KAFKA_IDLE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The largest difference in a producer's sequence between partitions that in-flight batches can
/// explain. A larger one means that the producer expired in some partitions but not in others.
const BATCHES_IN_FLIGHT_MAX: u64 = 1_024;

/// The same limit when a partition expects sequence 0, which it also does after expiry. Only the
/// batches that one client can send before its first ack are tolerated.
const FIRST_BATCHES_MAX: u64 = 2 * RECENT_BATCHES_MAX as u64;

/// An epoch lower than any real one. Fencing with it fences no producer and only reads the state. A
/// partition that does not know the producer reports this epoch until a real one begins.
pub const NO_EPOCH: Epoch = Epoch(0);

/// A partition's state for one producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerState {
    /// The highest epoch seen.
    pub epoch: Epoch,
    /// The next expected sequence number.
    pub next: Sequence,
    /// The most recent batches, oldest first, at most [`RECENT_BATCHES_MAX`].
    pub window: VecDeque<BatchMetadata>,
    /// The time of the last appended batch or fence.
    pub last_appended_at: Time,
}

/// The metadata of a recently appended batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMetadata {
    /// The batch's sequence number.
    pub sequence: Sequence,
    /// The offset of the first event.
    pub first: Offset,
    /// The offset after the last event.
    pub end: Offset,
    /// The source position that the producer sent with the batch.
    pub position: u64,
}

/// The result of checking a batch's epoch and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum SequenceCheck {
    /// The batch is next in sequence.
    Next,
    /// The batch was already appended.
    Duplicate { offsets: Option<(Offset, Offset)> },
    /// The batch is from an older epoch.
    Fenced { current: Epoch },
    /// Earlier batches are missing.
    OutOfSequence { expected: Sequence },
}

/// Computes where a reopened producer resumes, given the next sequence number that each partition
/// of the stream expects. Returns `(first, end)`: the batches in `[first, end)` reached only some
/// partitions, and the producer resumes at `first`. Returns `None` if the partitions are too far
/// apart, in which case some would mistake new batches for duplicates.
#[must_use]
pub fn resume_range(expected: impl IntoIterator<Item = Sequence>) -> Option<(Sequence, Sequence)> {
    let mut expected = expected.into_iter();
    let one = expected.next().unwrap_or_default();
    let (first, end) =
        expected.fold((one, one), |(first, end), next| (first.min(next), end.max(next)));
    let in_flight_max =
        if first == Sequence(0) { FIRST_BATCHES_MAX } else { BATCHES_IN_FLIGHT_MAX };
    (end.0 - first.0 <= in_flight_max).then_some((first, end))
}

/// Returns true if a producer has expired in some partitions while others still hold its batches
/// and would mistake new ones for duplicates.
///
/// `states` are the responses to a fence with [`NO_EPOCH`], sent before a new epoch begins. Every
/// partition is fenced before a producer sends its first batch, so a partition that does not know
/// the producer has expired it and has not merely missed a batch.
#[must_use]
pub fn is_partially_expired(states: &[ProducerState]) -> bool {
    let is_unknown_to_some = states.iter().any(|state| state.epoch == NO_EPOCH);
    is_unknown_to_some && states.iter().any(|state| state.next != Sequence(0))
}

/// The producers of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Producers {
    by_id: BTreeMap<ProducerId, ProducerState>,
    /// True from the first expire command on.
    pub keeps_named: bool,
}

impl ProducerState {
    /// Checks a batch's epoch and sequence number.
    #[must_use]
    pub fn check(&self, stamp: &ProducerSequence) -> SequenceCheck {
        if stamp.producer.is_kafka() {
            return kafka_sequence::check(self, stamp);
        }
        if stamp.epoch < self.epoch {
            return SequenceCheck::Fenced { current: self.epoch };
        }
        if stamp.sequence < self.next {
            let offsets = self.find(stamp.sequence).map(|batch| (batch.first, batch.end));
            return SequenceCheck::Duplicate { offsets };
        }
        if stamp.sequence == self.next {
            return SequenceCheck::Next;
        }
        SequenceCheck::OutOfSequence { expected: self.next }
    }

    /// Returns true if the partition has appended the batch with this stamp.
    #[must_use]
    pub fn has_appended(&self, stamp: &ProducerSequence) -> bool {
        if stamp.producer.is_kafka() {
            return matches!(kafka_sequence::check(self, stamp), SequenceCheck::Duplicate { .. });
        }
        stamp.sequence < self.next
    }

    /// Returns the source position sent with the last batch.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.window.back().map_or(0, |batch| batch.position)
    }

    /// Returns true if the producer has been idle for [`PRODUCER_IDLE_MAX`].
    #[must_use]
    pub fn is_idle(&self, now: Time) -> bool {
        PRODUCER_IDLE_MAX <= now.since(self.last_appended_at)
    }

    fn has_expired(&self, id: ProducerId, now: Time) -> bool {
        self.is_idle(now) || id.is_kafka() && KAFKA_IDLE_MAX <= now.since(self.last_appended_at)
    }

    fn find(&self, sequence: Sequence) -> Option<&BatchMetadata> {
        self.window.iter().find(|batch| batch.sequence == sequence)
    }
}

impl Producers {
    pub fn iter(&self) -> impl Iterator<Item = (ProducerId, &ProducerState)> {
        self.by_id.iter().map(|(&id, state)| (id, state))
    }

    pub fn get(&self, producer: ProducerId) -> Option<&ProducerState> {
        self.by_id.get(&producer)
    }

    /// Checks a batch's epoch and sequence number, and adopts its epoch if that is newer.
    pub fn check(&mut self, stamp: &ProducerSequence, now: Time) -> SequenceCheck {
        self.forget_if_idle(stamp.producer, now);
        let Some(known) = self.by_id.get_mut(&stamp.producer) else {
            if stamp.producer.is_kafka() && stamp.epoch == kafka_sequence::RESUMED {
                return SequenceCheck::Next;
            }
            return match stamp.sequence {
                Sequence(0) => SequenceCheck::Next,
                Sequence(_) => SequenceCheck::OutOfSequence { expected: Sequence(0) },
            };
        };
        known.epoch = known.epoch.max(stamp.epoch);
        known.check(stamp)
    }

    /// Records a batch that was accepted as [`SequenceCheck::Next`].
    pub fn applied(
        &mut self,
        stamp: &ProducerSequence,
        first: Offset,
        end: Offset,
        appended_at: Time,
    ) {
        let state = self.known(stamp.producer, stamp.epoch, appended_at);
        let (sequence, position) = match stamp.producer.is_kafka() {
            true => (state.next, kafka_sequence::remembered(stamp)),
            false => (stamp.sequence, stamp.position),
        };
        state.next = sequence.next();
        state.last_appended_at = appended_at;
        if state.window.len() == RECENT_BATCHES_MAX {
            state.window.pop_front();
        }

        state.window.push_back(BatchMetadata { sequence, first, end, position });
    }

    /// Adopts `epoch` if it is newer, and returns the producer's state.
    pub fn fence(&mut self, producer: ProducerId, epoch: Epoch, now: Time) -> &ProducerState {
        self.forget_if_idle(producer, now);
        let state = self.known(producer, epoch, now);
        state.epoch = state.epoch.max(epoch);
        state.last_appended_at = now;
        state
    }

    fn known(&mut self, producer: ProducerId, epoch: Epoch, now: Time) -> &mut ProducerState {
        self.by_id.entry(producer).or_insert_with(|| ProducerState {
            epoch,
            next: Sequence(0),
            window: VecDeque::new(),
            last_appended_at: now,
        })
    }

    /// Returns the producers of clients as a new partition has them: with batches that are empty.
    pub fn for_child(&self) -> Producers {
        let mut inherited = self.clone();
        inherited.by_id.retain(|id, _| id.is_kafka() || !id.is_node());
        for batch in inherited.by_id.values_mut().flat_map(|state| &mut state.window) {
            batch.first = Offset::ZERO;
            batch.end = Offset::ZERO;
        }
        inherited
    }

    /// Removes the idle producers that expire without being listed.
    pub fn expire(&mut self, now: Time) {
        let keeps_named = self.keeps_named;
        self.by_id.retain(|id, state| keeps_named && !id.is_node() || !state.has_expired(*id, now));
    }

    /// Removes those of `producers` that are idle, and keeps unlisted producers from now on.
    pub fn expire_listed(&mut self, producers: &[ProducerId], now: Time) {
        self.keeps_named = true;
        producers.iter().for_each(|producer| self.remove_if_idle(*producer, now));
    }

    fn forget_if_idle(&mut self, producer: ProducerId, now: Time) {
        if producer.is_node() || !self.keeps_named {
            self.remove_if_idle(producer, now);
        }
    }

    fn remove_if_idle(&mut self, producer: ProducerId, now: Time) {
        if self.by_id.get(&producer).is_some_and(|state| state.has_expired(producer, now)) {
            self.by_id.remove(&producer);
        }
    }

    pub fn encode(&self, writer: &mut Writer) {
        writer.count(self.by_id.len());
        for (id, state) in &self.by_id {
            writer.u64(id.0);
            writer.u32(state.epoch.0);
            writer.u64(state.next.0);
            writer.i64(state.last_appended_at.0);
            writer.count(state.window.len());
            for batch in &state.window {
                writer.u64(batch.sequence.0);
                writer.u64(batch.first.0);
                writer.u64(batch.end.0);
                writer.u64(batch.position);
            }
        }
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Producers, Malformed> {
        let mut by_id = BTreeMap::new();
        for _ in 0..reader.count(24)? {
            let id = ProducerId(reader.u64()?);
            let state = decode_state(reader)?;
            if by_id.insert(id, state).is_some() {
                return Err(Malformed::inconsistent(format!("duplicate producer {id}")));
            }
        }
        Ok(Producers { by_id, keeps_named: false })
    }
}

fn decode_state(reader: &mut Reader<'_>) -> Result<ProducerState, Malformed> {
    let epoch = Epoch(reader.u32()?);
    let next = Sequence(reader.u64()?);
    let last_appended_at = Time(reader.i64()?);
    let count = reader.count(32)?;
    if RECENT_BATCHES_MAX < count {
        return Err(Malformed::inconsistent(format!("{count} batches of one producer")));
    }
    let mut window = VecDeque::with_capacity(RECENT_BATCHES_MAX);
    for _ in 0..count {
        window.push_back(BatchMetadata {
            sequence: Sequence(reader.u64()?),
            first: Offset(reader.u64()?),
            end: Offset(reader.u64()?),
            position: reader.u64()?,
        });
    }
    let last = window.back().map(|batch: &BatchMetadata| batch.sequence.0);
    if last.is_some_and(|last| next.0.checked_sub(1) != Some(last)) {
        return Err(Malformed::inconsistent("a producer's next batch does not follow its last"));
    }
    Ok(ProducerState { epoch, next, window, last_appended_at })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a producer state whose last batch has sequence `last` and that expects `next`.
    fn written(last: u64, next: u64) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.u32(1);
        writer.u64(next);
        writer.i64(0);
        writer.count(1);
        for number in [last, 0, 1, 0] {
            writer.u64(number);
        }
        writer.finish().to_vec()
    }

    #[test]
    fn a_producer_resumes_at_its_first_incomplete_batch() {
        let resume_range = |expected: &[u64]| {
            let found = resume_range(expected.iter().copied().map(Sequence));
            found.map(|(first, end)| (first.0, end.0))
        };
        assert_eq!(resume_range(&[]), Some((0, 0)));
        assert_eq!(resume_range(&[7, 7]), Some((7, 7)));
        assert_eq!(resume_range(&[5_007, 5_000, 5_008]), Some((5_000, 5_008)));
        assert_eq!(resume_range(&[3, 0]), Some((0, 3)), "its first batches missed a partition");
        assert_eq!(
            resume_range(&[5_000, 0, 5_000]),
            None,
            "the second would take 5,000 batches twice"
        );
        assert_eq!(
            resume_range(&[100, 0]),
            None,
            "the first would take 100 new batches for old ones"
        );
    }

    #[test]
    fn expiry_is_distinguished_from_a_missed_first_batch() {
        const PRODUCER: ProducerId = ProducerId(7);
        let ask = |partitions: &mut [Producers; 2]| {
            let fences = partitions.iter_mut().map(|it| it.fence(PRODUCER, NO_EPOCH, Time(1)));
            is_partially_expired(&fences.cloned().collect::<Vec<_>>())
        };
        let mut partitions = [Producers::default(), Producers::default()];
        assert!(!ask(&mut partitions), "no partition has seen it");
        let epoch = Epoch(1);
        for partition in &mut partitions {
            partition.fence(PRODUCER, epoch, Time(1));
        }
        let stamp =
            ProducerSequence { producer: PRODUCER, epoch, sequence: Sequence(0), position: 0 };
        partitions[0].applied(&stamp, Offset(0), Offset(1), Time(1));
        assert!(!ask(&mut partitions), "its first batch did not reach the second");
        let idle = i64::try_from(PRODUCER_IDLE_MAX.as_micros()).unwrap();
        partitions[1].expire(Time(1 + idle));
        assert!(ask(&mut partitions), "the second has forgotten it");
        assert!(ask(&mut partitions), "asking changes nothing");
    }

    #[test]
    fn a_last_sequence_that_nothing_can_follow_is_malformed() {
        for (last, next, is_good) in [(7, 8, true), (7, 9, false), (u64::MAX, 0, false)] {
            let bytes = written(last, next);
            let decoded = decode_state(&mut Reader::new(&bytes));
            assert_eq!(decoded.is_ok(), is_good, "{last}, then {next}: {decoded:?}");
        }
    }
}
