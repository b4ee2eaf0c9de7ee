//! Frees the rows of a [`Window`] that later rows have superseded.
//!
//! The window is sorted by a time. Once that of a row is due, every later change has a later time,
//! and reads at most a margin of the rows up to there. The rows beyond that margin are removed.
//! With `lag`, if `c` is due:
//!
//! ```text
//! before: a b c | d e          after: c | d e
//! ```
//!
//! [Running totals](super::running) keep the last subtotal up to there, and the rows after it.
//!
//! A later time never needs a row that an earlier one has removed. So only the latest due time of
//! a partition counts, and the state does not show when the sweeps ran.
//!
//! ```text
//! item of the schedule: partition | time, both as in the keys of the rows
//! ```

use std::collections::HashSet;
use std::ops::ControlFlow;

use super::lifetime::free_between;
use super::neighbourhood::sort_keys;
use super::reach::Reach;
use super::schedule::Due;
use super::state::{Copies, Space, StorageError, after};
use super::window::{Functions, Window};

/// The length of an encoded time: a byte that says it is not null, and the microseconds.
const TIME_BYTES: usize = 9;

/// Trims the partitions of some entries, which are in the order of time, until `bytes_left` has run
/// out. Returns the number of leading entries that are finished.
pub(super) fn trim_all(
    window: &Window,
    due: &[Due],
    unwritten: &[Space<'_>],
    spaces: &mut [Space<'_>],
    bytes_left: &mut usize,
) -> Result<usize, StorageError> {
    // The last entry of a partition does the work of the earlier ones.
    for (index, is_latest) in latest(due).into_iter().enumerate() {
        if is_latest && !trim(window, due[index].item(), unwritten, spaces, bytes_left)? {
            return Ok(index);
        }
    }
    Ok(due.len())
}

/// Returns for each entry whether it is the last of its partition.
fn latest(due: &[Due]) -> Vec<bool> {
    let mut seen = HashSet::new();
    let mut latest = Vec::from_iter(due.iter().rev().map(|due| seen.insert(split(due.item()).0)));
    latest.reverse();
    latest
}

/// Removes what no change after the time of `item` reads from its partition. `unwritten` has the
/// same maps as `spaces`, without the writes of this step. See [`free_between`] for the rest.
fn trim(
    window: &Window,
    item: &[u8],
    unwritten: &[Space<'_>],
    spaces: &mut [Space<'_>],
    bytes_left: &mut usize,
) -> Result<bool, StorageError> {
    let (partition, _) = split(item);
    let (_, order) = window.peers.keys[window.partition.keys.len()];
    match &window.functions {
        Functions::Frames(frames) => {
            let beyond = beyond_margin(frames.reach, item, order.descending, &unwritten[0])?;
            let Some(row) = beyond else { return Ok(true) };
            if order.descending {
                free_between(&mut spaces[0], partition, &row, None, bytes_left)
            } else {
                let end = after(&row);
                free_between(&mut spaces[0], partition, partition, end.as_deref(), bytes_left)
            }
        }
        Functions::Running(_) => {
            let Some(subtotal) = last_subtotal(item, &unwritten[1])? else { return Ok(true) };
            let end = after(&subtotal);
            Ok(free_between(&mut spaces[0], partition, partition, end.as_deref(), bytes_left)?
                && free_between(
                    &mut spaces[1],
                    partition,
                    partition,
                    Some(subtotal.as_slice()),
                    bytes_left,
                )?)
        }
        Functions::Ranks(_) | Functions::Others(_) => {
            unreachable!("these functions may read every row")
        }
    }
}

/// Returns the latest row that lies beyond the margin of any change after the time of `item`.
fn beyond_margin(
    reach: Reach,
    item: &[u8],
    is_descending: bool,
    rows: &Space<'_>,
) -> Result<Option<Vec<u8>>, StorageError> {
    let (partition, time) = split(item);
    let mut margin =
        if is_descending { reach.margin_after(time) } else { reach.margin_before(time) };
    let mut found = None;
    let mut visit = |row: &[u8], value: &[u8]| {
        let copies = Copies::decode(value);
        if margin.takes(sort_keys(partition, row, copies), copies.count.unsigned_abs()) {
            return ControlFlow::Continue(());
        }
        found = Some(row.to_vec());
        ControlFlow::Break(())
    };

    // Go back in time, from the last row that has the time of the item.
    if is_descending {
        rows.scan_from(partition, item, &mut visit)?;
    } else {
        rows.scan_back(partition, &end_of(item), &mut visit)?;
    }
    Ok(found)
}

/// Returns the key of the last subtotal up to the time of `item`.
fn last_subtotal(item: &[u8], subtotals: &Space<'_>) -> Result<Option<Vec<u8>>, StorageError> {
    let mut found = None;
    subtotals.scan_back(split(item).0, &end_of(item), &mut |key, _| {
        found = Some(key.to_vec());
        ControlFlow::Break(())
    })?;
    Ok(found)
}

/// Returns the partition and the time of an item.
fn split(item: &[u8]) -> (&[u8], &[u8]) {
    item.split_at(item.len() - TIME_BYTES)
}

/// Returns the first key after all that begin with an item.
fn end_of(item: &[u8]) -> Vec<u8> {
    after(item).expect("a time begins with the byte 1")
}
