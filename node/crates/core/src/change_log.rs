//! The change log of a materialized view: an internal stream with one partition.
//!
//! | [`WEIGHT`] | [`SNAPSHOT`] | the record's [`DATA`] |
//! |---|---|---|
//! | not 0 | null | a row, of which the view gains that many copies, or loses them if negative |
//! | negative | [`DROPPED`] | the same, but subscribers are not told: retention has dropped it |
//! | not 0 | another offset | a row, of which the view had that many copies at that offset |
//! | 0 | null | a [`Mark`], which ends a step |
//!
//! Invariant: at a mark, the view's rows are those of the mark's snapshot, plus all changes from
//! the snapshot's offset up to the mark. No record is ever aborted. If a writer fails inside a
//! step, its successor completes the step with the changes that are still missing.
//!
//! A large view that only gains rows is itself their lasting place. Its snapshots are *hashed*: a
//! record has the eight-byte hashes of many rows, each of which had that many copies.
//!
//! Layout of a mark, in the notation of [`crate::codec`]:
//!
//! ```text
//! version u8 | epoch u64 | generation: optional u64 | erasure u64
//! | deleted events: list of (stream u64 | hash u64) | inputs: positions
//! | snapshot u64 | erased_before u64 | outdated_at: optional i64 | in version 2: hash seed u64
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Offset, StreamId, ViewId};
use crate::meta::holds::Positions;
use crate::meta::holds_codec::{decode_positions, encode_positions};
use crate::meta::view_codec::{decode_optional, encode_optional};
use crate::meta::view_placement::{REPLICAS_MIN, most_demanding};
use crate::schema::{Column, ColumnType, StreamSchema};
use crate::stream::{Stream, StreamDefinition};
use crate::time::Time;

/// The column with a hash of the view's columns and of their encoding.
pub const LAYOUT: &str = "layout";
/// The column with the offset of the snapshot to which a row belongs.
pub const SNAPSHOT: &str = "snapshot";
/// The column with the number of copies of a row.
pub const WEIGHT: &str = "weight";
/// The column with an encoded row or mark.
pub const DATA: &str = "data";

/// Marks a row that the view's retention has dropped. No snapshot has this offset, because a log
/// opens with a mark. Only an implicit log has such records.
pub const DROPPED: Offset = Offset::ZERO;

/// Epochs reach JavaScript as numbers, which are exact up to this one.
pub const EPOCH_MAX: u64 = (1 << 53) - 1;

const VERSION: u8 = 2;

/// A snapshot is due once reading the view's rows takes this many records for each row, plus
/// [`RECORDS_TOLERATED`]. Snapshots then add at most half to the size of the changes.
const RECORDS_PER_ROW_MAX: u64 = 3;
const RECORDS_TOLERATED: u64 = 100_000;

/// The size up to which a view that only gains rows has them in its snapshots too.
const UNHASHED_ROWS_MAX: u64 = 10_000;

/// A snapshot writes all hashes again, and so waits for one new record among this many rows.
const ROWS_PER_UNHASHED_RECORD: u64 = 16;

/// The time that connected subscribers get to read the removals of a `DELETE`.
const ERASURE_DELAY: Duration = Duration::from_secs(5);

/// Returns the definition of a log's stream. It is placed like the most demanding of the view's
/// inputs, so that it survives what they survive.
#[must_use]
pub fn stream_definition(name: String, inputs: &[&Stream]) -> StreamDefinition {
    let model = most_demanding(inputs);
    let mut columns = Vec::from(
        [LAYOUT, SNAPSHOT, WEIGHT].map(|name| Column::new(name, ColumnType::BigInt, true)),
    );
    columns.push(Column::new(DATA, ColumnType::Bytes, true));
    StreamDefinition {
        name,
        schema: StreamSchema::new(columns).expect("the names are valid and distinct"),
        partition_by: Vec::new(),
        event_time: None,
        partitions: 1,
        retention: None,
        local_retention: None,
        replicas: model.map_or(REPLICAS_MIN, |model| model.replicas.max(REPLICAS_MIN)),
        survive: model.map(|model| model.survive).unwrap_or_default(),
        locality: model.map(|model| model.locality.clone()).unwrap_or_default(),
    }
}

/// The end of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Identifies the attempt of the writer, like a leader epoch in Kafka. A restored cluster uses
    /// offsets again, but never with the same epoch.
    pub epoch: u64,
    /// The generation whose rows the log has here. `None` in the mark that opens a log, or that
    /// begins it again because the view has other columns.
    pub generation: Option<ViewId>,
    /// The deletions that the rows have followed.
    pub deletions: Deletions,
    /// The events that the rows include.
    pub inputs: Positions,
    /// The offset of the last complete snapshot. A mark ends there.
    pub snapshot: Offset,
    /// The records before this offset may have erased values, and do not stay for the history.
    pub erased_before: Offset,
    /// The time of the first removal after the snapshot, or from which it has had rows to hash.
    pub outdated_at: Option<Time>,
    /// The seed of the snapshot's hashes, if it is hashed.
    pub hash_seed: Option<u64>,
}

/// The `DELETE` statements on the streams below a view.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletions {
    /// The id of the generation's newest erasure, or 0.
    pub erasure: u64,
    /// For each stream, a hash that changes when it loses further events.
    pub events: BTreeMap<StreamId, u64>,
}

impl Deletions {
    /// Returns true if there has been a further statement since `earlier`. A new generation has no
    /// erasures and may read other streams, neither of which counts.
    #[must_use]
    pub fn exceeds(&self, earlier: &Deletions) -> bool {
        let differs =
            |(stream, hash)| earlier.events.get(stream).is_some_and(|known| known != hash);
        self.events.iter().any(differs) || (self.erasure != 0 && self.erasure != earlier.erasure)
    }

    fn encode(&self, writer: &mut Writer) {
        writer.u64(self.erasure);
        writer.count(self.events.len());
        for (stream, hash) in &self.events {
            writer.u64(stream.0);
            writer.u64(*hash);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Deletions, Malformed> {
        let mut deletions = Deletions { erasure: reader.u64()?, events: BTreeMap::new() };
        for _ in 0..reader.count(size_of::<[u64; 2]>())? {
            deletions.events.insert(StreamId(reader.u64()?), reader.u64()?);
        }
        Ok(deletions)
    }
}

impl Mark {
    /// Returns the mark with which the log begins at `offset`, without rows.
    #[must_use]
    pub fn opening(epoch: u64, offset: Offset) -> Mark {
        Mark {
            epoch,
            generation: None,
            deletions: Deletions::default(),
            inputs: Positions::new(),
            snapshot: offset.advance(1),
            erased_before: offset.advance(1),
            outdated_at: None,
            hash_seed: None,
        }
    }

    /// Returns true if a log that ends at `end` needs a new snapshot of its `rows` rows.
    #[must_use]
    pub fn needs_snapshot(&self, end: Offset, rows: u64, history: Duration, now: Time) -> bool {
        let records_max =
            rows.saturating_mul(RECORDS_PER_ROW_MAX).saturating_add(RECORDS_TOLERATED);
        self.snapshot < self.erased_before
            || records_max < end.since(self.snapshot)
            || self.outdated_at.is_some_and(|time| time.after(history) <= now)
    }

    /// Returns true if a view that only gains rows has enough of them in a log that ends at `end`
    /// to replace them with hashes.
    #[must_use]
    pub fn has_rows_to_hash(&self, end: Offset, rows: u64) -> bool {
        UNHASHED_ROWS_MAX < rows && rows / ROWS_PER_UNHASHED_RECORD < end.since(self.snapshot)
    }

    /// Returns the first offset that a reader of this step needs. The mark before the snapshot
    /// stays, so that a subscriber can resume from it.
    #[must_use]
    pub fn first_needed(&self) -> Offset {
        Offset(self.snapshot.0.saturating_sub(1))
    }

    /// Returns the time for which earlier steps must stay in a log that begins at `start`.
    #[must_use]
    pub fn time_to_keep(&self, start: Offset, history: Duration) -> Duration {
        let has_erased_values = start.advance(1) < self.erased_before;
        if has_erased_values { history.min(ERASURE_DELAY) } else { history }
    }

    /// Returns the stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(if self.hash_seed.is_some() { VERSION } else { 1 });
        writer.u64(self.epoch);
        encode_optional(&mut writer, self.generation.map(|generation| generation.0));
        self.deletions.encode(&mut writer);
        encode_positions(&mut writer, &self.inputs);
        writer.u64(self.snapshot.0);
        writer.u64(self.erased_before.0);
        encode_optional(&mut writer, self.outdated_at.map(|time| time.0.cast_unsigned()));
        if let Some(seed) = self.hash_seed {
            writer.u64(seed);
        }
        writer.finish()
    }

    /// Reads the output of [`Mark::encode`].
    ///
    /// # Errors
    /// Fails if the bytes are anything else.
    pub fn decode(bytes: &[u8]) -> Result<Mark, Malformed> {
        let mut reader = Reader::new(bytes);
        let version = reader.version_up_to(VERSION)?;
        let mark = Mark {
            epoch: reader.u64()?,
            generation: decode_optional(&mut reader)?.map(ViewId),
            deletions: Deletions::decode(&mut reader)?,
            inputs: decode_positions(&mut reader)?,
            snapshot: Offset(reader.u64()?),
            erased_before: Offset(reader.u64()?),
            outdated_at: decode_optional(&mut reader)?.map(|micros| Time(micros.cast_signed())),
            hash_seed: if version == VERSION { Some(reader.u64()?) } else { None },
        };
        reader.end()?;
        Ok(mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::PartitionNumber;
    use crate::stream::Frontier;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn a_mark_keeps_its_stored_form() {
        let mark = Mark {
            epoch: 2,
            generation: Some(ViewId(3)),
            deletions: Deletions { erasure: 4, events: [(StreamId(5), 11)].into() },
            inputs: [(StreamId(5), Frontier([(PartitionNumber(6), Offset(7))].into()))].into(),
            snapshot: Offset(8),
            erased_before: Offset(9),
            outdated_at: Some(Time(10)),
            hash_seed: None,
        };
        let stored = "01 0200000000000000 01 0300000000000000 0400000000000000 \
            01000000 0500000000000000 0b00000000000000 \
            01000000 0500000000000000 01000000 06000000 0700000000000000 \
            0800000000000000 0900000000000000 01 0a00000000000000";
        let bytes = mark.encode();
        let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
        assert_eq!(hex, stored.replace(' ', ""));
        assert_eq!(Mark::decode(&bytes), Ok(mark.clone()));

        let hashed = Mark { hash_seed: Some(12), ..mark };
        let bytes = [&[2], &bytes[1..], &12_u64.to_le_bytes()].concat();
        assert_eq!(hashed.encode(), bytes);
        assert_eq!(Mark::decode(&bytes), Ok(hashed));
    }

    #[test]
    fn a_snapshot_is_due_by_size_by_age_or_after_an_erasure() {
        let later = Time(0).after(HOUR);
        let growing = Mark::opening(1, Offset::ZERO);
        assert!(!growing.needs_snapshot(Offset(9_000_000), 8_000_000, HOUR, later));
        assert!(growing.needs_snapshot(Offset(200_000), 10, HOUR, later));

        let changed = Mark { outdated_at: Some(Time(0)), ..growing.clone() };
        assert!(!changed.needs_snapshot(Offset(50), 10, HOUR, Time(1)));
        assert!(changed.needs_snapshot(Offset(50), 10, HOUR, later));

        let erased = Mark { erased_before: Offset(50), ..growing };
        assert!(erased.needs_snapshot(Offset(50), 10, HOUR, Time(1)));
    }

    #[test]
    fn a_new_generation_is_no_deletion() {
        let of = |erasure, stream, hash| Deletions {
            erasure,
            events: [(StreamId(stream), hash)].into(),
        };
        let earlier = of(3, 1, 7);
        let later = [of(3, 1, 7), of(0, 1, 7), of(0, 2, 9), of(4, 1, 7), of(0, 1, 8)];
        assert_eq!(later.map(|later| later.exceeds(&earlier)), [false, false, false, true, true]);
    }

    #[test]
    fn only_erased_values_go_before_the_history_ends() {
        let opening = Mark::opening(1, Offset::ZERO);
        assert_eq!(opening.time_to_keep(Offset::ZERO, HOUR), HOUR);
        let erased = Mark { snapshot: Offset(50), erased_before: Offset(50), ..opening };
        assert_eq!(erased.time_to_keep(Offset(48), HOUR), ERASURE_DELAY);
        assert_eq!(erased.time_to_keep(erased.first_needed(), HOUR), HOUR);
    }
}
