//! Reads a view as it will be after events that it has not folded yet.
//!
//! The events are folded into a scratch state, which loads the groups that they touch from the real
//! one. The read takes those from the scratch state and all others from the real one.

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use arrow::array::RecordBatch;

use super::error::{FoldError, StoredError};
use super::merge::Merge;
use super::read::{Keys, Source};
use super::spill::scan_values;
use super::state::{Limits, Progress, ViewState};
use super::stored::{KeyRange, StoredGroups, Visit};

/// The groups that a scratch state has replaced, removed or dropped.
pub(super) struct Superseded<'a> {
    scratch: &'a ViewState,
    removed: HashSet<&'a [u8]>,
    cutoff: Option<i64>,
}

impl Superseded<'_> {
    /// `last` is the time of a session's last event.
    pub(super) fn contains(&self, key: &[u8], last: i64) -> bool {
        self.scratch.resident.table.find(key).is_some()
            || self.removed.contains(key)
            || self.scratch.layout.is_dropped(key, last, self.cutoff)
    }
}

/// The current groups of a state, in memory or in storage, presented as if all were stored.
struct Current<'a> {
    state: &'a ViewState,
    stored: &'a dyn StoredGroups,
    /// The resident groups by key, unless the state has such an index.
    index: OnceCell<BTreeMap<Vec<u8>, u32>>,
}

impl ViewState {
    /// Like [`ViewState::read`] after folding `events`, the next runs and their offsets, but leaves
    /// the state unchanged. Returns the offsets, watermark and counts after the events.
    ///
    /// # Errors
    /// Fails as the fold or the read would.
    pub fn read_ahead(
        &self,
        events: &[(Offset, RecordBatch)],
        keys: &Keys,
        stored: &dyn StoredGroups,
        into: &mut Merge,
    ) -> Result<Progress, FoldError> {
        self.check()?;
        if events.is_empty() {
            return self.read(keys, stored, into).map(|()| self.progress());
        }
        let current = Current { state: self, stored, index: OnceCell::new() };
        let limits = Limits { resident_bytes_max: usize::MAX };
        let mut scratch = ViewState::at(Arc::clone(&self.layout), self.row.clone(), limits)?;
        scratch.omit(self.deleted.clone());
        for (first, rows) in events {
            scratch.skip_to(*first);
            scratch.fold(scratch.row.next, rows, &current)?;
        }
        // The groups that it did not load are read directly, which saves encoding them.
        scratch.non_resident = 0;
        scratch.read(keys, &current, into)?;
        let removed = scratch.sessions.removed_keys().collect();
        let superseded = Superseded { scratch: &scratch, removed, cutoff: scratch.cutoff() };
        self.read_from(keys, Source { stored, superseded: Some(&superseded) }, into)?;
        let Progress { next, watermark, newest, counts, groups, .. } = scratch.progress();
        Ok(Progress { next, watermark, newest, counts, groups, ..self.progress() })
    }
}

impl Current<'_> {
    /// Returns the encoding of a resident group, or `None` if it has no events.
    fn value(&self, slot: u32) -> Option<Vec<u8>> {
        let resident = &self.state.resident;
        (resident.slots[slot as usize].changed_at != 0).then(|| {
            let mut value = Vec::new();
            resident.value(slot, &mut value);
            value
        })
    }

    fn visit(&self, (key, &slot): (&Vec<u8>, &u32), visit: &mut Visit<'_>) -> ControlFlow<()> {
        self.value(slot).map_or(ControlFlow::Continue(()), |value| visit(key, &value))
    }

    /// Returns true if the stored group with this key, if any, is up to date.
    fn is_only_stored(&self, key: &[u8]) -> bool {
        self.state.resident.table.find(key).is_none() && !self.state.sessions.is_removed(key)
    }
}

impl StoredGroups for Current<'_> {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError> {
        let table = &self.state.resident.table;
        let mut values: Vec<_> = keys.iter().map(|key| self.value(table.find(key)?)).collect();
        if self.state.non_resident != 0 {
            let missing =
                keys.iter().copied().enumerate().filter(|(_, key)| self.is_only_stored(key));
            let (places, missing): (Vec<usize>, Vec<&[u8]>) = missing.unzip();
            for (place, value) in places.into_iter().zip(self.stored.get(&missing)?) {
                values[place] = value;
            }
        }
        Ok(values)
    }

    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        let index = self.state.sessions.index.as_ref();
        let index =
            index.unwrap_or_else(|| self.index.get_or_init(|| self.state.resident.by_key()));
        let resident = index.range(range.start.clone()..);
        let mut resident = resident.take_while(|(key, _)| range.contains(key)).peekable();
        let mut flow = ControlFlow::Continue(());
        if self.state.non_resident != 0 {
            let mut up_to = |key: &[u8], value: &[u8]| {
                while let Some(group) = resident.next_if(|(first, _)| first.as_slice() <= key) {
                    self.visit(group, visit)?;
                }
                if self.is_only_stored(key) { visit(key, value) } else { ControlFlow::Continue(()) }
            };
            self.stored.scan(range, &mut |key, value| {
                flow = up_to(key, value);
                flow
            })?;
        }
        while flow.is_continue()
            && let Some(group) = resident.next()
        {
            flow = self.visit(group, visit);
        }
        Ok(())
    }

    fn scan_values(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        scan_values(&self.state.leaving_values, self.stored, range, visit)
    }
}
