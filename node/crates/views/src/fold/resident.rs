//! The resident (in-memory) groups of a view, and the stored encoding of a group.
//!
//! A stored group is little-endian. It consists of the version, the offset after the last event
//! that changed it, the time of the last event (sessions only), and the state of each aggregate.
//! The bytes depend only on the group's events and their offsets, not on batch boundaries or on
//! when the group was stored, evicted and reloaded.

use std::collections::BTreeMap;

use super::error::FoldError;
use super::layout::Layout;
use super::stored::group_hash;
use crate::aggregate::{StateError, States};
use crate::group::{Encoded, GroupTable};

/// The version of the stored group encoding.
const GROUP_VERSION: u8 = 1;
/// The version of a group whose distinct values are stored apart from it; see [`super::spill`].
const SPILLED_VERSION: u8 = 2;

/// The metadata of a resident group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot {
    /// The offset after the last event that changed the group, or 0 if none has.
    pub changed_at: u64,
    /// The clock value of the last `fold` call that used the group.
    pub used: u32,
    pub status: SlotStatus,
    /// True if the group has distinct values in storage, in addition to those in memory.
    pub spilled: bool,
}

/// The status of a resident group relative to storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotStatus {
    /// Unchanged since the last checkpoint.
    Clean,
    /// Changed since the last checkpoint.
    Dirty,
    /// Removed; the slot is empty.
    Gone,
}

/// Groups by slot.
#[derive(Debug)]
pub(super) struct Resident {
    pub table: GroupTable,
    pub states: Vec<Box<dyn States>>,
    pub slots: Vec<Slot>,
    /// Each group's contribution to the digest as of its last checkpoint, or 0 if it has had none.
    pub hashes: Vec<u128>,
    /// The time of each session's last event.
    pub lasts: Option<Vec<i64>>,
}

/// A copy of a group, for rollback.
#[derive(Clone, Debug)]
pub(super) struct Copied {
    pub key: Vec<u8>,
    pub slot: Slot,
    pub hash: u128,
    pub value: Vec<u8>,
}

/// The header of a stored group.
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupHeader {
    pub changed_at: u64,
    /// The time of a session's last event, or 0 for other groups.
    pub last: i64,
    /// True if the distinct values are stored apart from the group.
    pub spilled: bool,
}

impl GroupHeader {
    /// Consumes the header from `value`, leaving the aggregate states.
    pub(super) fn take(is_session: bool, value: &mut &[u8]) -> Result<GroupHeader, FoldError> {
        let damaged = || FoldError::Damaged { reason: "it is too short".into() };
        let (&version, rest) = value.split_first().ok_or_else(damaged)?;
        let spilled = version == SPILLED_VERSION;
        if version != GROUP_VERSION && !spilled {
            return Err(FoldError::Damaged { reason: format!("its version is {version}") });
        }
        let (changed_at, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
        let mut header =
            GroupHeader { changed_at: u64::from_le_bytes(*changed_at), last: 0, spilled };
        *value = rest;
        if is_session {
            let (last, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
            header.last = i64::from_le_bytes(*last);
            *value = rest;
        }
        Ok(header)
    }

    /// Appends the encoded header.
    pub(super) fn put(self, is_session: bool, out: &mut Vec<u8>) {
        out.push(if self.spilled { SPILLED_VERSION } else { GROUP_VERSION });
        out.extend_from_slice(&self.changed_at.to_le_bytes());
        if is_session {
            out.extend_from_slice(&self.last.to_le_bytes());
        }
    }
}

impl Resident {
    pub(super) fn new(layout: &Layout, states: Vec<Box<dyn States>>) -> Resident {
        Resident {
            table: GroupTable::new(&layout.codec),
            states,
            slots: Vec::new(),
            hashes: Vec::new(),
            lasts: layout.session_gap().map(|_| Vec::new()),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        let states: usize = self.states.iter().map(|states| states.bytes()).sum();
        let slot = size_of::<Slot>() + size_of::<u128>();
        let lasts = self.lasts.as_ref().map_or(0, |lasts| lasts.capacity() * size_of::<i64>());
        self.table.bytes() + states + self.slots.capacity() * slot + lasts
    }

    /// Appends the slot of each key to `slots`, adding empty slots for new keys.
    pub(super) fn intern(&mut self, keys: &Encoded, slots: &mut Vec<u32>, clock: u32) {
        self.table.intern(keys, slots);
        self.grow(clock);
    }

    /// Resizes the states and metadata to cover every slot of the table.
    pub(super) fn grow(&mut self, clock: u32) {
        let len = self.table.len();
        if len == self.slots.len() {
            return;
        }
        self.slots.resize(
            len,
            Slot { changed_at: 0, used: clock, status: SlotStatus::Clean, spilled: false },
        );
        self.hashes.resize(len, 0);
        if let Some(lasts) = &mut self.lasts {
            lasts.resize(len, 0);
        }
        for states in &mut self.states {
            states.resize(len);
        }
    }

    /// Appends the stored encoding of a group.
    pub(super) fn value(&self, slot: u32, out: &mut Vec<u8>) {
        let last = self.lasts.as_ref().map(|lasts| lasts[slot as usize]);
        let Slot { changed_at, spilled, .. } = self.slots[slot as usize];
        GroupHeader { changed_at, last: last.unwrap_or(0), spilled }.put(last.is_some(), out);
        for states in &self.states {
            states.encode(slot, out);
        }
    }

    /// Fills an empty slot with a stored group.
    pub(super) fn load(&mut self, slot: u32, key: &[u8], value: &[u8]) -> Result<(), FoldError> {
        self.fill(slot, value)?;
        self.hashes[slot as usize] = group_hash(key, value);
        Ok(())
    }

    fn fill(&mut self, slot: u32, value: &[u8]) -> Result<(), FoldError> {
        let mut rest = value;
        let header = GroupHeader::take(self.lasts.is_some(), &mut rest)?;
        merge_states(&mut self.states, slot, rest)?;
        self.slots[slot as usize].changed_at = header.changed_at;
        self.slots[slot as usize].spilled = header.spilled;
        if let Some(lasts) = &mut self.lasts {
            lasts[slot as usize] = header.last;
        }
        Ok(())
    }

    /// Returns copies of these groups.
    pub(super) fn copy(&self, slots: &[u32]) -> Vec<Copied> {
        let copy = |&slot: &u32| {
            let (mut key, mut value) = (Vec::new(), Vec::new());
            self.table.key(slot, &mut key);
            self.value(slot, &mut value);
            let [slot, hash] = [slot as usize; 2];
            Copied { key, slot: self.slots[slot], hash: self.hashes[hash], value }
        };
        slots.iter().map(copy).collect()
    }

    /// Removes `slots` and all empty slots, then inserts `copies`. Slots are renumbered.
    pub(super) fn replace(&mut self, slots: &[u32], copies: Vec<Copied>) -> Result<(), FoldError> {
        for &slot in slots {
            self.slots[slot as usize].status = SlotStatus::Gone;
        }
        let all = 0..u32::try_from(self.slots.len()).expect("slots have 32 bits");
        let kept: Vec<u32> =
            all.filter(|&slot| self.slots[slot as usize].status != SlotStatus::Gone).collect();
        self.keep(&kept);
        for Copied { key, slot, hash, value } in copies {
            let number = self.table.intern_key(&key);
            self.grow(slot.used);
            self.fill(number, &value)?;
            self.slots[number as usize] = slot;
            self.hashes[number as usize] = hash;
        }
        Ok(())
    }

    /// Retains only these slots and renumbers them from 0 in the given order.
    pub(super) fn keep(&mut self, kept: &[u32]) {
        self.table.keep(kept);
        for states in &mut self.states {
            states.keep(kept);
        }
        self.slots = kept.iter().map(|&slot| self.slots[slot as usize]).collect();
        self.hashes = kept.iter().map(|&slot| self.hashes[slot as usize]).collect();
        if let Some(lasts) = &mut self.lasts {
            *lasts = kept.iter().map(|&slot| lasts[slot as usize]).collect();
        }
    }

    /// Returns the slot of each key.
    pub(super) fn by_key(&self) -> BTreeMap<Vec<u8>, u32> {
        let live = (0..).zip(&self.slots).filter(|(_, slot)| slot.status != SlotStatus::Gone);
        live.map(|(number, _)| {
            let mut key = Vec::new();
            self.table.key(number, &mut key);
            (key, number)
        })
        .collect()
    }

    /// Returns the time of a session's last event, or 0 for other groups.
    pub(super) fn last(&self, slot: u32) -> i64 {
        self.lasts.as_ref().map_or(0, |lasts| lasts[slot as usize])
    }

    /// Returns the slots of the dirty groups.
    pub(super) fn dirty(&self) -> Vec<u32> {
        let slots = (0..).zip(&self.slots);
        slots
            .filter(|(_, slot)| slot.status == SlotStatus::Dirty)
            .map(|(number, _)| number)
            .collect()
    }
}

/// Merges the states of a stored group into a slot.
fn merge_states(
    states: &mut [Box<dyn States>],
    slot: u32,
    mut bytes: &[u8],
) -> Result<(), FoldError> {
    merge_each(&mut bytes, states.iter_mut(), |states, bytes| states.merge(slot, bytes))
}

/// Calls `take` for each item of `all` to consume the next state of a stored group.
pub(super) fn merge_each<S>(
    bytes: &mut &[u8],
    all: impl Iterator<Item = S>,
    mut take: impl FnMut(S, &mut &[u8]) -> Result<(), StateError>,
) -> Result<(), FoldError> {
    for states in all {
        take(states, bytes).map_err(|error| match error {
            StateError::Malformed { .. } => FoldError::Damaged { reason: error.to_string() },
            StateError::Overflow { .. } | StateError::TooLarge { .. } => FoldError::State(error),
        })?;
    }
    if bytes.is_empty() {
        Ok(())
    } else {
        Err(FoldError::Damaged { reason: format!("{} bytes are left over", bytes.len()) })
    }
}
