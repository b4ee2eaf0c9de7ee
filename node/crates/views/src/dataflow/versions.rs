//! The rows of a table as they were at recent times, for a [temporal join](super::temporal).
//!
//! Each change of a key adds an entry, which is valid from the change's append time on. The entries
//! of a key descend in time, so one seek finds the row as of any time. The rows of a snapshot have
//! no append times, and count as valid since ever.
//!
//! An entry that was replaced, or that stands for a deletion, is also queued by the time at which
//! that happened. It is freed once no event before that time can come.
//!
//! ```text
//! entries    key: primary key | descending time     value: version i64 | row, unless deleted
//! queue      key: ascending time | key of an entry  value: nothing
//! marks      key: nothing                           value: the first time in the queue, i64
//!            key: partition i32                     value: the next offset to apply, i64
//!            key: partition i32 | 0 u8              value: the newest append time applied, i64
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use alluvium_core::schema::table::{NO_ROW, takes_effect};
use arrow::array::{Array, AsArray, Int64Array, RecordBatch};
use arrow::compute::is_not_null;
use arrow::compute::kernels::zip::zip;
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};

use super::context::{Context, StepError};
use super::state::{ENTRY_OVERHEAD, Space, StorageError};
use super::upsert::Upsert;

/// The length of an encoded time or number.
const WORD: usize = 8;

/// The key of the mark that lets a scan of the queue skip the tombstones of freed entries.
const QUEUE_START: &[u8] = &[];

/// The state of one operator, during a step.
pub(super) struct Versions<'a, 's> {
    entries: &'a mut Space<'s>,
    queue: &'a mut Space<'s>,
    marks: &'a mut Space<'s>,
}

/// What a key had from some time on.
pub(super) struct Version {
    since: i64,
    value: Vec<u8>,
}

/// The result of [`Versions::find`].
pub(super) struct Found {
    versions: Vec<Version>,
    /// For each probe, its index in `versions`.
    indexes: Vec<Option<usize>>,
}

impl Version {
    /// Returns the encoded row, unless it was deleted.
    pub fn row(&self) -> Option<&[u8]> {
        self.value.get(WORD..).filter(|_| self.number() != NO_ROW)
    }

    fn number(&self) -> i64 {
        self.value.first_chunk().map_or(NO_ROW, |word| i64::from_le_bytes(*word))
    }
}

impl Found {
    /// Returns the version for the probe with this index.
    pub fn get(&self, probe: usize) -> Option<&Version> {
        self.indexes[probe].map(|index| &self.versions[index])
    }
}

impl<'a, 's> Versions<'a, 's> {
    pub fn new(spaces: &'a mut [Space<'s>]) -> Versions<'a, 's> {
        let [entries, queue, marks] = spaces else { unreachable!("the state has three spaces") };
        Versions { entries, queue, marks }
    }

    /// Returns the version that each key had at a time.
    pub fn find(
        &self,
        probes: &[(&[u8], i64)],
        context: &mut Context<'_>,
    ) -> Result<Found, StepError> {
        // Sort the probes like the entries, so that one cursor serves them all.
        let mut order = Vec::from_iter(0..probes.len());
        order.sort_unstable_by_key(|probe| (probes[*probe].0, Reverse(probes[*probe].1)));
        let mut found = Found { versions: Vec::new(), indexes: vec![None; probes.len()] };
        let Some(&last) = order.last() else { return Ok(found) };
        let mut cursor = self.entries.cursor(probes[last].0);

        for of_key in order.chunk_by(|one, other| probes[*one].0 == probes[*other].0) {
            // A version also serves the earlier probes of its key, back to its own time.
            let mut since: Option<i64> = None;
            for &probe in of_key {
                let (key, time) = probes[probe];
                if since.is_none_or(|since| time < since) {
                    let mut version = None;
                    cursor.scan_from(key, &entry_key(key, time), &mut |entry, value| {
                        version = Some(Version { since: since_of(entry), value: value.to_vec() });
                        ControlFlow::Break(())
                    })?;
                    let Some(version) = version else { break };
                    context.spend(ENTRY_OVERHEAD + version.value.len())?;
                    since = Some(version.since);
                    found.versions.push(version);
                }
                found.indexes[probe] = Some(found.versions.len() - 1);
            }
        }
        Ok(found)
    }

    /// Applies events of the table, as `table` does. Those that it has had before are skipped. The
    /// column before the offset must be the partition, and the one after it the append time.
    pub fn add(
        &mut self,
        table: &Upsert,
        events: &RecordBatch,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let number = |column: usize| events.column(column).as_primitive::<Int64Type>();
        let offsets = number(table.events.offset);
        let replaces = number(table.events.replaces);
        let snapshot = number(table.events.snapshot);
        let deleted = events.column(table.events.deleted);
        let times = events.column(table.events.offset + 1);
        let times = times.as_primitive::<TimestampMicrosecondType>();

        // Encode the row that each event would write.
        let numbers = zip(&is_not_null(snapshot)?, replaces, offsets)?;
        let rows = table.output.all.encode(&table.rows(events, &numbers)?)?;
        let numbers: &Int64Array = numbers.as_primitive();

        // Group the new events by key, and read the newest version of each key.
        let keys = table.key.encode(events)?;
        let mut by_key: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
        for row in self.take_new(table, events)? {
            by_key.entry(keys.get(row)).or_default().push(row);
        }
        let probes = Vec::from_iter(by_key.keys().map(|key| (*key, i64::MAX)));
        let stored = self.find(&probes, context)?;

        // Replay the events of each key in log order.
        let mut queued = BTreeSet::new();
        for (probe, (key, mut order)) in by_key.into_iter().enumerate() {
            order.sort_unstable_by_key(|row| offsets.value(*row));
            let mut written: Option<Version> = None;
            for row in order {
                let newest = written.as_ref().or(stored.get(probe));
                let is_conditional = replaces.is_valid(row) && snapshot.is_null(row);
                let expected = is_conditional.then(|| replaces.value(row));
                if !takes_effect(expected, newest.map_or(NO_ROW, Version::number)) {
                    continue;
                }

                // The changes of one time share an entry, because no event lies between them.
                let since = if snapshot.is_valid(row) { i64::MIN } else { times.value(row) };
                let overwritten = newest.filter(|newest| newest.since == since);
                let known_bytes = overwritten.map(|version| version.value.len());
                if let Some(replaced) = newest.filter(|newest| newest.since != since) {
                    queued.insert((since, entry_key(key, replaced.since)));
                }
                let value = if deleted.is_valid(row) && deleted.as_boolean().value(row) {
                    queued.insert((since, entry_key(key, since)));
                    NO_ROW.to_le_bytes().to_vec()
                } else {
                    [&numbers.value(row).to_le_bytes()[..], rows.get(row)].concat()
                };
                self.entries.set(&entry_key(key, since), known_bytes, Some(&value));
                written = Some(Version { since, value });
            }
        }
        Ok(self.enqueue(&queued)?)
    }

    /// Frees about `bytes_max` of the entries that no event from `settled` on can meet. Returns
    /// true if some of them remain.
    pub fn free(&mut self, settled: i64, bytes_max: usize) -> Result<bool, StorageError> {
        let start = self.mark(QUEUE_START)?;
        let Some(start) = start.filter(|start| *start <= settled) else { return Ok(false) };

        // Read the due part of the queue, and the time of the item after it.
        let mut due: Vec<Vec<u8>> = Vec::new();
        let mut bytes = 0;
        let mut next: Option<i64> = None;
        self.queue.scan_from(&[], &time_bytes(start), &mut |item, _| {
            if settled < time_of(item) || bytes_max < bytes {
                next = Some(time_of(item));
                return ControlFlow::Break(());
            }
            bytes += 2 * (ENTRY_OVERHEAD + item.len());
            due.push(item.to_vec());
            ControlFlow::Continue(())
        })?;

        // An entry stays if it is a row that took the place of a deletion at the same time.
        for item in due {
            let key = &item[WORD..];
            if let Some(value) = self.entries.get(&[key])?.pop().flatten() {
                let version = Version { since: since_of(key), value };
                if version.since < time_of(&item) || version.row().is_none() {
                    self.entries.set(key, Some(version.value.len()), None);
                }
            }
            self.queue.set(&item, Some(0), None);
        }
        self.set_mark(QUEUE_START, next)?;
        Ok(next.is_some_and(|next| next <= settled))
    }

    /// Returns the indexes of the events that were not applied before, and records that they are.
    /// Those of a snapshot come only once, and before events with lower offsets.
    fn take_new(
        &mut self,
        table: &Upsert,
        events: &RecordBatch,
    ) -> Result<Vec<usize>, StorageError> {
        let partitions = events.column(table.events.offset - 1).as_primitive::<Int32Type>();
        let offsets = events.column(table.events.offset).as_primitive::<Int64Type>();
        let times = events.column(table.events.offset + 1);
        let times = times.as_primitive::<TimestampMicrosecondType>();
        let snapshot = events.column(table.events.snapshot);
        let (mut new, changes): (Vec<usize>, Vec<usize>) =
            (0..events.num_rows()).partition(|row| snapshot.is_valid(*row));

        let mut by_partition: BTreeMap<i32, Vec<usize>> = BTreeMap::new();
        for row in changes {
            by_partition.entry(partitions.value(row)).or_default().push(row);
        }
        for (partition, mut rows) in by_partition {
            let key = partition.to_be_bytes();
            let next = self.mark(&key)?.unwrap_or_default();
            // A recovery gives lost offsets to new events, which only their times tell apart.
            let time_key = [&key[..], &[0]].concat();
            let newest = self.mark(&time_key)?;
            rows.retain(|row| next <= offsets.value(*row) || newest < Some(times.value(*row)));
            if let Some(&last) = rows.iter().max_by_key(|row| offsets.value(**row)) {
                self.set_mark(&key, Some(offsets.value(last) + 1))?;
                self.set_mark(&time_key, newest.max(Some(times.value(last))))?;
            }
            new.extend(rows);
        }
        Ok(new)
    }

    /// Queues the keys of entries, each with its time.
    fn enqueue(&mut self, queued: &BTreeSet<(i64, Vec<u8>)>) -> Result<(), StorageError> {
        let Some(&(first, _)) = queued.first() else { return Ok(()) };
        let items = queued.iter().map(|(time, key)| [&time_bytes(*time)[..], &key[..]].concat());
        let items = Vec::from_iter(items);
        let known = self.queue.get(&Vec::from_iter(items.iter().map(Vec::as_slice)))?;
        for (item, known) in items.into_iter().zip(known) {
            self.queue.set(&item, known.as_ref().map(Vec::len), Some(&[]));
        }
        let start = self.mark(QUEUE_START)?.map_or(first, |start| start.min(first));
        self.set_mark(QUEUE_START, Some(start))
    }

    fn mark(&self, key: &[u8]) -> Result<Option<i64>, StorageError> {
        self.marks.get(&[key])?.pop().flatten().as_deref().map(number_of).transpose()
    }

    fn set_mark(&mut self, key: &[u8], number: Option<i64>) -> Result<(), StorageError> {
        let known_bytes = self.mark(key)?.map(|_| WORD);
        let value = number.map(|number| number.to_le_bytes().to_vec());
        self.marks.set(key, known_bytes, value.as_deref());
        Ok(())
    }
}

/// Reads a value that is one little-endian `i64`.
pub(super) fn number_of(value: &[u8]) -> Result<i64, StorageError> {
    let word = <[u8; WORD]>::try_from(value);
    let word =
        word.map_err(|_| StorageError("the state of a temporal join is malformed".into()))?;
    Ok(i64::from_le_bytes(word))
}

/// Encodes a time so that the bytes ascend with it.
fn time_bytes(time: i64) -> [u8; WORD] {
    (time ^ i64::MIN).to_be_bytes()
}

/// Reads the result of [`time_bytes`] at the start of a key.
fn time_of(key: &[u8]) -> i64 {
    key.first_chunk().map_or(0, |word| i64::from_be_bytes(*word)) ^ i64::MIN
}

/// Returns the key of an entry. Inverting the bits of times reverses their order.
fn entry_key(key: &[u8], since: i64) -> Vec<u8> {
    [key, &time_bytes(!since)[..]].concat()
}

fn since_of(entry_key: &[u8]) -> i64 {
    !time_of(&entry_key[entry_key.len().saturating_sub(WORD)..])
}
