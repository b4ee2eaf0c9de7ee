//! The catalog's share of transactions that delete events of streams (ADR 0016).
//!
//! A deletion is *pending* from just before its transaction prepares until the outcome is recorded
//! here. The partitions alone decide that outcome, so a commit is never refused.
//!
//! The commit also records where the transaction's rows end. These *floors* let a stale read take
//! its deleted events from the catalog, and still have all rows that were written with them.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! command:  id | kind u8 | in kind 1, prepare: deletion; 2, commit: offsets; 3, abort
//! state:    serial u64 | list of (id | deletion) | serial with rows u64 | floors: offsets
//! deletion: list of group u64 | has rows flag | list of (stream u64 | deleted events)
//! offsets:  list of (group u64 | offset u64)
//! ```
//!
//! `transaction::codec` defines the id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Meta, MetaOutcome};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{GroupId, Offset, StreamId};
use crate::schema::{DELETED_RANGES_MAX, DeletedEvents};
use crate::time::Time;
use crate::transaction_id::{TransactionId, decode_groups, decode_id, encode_groups, encode_id};

const KIND_PREPARE: u8 = 1;
const KIND_COMMIT: u8 = 2;
const KIND_ABORT: u8 = 3;

/// The events that one transaction deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The partitions that decide the transaction. There is at least one.
    pub participants: Vec<GroupId>,
    /// True if the transaction also writes rows.
    pub has_rows: bool,
    /// The events of each stream, which has at least one.
    pub events: BTreeMap<StreamId, DeletedEvents>,
}

/// A step of a transaction in the catalog. Each can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeletionStep {
    /// Makes a deletion pending.
    Prepare(Arc<Deletion>),
    /// Applies it to all of its streams, and replaces their views with empty generations. Each
    /// participant has released the transaction's rows before its offset.
    Commit(BTreeMap<GroupId, Offset>),
    /// Discards it.
    Abort,
}

/// The deletions of transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletions {
    /// The number of the newest deletion that has prepared.
    pub serial: u64,
    /// The deletions whose outcome is not recorded yet.
    pub pending: BTreeMap<TransactionId, Arc<Deletion>>,
    /// The number of the newest deletion whose transaction also had rows.
    serial_with_rows: u64,
    floors: BTreeMap<GroupId, Offset>,
}

impl Deletions {
    /// Returns the offset that a read of a partition must reach to have the rows of all
    /// transactions whose deletions have committed here.
    #[must_use]
    pub fn floor(&self, group: GroupId) -> Offset {
        self.floors.get(&group).copied().unwrap_or_default()
    }

    /// Returns the transactions whose pending deletions concern any of these streams.
    #[must_use]
    pub fn pending_in(&self, streams: &[StreamId]) -> Vec<TransactionId> {
        let concerns = |it: &Deletion| streams.iter().any(|id| it.events.contains_key(id));
        self.pending.iter().filter(|(_, it)| concerns(it)).map(|(id, _)| *id).collect()
    }

    /// Limits the horizon of a partition that has heard of the deletion `heard`, so that it forgets
    /// no outcome that the catalog still needs.
    #[must_use]
    pub fn limit_horizon(&self, horizon: Time, heard: u64) -> Time {
        if self.serial < heard {
            return Time::default();
        }
        self.pending.keys().next().map_or(horizon, |oldest| horizon.min(oldest.started))
    }

    /// Returns true if snapshots that were taken between this state and a `later` one may have the
    /// rows of a transaction whose deletion the later one lacks, or the reverse.
    #[must_use]
    pub fn may_divide(&self, later: &Deletions) -> bool {
        self.has_pending_rows() || self.serial < later.serial_with_rows
    }

    /// Returns true if the transaction of a pending deletion also has rows.
    #[must_use]
    pub fn has_pending_rows(&self) -> bool {
        self.pending.values().any(|deletion| deletion.has_rows)
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.serial);
        writer.count(self.pending.len());
        for (id, deletion) in &self.pending {
            encode_id(writer, *id);
            deletion.encode(writer);
        }
        writer.u64(self.serial_with_rows);
        encode_offsets(writer, &self.floors);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Deletions, Malformed> {
        let mut state = Deletions { serial: reader.u64()?, ..Deletions::default() };
        for _ in 0..reader.count(16)? {
            state.pending.insert(decode_id(reader)?, Arc::new(Deletion::decode(reader)?));
        }
        state.serial_with_rows = reader.u64()?;
        state.floors = decode_offsets(reader)?;
        Ok(state)
    }
}

impl Deletion {
    fn encode(&self, writer: &mut Writer) {
        encode_groups(writer, &self.participants);
        writer.flag(self.has_rows);
        writer.count(self.events.len());
        for (stream, events) in &self.events {
            writer.u64(stream.0);
            events.encode(writer);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Deletion, Malformed> {
        let participants = decode_groups(reader)?;
        if participants.is_empty() {
            return Err(Malformed::inconsistent("a deletion has no participant"));
        }
        let has_rows = reader.flag()?;
        let mut events = BTreeMap::new();
        for _ in 0..reader.count(12)? {
            let stream = StreamId(reader.u64()?);
            if events.last_key_value().is_some_and(|(last, _)| stream <= *last) {
                return Err(Malformed::inconsistent("the streams of a deletion are out of order"));
            }
            events.insert(stream, DeletedEvents::decode(reader)?);
        }
        Ok(Deletion { participants, has_rows, events })
    }
}

impl DeletionStep {
    pub(super) fn encode(&self, id: TransactionId, writer: &mut Writer) {
        encode_id(writer, id);
        match self {
            DeletionStep::Prepare(deletion) => {
                writer.u8(KIND_PREPARE);
                deletion.encode(writer);
            }
            DeletionStep::Commit(ends) => {
                writer.u8(KIND_COMMIT);
                encode_offsets(writer, ends);
            }
            DeletionStep::Abort => writer.u8(KIND_ABORT),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<DeletionStep, Malformed> {
        let at = reader.position();
        match reader.u8()? {
            KIND_PREPARE => Ok(DeletionStep::Prepare(Arc::new(Deletion::decode(reader)?))),
            KIND_COMMIT => Ok(DeletionStep::Commit(decode_offsets(reader)?)),
            KIND_ABORT => Ok(DeletionStep::Abort),
            found => {
                Err(Malformed::Unknown { what: "step of a deletion", found: u64::from(found), at })
            }
        }
    }
}

fn encode_offsets(writer: &mut Writer, offsets: &BTreeMap<GroupId, Offset>) {
    writer.count(offsets.len());
    for (group, offset) in offsets {
        writer.u64(group.0);
        writer.u64(offset.0);
    }
}

fn decode_offsets(reader: &mut Reader<'_>) -> Result<BTreeMap<GroupId, Offset>, Malformed> {
    let mut offsets = BTreeMap::new();
    for _ in 0..reader.count(16)? {
        let group = GroupId(reader.u64()?);
        if offsets.last_key_value().is_some_and(|(last, _)| group <= *last) {
            return Err(Malformed::inconsistent("the partitions of a deletion are out of order"));
        }
        offsets.insert(group, Offset(reader.u64()?));
    }
    Ok(offsets)
}

impl Meta {
    /// Returns the deletions of transactions.
    #[must_use]
    pub fn deletions(&self) -> &Deletions {
        &self.deletions
    }

    /// Ends all pending deletions, for a backup or a recovery. Those of `committed` take effect.
    pub fn end_deletions(&mut self, committed: &BTreeSet<TransactionId>) {
        // The new cluster begins with all the rows that it has, and its logs may end earlier.
        self.deletions.floors.clear();
        for (id, deletion) in std::mem::take(&mut self.deletions.pending) {
            if committed.contains(&id) {
                self.commit_deletion(&deletion);
            }
        }
        self.update_holds();
    }

    /// Skips the numbers up to one that a recovered partition has heard of.
    pub fn skip_deletions(&mut self, heard: u64) {
        self.deletions.serial = self.deletions.serial.max(heard);
    }

    pub(super) fn step_deletion(&mut self, id: TransactionId, step: DeletionStep) -> MetaOutcome {
        if let DeletionStep::Prepare(deletion) = step {
            return self.prepare_deletion(id, deletion);
        }
        let Some(deletion) = self.deletions.pending.remove(&id) else {
            return MetaOutcome::NothingToDo;
        };
        if let DeletionStep::Commit(ends) = step {
            self.commit_deletion(&deletion);
            if deletion.has_rows {
                self.raise_floors(ends);
            }
        }
        MetaOutcome::StreamAltered
    }

    /// Raises the floors of some partitions, and forgets those of the purged ones.
    fn raise_floors(&mut self, ends: BTreeMap<GroupId, Offset>) {
        let mut floors = std::mem::take(&mut self.deletions.floors);
        for (group, end) in ends {
            let floor = floors.entry(group).or_default();
            *floor = end.max(*floor);
        }
        floors.retain(|group, _| self.placement(*group).is_some());
        self.deletions.floors = floors;
    }

    fn prepare_deletion(&mut self, id: TransactionId, deletion: Arc<Deletion>) -> MetaOutcome {
        if self.deletions.pending.contains_key(&id) {
            return MetaOutcome::NothingToDo;
        }

        // The commit builds the views of these streams again. Until then, they lose no event.
        if let Some(refusal) = deletion.events.keys().find_map(|id| self.refuse_deletion(*id)) {
            return refusal;
        }

        // Each stream must have room for the case that all pending deletions commit.
        for stream in self.stored_streams() {
            let Some(events) = deletion.events.get(&stream.id) else { continue };
            let others = self.deletions.pending.values().filter_map(|it| it.events.get(&stream.id));
            let all = stream.definition.schema.deleted().union(events);
            if DELETED_RANGES_MAX < others.fold(all, |all, more| all.union(more)).ranges() {
                return MetaOutcome::AlterOutdated { name: stream.definition.name.clone() };
            }
        }

        let state = &mut self.deletions;
        state.serial = state.serial.saturating_add(1);
        if deletion.has_rows {
            state.serial_with_rows = state.serial;
        }
        state.pending.insert(id, deletion);
        MetaOutcome::StreamAltered
    }

    /// Applies a deletion, also to streams that were dropped meanwhile and can be brought back.
    fn commit_deletion(&mut self, deletion: &Deletion) {
        let mut changed = Vec::new();
        let named = self.streams.values_mut().map(|stream| (stream, true));
        let dropped = self.dropped.values_mut().map(|dropped| (&mut dropped.stream, false));
        for (stream, has_views) in named.chain(dropped) {
            let Some(events) = deletion.events.get(&stream.id) else { continue };
            let mut history = stream.definition.schema.history().clone();
            let all = history.deleted.union(events);
            if all == history.deleted {
                continue;
            }
            history.deleted = all;
            history.version = history.version.saturating_add(1);
            let schema = &mut Arc::make_mut(stream).definition.schema;
            *schema = schema.clone().with_history(history);
            if has_views {
                changed.push(Arc::clone(stream));
            }
        }
        for stream in changed {
            let kept = self.layers_apart_from(stream.id);
            self.views.start_over(stream.id, &stream.definition.name, &kept);
        }
    }
}
