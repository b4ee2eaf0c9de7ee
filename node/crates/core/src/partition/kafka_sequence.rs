//! The sequence numbers of Kafka's idempotent producers.
//!
//! Kafka numbers records, not batches. The numbers start at 0 for each producer, epoch and
//! partition, and wrap after 31 bits. Each such triple is one producer here, with an id for which
//! [`ProducerId::is_kafka`] holds. Its stamp has the number of the first record as its sequence,
//! and the number after the last record as its position. The partition remembers both in the
//! position of each recent batch. Such stamps require cluster version [`crate::meta::KAFKA`].
//!
//! A producer that a partition has forgotten may resume at any number, with a stamp that says so.
//! The partition then knows nothing of the numbers before, so it takes only a remembered batch of
//! that producer for a duplicate.

use super::command::ProducerSequence;
use super::producers::{ProducerState, SequenceCheck};
use crate::ids::{Epoch, ProducerId, Sequence};

const NUMBERS: u64 = (1 << 31) - 1;

/// The epoch of a stamp that may start at any number, and of a producer that has done so.
pub(super) const RESUMED: Epoch = Epoch(2);

impl ProducerSequence {
    /// Returns the stamp of a Kafka batch with `count` records, of which `first` is the first.
    #[must_use]
    pub fn of_kafka(producer: ProducerId, first: u32, count: u32) -> ProducerSequence {
        let sequence = Sequence(u64::from(first) & NUMBERS);
        let position = (sequence.0 + u64::from(count)) & NUMBERS;
        ProducerSequence { producer, epoch: Epoch(1), sequence, position }
    }

    /// Returns the stamp of the same Kafka batch, which a partition that does not know the producer
    /// accepts too. It requires cluster version [`crate::meta::version::RESUMED_PRODUCERS`].
    #[must_use]
    pub fn resuming(self) -> ProducerSequence {
        ProducerSequence { epoch: RESUMED, ..self }
    }
}

/// Returns the position under which a batch is remembered.
pub(super) fn remembered(stamp: &ProducerSequence) -> u64 {
    stamp.sequence.0 << 32 | stamp.position & NUMBERS
}

/// Checks a batch of a producer that the partition knows.
pub(super) fn check(known: &ProducerState, stamp: &ProducerSequence) -> SequenceCheck {
    let expected = known.position() & NUMBERS;
    if stamp.sequence.0 == expected || stamp.epoch == RESUMED && known.window.is_empty() {
        return SequenceCheck::Next;
    }
    if expected.wrapping_sub(stamp.position) & NUMBERS <= NUMBERS / 2 {
        let same = known.window.iter().find(|batch| batch.position == remembered(stamp));
        if same.is_some() || known.epoch != RESUMED {
            return SequenceCheck::Duplicate {
                offsets: same.map(|batch| (batch.first, batch.end)),
            };
        }
    }
    SequenceCheck::OutOfSequence { expected: Sequence(expected) }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;

    use super::*;
    use crate::ids::{Index, Offset};
    use crate::partition::{Append, Command, Outcome, Part, PartOutcome, Partition};
    use crate::replica::Machine;
    use crate::time::Time;

    fn append(partition: &mut Partition, hour: i64, first: u32, count: u32) -> PartOutcome {
        append_stamped(partition, hour, stamp(first, count), count)
    }

    fn stamp(first: u32, count: u32) -> ProducerSequence {
        ProducerSequence::of_kafka(ProducerId::of_kafka(7), first, count)
    }

    fn append_stamped(
        partition: &mut Partition,
        hour: i64,
        stamp: ProducerSequence,
        count: u32,
    ) -> PartOutcome {
        let producer = Some(stamp);
        let (parts, appended_at) =
            (vec![Part { producer, event_count: count }], Time(hour * 3_600_000_000));
        let command = Command::Append(Append { appended_at, parts, payload: Bytes::new() });
        *partition = Partition::restore(&partition.checkpoint()).unwrap();
        match partition.apply(Index(1), &command.encode()) {
            Ok(Outcome::Appended(appended)) => appended.parts[0],
            other => panic!("{other:?}"),
        }
    }

    fn expects(number: u64) -> PartOutcome {
        PartOutcome::OutOfSequence { expected: Sequence(number) }
    }

    #[test]
    fn records_are_appended_once_and_in_order() {
        let partition = &mut Partition::default();
        assert_eq!(append(partition, 0, 3, 2), expects(0));
        let (first, end) = (Offset(0), Offset(3));
        assert_eq!(append(partition, 0, 0, 3), PartOutcome::Appended { first, end });
        let duplicate = PartOutcome::Duplicate { offsets: Some((first, end)) };
        assert_eq!(append(partition, 0, 0, 3), duplicate);
        assert_eq!(append(partition, 0, 2, 2), expects(3), "the last record is new");
        assert_eq!(append(partition, 0, 4, 1), expects(3));
        for first in 3..20 {
            assert_matches!(append(partition, 0, first, 1), PartOutcome::Appended { .. });
        }
        assert_eq!(append(partition, 23, 0, 3), PartOutcome::Duplicate { offsets: None });
        assert_eq!(append(partition, 24, 20, 1), expects(0), "the producer has expired");
    }

    #[test]
    fn a_forgotten_producer_resumes_and_no_earlier_batch_passes_for_a_duplicate() {
        let partition = &mut Partition::default();
        let mut resume = |first| append_stamped(partition, 0, stamp(first, 2).resuming(), 2);
        assert_matches!(resume(20), PartOutcome::Appended { .. });
        assert_matches!(resume(20), PartOutcome::Duplicate { offsets: Some(_) });
        assert_eq!(resume(30), expects(22));
        assert_matches!(append(partition, 0, 22, 1), PartOutcome::Appended { .. });
        assert_eq!(append(partition, 0, 18, 2), expects(23));
    }

    #[test]
    fn numbers_wrap() {
        let (partition, last) = (&mut Partition::default(), i32::MAX.cast_unsigned());
        for (first, count) in [(0, last), (last, 3), (2, 1)] {
            assert_matches!(append(partition, 0, first, count), PartOutcome::Appended { .. });
        }
        let retry = append(partition, 0, last, 3);
        assert_matches!(retry, PartOutcome::Duplicate { offsets: Some(_) });
    }
}
