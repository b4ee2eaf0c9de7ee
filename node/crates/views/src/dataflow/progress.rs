//! The position and the totals of a dataflow, which are stored with each step.
//!
//! Layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! version u8 | fingerprint u64 | rows i64 | quarantined i64
//! | streams: list of (id u64 | list of (partition u32 | next offset u64))
//! | usage: list of (entries u64 | bytes u64)
//! | from version 2: indexes: list of (id u64 | complete flag)
//!                   | loading: list of (stream u64 | partition u32 | next offset u64)
//! | from version 3: deferred: list of node u32 | has time flag | time i64
//! | from version 4: marks, which only a view with a horizon has
//! | from version 5: erased u64
//! | from version 6: links
//! | in version 7: result log: start u64 | end u64 | closed flag
//! | from version 8: has result log flag | result log, if so
//!                   | diverged: list of (table u64 | list of (partition u32 | next offset u64))
//! | from version 9: variant u64
//! | in version 10: the position of a shard, as in `super::mailbox`
//! | from version 11: optional (that position | optional journal, as in `super::round_journal`)
//!                    | quarantined below: list of (node u16 | rows i64)
//! ```
//!
//! Version 2 is written whenever it suffices, so that the release which knows no other can go on
//! with the state. That release builds a copy again if it finds version 3.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::meta::holds::History;
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;

use super::index_work::IndexWork;
use super::links::Links;
use super::mailbox::RoundPosition;
use super::result_log::ResultLog;
use super::round_journal::RoundJournal;
use super::spill::Spills;
use super::succession::Inherited;
use super::watermark::Marks;

const VERSION: u8 = 11;

/// The state of a dataflow besides that of its operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Identifies the graph that wrote the state. No other graph can use it.
    pub fingerprint: u64,
    /// The number of rows in the result.
    pub rows: i64,
    /// The number of rows that an operator could not compute.
    pub quarantined: i64,
    /// For each source stream, the frontier before which all events are included.
    pub frontiers: BTreeMap<StreamId, Frontier>,
    /// The size of each node's state, followed by that of the result. Empty before the first step.
    pub usage: Vec<Usage>,
    /// The indexes that may have entries, by id. One that is being built or removed is `false`.
    pub indexes: BTreeMap<u64, bool>,
    /// The work that remains on each incomplete index. It is not stored.
    pub index_work: BTreeMap<u64, IndexWork>,
    /// The partitions of tables that have not yet read the whole snapshot at their frontier, each
    /// with the offset at which to go on looking for its events.
    pub loading: BTreeMap<(StreamId, PartitionNumber), Offset>,
    /// The frontiers up to which temporal joins have read their tables ahead. It is not stored.
    pub read_ahead: BTreeMap<StreamId, Frontier>,
    /// No event that a temporal join has yet to get is earlier than this. It is not stored.
    pub settled: Option<Time>,
    /// The nodes that have put work off to later steps. The result is incomplete until none has.
    pub deferred: BTreeSet<u16>,
    /// What windows among those keep in memory. It is not stored.
    pub spills: Spills,
    /// The value of `now()`, if the graph reads the time.
    pub time: Option<Time>,
    /// The watermarks, if the graph has a horizon.
    pub marks: Marks,
    /// The id of the newest erasure that the state has had, or 0.
    pub erased: u64,
    /// The [variant](History::variant) of the state, or 0 if no copy
    /// can have another.
    pub variant: u64,
    /// What ties the state to that of other views and tables.
    pub links: Links,
    /// The log of an append-only result, once that is large.
    pub result_log: Option<ResultLog>,
    /// The tables from which a recovery may have taken events that the state includes. Each has
    /// the frontier from before, which is emptied once the state has its own rows of that table.
    pub diverged: BTreeMap<StreamId, Frontier>,
    /// Set until the new sources of an heir have caught up with the kept ones. It is not stored.
    pub inherited: Option<Inherited>,
    /// The position in the rounds of the view, if the graph has stages.
    pub round: Option<Box<RoundPosition>>,
    /// The rows that views with shards have quarantined, by the node that reads each. None is 0.
    pub quarantined_below: BTreeMap<u16, i64>,
}

/// The size of some state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The number of entries.
    pub entries: u64,
    /// The uncompressed size of their keys and values.
    pub bytes: u64,
}

impl Usage {
    pub(super) fn add(&mut self, bytes: usize) {
        self.entries += 1;
        self.bytes += bytes as u64;
    }

    pub(super) fn remove(&mut self, bytes: usize) {
        self.entries -= 1;
        self.bytes -= bytes as u64;
    }
}

impl Progress {
    /// Returns the offset of the next event of a partition.
    #[must_use]
    pub fn next(&self, stream: StreamId, partition: PartitionNumber) -> Offset {
        let frontier = self.frontiers.get(&stream);
        frontier.and_then(|frontier| frontier.0.get(&partition).copied()).unwrap_or_default()
    }

    /// Returns the position of a shard in its rounds.
    pub fn round_mut(&mut self) -> &mut RoundPosition {
        self.round.get_or_insert_default()
    }

    /// Records the number of rows that the input of a node has quarantined.
    pub fn set_quarantined_below(&mut self, node: u16, rows: i64) {
        self.quarantined_below.insert(node, rows);
        self.quarantined_below.retain(|_, rows| *rows != 0);
    }

    /// Returns true if some rows of the result are not stored in order.
    #[must_use]
    pub fn has_logged_rows(&self) -> bool {
        self.result_log.is_some_and(ResultLog::has_rows)
    }

    /// Returns true if the state has had all erasures, and another variant of its shard counts.
    #[must_use]
    pub fn is_superseded(&self, history: &History, shard: u32) -> bool {
        !self.usage.is_empty()
            && self.erased == history.erasures.newest
            && history.variant(shard).is_some_and(|chosen| chosen != self.variant)
    }

    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        let needs_version_11 = !self.quarantined_below.is_empty()
            || self.round.as_ref().is_some_and(|round| round.journal.is_some());
        let has_round = needs_version_11 || self.round.is_some();
        let has_variant = has_round || self.variant != 0;
        let has_diverged = has_variant || !self.diverged.is_empty();
        let has_log = has_diverged || self.result_log.is_some();
        let has_links = has_log || self.links != Links::default();
        let has_erased = has_links || self.erased != 0;
        let has_marks = has_erased || self.marks != Marks::default();
        let needs_version_3 = has_marks || !self.deferred.is_empty() || self.time.is_some();
        let additions = [
            needs_version_3,
            has_marks,
            has_erased,
            has_links,
            has_log,
            has_diverged,
            has_variant,
            has_round,
            needs_version_11,
        ];
        writer.u8(2 + additions.map(u8::from).iter().sum::<u8>());
        writer.u64(self.fingerprint);
        writer.i64(self.rows);
        writer.i64(self.quarantined);
        encode_frontiers(&mut writer, &self.frontiers);
        writer.count(self.usage.len());
        for usage in &self.usage {
            writer.u64(usage.entries);
            writer.u64(usage.bytes);
        }
        writer.count(self.indexes.len());
        for (id, is_complete) in &self.indexes {
            writer.u64(*id);
            writer.flag(*is_complete);
        }
        writer.count(self.loading.len());
        for ((stream, partition), next) in &self.loading {
            writer.u64(stream.0);
            writer.u32(partition.0);
            writer.u64(next.0);
        }
        if needs_version_3 {
            writer.count(self.deferred.len());
            for node in &self.deferred {
                writer.u32(u32::from(*node));
            }
            writer.flag(self.time.is_some());
            writer.i64(self.time.unwrap_or_default().0);
        }
        if has_marks {
            self.marks.encode(&mut writer);
        }
        if has_erased {
            writer.u64(self.erased);
        }
        if has_links {
            self.links.encode(&mut writer);
        }
        if has_diverged {
            writer.flag(self.result_log.is_some());
        }
        if let Some(log) = self.result_log {
            log.encode(&mut writer);
        }
        if has_diverged {
            encode_frontiers(&mut writer, &self.diverged);
        }
        if has_variant {
            writer.u64(self.variant);
        }
        if needs_version_11 {
            self.encode_rounds(&mut writer);
        } else if let Some(round) = &self.round {
            round.encode(&mut writer);
        }
        writer.finish().into()
    }

    fn encode_rounds(&self, writer: &mut Writer) {
        writer.flag(self.round.is_some());
        if let Some(round) = &self.round {
            round.encode(writer);
            writer.flag(round.journal.is_some());
            round.journal.iter().for_each(|journal| journal.encode(writer));
        }
        writer.count(self.quarantined_below.len());
        for (node, rows) in &self.quarantined_below {
            writer.u16(*node);
            writer.i64(*rows);
        }
    }

    fn decode_rounds(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        if reader.flag()? {
            let round = self.round.insert(Box::new(RoundPosition::decode(reader)?));
            round.journal = reader.flag()?.then(|| RoundJournal::decode(reader)).transpose()?;
        }
        for _ in 0..reader.count(10)? {
            self.quarantined_below.insert(reader.u16()?, reader.i64()?);
        }
        Ok(())
    }

    /// Reads the output of [`Progress::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are malformed or have a later version.
    pub fn decode(bytes: &[u8]) -> Result<Progress, Malformed> {
        let mut reader = Reader::new(bytes);
        let version = reader.version_up_to(VERSION)?;
        let fingerprint = reader.u64()?;
        let rows = reader.i64()?;
        let quarantined = reader.i64()?;
        let mut progress = Progress { fingerprint, rows, quarantined, ..Progress::default() };
        progress.frontiers = decode_frontiers(&mut reader)?;
        for _ in 0..reader.count(16)? {
            progress.usage.push(Usage { entries: reader.u64()?, bytes: reader.u64()? });
        }
        if 2 <= version {
            for _ in 0..reader.count(9)? {
                progress.indexes.insert(reader.u64()?, reader.flag()?);
            }
            for _ in 0..reader.count(20)? {
                let partition = (StreamId(reader.u64()?), PartitionNumber(reader.u32()?));
                progress.loading.insert(partition, Offset(reader.u64()?));
            }
        }
        if 3 <= version {
            for _ in 0..reader.count(4)? {
                let node = u16::try_from(reader.u32()?);
                progress
                    .deferred
                    .insert(node.map_err(|_| Malformed::inconsistent("no such node"))?);
            }
            let has_time = reader.flag()?;
            let time = Time(reader.i64()?);
            progress.time = has_time.then_some(time);
        }
        if 4 <= version {
            progress.marks = Marks::decode(&mut reader)?;
        }
        if 5 <= version {
            progress.erased = reader.u64()?;
        }
        if 6 <= version {
            progress.links = Links::decode(&mut reader)?;
        }
        if version == 7 || 8 <= version && reader.flag()? {
            progress.result_log = Some(ResultLog::decode(&mut reader)?);
        }
        if 8 <= version {
            progress.diverged = decode_frontiers(&mut reader)?;
        }
        if 9 <= version {
            progress.variant = reader.u64()?;
        }
        if version == 10 {
            progress.round = Some(Box::new(RoundPosition::decode(&mut reader)?));
        } else if 11 <= version {
            progress.decode_rounds(&mut reader)?;
        }
        reader.end().map(|()| progress)
    }
}

fn encode_frontiers(writer: &mut Writer, frontiers: &BTreeMap<StreamId, Frontier>) {
    writer.count(frontiers.len());
    for (stream, frontier) in frontiers {
        writer.u64(stream.0);
        writer.count(frontier.0.len());
        for (partition, next) in &frontier.0 {
            writer.u32(partition.0);
            writer.u64(next.0);
        }
    }
}

fn decode_frontiers(reader: &mut Reader<'_>) -> Result<BTreeMap<StreamId, Frontier>, Malformed> {
    let mut frontiers: BTreeMap<StreamId, Frontier> = BTreeMap::new();
    for _ in 0..reader.count(12)? {
        let frontier = frontiers.entry(StreamId(reader.u64()?)).or_default();
        for _ in 0..reader.count(12)? {
            frontier.0.insert(PartitionNumber(reader.u32()?), Offset(reader.u64()?));
        }
    }
    Ok(frontiers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_versions_are_read_and_no_part_of_them_is() {
        let words = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect();
        let half = |word: u32| word.to_le_bytes().to_vec();
        let parts = [
            vec![1],
            words(&[77, 3, 1]),
            half(1),
            words(&[9]),
            half(1),
            half(2),
            words(&[500]),
            half(1),
            words(&[3, 120]),
        ];
        let bytes = parts.concat();
        let progress = Progress::decode(&bytes).unwrap();
        assert_eq!((progress.fingerprint, progress.rows, progress.quarantined), (77, 3, 1));
        assert_eq!(progress.next(StreamId(9), PartitionNumber(2)), Offset(500));
        assert_eq!(progress.usage, [Usage { entries: 3, bytes: 120 }]);
        let added = [half(1), words(&[5]), vec![1], half(1), words(&[9]), half(2), words(&[640])];
        let second = [&[2], &bytes[1..], &added.concat()].concat();
        let indexes = [(5, true)].into();
        let loading = [((StreamId(9), PartitionNumber(2)), Offset(640))].into();
        let progress = Progress { indexes, loading, ..progress };
        assert_eq!(Progress::decode(&second).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), second);
        let added = [half(1), half(4), vec![1], words(&[1_000_000])];
        let third = [&[3], &second[1..], &added.concat()].concat();
        let progress = Progress { deferred: [4].into(), time: Some(Time(1_000_000)), ..progress };
        assert_eq!(Progress::decode(&third).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), third);
        // Empty marks are a count, three absent times, two times and an empty list.
        let fifth = [&[5], &third[1..], &[0; 55][..], &8_u64.to_le_bytes()[..]].concat();
        let progress = Progress { erased: 8, ..progress };
        assert_eq!(Progress::decode(&fifth).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), fifth);
        let sixth = [&[6], &fifth[1..], &[0; 11][..], &7_u64.to_le_bytes()[..]].concat();
        let progress =
            Progress { links: Links { omitted_events: 7, ..Links::default() }, ..progress };
        assert_eq!(Progress::decode(&sixth).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), sixth);
        let seventh = [vec![7], sixth[1..].to_vec(), words(&[2, 9]), vec![1]].concat();
        let result_log = Some(ResultLog { start: 2, end: 9, is_closed: true });
        let progress = Progress { result_log, ..progress };
        assert_eq!(Progress::decode(&seventh).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), seventh);
        let eighth = [&[8], &sixth[1..], &[0], &parts[2..7].concat()].concat();
        let diverged = progress.frontiers.clone();
        let progress = Progress { result_log: None, diverged, ..progress };
        assert_eq!(Progress::decode(&eighth).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), eighth);
        let ninth = [vec![9], eighth[1..].to_vec(), words(&[5])].concat();
        let progress = Progress { variant: 5, ..progress };
        assert_eq!(Progress::decode(&ninth).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), ninth);
        let added = [vec![1], vec![0; 174], vec![1], words(&[4, 6, 90]), half(1), vec![2, 0]];
        let eleventh = [vec![11], ninth[1..].to_vec(), added.concat(), words(&[3])].concat();
        let mut progress = Progress { quarantined_below: [(2, 3)].into(), ..progress };
        let journal = RoundJournal { trimmed: 4, complete_after: 6, bytes: 90 };
        progress.round_mut().journal = Some(journal);
        assert_eq!(Progress::decode(&eleventh).as_ref(), Ok(&progress));
        assert_eq!(progress.encode(), eleventh);
        for bytes in [bytes, second, third, fifth, sixth, seventh, eighth, ninth, eleventh] {
            assert!((0..bytes.len()).all(|end| Progress::decode(&bytes[..end]).is_err()));
        }
    }
}
