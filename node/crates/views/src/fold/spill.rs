//! Stores the distinct and the collected values of large groups apart from the groups.
//!
//! A group is spilled once one of its sets is large at a checkpoint. From then on, each checkpoint
//! moves the values of all its sets into rows of their own, without reading those that exist. An
//! event thus costs the same however many values its group has, and a read takes the union of
//! memory and storage. Sets only grow, so whether a group is spilled depends on its events alone.
//!
//! A row is the group's key, the index of the aggregate as a big-endian `u16`, and the value. No
//! key is a prefix of another. The rows are not part of the digest.

use std::ops::ControlFlow;

use super::error::{FoldError, StoredError};
use super::merge::Merge;
use super::resident::Resident;
use super::state::ViewState;
use super::stored::{KeyRange, StoredGroups, Visit};
use crate::aggregate::States;

impl Resident {
    /// Moves a group's distinct values to `values` if it is spilled or has a large set.
    pub(super) fn spill(&mut self, slot: u32, key: &[u8], values: &mut Vec<Vec<u8>>) {
        let spilled = &mut self.slots[slot as usize].spilled;
        *spilled = *spilled || self.states.iter().any(|states| states.is_large(slot));
        if !*spilled {
            return;
        }
        for (aggregate, states) in self.states.iter_mut().enumerate() {
            let prefix = set_prefix(key, aggregate);
            states.drain(slot, &mut |value| values.push([&prefix, value].concat()));
        }
    }
}

impl ViewState {
    /// Adds the spilled values of a group to `into`, for the aggregates that it selects.
    pub(super) fn read_spilled(
        &self,
        key: &[u8],
        stored: &dyn StoredGroups,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        into.make_room()?;
        let slot = into.groups.slot(key);
        for aggregate in self.layout.value_sets() {
            if into.groups.kept[aggregate] {
                let states = into.groups.states[aggregate].as_mut();
                insert_all(
                    &self.leaving_values,
                    stored,
                    &set_prefix(key, aggregate),
                    states,
                    slot,
                )?;
            }
        }
        Ok(())
    }

    /// Loads the spilled values of a session that is about to lose its key.
    pub(super) fn unspill(
        &mut self,
        slot: u32,
        key: &[u8],
        stored: &dyn StoredGroups,
    ) -> Result<(), FoldError> {
        if !std::mem::take(&mut self.resident.slots[slot as usize].spilled) {
            return Ok(());
        }
        for aggregate in self.layout.value_sets() {
            let states = self.resident.states[aggregate].as_mut();
            insert_all(&self.leaving_values, stored, &set_prefix(key, aggregate), states, slot)?;
        }
        self.sessions.unspilled.push(KeyRange::prefix(key));
        Ok(())
    }
}

/// Visits the values in a range that are `leaving` with the in-flight checkpoint, then the stored
/// ones. A value that is both is visited once.
pub(super) fn scan_values(
    leaving: &[Vec<u8>],
    stored: &dyn StoredGroups,
    range: &KeyRange,
    visit: &mut Visit<'_>,
) -> Result<(), StoredError> {
    let first = leaving.partition_point(|row| *row < range.start);
    for row in leaving[first..].iter().take_while(|row| range.contains(row)) {
        if visit(row, &[]).is_break() {
            return Ok(());
        }
    }
    stored.scan_values(range, &mut |row, value| {
        let is_leaving = leaving.binary_search_by(|it| it.as_slice().cmp(row)).is_ok();
        if is_leaving { ControlFlow::Continue(()) } else { visit(row, value) }
    })
}

/// Inserts the values of the set with this prefix into a slot.
fn insert_all(
    leaving: &[Vec<u8>],
    stored: &dyn StoredGroups,
    prefix: &[u8],
    states: &mut dyn States,
    slot: u32,
) -> Result<(), FoldError> {
    let mut inserted = Ok(());
    scan_values(leaving, stored, &KeyRange::prefix(prefix), &mut |row, _| {
        inserted = states.insert(slot, &row[prefix.len()..]);
        let goes_on = inserted.is_ok() && !states.is_full(slot);
        if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    inserted.map_err(|error| FoldError::Damaged { reason: error.to_string() })
}

fn set_prefix(key: &[u8], aggregate: usize) -> Vec<u8> {
    let aggregate = u16::try_from(aggregate).expect("the layout limits the aggregates");
    [key, &aggregate.to_be_bytes()].concat()
}
