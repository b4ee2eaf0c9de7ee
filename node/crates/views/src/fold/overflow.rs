//! Lets a read have more groups than fit into its memory.
//!
//! A [`Merge`] that is refused memory writes its groups to an [`Overflow`], divided into buckets by
//! a hash of their keys, and goes on with an empty table. The shares of one group therefore meet in
//! one bucket, as do all panes or sessions that make up a window. [`Groups`] merges one bucket at a
//! time, when its rows are needed.
//!
//! ```text
//! a bucket: list of (key length u32 | value length u32 | key | last event i64 | selected states)
//! ```

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;

use super::assemble;
use super::error::FoldError;
use super::merge::{Merge, Merged};
use super::stored::group_hash;

const BUCKETS: usize = 256;

/// A table of this size is kept whatever the [`Overflow`] says, so that writes are not tiny.
const TABLE_BYTES_MIN: usize = 1 << 20;

/// The memory and the temporary storage of one read. Calls may block.
pub trait Overflow: Send + Sync + Debug {
    /// Sets the memory that the read holds, or returns false if it may not hold that much.
    fn hold(&self, bytes: usize) -> bool;

    /// Stores bytes, and returns their position.
    fn append(&self, bytes: &[u8]) -> Result<Range<u64>, String>;

    /// Returns bytes that were stored.
    fn read(&self, position: Range<u64>) -> Result<Vec<u8>, String>;
}

/// What a [`Merge`] has written to its overflow.
#[derive(Debug)]
pub(super) struct Overflowed {
    to: Arc<dyn Overflow>,
    /// The pieces of each bucket, in the order of their writes. Empty before the first.
    buckets: Vec<Vec<Range<u64>>>,
    groups: usize,
    /// The size of the rows that the merge has completed.
    pub row_bytes: usize,
}

/// The result of a read, in parts that each fit into memory. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Groups {
    first: Vec<RecordBatch>,
    /// An empty merge with the settings of the read, and the buckets.
    rest: Option<Arc<(Merge, Overflowed)>>,
}

impl Merge {
    /// Limits the memory of the merge, which must then end with [`Merge::finish_in_parts`].
    #[must_use]
    pub fn overflowing(mut self, to: Arc<dyn Overflow>) -> Merge {
        let overflowed = Overflowed { to, buckets: Vec::new(), groups: 0, row_bytes: 0 };
        self.overflow = (!self.layout.order.is_empty()).then_some(overflowed);
        self
    }

    /// Returns true if completed rows may grow further. They get half of the memory at most.
    pub(super) fn has_room_for_rows(&self) -> bool {
        self.overflow
            .as_ref()
            .is_none_or(|it| it.buckets.is_empty() && it.to.hold(2 * it.row_bytes))
    }

    /// Writes the table to the overflow if the read may not hold it any longer.
    pub(super) fn make_room(&mut self) -> Result<(), FoldError> {
        let Some(overflow) = &self.overflow else { return Ok(()) };
        let bytes = self.groups.bytes();
        // A table that grows or is written briefly takes twice its size.
        if bytes < TABLE_BYTES_MIN || overflow.to.hold(overflow.row_bytes + 2 * bytes) {
            return Ok(());
        }
        self.write_table()
    }

    fn write_table(&mut self) -> Result<(), FoldError> {
        let empty = Merged::new(&self.layout, &self.groups.kept)?;
        let mut groups = std::mem::replace(&mut self.groups, empty);
        let (mut buckets, mut value) = (vec![Vec::new(); BUCKETS], Vec::new());
        for slot in groups.slots() {
            let key = groups.key(slot);
            value.clear();
            value.extend(groups.lasts[slot as usize].to_le_bytes());
            groups.kept().for_each(|states| states.encode(slot, &mut value));
            let bucket =
                &mut buckets[group_hash(self.without_window(&key)?, &[]) as usize % BUCKETS];
            bucket.extend([&key, &value].iter().flat_map(|it| (it.len() as u32).to_le_bytes()));
            bucket.extend_from_slice(&key);
            bucket.extend_from_slice(&value);
        }
        let Some(overflow) = &mut self.overflow else { return Ok(()) };
        overflow.groups += groups.table.len();
        overflow.buckets.resize(BUCKETS, Vec::new());
        for (pieces, bytes) in overflow.buckets.iter_mut().zip(buckets) {
            if !bytes.is_empty() {
                pieces.push(overflow.to.append(&bytes).map_err(FoldError::Overflow)?);
            }
        }
        Ok(())
    }

    /// Returns the part of a key that all panes or sessions of a group share.
    fn without_window<'a>(&self, key: &'a [u8]) -> Result<&'a [u8], FoldError> {
        if assemble::panes(&self.layout).is_some() {
            Ok(&key[self.layout.codec.prefix_len(key, 1)?..])
        } else if self.layout.session_gap().is_some() {
            Ok(self.layout.session_in(key)?.0)
        } else {
            Ok(key)
        }
    }

    /// Like [`Merge::finish`], but leaves the groups that have overflowed where they are.
    ///
    /// # Errors
    /// Fails like [`Merge::finish`], or if the overflow cannot be written.
    pub fn finish_in_parts(mut self) -> Result<Groups, FoldError> {
        let has_overflowed = self.overflow.as_ref().is_some_and(|it| !it.buckets.is_empty());
        if has_overflowed {
            self.write_table()?;
        }
        let Some(overflow) = self.overflow.take() else { return Ok(self.finish()?.into()) };
        let (empty, first) = (self.emptied()?, self.finish()?);
        // The rows exist by now, so a refusal changes nothing.
        overflow.to.hold(first.iter().map(RecordBatch::get_array_memory_size).sum());
        Ok(Groups { first, rest: Some(Arc::new((empty, overflow))) })
    }

    fn add_bucket(&mut self, mut bytes: &[u8]) -> Result<(), FoldError> {
        while !bytes.is_empty() {
            let truncated = || FoldError::Overflow("a temporary file is damaged".into());
            let (key, last, mut states) = take_group(&mut bytes).ok_or_else(truncated)?;
            let slot = self.groups.slot(key);
            let known = &mut self.groups.lasts[slot as usize];
            *known = last.max(*known);
            self.groups.kept().try_for_each(|into| into.merge(slot, &mut states))?;
        }
        Ok(())
    }
}

/// Consumes a group of a bucket. Returns its key, the time of its last event and its states.
fn take_group<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], i64, &'a [u8])> {
    let (key_bytes, rest) = bytes.split_first_chunk()?;
    let (value_bytes, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_bytes) as usize)?;
    let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*value_bytes) as usize)?;
    let (last, states) = value.split_first_chunk()?;
    *bytes = rest;
    Some((key, i64::from_le_bytes(*last), states))
}

impl Groups {
    /// Returns the number of parts, which is at least one.
    #[must_use]
    pub fn parts(&self) -> usize {
        1 + self.rest.as_ref().map_or(0, |rest| rest.1.buckets.len())
    }

    /// Returns the rows of a part. Blocks, except for the first.
    ///
    /// # Errors
    /// Fails like [`Merge::finish`], or if the overflow cannot be read.
    pub fn part(&self, part: usize) -> Result<Vec<RecordBatch>, FoldError> {
        let Some(((empty, overflow), bucket)) = self.rest.as_deref().zip(part.checked_sub(1))
        else {
            return Ok(self.first.clone());
        };
        let mut merge = empty.emptied()?;
        for piece in &overflow.buckets[bucket] {
            merge.add_bucket(&overflow.to.read(piece.clone()).map_err(FoldError::Overflow)?)?;
        }
        merge.finish()
    }

    /// Returns the rows of all parts at once.
    ///
    /// # Errors
    /// See [`Groups::part`].
    pub fn all(&self) -> Result<Vec<RecordBatch>, FoldError> {
        let parts: Result<Vec<_>, _> = (0..self.parts()).map(|part| self.part(part)).collect();
        Ok(parts?.concat())
    }

    /// Estimates the number of rows.
    #[must_use]
    pub fn row_estimate(&self) -> usize {
        let overflowed = self.rest.as_ref().map_or(0, |rest| rest.1.groups);
        overflowed + self.first.iter().map(RecordBatch::num_rows).sum::<usize>()
    }
}

impl From<Vec<RecordBatch>> for Groups {
    fn from(first: Vec<RecordBatch>) -> Groups {
        Groups { first, rest: None }
    }
}
