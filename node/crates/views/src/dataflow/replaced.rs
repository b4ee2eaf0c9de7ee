//! The rows that the recent events of a table have replaced, which its views borrow.
//!
//! To retract a row, a view needs the row that its key had before an event. The table's own copy
//! has looked that up already, and keeps it until the views have passed the event. An event whose
//! key had no row has no entry, so insertions cost nothing.
//!
//! ```text
//! key:   JOURNAL_NODE u16 | 1 u16 | partition u32 | offset u64, all big-endian | primary key
//! value: as in `upsert`
//! ```

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use alluvium_core::ids::{Offset, PartitionNumber};
use arrow::array::RecordBatch;

use super::changes::conform;
use super::context::{Context, Limits, StepError};
use super::journal::JOURNAL_NODE;
use super::progress::Usage;
use super::state::{ENTRY_OVERHEAD, Space, StorageError, Stored, Writes, prefix_of};
use super::upsert::{Earlier, Upsert, decode};

/// The length of a key before its offset, and before its primary key.
const OFFSET_AT: usize = 8;
pub(super) const PRIMARY_KEY_AT: usize = 16;

/// The most entries that one write deletes.
const DELETED_MAX: usize = 16_384;

/// For each primary key, the first event of a step that has replaced a row: its offset, and the
/// entry of that row.
#[derive(Debug, Default)]
pub struct Replaced(BTreeMap<Vec<u8>, (i64, Vec<u8>)>);

impl Replaced {
    /// Returns the entry that a key had before the event at `offset`, which is its first of the
    /// step.
    pub(super) fn before(&self, key: &[u8], offset: i64) -> Option<Vec<u8>> {
        let (first, entry) = self.0.get(key)?;
        (*first == offset).then(|| entry.clone())
    }
}

pub(super) fn key_of(partition: PartitionNumber, offset: Offset, primary_key: &[u8]) -> Vec<u8> {
    let prefix = prefix_of(JOURNAL_NODE, 1);
    [&prefix[..], &partition.0.to_be_bytes(), &offset.0.to_be_bytes(), primary_key].concat()
}

fn offset_in(key: &[u8]) -> Offset {
    let bytes = key.get(OFFSET_AT..PRIMARY_KEY_AT).and_then(|bytes| bytes.try_into().ok());
    Offset(bytes.map_or(0, u64::from_be_bytes))
}

/// Deletes some of the rows that the events at `offsets` have replaced, from the first on. Returns
/// the offset from which they remain.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn trim_replaced(
    stored: &dyn Stored,
    partition: PartitionNumber,
    offsets: Range<Offset>,
    writes: &mut Writes,
) -> Result<Offset, StorageError> {
    let mut kept = offsets.end;
    let end = key_of(partition, offsets.end, &[]);
    stored.scan(&key_of(partition, offsets.start, &[]), Some(&end), &mut |key, _| {
        if DELETED_MAX <= writes.deletes.len() {
            kept = offset_in(key);
            return ControlFlow::Break(());
        }
        writes.deletes.push(key);
        ControlFlow::Continue(())
    })?;
    Ok(kept)
}

/// Deletes some entries of one map of a node, from the key `cursor` on. Returns the next cursor, or
/// `None` if no entry remains.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn delete_entries(
    stored: &dyn Stored,
    node: u16,
    cursor: &[u8],
    writes: &mut Writes,
    usage: &mut Usage,
) -> Result<Option<Vec<u8>>, StorageError> {
    let mut space = Space::new(stored, node, 0);
    let mut found = Vec::new();
    let mut next = None;
    space.scan_from(&[], cursor, &mut |key, value| {
        if found.len() == DELETED_MAX {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        found.push((key.to_vec(), value.len()));
        ControlFlow::Continue(())
    })?;
    for (key, bytes) in found {
        space.set(&key, Some(bytes), None);
    }
    space.finish(writes, usage);
    Ok(next)
}

impl Upsert {
    /// Reads the rows that some events have replaced, with the columns of this operator. `table` is
    /// the operator of the table's own copy, and `stored` its state.
    ///
    /// # Errors
    /// Fails if the state cannot be read, or with [`StepError::TooLarge`] beyond `bytes_max`.
    pub fn borrow(
        &self,
        table: &Upsert,
        stored: &dyn Stored,
        events: &[(PartitionNumber, Range<Offset>)],
        bytes_max: usize,
    ) -> Result<Replaced, StepError> {
        // Keep the first entry of each key. All events of a key are in one partition.
        let mut found = BTreeMap::new();
        let mut bytes = 0;
        for (partition, offsets) in events {
            let end = key_of(*partition, offsets.end, &[]);
            stored.scan(
                &key_of(*partition, offsets.start, &[]),
                Some(&end),
                &mut |key, entry| {
                    found.entry(key[PRIMARY_KEY_AT..].to_vec()).or_insert_with(|| {
                        bytes += ENTRY_OVERHEAD + key.len() + 2 * entry.len();
                        (offset_in(key).0.cast_signed(), entry.to_vec())
                    });
                    if bytes <= bytes_max {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                },
            )?;
        }
        if bytes_max < bytes {
            return Err(StepError::TooLarge);
        }

        self.narrow(table, found.values_mut().map(|(_, entry)| entry).collect())?;
        Ok(Replaced(found))
    }

    /// Encodes entries of the operator `table` again, without the columns that this one lacks.
    pub(super) fn narrow(
        &self,
        table: &Upsert,
        entries: Vec<&mut Vec<u8>>,
    ) -> Result<(), StepError> {
        let whole = table.rows_of(entries.iter().map(|entry| &**entry))?;
        let mut columns = Vec::new();
        for field in self.output.schema.fields() {
            columns.push(whole.column(whole.schema().index_of(field.name())?).clone());
        }
        let rows =
            self.output.all.encode(&conform(&self.output.schema, columns, entries.len())?)?;
        for (row, entry) in entries.into_iter().enumerate() {
            entry.truncate(size_of::<i64>());
            entry.extend_from_slice(rows.get(row));
        }
        Ok(())
    }

    /// Decodes entries of this operator.
    pub(super) fn rows_of<'a>(
        &self,
        entries: impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<RecordBatch, StepError> {
        let rows = entries.map(|entry| decode(entry).map(|(_, row)| row));
        Ok(self.output.decode(rows.collect::<Result<Vec<_>, _>>()?)?)
    }

    /// Stores the rows of events whose changes the later operators have had already. `node` is the
    /// operator's index in its graph.
    ///
    /// # Errors
    /// See [`StepError`].
    pub fn store_again(
        &self,
        events: &RecordBatch,
        stored: &dyn Stored,
        node: u16,
        usage: &mut Usage,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        let mut space = Space::new(stored, node, 0);
        self.apply(events, &mut space, Earlier::Stored, &mut Context::new(limits))?;
        let mut writes = Writes::default();
        space.finish(&mut writes, usage);
        Ok(writes)
    }
}
