//! Reads a large, sorted batch of keys.
//!
//! A lookup searches the memtables and the filter of every file that overlaps its key. Where few
//! stored groups lie between the keys, as at the end of a growing range, one iterator passes over
//! them at a fraction of that cost. Elsewhere the keys are looked up.

use super::{GROUP, ViewStates, checked_state, key_range};
use crate::databases::Rows;
use crate::error::StoreError;
use crate::keys::{self, view_group};
use crate::view_partition::ViewPartitionId;

/// The fewest lookups between two seeks, which keeps the share of futile seeks small.
const LOOKUPS_MIN: usize = 128;

/// The number of steps of an iterator that cost about as much as one lookup.
const STEPS_PER_LOOKUP: usize = 4;

/// The steps that an iterator may take in advance of the lookups that it has saved, at first and at
/// most.
const CREDIT: (usize, usize) = (32, 512);

impl ViewStates {
    /// Like [`ViewStates::get`], but faster for many ascending keys that lie close together. The
    /// view partition must not be written meanwhile.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] with the first key whose value is corrupt.
    pub fn get_sorted(
        &self,
        id: ViewPartitionId,
        groups: &[&[u8]],
    ) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        self.get_over(id, groups, |groups| self.get_sorted_stored(id, groups))
    }

    fn get_sorted_stored(
        &self,
        id: ViewPartitionId,
        groups: &[&[u8]],
    ) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        if groups.len() < 2 * LOOKUPS_MIN || !groups.is_sorted() {
            return self.get_stored(id, groups);
        }
        let end = [groups[groups.len() - 1], &[0]].concat();
        let (first, after) = key_range(view_group::TAG, id, groups[0], Some(&end));
        let mut rows = self.shared.databases.live_state_rows(&first, &after, self.read_options());
        let (mut values, mut lookups) = (Vec::with_capacity(groups.len()), LOOKUPS_MIN);
        while values.len() < groups.len() {
            let before = values.len();
            pass_over(id, &mut rows, &groups[before..], &mut values)?;
            lookups = if lookups < values.len() - before { LOOKUPS_MIN } else { 2 * lookups };
            let rest = &groups[values.len()..];
            values.extend(self.get_stored(id, &rest[..lookups.min(rest.len())])?);
        }
        Ok(values)
    }
}

/// Appends the values of as many leading `groups` as the iterator finds cheaply. A failure of the
/// iterator only ends the pass: the lookups that follow report those that affect their keys.
fn pass_over(
    id: ViewPartitionId,
    rows: &mut Rows<'_>,
    groups: &[&[u8]],
    values: &mut Vec<Option<Vec<u8>>>,
) -> Result<(), StoreError> {
    if rows.skip_to(&view_group::key(id, groups[0])).is_err() {
        return Ok(());
    }
    let mut credit = CREDIT.0;
    for group in groups {
        while rows.current().is_some_and(|(key, _)| key[keys::VIEW_KEY_BYTES..] < **group) {
            if credit == 0 || rows.next().is_err() {
                return Ok(());
            }
            credit -= 1;
        }
        let found = rows.current().filter(|(key, _)| key[keys::VIEW_KEY_BYTES..] == **group);
        let state = found.map(|(key, value)| checked_state(id, GROUP, key, value)).transpose()?;
        values.push(state.map(<[u8]>::to_vec));
        credit = (credit + STEPS_PER_LOOKUP).min(CREDIT.1);
    }
    Ok(())
}
