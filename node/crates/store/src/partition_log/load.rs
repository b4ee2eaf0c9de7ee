//! The events of a [load](alluvium_core::transaction::Load), which are hidden until its release.
//!
//! They follow the partition's last event, and are sealed like a tail. The manifest lists their
//! segments after the checkpoint's `sealed_end`, so restarts and snapshots keep them. Releasing or
//! discarding a load changes only memory, and the next seal brings the manifest up to date.
//!
//! Invariants:
//!
//! - If a load has a segment, the partition's own tail is empty.
//! - No segment of the manifest spans the checkpoint's `sealed_end`. The segments of a released
//!   load therefore stay as they are until a checkpoint has the release.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::time::Time;
use arrow::array::RecordBatch;

use super::{PartitionLog, State};
use crate::error::StoreError;
use crate::segment::Segment;
use crate::tail::{Tail, TailBatch, TailBuilder};

/// The events of the open load, if there is one, and what the manifest has of any load.
#[derive(Default)]
pub(super) struct Load {
    /// Changes whenever a load ends.
    number: u64,
    segments: Vec<Arc<Segment>>,
    tail: TailBuilder,
    /// The manifest's segments after the checkpoint's `sealed_end`. They are `segments`, unless
    /// their load has ended.
    listed: Vec<Arc<Segment>>,
}

/// The events that a load had at a checkpoint.
pub(crate) struct LoadView {
    number: u64,
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) tail: Tail,
}

impl Load {
    /// Replaces everything by the load of a stored checkpoint. Returns what was listed before.
    pub(super) fn restore(&mut self, segments: Vec<Arc<Segment>>) -> Vec<Arc<Segment>> {
        self.end();
        self.segments.clone_from(&segments);
        std::mem::replace(&mut self.listed, segments)
    }

    /// Returns the memory of the unsealed events.
    pub(super) fn tail_bytes(&self) -> u64 {
        self.tail.bytes()
    }

    /// Returns true if the manifest lists the segments of a load that has ended.
    pub(super) fn has_ended(&self) -> bool {
        self.segments.is_empty() && !self.listed.is_empty()
    }

    /// Ends the load, and returns its events.
    fn end(&mut self) -> LoadView {
        let ended = self.view();
        self.number += 1;
        self.segments.clear();
        self.tail = TailBuilder::default();
        ended
    }

    fn view(&self) -> LoadView {
        LoadView { number: self.number, segments: self.segments.clone(), tail: self.tail.tail() }
    }
}

impl State {
    /// Returns the offset after the events of the load.
    fn load_end(&self) -> Offset {
        let unsealed = self.load.tail.tail().iter().next_back().map(|batch| batch.end());
        let sealed = self.load.segments.last().map(|segment| segment.end);
        unsealed.or(sealed).unwrap_or(self.end)
    }
}

impl PartitionLog {
    /// Adds events to the load. No others may be appended until it is released or discarded.
    ///
    /// # Errors
    /// As for [`PartitionLog::append`].
    pub fn add_to_load(
        &self,
        first: Offset,
        appended_at: Time,
        rows: RecordBatch,
    ) -> Result<(), StoreError> {
        if rows.num_rows() == 0 {
            return Ok(());
        }
        self.check_schema(&rows)?;
        let batch = TailBatch::new(first, appended_at, rows);
        let state = self.state.lock();
        let end = state.load_end();
        if first != end {
            return Err(self.rows_error(format!("they start at {first}, the load ends at {end}")));
        }
        self.change(state, |state| state.load.tail.push(batch));
        Ok(())
    }

    /// Shows all events of the load to readers at once.
    ///
    /// # Errors
    /// [`StoreError::Rows`] if they do not end at `end`, which is a bug in the caller.
    pub fn release_load(&self, end: Offset) -> Result<(), StoreError> {
        let state = self.state.lock();
        let found = state.load_end();
        if found != end {
            return Err(self.rows_error(format!("the load ends at {found}, not at {end}")));
        }
        self.change(state, |state| {
            let LoadView { segments, tail, .. } = state.load.end();
            if let Some(last) = segments.last() {
                segments.iter().for_each(|segment| self.adopt(segment));
                state.sealed_end = last.end;
                state.segments = state.segments.iter().chain(&segments).cloned().collect();
            }
            for batch in tail.iter() {
                state.tail.push(TailBatch::new(
                    batch.first,
                    batch.appended_at,
                    batch.rows().clone(),
                ));
            }
            state.end = end;
        });
        Ok(())
    }

    /// Forgets the events of the load. The next seal deletes its segments.
    pub fn discard_load(&self) {
        self.change(self.state.lock(), |state| drop(state.load.end()));
    }

    /// Returns the present events of the load, for the seal of a checkpoint that was just taken.
    pub(crate) fn load_view(&self) -> LoadView {
        self.state.lock().load.view()
    }

    /// Returns the manifest's segments after the checkpoint's `sealed_end`.
    pub(crate) fn listed_load(&self) -> Vec<Arc<Segment>> {
        self.state.lock().load.listed.clone()
    }

    /// Returns the leading segments that a checkpoint covers. No others may be replaced or deleted.
    pub(crate) fn checkpointed<'a>(&self, segments: &'a [Arc<Segment>]) -> &'a [Arc<Segment>] {
        let listed = self.listed_load();
        let is_listed = |segment: &Arc<Segment>| listed.iter().any(|other| other.id == segment.id);
        &segments[..segments.iter().position(is_listed).unwrap_or(segments.len())]
    }

    /// Records that the manifest now lists the segments of `sealed`, which has no tail left. The
    /// caller holds the manifest lock, and has published the seal of the partition's own tail.
    pub(crate) fn publish_load(&self, sealed: LoadView) {
        self.change(self.state.lock(), |state| {
            // A load that was released meanwhile has its newest events in the partition's tail.
            let load = &mut state.load;
            if let Some(last) = sealed.segments.last().filter(|_| load.number == sealed.number) {
                load.tail = load.tail.after(last.end);
                load.segments.clone_from(&sealed.segments);
            }
            load.listed = sealed.segments;
        });
    }
}
