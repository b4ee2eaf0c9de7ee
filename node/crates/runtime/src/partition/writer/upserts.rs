//! Orders the plain appends of a table, which take no locks, with its transactions.

use alluvium_core::partition::Appended;
use alluvium_core::schema::table::SNAPSHOT;
use alluvium_core::transaction::ALL_KEYS;
use alluvium_formats::{layout, rows};
use arrow::array::{Array, ArrayRef, RecordBatch};

use crate::partition::{Append, PartitionActor};

impl PartitionActor {
    /// Returns the number of leading parts that may be proposed now.
    pub(in crate::partition) fn admit_upserts(&self, parts: &mut [Append]) -> usize {
        if !self.stream.definition.schema.is_table() {
            return parts.len();
        }
        let steps = &self.writer.steps;
        let participant = self.shell.machine().transactions();
        if steps.awaits_check() || !self.knows_staged_keys() || participant.load().is_some() {
            return 0;
        }
        if self.writer.locks.is_empty() && !steps.has_staged(participant, &[ALL_KEYS]) {
            return parts.len();
        }
        for (place, part) in parts.iter_mut().enumerate() {
            let Some(events) = &part.rows else { continue };
            if part.held_keys.is_empty() {
                part.held_keys = self.changed_keys(events);
            }
            if steps.has_staged(participant, &part.held_keys) || self.is_delayed(part) {
                return place;
            }
        }
        parts.len()
    }

    fn is_delayed(&self, part: &Append) -> bool {
        let now = self.writer.clock.elapsed();
        self.writer.locks.delays(&part.held_keys, now.saturating_sub(part.since.elapsed()), now)
    }

    /// Keeps further writes from staging the keys of a held upsert, which could otherwise starve.
    /// They are refused, because writes that wait in several partitions could deadlock.
    pub(super) fn make_way_for_upsert(&mut self) {
        if let Some(part) = self.appends.first_pending()
            && !self.is_delayed(part)
        {
            self.writer.locks.invalidate(&part.held_keys);
        }
    }

    /// Notes applied events, which are in their stored layout.
    pub(in crate::partition) fn observe_events(
        &mut self,
        events: &RecordBatch,
        appended: &Appended,
    ) {
        if !self.stream.definition.schema.is_table() {
            return;
        }
        let version = layout::version_of(events.schema_ref());
        self.writer.schema_version = self.writer.schema_version.max(version);
        // The keys of released events were staged, so no other transaction holds them.
        let is_upsert = !appended.parts.is_empty();
        if is_upsert && !self.writer.locks.is_empty() {
            let keys = self.changed_keys(events);
            self.writer.locks.invalidate(&keys);
        }
    }

    /// Returns the keys of the rows that events change. The events of a snapshot change none.
    fn changed_keys(&self, events: &RecordBatch) -> Vec<u64> {
        let definition = &self.stream.definition;
        let stored = definition.schema.stored_columns();
        let column = |index: &usize| events.column_by_name(&stored[*index].name).cloned();
        let columns: Option<Vec<ArrayRef>> = definition.partition_by.iter().map(column).collect();
        let Some(columns) = columns else { return vec![ALL_KEYS] };

        let snapshots = events.column_by_name(SNAPSHOT);
        let hashes = rows::key_hashes(&columns).into_iter().enumerate();
        let changed = hashes.filter(|(row, _)| snapshots.is_none_or(|it| it.is_null(*row)));
        let mut keys = Vec::from_iter(changed.map(|(_, key)| key));
        keys.sort_unstable();
        keys
    }
}
