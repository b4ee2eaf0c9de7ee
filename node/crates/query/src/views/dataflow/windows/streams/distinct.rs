//! Counts how often each value occurs in a frame, in bounded memory.
//!
//! While the values of the frame fit, all are counted. After that, the counts are a cache of the
//! values that are about to enter or leave. A miss fills it anew in one pass over the frame.

use std::borrow::Cow;
use std::collections::HashMap;

use alluvium_base::crypto::sha256;
use alluvium_views::dataflow::{PartitionRows, StreamError};
use arrow::array::BooleanArray;
use arrow::row::Rows;

use super::frame_rows::{Cursor, Movement};

/// The memory of a distinct value, besides its bytes.
pub(super) const ENTRY_BYTES: usize = 64;

/// A longer value is known by its hash, so that a few large ones cannot fill the cache.
const KEY_BYTES_MAX: usize = 128;

#[derive(Default)]
pub(super) struct Occurrences {
    counts: HashMap<Box<[u8]>, u64>,
    bytes: usize,
    /// True if the frame can have values that have no count.
    is_partial: bool,
}

impl Occurrences {
    /// Counts the values that one of the `ends` is about to pass. Returns for each whether it is
    /// the first of its kind to enter, or the last to leave.
    pub fn count(
        &mut self,
        rows: &mut PartitionRows<'_>,
        ends: &[Cursor; 2],
        movement: Movement,
        values: &Rows,
    ) -> Result<BooleanArray, StreamError> {
        self.is_partial |= rows.cache_bytes() < self.bytes;
        if self.is_partial
            && values.iter().any(|value| !self.counts.contains_key(&*key_of(value.data())))
        {
            self.refill(rows, ends, values)?;
        }
        let changes = values.iter().map(|value| {
            let count = self.count_of(value.data());
            let before = *count;
            *count = match movement {
                Movement::Entering => before + 1,
                Movement::Leaving => before - 1,
            };
            let has_left = *count == 0;
            if has_left && !self.is_partial {
                let key = key_of(value.data());
                self.counts.remove(&*key);
                self.bytes -= ENTRY_BYTES + key.len();
            }
            before == 0 || has_left
        });
        let changes = Vec::from_iter(changes);
        rows.note_state(self.bytes);
        Ok(changes.into())
    }

    fn count_of(&mut self, value: &[u8]) -> &mut u64 {
        self.counts.entry(key_of(value).into()).or_insert_with_key(|key| {
            self.bytes += ENTRY_BYTES + key.len();
            0
        })
    }

    fn refill(
        &mut self,
        rows: &mut PartitionRows<'_>,
        ends: &[Cursor; 2],
        needed: &Rows,
    ) -> Result<(), StreamError> {
        self.counts.clear();
        self.bytes = 0;
        needed.iter().for_each(|value| _ = self.count_of(value.data()));

        // The ends that have moved share the memory for the values ahead of them.
        let moving = Vec::from_iter(ends.iter().filter(|end| end.position != 0).cloned());
        let share = rows.cache_bytes() / moving.len().max(1);
        for (shares, mut ahead) in (1..).zip(moving) {
            while self.bytes < shares * share {
                match ahead.read(rows, u64::MAX) {
                    Ok(Some(values)) => values.iter().for_each(|it| _ = self.count_of(it.data())),
                    // An argument fails the function only once its row is reached.
                    Ok(None) | Err(StreamError::Function(_)) => break,
                    Err(error) => return Err(error),
                }
            }
        }

        // Count those values in the frame.
        let [entering, mut frame] = ends.clone();
        while let Some(values) = frame.read(rows, entering.position)? {
            for value in &values {
                if let Some(count) = self.counts.get_mut(&*key_of(value.data())) {
                    *count += 1;
                }
            }
        }
        Ok(())
    }
}

fn key_of(value: &[u8]) -> Cow<'_, [u8]> {
    if value.len() <= KEY_BYTES_MAX { value.into() } else { sha256(value).to_vec().into() }
}
