//! The events that `DELETE` has removed from a stream.
//!
//! Offsets stay dense, so a deleted event keeps its place in the log. Readers skip it, and each
//! replica overwrites its values.
//!
//! Layout, in the notation of [`crate::codec`], with the numbers of a range in LEB128:
//!
//! ```text
//! list of (partition u32 | list of (events since the previous range | events in the range))
//! ```

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Offset, PartitionNumber};

/// The most ranges of one stream. They are part of its definition, which must fit into a message.
pub const DELETED_RANGES_MAX: usize = 100_000;

/// Ranges of offsets in ascending order, none of which is empty or touches another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetSet(Arc<[Range<Offset>]>);

/// The deleted events of all partitions of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletedEvents(BTreeMap<PartitionNumber, OffsetSet>);

impl OffsetSet {
    /// Returns the parts of the ranges that lie within `within`.
    pub fn within(&self, within: Range<Offset>) -> impl Iterator<Item = Range<Offset>> {
        let Range { start, end } = within;
        let ranges = self.0[self.0.partition_point(|it| it.end <= start)..].iter();
        let cut = ranges.map(move |it| it.start.max(start)..it.end.min(end));
        cut.take_while(|it| !it.is_empty())
    }

    /// Returns the parts of `within` that are not in the set.
    #[must_use]
    pub fn others(&self, within: Range<Offset>) -> Vec<Range<Offset>> {
        let (mut next, mut others) = (within.start, Vec::new());
        for range in self.within(within.clone()).chain(std::iter::once(within.end..within.end)) {
            others.extend((next < range.start).then_some(next..range.start));
            next = range.end;
        }
        others
    }

    /// Returns for each value of a column `_offset` whether it is not in the set.
    #[must_use]
    pub fn lacks_each(&self, offsets: &[i64]) -> Vec<bool> {
        let offsets = offsets.iter().map(|offset| Offset(offset.cast_unsigned()));
        offsets.map(|offset| self.within(offset..offset.advance(1)).next().is_none()).collect()
    }

    /// Returns the number of offsets of `within` that are in the set.
    #[must_use]
    pub fn count(&self, within: Range<Offset>) -> u64 {
        self.within(within).map(|range| range.end.since(range.start)).sum()
    }

    /// Returns the offset after the last one.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.0.last().map_or(Offset::ZERO, |last| last.end)
    }
}

impl FromIterator<Range<Offset>> for OffsetSet {
    fn from_iter<I: IntoIterator<Item = Range<Offset>>>(ranges: I) -> OffsetSet {
        let mut ranges = Vec::from_iter(ranges.into_iter().filter(|range| !range.is_empty()));
        ranges.sort_by_key(|range| range.start);
        ranges.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            kept.end = if touches { kept.end.max(next.end) } else { kept.end };
            touches
        });
        OffsetSet(ranges.into())
    }
}

impl DeletedEvents {
    /// Returns true if no event was deleted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the deleted offsets of a partition.
    #[must_use]
    pub fn of(&self, partition: PartitionNumber) -> OffsetSet {
        self.0.get(&partition).cloned().unwrap_or_default()
    }

    /// Adds ranges, in any order.
    pub fn add(&mut self, partition: PartitionNumber, ranges: Vec<Range<Offset>>) {
        let all: OffsetSet = self.of(partition).0.iter().cloned().chain(ranges).collect();
        if !all.0.is_empty() {
            self.0.insert(partition, all);
        }
    }

    /// Returns the events that are in either set.
    #[must_use]
    pub fn union(&self, other: &DeletedEvents) -> DeletedEvents {
        let mut all = self.clone();
        for (partition, set) in &other.0 {
            all.add(*partition, set.0.to_vec());
        }
        all
    }

    /// Forgets the deleted offsets of a partition from `end` on.
    pub(crate) fn cut(&mut self, partition: PartitionNumber, end: Offset) {
        let all = self.0.remove(&partition).unwrap_or_default();
        self.add(partition, all.within(Offset::ZERO..end).collect());
    }

    /// Returns the number of ranges.
    #[must_use]
    pub fn ranges(&self) -> usize {
        self.0.values().map(|set| set.0.len()).sum()
    }

    /// Returns the number of events.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.0.values().map(|set| set.count(Offset::ZERO..set.end())).sum()
    }

    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.count(self.0.len());
        for (partition, set) in &self.0 {
            writer.u32(partition.0);
            writer.count(set.0.len());
            let mut last = Offset::ZERO;
            for bound in set.0.iter().flat_map(|range| [range.start, range.end]) {
                let mut distance = bound.since(std::mem::replace(&mut last, bound));
                while 0x80 <= distance {
                    writer.u8(distance as u8 | 0x80);
                    distance >>= 7;
                }
                writer.u8(distance as u8);
            }
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<DeletedEvents, Malformed> {
        let (mut deleted, start) = (DeletedEvents::default(), reader.position());
        for _ in 0..reader.count(8)? {
            let (partition, mut last) = (PartitionNumber(reader.u32()?), Offset::ZERO);
            let ranges = (0..reader.count(2)?).map(|_| {
                let first = next_bound(reader, last)?;
                last = next_bound(reader, first)?;
                Ok(first..last)
            });
            let ranges = ranges.collect::<Result<_, Malformed>>()?;
            let is_in_order = deleted.0.last_key_value().is_none_or(|(last, _)| *last < partition);
            if is_in_order {
                deleted.add(partition, ranges);
            }
        }
        // Any other form of the same set is longer.
        let mut normal = Writer::new();
        deleted.encode(&mut normal);
        if deleted.is_empty() || normal.position() != reader.position() - start {
            return Err(Malformed::inconsistent("the deleted events are not in their normal form"));
        }
        Ok(deleted)
    }
}

fn next_bound(reader: &mut Reader<'_>, last: Offset) -> Result<Offset, Malformed> {
    let mut distance = 0;
    for shift in (0..63).step_by(7) {
        let byte = reader.u8()?;
        distance |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80
            && let Some(next) = last.0.checked_add(distance)
        {
            return Ok(Offset(next));
        }
    }
    Err(Malformed::inconsistent("a deleted offset is out of range"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(bounds: &[(u64, u64)]) -> Vec<Range<Offset>> {
        bounds.iter().map(|(start, end)| Offset(*start)..Offset(*end)).collect()
    }

    #[test]
    fn ranges_are_joined_and_cut() {
        let set: OffsetSet =
            ranges(&[(7, 9), (2, 4), (4, 5), (8, 8), (3, 4)]).into_iter().collect();
        assert_eq!(set.0[..], ranges(&[(2, 5), (7, 9)]));
        assert_eq!(set.others(Offset(3)..Offset(10)), ranges(&[(5, 7), (9, 10)]));
        assert_eq!(set.lacks_each(&[4, 5, 6, 7]), [false, true, true, false]);
        assert_eq!(
            [(0, 99), (5, 7), (8, 8)].map(|(a, b)| set.count(Offset(a)..Offset(b))),
            [5, 0, 0]
        );
    }

    #[test]
    fn a_cut_keeps_the_earlier_offsets_of_its_partition() {
        let mut deleted = DeletedEvents::default();
        deleted.add(PartitionNumber(0), ranges(&[(2, 4), (6, 9), (12, 13)]));
        deleted.add(PartitionNumber(1), ranges(&[(20, 30)]));
        deleted.cut(PartitionNumber(0), Offset(7));
        assert_eq!(deleted.of(PartitionNumber(0)).0[..], ranges(&[(2, 4), (6, 7)]));
        assert_eq!(deleted.events(), 13);
        deleted.cut(PartitionNumber(0), Offset(2));
        deleted.cut(PartitionNumber(1), Offset::ZERO);
        assert!(deleted.is_empty());
    }

    #[test]
    fn the_stored_form_is_read_and_no_other_is() {
        let bytes = [1, 0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0, 2, 3, 0xac, 0x02, 1];
        let decode = |bytes: &[u8]| DeletedEvents::decode(&mut Reader::new(bytes));
        let deleted = decode(&bytes).unwrap();
        assert_eq!(deleted.of(PartitionNumber(3)).0[..], ranges(&[(2, 5), (305, 306)]));
        let mut writer = Writer::new();
        deleted.encode(&mut writer);
        assert_eq!(writer.finish()[..], bytes);
        assert!((0..bytes.len()).all(|end| decode(&bytes[..end]).is_err()));
        assert!(decode(&[1, 0, 0, 0, 3, 0, 0, 0, 2, 0, 0, 0, 2, 3, 0, 1]).is_err(), "they touch");
    }
}
