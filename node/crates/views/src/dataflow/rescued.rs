//! The rows of a table that a recovery saves for a view which [borrows](super::replaced) them.
//!
//! The view stands at a frontier F, and the table's own copy at F or later. A row's version is the
//! offset of the event that wrote it, so
//!
//! ```text
//! rows at F = those with a version before F, among the present rows and those replaced since F
//! ```
//!
//! A recovery has no plan with which to decode rows. It copies all candidates into the state of the
//! view, which selects from them later. The header is written last.
//!
//! ```text
//! header: JOURNAL_NODE u16 | 2 u16 | table u64, all big-endian → version u8 = 1 | fingerprint u64
//! row:    key of the header | version i64 | primary key        → as in `upsert`
//! ```

use std::ops::ControlFlow;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::stream::Frontier;
use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, UInt32Type};

use super::context::StepError;
use super::journal::JOURNAL_NODE;
use super::progress::{Progress, Usage};
use super::replaced::{PRIMARY_KEY_AT, key_of};
use super::state::{ENTRY_OVERHEAD, Space, StorageError, Stored, Writes, after, prefix_of};
use super::upsert::{Upsert, decode};

const VERSION: u8 = 1;

/// The node that has the rows in a table's own copy. It follows the source.
const ROWS_NODE: u16 = 1;

/// The size of the entries that share a write, unless one is larger.
const SLICE_BYTES: usize = 1 << 20;

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// The saved rows of one table in the state of a view.
#[derive(Debug)]
pub struct Rescued {
    header: Vec<u8>,
    frontier: Frontier,
}

/// Reads a range of entries in slices.
#[derive(Debug)]
pub struct Slices {
    next: Option<Vec<u8>>,
    end: Option<Vec<u8>>,
}

impl Rescued {
    /// Names the rows of a table, for a view that has had its events up to `frontier`.
    #[must_use]
    pub fn new(table: StreamId, frontier: Frontier) -> Rescued {
        let header = [&prefix_of(JOURNAL_NODE, 2)[..], &table.0.to_be_bytes()].concat();
        Rescued { header, frontier }
    }

    /// Passes the entries for the view to `write`, from the table's copy and its stored progress.
    ///
    /// # Errors
    /// Fails if that copy lacks the rows or cannot be read, or if `write` fails.
    pub fn save(
        &self,
        table: &dyn Stored,
        progress: &Progress,
        write: &dyn Fn(&Writes) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        // Each range comes with the position of the primary key in its keys.
        let present = prefix_of(ROWS_NODE, 0);
        let mut ranges = vec![(present.len(), Slices::below(present))];
        for (&partition, &next) in &self.frontier.0 {
            let offset = |frontier: &Frontier| frontier.0.get(&partition).copied();
            let end = progress.frontiers.values().find_map(offset).unwrap_or_default();
            let start = progress.links.replaced_from.as_ref().and_then(offset).unwrap_or(end);
            if !(start..=end).contains(&next) || !progress.loading.is_empty() {
                return Err(StorageError("the table's copy lacks the rows of the view".into()));
            }
            let [next, end] = [next, end].map(|offset| Some(key_of(partition, offset, &[])));
            ranges.push((PRIMARY_KEY_AT, Slices { next, end }));
        }

        for (key_at, mut slices) in ranges {
            while let Some(mut puts) = slices.read(table)? {
                for (key, entry) in &mut puts {
                    let version = decode(entry)?.0.to_be_bytes();
                    *key = [&self.header[..], &version, &key[key_at..]].concat();
                }
                // A conditional event without effect has replaced the same row as the next one.
                puts.sort_unstable();
                puts.dedup();
                write(&Writes { puts: puts.into_iter().collect(), ..Writes::default() })?;
            }
        }
        let puts = [(&self.header, header_of(progress.fingerprint))].into_iter().collect();
        write(&Writes { puts, ..Writes::default() })
    }

    /// Returns true if all rows were saved, from a copy with one of these stored fingerprints.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn is_from(&self, stored: &dyn Stored, fingerprints: &[u64]) -> Result<bool, StorageError> {
        let header = stored.get(&[&self.header])?.pop().flatten();
        Ok(fingerprints.iter().any(|fingerprint| header == Some(header_of(*fingerprint))))
    }

    /// Returns the range of the header and the rows.
    #[must_use]
    pub fn entries(&self) -> Slices {
        Slices::below(self.header.clone())
    }

    /// Returns the rows at the frontier among some entries, by primary key. `table` is the operator
    /// of the table's own copy, and `partition` its column with the partition of a row.
    ///
    /// # Errors
    /// Fails if an entry is malformed.
    pub fn select(
        &self,
        mut entries: Entries,
        table: &Upsert,
        partition: &str,
    ) -> Result<Entries, StepError> {
        entries.retain(|(key, _)| *key != self.header);
        let rows = table.rows_of(entries.iter().map(|(_, entry)| entry))?;
        let partitions = cast(rows.column(rows.schema().index_of(partition)?), &DataType::UInt32)?;
        let partitions = partitions.as_primitive::<UInt32Type>().values();

        let mut selected = Vec::new();
        for ((key, entry), partition) in entries.into_iter().zip(partitions) {
            let version = Offset(decode(&entry)?.0.cast_unsigned());
            if Some(&version) < self.frontier.0.get(&PartitionNumber(*partition)) {
                selected.push((key[self.header.len() + size_of::<i64>()..].to_vec(), entry));
            }
        }
        Ok(selected)
    }
}

impl Upsert {
    /// Stores rows that [`Rescued::select`] has returned. `node` is the operator's index in its
    /// graph, and has none of their keys.
    ///
    /// # Errors
    /// Fails if an entry is malformed.
    pub fn store_rescued(
        &self,
        table: &Upsert,
        mut rows: Entries,
        stored: &dyn Stored,
        node: u16,
        usage: &mut Usage,
    ) -> Result<Writes, StepError> {
        self.narrow(table, rows.iter_mut().map(|(_, entry)| entry).collect())?;
        let mut space = Space::new(stored, node, 0);
        for (key, entry) in rows {
            space.set(&key, None, Some(&entry));
        }
        let mut writes = Writes::default();
        space.finish(&mut writes, usage);
        Ok(writes)
    }
}

impl Slices {
    fn below(prefix: Vec<u8>) -> Slices {
        Slices { end: after(&prefix), next: Some(prefix) }
    }

    /// Returns the next entries, or `None` after the last.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn read(&mut self, stored: &dyn Stored) -> Result<Option<Entries>, StorageError> {
        let Some(start) = self.next.take() else { return Ok(None) };
        let mut entries = Vec::new();
        let mut bytes = 0;
        stored.scan(&start, self.end.as_deref(), &mut |key, value| {
            if SLICE_BYTES <= bytes {
                self.next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            bytes += ENTRY_OVERHEAD + key.len() + value.len();
            entries.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        Ok(Some(entries))
    }
}

fn header_of(fingerprint: u64) -> Vec<u8> {
    [&[VERSION][..], &fingerprint.to_le_bytes()].concat()
}
