//! The entries that a spill keeps among the [deferred](Deferred) work of its operator. The version
//! of the bookmark covers them all.
//!
//! ```text
//! key: 1 | partition                   value: kind u8 | the fields of a `Revision`, as bytes
//! key: 2 | row                         value: weight | length of the partition and the sort keys
//! key: 3 + version | number u64        value: list of (row of the output bytes | copies i64)
//! ```

use std::ops::ControlFlow;

use alluvium_core::codec::{Malformed, Reader, Writer};

use super::bookmark::Bookmark;
use crate::dataflow::context::StepError;
use crate::dataflow::deferred::{Deferred, malformed_position};
use crate::dataflow::state::{Copies, ENTRY_OVERHEAD, Space, StorageError, Visit, separator};
use crate::dataflow::window::{Change, by_partition};

const PARTITIONS: u8 = 1;
const CHANGES: u8 = 2;
const BLOCKS: u8 = 3;

/// The size from which a block is stored.
const BLOCK_BYTES: usize = 32 << 10;

/// The bytes of a row in a block besides its encoding.
const ROW_OVERHEAD: usize = 12;

/// The stored work of one window, during a step.
pub(in crate::dataflow) struct Work<'a, 'b> {
    space: &'a mut Space<'b>,
}

/// What an erasure means for the evaluation of a partition.
pub(in crate::dataflow) enum Revision {
    None,
    /// The rows up to those that begin with this key are [frozen](crate::dataflow::erasure_frames).
    Frozen(Vec<u8>),
    /// The first subtotal has changed.
    Sealed {
        key: Vec<u8>,
        /// The value of its entry in the old version.
        former: Vec<u8>,
    },
}

/// Encoded rows of the output with their copies, which are about to be stored.
#[derive(Default)]
pub(super) struct Block {
    rows: Vec<(Vec<u8>, i64)>,
    bytes: usize,
}

impl<'a, 'b> Work<'a, 'b> {
    /// Opens the work of a spill that has not begun, or only collects.
    pub fn collecting(deferred: &'a mut Deferred<'b>) -> Result<Work<'a, 'b>, StorageError> {
        deferred.set_position(Some(Bookmark::default().encode()))?;
        Ok(Work::of(deferred))
    }

    pub(super) fn of(deferred: &'a mut Deferred<'b>) -> Work<'a, 'b> {
        Work { space: deferred.space() }
    }

    pub(super) fn space(&self) -> &Space<'b> {
        self.space
    }

    /// Adds sorted changes to those that wait.
    pub fn add(&mut self, changes: &[Change<'_>]) -> Result<(), StepError> {
        self.space.add(changes.iter().map(|it| (key(CHANGES, it.row), it.copies)).collect())?;
        by_partition(changes).try_for_each(|run| self.revise(run[0].partition, &Revision::None))?;
        Ok(())
    }

    /// Lists a partition for evaluation.
    pub fn revise(&mut self, partition: &[u8], revision: &Revision) -> Result<(), StorageError> {
        self.replace(key(PARTITIONS, partition), Some(revision.encode()))
    }

    pub(super) fn revision(&self, partition: &[u8]) -> Result<Revision, StorageError> {
        let value = self.get(&key(PARTITIONS, partition))?.unwrap_or_default();
        Revision::decode(&value).map_err(malformed_position)
    }

    /// Returns the first listed partition from `first` on.
    pub(super) fn next_partition(&self, first: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let mut found = None;
        self.space.scan_from(&[PARTITIONS], &key(PARTITIONS, first), &mut |key, _| {
            found = Some(key[1..].to_vec());
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    pub(super) fn remove_partition(&mut self, partition: &[u8]) -> Result<(), StorageError> {
        self.replace(key(PARTITIONS, partition), None)
    }

    /// Like [`remove_from`], for the changes of a partition.
    pub(super) fn drop_changes(
        &mut self,
        partition: &[u8],
        first: &[u8],
        bytes_left: &mut usize,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let prefix = key(CHANGES, partition);
        let next = remove_from(self.space, &prefix, &key(CHANGES, first), bytes_left)?;
        Ok(next.map(|key| key[1..].to_vec()))
    }

    /// Like [`remove_from`], for all changes. Applies the removed ones to `rows`.
    pub(super) fn move_changes(
        &mut self,
        first: &[u8],
        rows: &mut Space<'_>,
        bytes_left: &mut usize,
    ) -> Result<Option<Vec<u8>>, StepError> {
        let mut changes = Vec::new();
        let mut take = |key: &[u8], value: &[u8]| {
            changes.push((key[1..].to_vec(), Copies::decode(value)));
        };
        let next = take_from(self.space, &[CHANGES], &key(CHANGES, first), bytes_left, &mut take)?;
        rows.add(changes)?;
        Ok(next.map(|key| key[1..].to_vec()))
    }

    /// Moves the rows of a block, if it has any, behind the `count` blocks of a version.
    pub(super) fn append(&mut self, version: usize, count: &mut u64, block: &mut Block) {
        let Block { rows, bytes } = std::mem::take(block);
        if rows.is_empty() {
            return;
        }
        let mut writer = Writer::with_capacity(size_of::<u32>() + bytes);
        writer.count(rows.len());
        for (row, copies) in rows {
            writer.bytes(&row);
            writer.i64(copies);
        }
        self.space.set(&block_key(version, *count), None, Some(&writer.finish()));
        *count += 1;
    }

    /// Returns the rows of a block, with their copies.
    pub(super) fn block(
        &self,
        version: usize,
        number: u64,
    ) -> Result<Vec<(Vec<u8>, i64)>, StorageError> {
        let value = self.get(&block_key(version, number))?.unwrap_or_default();
        let mut reader = Reader::new(&value);
        let count = reader.count(ROW_OVERHEAD).map_err(malformed_position)?;
        let rows = (0..count).map(|_| Ok((reader.bytes()?.to_vec(), reader.i64()?)));
        rows.collect::<Result<_, _>>().map_err(malformed_position)
    }

    pub(super) fn remove_block(&mut self, version: usize, number: u64) -> Result<(), StorageError> {
        self.replace(block_key(version, number), None)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.space.get(&[key])?.pop().flatten())
    }

    fn replace(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<(), StorageError> {
        let known = self.get(&key)?;
        if known != value {
            self.space.set(&key, known.as_ref().map(Vec::len), value.as_deref());
        }
        Ok(())
    }
}

impl Revision {
    fn encode(&self) -> Vec<u8> {
        let (kind, fields) = match self {
            Revision::None => (0, Vec::new()),
            Revision::Frozen(last) => (1, vec![last]),
            Revision::Sealed { key, former } => (2, vec![key, former]),
        };
        let mut writer = Writer::new();
        writer.u8(kind);
        fields.iter().for_each(|field| writer.bytes(field));
        writer.finish().into()
    }

    fn decode(bytes: &[u8]) -> Result<Revision, Malformed> {
        let mut reader = Reader::new(bytes);
        Ok(match reader.u8()? {
            0 => Revision::None,
            1 => Revision::Frozen(reader.bytes()?.into()),
            2 => Revision::Sealed { key: reader.bytes()?.into(), former: reader.bytes()?.into() },
            other => return Err(Malformed::inconsistent(format!("unknown revision {other}"))),
        })
    }
}

impl Block {
    pub fn push(&mut self, row: Vec<u8>) {
        match self.rows.last_mut() {
            Some((last, copies)) if *last == row => *copies += 1,
            Some(_) | None => {
                self.bytes += ROW_OVERHEAD + row.len();
                self.rows.push((row, 1));
            }
        }
    }

    pub fn is_full(&self) -> bool {
        BLOCK_BYTES <= self.bytes
    }
}

/// Visits the waiting changes of a partition in `[first, end)`.
pub(super) fn scan_changes(
    work: &Space<'_>,
    partition: &[u8],
    first: &[u8],
    end: Option<&[u8]>,
    visit: &mut Visit<'_>,
) -> Result<(), StorageError> {
    let mut visit = |key: &[u8], value: &[u8]| visit(&key[1..], value);
    match end {
        Some(end) => work.scan_between(&key(CHANGES, first), &key(CHANGES, end), &mut visit),
        None => work.scan_from(&key(CHANGES, partition), &key(CHANGES, first), &mut visit),
    }
}

/// Removes the entries with a prefix from `first` on, until `bytes_left` has run out. Returns the
/// key at which to go on, if any remain.
pub(super) fn remove_from(
    space: &mut Space<'_>,
    prefix: &[u8],
    first: &[u8],
    bytes_left: &mut usize,
) -> Result<Option<Vec<u8>>, StorageError> {
    take_from(space, prefix, first, bytes_left, &mut |_, _| {})
}

/// Like [`remove_from`]. Passes each removed entry to `take`.
fn take_from(
    space: &mut Space<'_>,
    prefix: &[u8],
    first: &[u8],
    bytes_left: &mut usize,
    take: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<Option<Vec<u8>>, StorageError> {
    let mut removed: Vec<(Vec<u8>, usize)> = Vec::new();
    let mut next = None;
    space.scan_from(prefix, first, &mut |key, value| {
        if *bytes_left == 0 {
            next = Some(removed.last().map_or(first, |(last, _)| separator(last, key)).to_vec());
            return ControlFlow::Break(());
        }
        *bytes_left = bytes_left.saturating_sub(ENTRY_OVERHEAD + key.len());
        take(key, value);
        removed.push((key.to_vec(), value.len()));
        ControlFlow::Continue(())
    })?;
    for (key, bytes) in removed {
        space.set(&key, Some(bytes), None);
    }
    Ok(next)
}

fn key(kind: u8, rest: &[u8]) -> Vec<u8> {
    [&[kind], rest].concat()
}

fn block_key(version: usize, number: u64) -> Vec<u8> {
    key(BLOCKS + version as u8, &number.to_be_bytes())
}
