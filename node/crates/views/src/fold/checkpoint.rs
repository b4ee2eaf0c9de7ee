//! Checkpointing, dropping windows past retention, and evicting clean groups from memory.

use std::ops::ControlFlow;

use super::error::FoldError;
use super::resident::{GroupHeader, SlotStatus};
use super::state::ViewState;
use super::stored::{Checkpoint, KeyRange, StoredGroups, group_hash};
use xxhash_rust::xxh3::xxh3_128;

/// Eviction reduces memory to this fraction of the limit, so that it is not needed again at once.
const EVICT_TO: f64 = 0.75;

impl ViewState {
    /// Drops windows past retention and returns the changes since the last checkpoint, which must
    /// be stored atomically. Call [`ViewState::stored`] once they are in the database. If they
    /// cannot be stored, reopen the state.
    ///
    /// # Errors
    /// See [`FoldError`].
    pub fn checkpoint(&mut self, stored: &dyn StoredGroups) -> Result<Checkpoint, FoldError> {
        self.check()?;
        let result = if self.in_flight {
            // The previous checkpoint might never be stored, which would lose its groups.
            Err(FoldError::Broken)
        } else {
            self.build_checkpoint(stored)
        };
        self.guard(result)
    }

    /// Records that the last checkpoint is in the database.
    pub fn stored(&mut self) {
        self.in_flight = false;
        self.leaving.clear();
        self.leaving_values = Vec::new();
        self.sessions.leaving.clear();
        self.evict();
    }

    fn build_checkpoint(&mut self, stored: &dyn StoredGroups) -> Result<Checkpoint, FoldError> {
        let mut checkpoint = Checkpoint { next: self.row.next, ..Checkpoint::default() };
        for (key, hash) in std::mem::take(&mut self.sessions.removed) {
            self.row.digest = self.row.digest.wrapping_sub(hash);
            checkpoint.deletes.push(key);
        }
        checkpoint.delete_value_ranges = std::mem::take(&mut self.sessions.unspilled);
        self.drop_windows(stored, &mut checkpoint)?;
        self.sessions.leaving.clone_from(&checkpoint.deletes);
        self.sessions.leaving.sort_unstable();
        let dirty = std::mem::take(&mut self.dirty);
        checkpoint.puts.reserve(dirty.len());
        let mut bytes = Vec::new();
        for slot in dirty {
            let number = slot as usize;
            if self.resident.slots[number].status != SlotStatus::Dirty {
                continue;
            }
            self.resident.slots[number].status = SlotStatus::Clean;
            // The input of `group_hash`: the key length, the key and the value.
            bytes.clear();
            bytes.extend_from_slice(&[0; 4]);
            self.resident.table.key(slot, &mut bytes);
            let key_end = bytes.len();
            let key_len = u32::try_from(key_end - 4).unwrap_or(u32::MAX);
            bytes[..4].copy_from_slice(&key_len.to_le_bytes());
            self.resident.spill(slot, &bytes[4..], &mut checkpoint.values);
            self.resident.value(slot, &mut bytes);
            let hash = xxh3_128(&bytes);
            let old = std::mem::replace(&mut self.resident.hashes[number], hash);
            self.row.digest = self.row.digest.wrapping_sub(old).wrapping_add(hash);
            checkpoint.puts.push((bytes[4..key_end].to_vec(), bytes[key_end..].to_vec()));
        }
        if self.layout.session_gap().is_some() {
            self.store_tombstones(stored, &mut checkpoint)?;
        }
        checkpoint.values.sort_unstable();
        self.leaving_values.clone_from(&checkpoint.values);
        checkpoint.quarantined = std::mem::take(&mut self.quarantined);
        self.leaving.clone_from(&checkpoint.quarantined);
        checkpoint.row = self.row.encode();
        self.in_flight = true;
        self.sweep();
        Ok(checkpoint)
    }

    fn drop_windows(
        &mut self,
        stored: &dyn StoredGroups,
        checkpoint: &mut Checkpoint,
    ) -> Result<(), FoldError> {
        let Some(window) = &self.layout.window else { return Ok(()) };
        let Some(cutoff) = window.cutoff(self.row.newest) else { return Ok(()) };
        let from = self.row.dropped.replace(cutoff);
        if from.is_some_and(|from| cutoff <= from) {
            self.row.dropped = from;
            return Ok(());
        }
        let is_session = self.layout.session_gap().is_some();
        let range = if is_session {
            KeyRange::all()
        } else {
            match self.layout.dropped_range(from, cutoff) {
                Some(range) => range,
                None => return Ok(()),
            }
        };
        let mut was_stored = self.drop_non_resident(&range, cutoff, stored, checkpoint)?;
        let mut key = Vec::new();
        for slot in 0..self.resident.slots.len() {
            if self.resident.slots[slot].status == SlotStatus::Gone {
                continue;
            }
            let number = u32::try_from(slot).expect("slots have 32 bits");
            key.clear();
            self.resident.table.key(number, &mut key);
            let last = self.resident.lasts.as_ref().map_or(0, |lasts| lasts[slot]);
            if !self.layout.is_dropped(&key, last, Some(cutoff)) {
                continue;
            }
            let hash = std::mem::take(&mut self.resident.hashes[slot]);
            if hash != 0 {
                was_stored = true;
                self.row.digest = self.row.digest.wrapping_sub(hash);
                if is_session {
                    checkpoint.deletes.push(key.clone());
                }
                if is_session && self.resident.slots[slot].spilled {
                    checkpoint.delete_value_ranges.push(KeyRange::prefix(&key));
                }
            }
            self.row.groups -= u64::from(self.resident.slots[slot].changed_at != 0);
            self.resident.slots[slot].status = SlotStatus::Gone;
            self.resident.table.remove(number);
            self.sessions.dropped();
        }
        if was_stored && !is_session {
            if self.layout.value_sets().next().is_some() {
                checkpoint.delete_value_ranges.push(range.clone());
            }
            checkpoint.delete_ranges.push(range);
        }
        Ok(())
    }

    /// Drops the expired non-resident groups in a range. Returns true if there were any.
    fn drop_non_resident(
        &mut self,
        range: &KeyRange,
        cutoff: i64,
        stored: &dyn StoredGroups,
        checkpoint: &mut Checkpoint,
    ) -> Result<bool, FoldError> {
        if self.non_resident == 0 {
            return Ok(false);
        }
        let is_session = self.layout.session_gap().is_some();
        let before = self.non_resident;
        let deletes = checkpoint.deletes.len();
        let mut result = Ok(());
        stored.scan(range, &mut |key, value| {
            // The keys in `deletes` are still stored, but their groups no longer exist.
            if self.resident.table.find(key).is_some()
                || checkpoint.deletes[..deletes].iter().any(|deleted| deleted == key)
            {
                return ControlFlow::Continue(());
            }
            match GroupHeader::take(is_session, &mut &*value) {
                Ok(header) if self.layout.is_dropped(key, header.last, Some(cutoff)) => {
                    self.row.digest = self.row.digest.wrapping_sub(group_hash(key, value));
                    self.row.groups -= 1;
                    self.non_resident -= 1;
                    if is_session {
                        checkpoint.deletes.push(key.to_vec());
                    }
                    if is_session && header.spilled {
                        checkpoint.delete_value_ranges.push(KeyRange::prefix(key));
                    }
                    ControlFlow::Continue(())
                }
                Ok(_) => ControlFlow::Continue(()),
                Err(error) => {
                    result = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        result.map(|()| self.non_resident < before)
    }

    /// Reclaims the memory of dropped groups once there are many.
    fn sweep(&mut self) {
        let live = self.resident.table.live();
        if self.resident.slots.len() - live > live / 4 + 64 {
            self.keep(|_, _| true);
        }
    }

    /// Evicts the least recently used groups if memory is above the limit. Dirty groups are never
    /// evicted.
    pub(super) fn evict(&mut self) {
        let bytes = self.bytes();
        if self.in_flight || bytes <= self.limits.resident_bytes_max {
            return;
        }
        let slots = &self.resident.slots;
        let clean = slots.iter().filter(|slot| slot.status == SlotStatus::Clean);
        let mut used: Vec<u32> = clean.map(|slot| slot.used).collect();
        if used.is_empty() || used.len() < slots.len() / 16 {
            return;
        }
        let share = self.limits.resident_bytes_max as f64 * EVICT_TO / bytes as f64;
        let stay = (slots.len() as f64 * share) as usize;
        let go = (slots.len() - stay).clamp(1, used.len());
        let (_, &mut last_used, _) = used.select_nth_unstable(go - 1);
        self.keep(|_, slot| slot.status == SlotStatus::Dirty || last_used < slot.used);
    }

    /// Retains in memory only the groups for which `stays` is true.
    fn keep(&mut self, stays: impl Fn(u32, &super::resident::Slot) -> bool) {
        let mut kept = Vec::with_capacity(self.resident.slots.len());
        for (number, slot) in (0..).zip(&self.resident.slots) {
            if slot.status == SlotStatus::Gone {
                continue;
            }
            if stays(number, slot) {
                kept.push(number);
            } else if slot.changed_at != 0 {
                self.non_resident += 1;
                self.non_resident_changed = self.non_resident_changed.max(slot.changed_at);
            }
        }
        self.resident.keep(&kept);
        self.dirty = self.resident.dirty();
        self.sessions.renumbered();
    }
}
