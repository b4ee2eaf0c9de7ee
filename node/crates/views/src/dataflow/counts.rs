//! Counts over the rows of an index, which give a row's position in logarithmic time.
//!
//! The counts form a skip list. Level 0 holds the rows. About one in 32 entries of a level is a
//! *boundary*, and has an entry in the next level with the number of rows after the previous
//! boundary up to itself. A last entry counts the rest. A hash of the row decides whether it is a
//! boundary, so the counts depend on the rows alone and not on their history.
//!
//! ```text
//! key: level u8 | 0 | row      or, for the rest of a level:  level u8 | 1
//! ```

use std::ops::ControlFlow::{Break, Continue};

use super::context::StepError;
use super::state::{Copies, Space, StorageError};
use crate::fold::group_hash;

/// The number of levels above the rows. The highest has one entry for about a million rows.
const LEVELS: u8 = 4;
const BITS_PER_LEVEL: u32 = 5;

/// The part of a key between its level and its row.
const ROW: u8 = 0;
const REST: u8 = 1;

/// The prefix of the rows within the space of an index.
pub(super) const ROWS_PREFIX: [u8; 2] = [0, ROW];

/// The change in the copies of one row.
struct Change<'a> {
    row: &'a [u8],
    weight: i64,
    /// The highest level in which the row gains its entry, or 0.
    height: u32,
    /// True if the row has lost its last copy.
    is_gone: bool,
}

/// The entries of one level that a change touches: boundaries that go, and the first that stays.
#[derive(Default)]
struct Block {
    /// The sum of the counts of these entries, before the changes.
    rows: i64,
    gone: Vec<Vec<u8>>,
    /// The key of the entry that ends the block, unless that is a rest of zero rows.
    end: Option<Vec<u8>>,
}

fn key(level: u8, row: &[u8]) -> Vec<u8> {
    [&[level, ROW], row].concat()
}

/// Returns the row of an entry, or `None` for the rest.
fn row_of(key: &[u8]) -> Option<&[u8]> {
    key.get(1..)?.strip_prefix(&[ROW])
}

/// Returns the smallest key of a level after that of `row`.
fn key_after(level: u8, row: &[u8]) -> Vec<u8> {
    [&[level, ROW], row, &[0]].concat()
}

/// Adds weights to distinct rows, which must be in order.
pub(super) fn apply(space: &mut Space<'_>, rows: &[(&[u8], i64)]) -> Result<(), StepError> {
    // Update the rows in level 0. Their old counts tell which are new and which are gone.
    let entries = rows.iter().map(|&(row, weight)| (key(0, row), Copies::of(weight)));
    let before = space.add(entries.collect())?;
    let changes = rows.iter().zip(before).map(|(&(row, weight), before)| {
        // A new row reaches one more level for every five trailing zeros of its hash.
        let height =
            if before == 0 { group_hash(row, &[]).trailing_zeros() / BITS_PER_LEVEL } else { 0 };
        Change { row, weight, height, is_gone: before + weight == 0 }
    });
    let changes: Vec<Change<'_>> = changes.collect();

    // Update the levels from the bottom up, and each level one block at a time.
    for level in 1..=LEVELS {
        let mut remaining = changes.as_slice();
        while !remaining.is_empty() {
            let block = block_of(space, level, remaining)?;
            let last = block.end.as_deref().and_then(row_of);
            let count =
                remaining.partition_point(|change| last.is_none_or(|last| change.row <= last));
            update(space, level, block, &remaining[..count])?;
            remaining = &remaining[count..];
        }
    }
    Ok(())
}

/// Returns the block in which the first of `changes` lies.
fn block_of(space: &Space<'_>, level: u8, changes: &[Change<'_>]) -> Result<Block, StorageError> {
    let is_gone = |row: &[u8]| {
        changes.binary_search_by(|change| change.row.cmp(row)).is_ok_and(|at| changes[at].is_gone)
    };

    // The rows that a removed boundary counted pass to the next entry, so the block extends to the
    // first entry that stays.
    let mut block = Block::default();
    space.scan_from(&[level], &key(level, changes[0].row), &mut |key, value| {
        block.rows += Copies::decode(value).count;
        if row_of(key).is_some_and(is_gone) {
            block.gone.push(key.to_vec());
            return Continue(());
        }
        block.end = Some(key.to_vec());
        Break(())
    })?;
    Ok(block)
}

/// Applies the changes within a block. The level below must already have them.
fn update(
    space: &mut Space<'_>,
    level: u8,
    block: Block,
    changes: &[Change<'_>],
) -> Result<(), StorageError> {
    // The new boundaries divide the rows of the block among themselves and its end.
    let total = block.rows + changes.iter().map(|change| change.weight).sum::<i64>();
    let new = changes.iter().filter(|change| u32::from(level) <= change.height);
    let new: Vec<&[u8]> = new.map(|change| change.row).collect();
    // One count for each new boundary, and one for the end. The first is what the others leave,
    // because its rows begin at an unknown key.
    let mut counts = vec![0; new.len() + 1];
    if let Some(first) = new.first() {
        let last = block.end.as_deref().and_then(row_of);
        space.scan_from(&[level - 1], &key_after(level - 1, first), &mut |key, value| {
            let row = row_of(key);
            let index =
                row.map_or(new.len(), |row| new.partition_point(|boundary| *boundary < row));
            counts[index] += Copies::decode(value).count;
            if row == last { Break(()) } else { Continue(()) }
        })?;
    }
    counts[0] = total - counts.iter().sum::<i64>();

    // Replace the entries of the block.
    for key in block.gone {
        space.replace(&key, Copies::default());
    }
    for (row, count) in new.iter().zip(&counts) {
        space.insert(&key(level, row), Copies::of(*count));
    }
    match block.end {
        Some(end) => space.replace(&end, Copies::of(counts[new.len()])),
        None => space.insert(&[level, REST], Copies::of(counts[new.len()])),
    }
    Ok(())
}

/// Passes entries for as long as `passes` accepts their row and the number of rows up to it.
/// Returns the number of rows passed, and the first row that was not.
fn descend(
    space: &Space<'_>,
    passes: impl Fn(&[u8], i64) -> bool,
) -> Result<(i64, Option<Vec<u8>>), StorageError> {
    let mut passed = 0;
    let mut last: Option<Vec<u8>> = None;
    let mut next = None;

    // Go as far as possible in each level, then continue after the last passed row in the level
    // below. That reads about 32 entries in each level but the highest.
    for level in (0..=LEVELS).rev() {
        let first = last.as_ref().map_or_else(|| key(level, &[]), |row| key_after(level, row));
        next = None;
        space.scan_from(&[level, ROW], &first, &mut |key, value| {
            let row = &key[ROWS_PREFIX.len()..];
            let up_to = passed + Copies::decode(value).count;
            if !passes(row, up_to) {
                next = Some(row.to_vec());
                return Break(());
            }
            passed = up_to;
            row.clone_into(last.get_or_insert_default());
            Continue(())
        })?;
    }
    Ok((passed, next))
}

/// Returns the number of rows that sort before `row`, which may be the prefix of one.
pub(super) fn position(shards: &[Space<'_>], row: &[u8]) -> Result<i64, StorageError> {
    shards.iter().map(|space| Ok(descend(space, |found, _| found < row)?.0)).sum()
}

/// Returns the row at a position, counted from zero, and how many of its copies come earlier.
pub(super) fn row_at(
    shards: &[Space<'_>],
    position: i64,
) -> Result<Option<(Vec<u8>, i64)>, StorageError> {
    if let [space] = shards {
        let (passed, row) = descend(space, |_, up_to| up_to <= position)?;
        return Ok(row.map(|row| (row, position - passed)));
    }

    // In each shard, the rows before `low` precede the wanted one, and those from `high` on follow.
    let counts = |is_counted: &dyn Fn(&[u8]) -> bool| -> Result<Vec<i64>, StorageError> {
        shards.iter().map(|space| Ok(descend(space, |row, _| is_counted(row))?.0)).collect()
    };
    let sum = |counts: &[i64]| counts.iter().sum::<i64>();
    let mut low = vec![0; shards.len()];
    let mut high = shards.iter().map(total_of).collect::<Result<Vec<_>, _>>()?;
    while (sum(&low)..sum(&high)).contains(&position) {
        // A hash has divided the rows, so the wanted one is near the same fraction of each shard.
        let widest = (0..shards.len()).max_by_key(|shard| high[*shard] - low[*shard]).unwrap_or(0);
        let scaled = i128::from(position - sum(&low)) * i128::from(high[widest] - low[widest]);
        let guess = low[widest] + (scaled / i128::from(sum(&high) - sum(&low))) as i64;
        let Some(pivot) = descend(&shards[widest], |_, up_to| up_to <= guess)?.1 else { break };

        let before = counts(&|row| *row < *pivot)?;
        if position < sum(&before) {
            high = before;
            continue;
        }
        low = counts(&|row| *row <= *pivot)?;
        if position < sum(&low) {
            return Ok(Some((pivot, position - sum(&before))));
        }
    }
    Ok(None)
}

/// Returns the number of all rows.
pub(super) fn total(shards: &[Space<'_>]) -> Result<i64, StorageError> {
    shards.iter().map(total_of).sum()
}

fn total_of(space: &Space<'_>) -> Result<i64, StorageError> {
    let mut total = 0;
    space.scan(&[LEVELS], &mut |_, value| {
        total += Copies::decode(value).count;
        Continue(())
    })?;
    Ok(total)
}
