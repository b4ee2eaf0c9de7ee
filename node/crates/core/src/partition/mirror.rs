//! The appends of a mirror, whose events keep the offsets that they have in another log.
//!
//! A mirror's stamp has the expected end of the log as its sequence, and the new end as its
//! position. The events get the last offsets in between, and any others remain a gap. Nothing else
//! writes to the stream, so the end of the log identifies a retry. Such stamps require cluster
//! version [`crate::meta::version::TOPIC_COPIES`].

use std::ops::Range;

use super::{Appended, PartOutcome, Partition, ProducerSequence};
use crate::ids::{Epoch, Offset, ProducerId, Sequence};

impl ProducerSequence {
    /// Returns the stamp with which a named producer extends a log by `offsets`.
    #[must_use]
    pub fn of_mirror(named: ProducerId, epoch: Epoch, offsets: Range<Offset>) -> ProducerSequence {
        let sequence = Sequence(offsets.start.0);
        ProducerSequence { producer: named.as_mirror(), epoch, sequence, position: offsets.end.0 }
    }
}

impl Appended {
    /// Returns the offset of each event of the sub-batches.
    pub fn offsets(&self) -> impl Iterator<Item = Offset> {
        let ranges = self.parts.iter().filter_map(|part| {
            let PartOutcome::Appended { first, end } = part else { return None };
            Some(first.0..end.0)
        });
        ranges.flatten().map(Offset)
    }
}

impl Partition {
    pub(super) fn append_mirrored(
        &mut self,
        named: ProducerId,
        stamp: &ProducerSequence,
        event_count: u64,
    ) -> PartOutcome {
        if let Some(known) = self.producers.get(named).filter(|known| stamp.epoch < known.epoch) {
            return PartOutcome::Fenced { current: known.epoch };
        }
        let end = Offset(stamp.position);
        if end <= self.end {
            return PartOutcome::Duplicate { offsets: None };
        }
        if stamp.sequence.0 != self.end.0 || end.since(self.end) < event_count {
            return PartOutcome::OutOfSequence { expected: Sequence(self.end.0) };
        }
        // A log that begins with a bare gap starts after it, unless a dataflow relies on its start.
        if self.end == Offset::ZERO && event_count == 0 && self.logged_hold == 0 {
            self.start = end;
        }
        self.end = end;
        PartOutcome::Appended { first: Offset(end.0 - event_count), end }
    }
}
