//! Session windows, whose bounds depend on the events.
//!
//! An event joins a session that is less than the gap away. If it is that close to two sessions,
//! the later one is merged into the earlier. A session whose start moves back gets a new key.
//! Events are processed one at a time, so batch boundaries do not matter.
//!
//! Resident sessions are indexed by key, so those of a group are adjacent, newest first. A group's
//! stored sessions are loaded from the newest back to the one that precedes the event; `known`
//! records how far back that is.

use std::collections::{BTreeMap, HashSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::array::BooleanArray;

use super::erased_groups::ErasedGroups;
use super::error::FoldError;
use super::evaluate::EvaluatedBatch;
use super::resident::{Copied, SlotStatus};
use super::state::ViewState;
use super::stored::{KeyRange, StoredGroups};
use super::tombstones::tombstone;
use crate::aggregate::StateError;
use crate::group::Encoded;

/// The maximum number of removed session keys in memory. Older ones are read from tombstones.
const GONE_MAX: usize = 1 << 16;
/// The maximum number of entries in `known`.
const KNOWN_MAX: usize = 1 << 18;
/// The approximate memory overhead of an index entry, excluding the key bytes.
const INDEX_BYTES: usize = 64;

/// The session bookkeeping of a view.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    /// Stored keys that have been removed, with their contribution to the digest.
    pub removed: Vec<(Vec<u8>, u128)>,
    /// The ranges of the spilled values of removed sessions.
    pub unspilled: Vec<KeyRange>,
    /// The removed and dropped keys of the in-flight checkpoint, sorted.
    pub leaving: Vec<Vec<u8>>,
    /// Removed keys in order, each with the offset after the event that removed it.
    gone: Vec<(u64, Vec<u8>)>,
    /// `gone` is complete from this offset on.
    gone_from: u64,
    /// The [tombstones](super::tombstones) since the last checkpoint.
    pub tombstones: Vec<Vec<u8>>,
    /// The offset of that checkpoint.
    pub checkpointed: u64,
    /// The resident sessions by key. Rebuilt after slots change.
    pub index: Option<BTreeMap<Vec<u8>, u32>>,
    /// For each group, the start time from which all its sessions are resident.
    known: BTreeMap<Vec<u8>, i64>,
    /// True if the sessions have had the events before, so that none may begin or grow.
    pub are_fixed: bool,
    /// The groups that are exempt from `are_fixed`, because their sessions were erased.
    pub erased: Option<Arc<ErasedGroups>>,
}

impl Sessions {
    /// Creates the bookkeeping for a view that resumes at offset `next`.
    pub(super) fn new(next: u64) -> Sessions {
        Sessions { gone_from: next, checkpointed: next, ..Sessions::default() }
    }

    /// Records that slots were renumbered and groups may have been evicted.
    pub(super) fn renumbered(&mut self) {
        self.index = None;
        self.known.clear();
    }

    /// Records that a group was dropped by retention.
    pub(super) fn dropped(&mut self) {
        self.index = None;
    }

    /// Returns the keys that have been removed but may still be in storage.
    pub(super) fn removed_keys(&self) -> impl Iterator<Item = &[u8]> {
        let removed = self.removed.iter().map(|(key, _)| key.as_slice());
        removed.chain(self.leaving.iter().map(Vec::as_slice))
    }

    pub(super) fn is_removed(&self, key: &[u8]) -> bool {
        self.removed.iter().any(|(removed, _)| removed == key)
            || self.leaving.binary_search_by(|leaving| leaving.as_slice().cmp(key)).is_ok()
    }

    /// Returns the keys removed by events in `[since, next)`, and the offset from which removals
    /// are known.
    pub(super) fn removed_between(&self, since: u64, next: u64) -> (Vec<Vec<u8>>, u64) {
        let gone = self.gone.iter().filter(|(at, _)| since < *at && *at <= next);
        (gone.map(|(_, key)| key.clone()).collect(), self.gone_from)
    }

    pub(super) fn bytes(&self) -> usize {
        let index = self.index.as_ref().map_or(0, BTreeMap::len);
        (index + self.known.len() + self.tombstones.len()) * INDEX_BYTES
    }

    fn forget(&mut self) {
        if GONE_MAX < self.gone.len() {
            let forgotten = self.gone.len() / 2;
            self.gone_from = self.gone[forgotten - 1].0;
            self.gone.drain(..forgotten);
        }
        if KNOWN_MAX < self.known.len() {
            self.known.clear();
        }
    }
}

/// The undo log for an update that exceeds a size limit.
struct Undo {
    /// False if no aggregate has a size limit. No copies are then made.
    is_needed: bool,
    touched: HashSet<u32>,
    copies: Vec<Copied>,
    groups: u64,
    removed: usize,
    unspilled: usize,
    gone: usize,
    tombstones: usize,
}

/// An event that is being assigned to a session.
struct Arrival<'a> {
    prefix: &'a [u8],
    time: i64,
    offset: u64,
    /// The retention cutoff. Sessions that end at or before it count as dropped.
    cutoff: Option<i64>,
}

/// The sessions within the gap of an event.
struct Neighbors {
    /// The session that starts at or before the event.
    before: Option<u32>,
    /// The session that starts after the event.
    after: Option<u32>,
}

impl ViewState {
    /// Folds rows into sessions. If a state would exceed its size limit, returns that error and
    /// changes nothing.
    pub(super) fn apply_sessions(
        &mut self,

        batch: &EvaluatedBatch,
        stored: &dyn StoredGroups,
    ) -> Result<Option<StateError>, FoldError> {
        self.sessions.forget();
        let mut undo = Undo {
            is_needed: self.resident.states.iter().any(|states| states.is_bounded()),
            touched: HashSet::new(),
            copies: Vec::new(),
            groups: self.row.groups,
            removed: self.sessions.removed.len(),
            unspilled: self.sessions.unspilled.len(),
            gone: self.sessions.gone.len(),
            tombstones: self.sessions.tombstones.len(),
        };
        let failed = self.join_all(batch, stored, &mut undo)?;
        if let Some(error) = &failed {
            if !undo.is_needed {
                return Err(error.clone().into());
            }
            let touched: Vec<u32> = undo.touched.into_iter().collect();
            self.resident.replace(&touched, undo.copies)?;
            self.dirty = self.resident.dirty();
            self.row.groups = undo.groups;
            self.sessions.removed.truncate(undo.removed);
            self.sessions.unspilled.truncate(undo.unspilled);
            self.sessions.gone.truncate(undo.gone);
            self.sessions.tombstones.truncate(undo.tombstones);
            self.sessions.index = None;
        }
        Ok(failed)
    }

    /// Leaves out the rows that lie in no session, because retention has dropped theirs.
    pub(super) fn within_sessions(
        &mut self,
        batch: EvaluatedBatch,
        stored: &dyn StoredGroups,
    ) -> Result<EvaluatedBatch, FoldError> {
        let Some(window) = &self.layout.window else { return Ok(batch) };
        let times = window.micros(&batch.groups[self.layout.window_position()])?;
        let Encoded::Bytes { bytes, ends } = self.layout.codec.encode(&batch.groups, batch.rows)?
        else {
            unreachable!("the key of a session is not a number")
        };
        let mut is_within = vec![true; batch.rows];
        let mut key_start = 0;
        for (row, &end) in ends.iter().enumerate() {
            let key = &bytes[std::mem::replace(&mut key_start, end)..end];
            let Some(time) = times[row] else { continue };
            if let Some(erased) = &self.sessions.erased
                && erased.has_key(key)?
            {
                continue;
            }
            let (prefix, _) = self.layout.session_in(key)?;
            let offset = self.row.next.0 + batch.place(row) as u64;
            let arrival = Arrival { prefix, time, offset, cutoff: None };
            self.load_nearby(&arrival, stored)?;
            let session = self.near(&arrival)?.before;
            is_within[row] = session.is_some_and(|slot| time <= self.resident.last(slot));
        }
        Ok(batch.keep(&BooleanArray::from(is_within)))
    }

    fn join_all(
        &mut self,

        batch: &EvaluatedBatch,
        stored: &dyn StoredGroups,
        undo: &mut Undo,
    ) -> Result<Option<StateError>, FoldError> {
        let Some(window) = self.layout.window.clone() else { return Ok(None) };
        let times = window.micros(&batch.groups[self.layout.window_position()])?;
        let Encoded::Bytes { bytes, ends } = self.layout.codec.encode(&batch.groups, batch.rows)?
        else {
            unreachable!("the key of a session is not a number")
        };
        let before = batch.marks.before_each(self.row.newest, batch.rows);
        let mut slots = Vec::with_capacity(batch.rows);
        let (mut updated, mut key_start) = (0, 0);
        for (row, &end) in ends.iter().enumerate() {
            let key = &bytes[std::mem::replace(&mut key_start, end)..end];
            let offset = self.row.next.0 + batch.place(row) as u64;
            let Some(time) = times[row] else {
                let slot = self.slot_of(key, stored, undo)?;
                self.touch(slot, offset);
                slots.push(slot);
                continue;
            };
            let (prefix, _) = self.layout.session_in(key)?;
            let cutoff = window.cutoff(before[row]);
            let arrival = Arrival { prefix, time, offset, cutoff };
            self.load_nearby(&arrival, stored)?;
            let near = self.near(&arrival)?;
            if let Neighbors { before: Some(first), after: Some(second) } = near {
                // Apply the pending rows first, so that the merge sees the states just before this
                // event.
                if let Some(error) = self.update_rows(&slots, batch, updated)? {
                    return Ok(Some(error));
                }
                updated = slots.len();
                if let Some(error) = self.merge_sessions(first, second, offset, stored, undo)? {
                    return Ok(Some(error));
                }
            }
            slots.push(self.join(&arrival, &near, key, stored, undo)?);
        }
        self.update_rows(&slots, batch, updated)
    }

    /// Updates the states with the rows from `start` on that have been assigned a slot.
    fn update_rows(
        &mut self,
        slots: &[u32],
        batch: &EvaluatedBatch,
        start: usize,
    ) -> Result<Option<StateError>, FoldError> {
        let rows = slots.len() - start;
        if rows == 0 {
            return Ok(None);
        }
        for (number, states) in self.resident.states.iter_mut().enumerate() {
            let arguments = batch.arguments(number, start, rows);
            let filter = batch.filter(number, start, rows);
            if let Err(error) = states.update(&slots[start..], &arguments, filter.as_ref()) {
                return Ok(Some(error));
            }
        }
        Ok(None)
    }

    /// Returns the slot for `key`, the key of a group whose events have no time.
    fn slot_of(
        &mut self,
        key: &[u8],
        stored: &dyn StoredGroups,
        undo: &mut Undo,
    ) -> Result<u32, FoldError> {
        if let Some(slot) = self.resident.table.find(key) {
            self.keep_copy(slot, undo);
            return Ok(slot);
        }
        let slot = self.resident.table.intern_key(key);
        self.resident.grow(self.clock);
        self.index_mut().insert(key.to_vec(), slot);
        // A session without a start never expires.
        self.set_last(slot, i64::MAX);
        let found = if self.non_resident == 0 { None } else { stored.get(&[key])?.pop().flatten() };
        if let Some(value) = found {
            self.resident.load(slot, key, &value)?;
            self.non_resident -= 1;
            self.keep_copy(slot, undo);
        }
        undo.touched.insert(slot);
        Ok(slot)
    }

    fn keep_copy(&self, slot: u32, undo: &mut Undo) {
        if undo.is_needed && undo.touched.insert(slot) {
            undo.copies.extend(self.resident.copy(&[slot]));
        }
    }

    fn index_mut(&mut self) -> &mut BTreeMap<Vec<u8>, u32> {
        let resident = &self.resident;
        self.sessions.index.get_or_insert_with(|| resident.by_key())
    }

    /// Loads the stored sessions that may be within the gap of an event.
    fn load_nearby(
        &mut self,
        arrival: &Arrival<'_>,
        stored: &dyn StoredGroups,
    ) -> Result<(), FoldError> {
        if self.non_resident == 0 {
            return Ok(());
        }
        #[cfg(test)]
        if self.fault == Some(super::tests::Fault::ForgetStored) {
            return Ok(());
        }
        let known = self.sessions.known.get(arrival.prefix).copied();
        if known == Some(i64::MIN) || known.is_some_and(|known| self.has_from(arrival, known)) {
            return Ok(());
        }
        let mut range = KeyRange::prefix(arrival.prefix);
        if let Some(known) = known {
            range.start = session_key(arrival.prefix, known - 1);
        }
        let mut found: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let mut down_to = Ok(i64::MIN);
        stored.scan(&range, &mut |key, value| {
            match self.layout.session_in(key) {
                Ok((_, Some(start))) => {
                    found.push((key.to_vec(), value.to_vec()));
                    if start <= arrival.time {
                        down_to = Ok(start);
                        return ControlFlow::Break(());
                    }
                    ControlFlow::Continue(())
                }
                // The session without a start sorts last.
                Ok((_, None)) => ControlFlow::Break(()),
                Err(error) => {
                    down_to = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        for (key, value) in found {
            if self.resident.table.find(&key).is_some() || self.sessions.is_removed(&key) {
                continue;
            }
            let slot = self.resident.table.intern_key(&key);
            self.resident.grow(self.clock);
            self.resident.load(slot, &key, &value)?;
            self.non_resident -= 1;
            self.index_mut().insert(key, slot);
        }
        self.sessions.known.insert(arrival.prefix.to_vec(), down_to?);
        Ok(())
    }

    /// Returns true if a resident session starts in `[known, arrival.time]`.
    fn has_from(&mut self, arrival: &Arrival<'_>, known: i64) -> bool {
        if arrival.time < known {
            return false;
        }
        let first = session_key(arrival.prefix, arrival.time);
        let last = session_key(arrival.prefix, known);
        self.index_mut().range(first..=last).next().is_some()
    }

    fn near(&mut self, arrival: &Arrival<'_>) -> Result<Neighbors, FoldError> {
        let mut near = Neighbors { before: None, after: None };
        let Some(gap) = self.layout.session_gap() else { return Ok(near) };
        let last_start = arrival.time.saturating_add(gap - 1);
        let range = session_key(arrival.prefix, last_start)..;
        self.index_mut();
        let Some(index) = &self.sessions.index else { return Ok(near) };
        for (key, &slot) in index.range(range) {
            let (prefix, start) = self.layout.session_in(key)?;
            let (true, Some(start)) = (prefix == arrival.prefix, start) else { break };
            let last = self.resident.last(slot);
            let is_gone = self.layout.is_dropped(key, last, arrival.cutoff);
            if start <= arrival.time {
                near.before = (!is_gone && arrival.time.saturating_sub(last) < gap).then_some(slot);
                break;
            }
            near.after = (!is_gone).then_some(slot);
        }
        Ok(near)
    }

    fn set_last(&mut self, slot: u32, last: i64) {
        if let Some(lasts) = &mut self.resident.lasts {
            lasts[slot as usize] = last;
        }
    }

    /// Records that the event at `offset` has taken a key from the session in a slot.
    fn record_removal(&mut self, slot: u32, key: Vec<u8>, offset: u64) {
        let hash = std::mem::take(&mut self.resident.hashes[slot as usize]);
        if hash != 0 {
            self.sessions.removed.push((key.clone(), hash));
        }
        let end = self.resident.last(slot).saturating_add(self.layout.session_gap().unwrap_or(0));
        self.sessions.tombstones.push(tombstone(end, offset + 1, &key));
        self.sessions.gone.push((offset + 1, key));
    }

    /// Merges the second session into the slot of the first.
    fn merge_sessions(
        &mut self,
        first: u32,
        second: u32,
        offset: u64,
        stored: &dyn StoredGroups,
        undo: &mut Undo,
    ) -> Result<Option<StateError>, FoldError> {
        for slot in [first, second] {
            self.keep_copy(slot, undo);
        }
        let mut key = Vec::new();
        self.resident.table.key(second, &mut key);
        self.unspill(second, &key, stored)?;
        let mut bytes = Vec::new();
        for states in &mut self.resident.states {
            bytes.clear();
            states.encode(second, &mut bytes);
            if let Err(error) = states.merge(first, &mut bytes.as_slice()) {
                return Ok(Some(error));
            }
        }
        self.set_last(first, self.resident.last(first).max(self.resident.last(second)));

        self.index_mut().remove(&key);
        self.resident.table.remove(second);
        self.resident.slots[second as usize].status = SlotStatus::Gone;
        self.record_removal(second, key, offset);
        self.row.groups -= 1;
        Ok(None)
    }

    /// Extends or creates the session of an event and returns its slot.
    fn join(
        &mut self,
        arrival: &Arrival<'_>,
        near: &Neighbors,
        key: &[u8],
        stored: &dyn StoredGroups,
        undo: &mut Undo,
    ) -> Result<u32, FoldError> {
        let slot = match (near.before, near.after) {
            (Some(slot), _) => {
                self.keep_copy(slot, undo);
                self.set_last(slot, self.resident.last(slot).max(arrival.time));
                slot
            }
            (None, Some(slot)) => {
                self.keep_copy(slot, undo);
                let mut old = Vec::new();
                self.resident.table.key(slot, &mut old);
                self.unspill(slot, &old, stored)?;
                self.index_mut().remove(&old);
                self.resident.table.rename(slot, key);
                self.record_removal(slot, old, arrival.offset);
                self.index_mut().insert(key.to_vec(), slot);
                slot
            }
            (None, None) => {
                let slot = self.resident.table.intern_key(key);
                self.resident.grow(self.clock);
                undo.touched.insert(slot);
                self.set_last(slot, arrival.time);
                self.index_mut().insert(key.to_vec(), slot);
                slot
            }
        };
        self.touch(slot, arrival.offset);
        Ok(slot)
    }
}

/// Encodes the key of a group's session with the given start.
fn session_key(prefix: &[u8], start: i64) -> Vec<u8> {
    let mut key = Vec::with_capacity(prefix.len() + 9);
    key.extend_from_slice(prefix);
    key.push(!1);
    key.extend_from_slice(&(!(start ^ i64::MIN)).to_be_bytes());
    key
}
