//! Reads several views of one partition at the same offset.
//!
//! Each view folds at its own pace. A read holds all of them still, and takes the highest offset.
//! A view that is behind it reads ahead: it returns its groups as they will be after the missing
//! events, without changing its state.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_store::{EventReader, PartitionLog};
use alluvium_views::fold::{Keys, Merge, Progress};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use super::{ViewPart, ViewReadError};

/// The most events that a view reads ahead. They are held in memory, and the folds wait meanwhile.
const AHEAD_EVENTS_MAX: u64 = 1 << 20;

/// One view's share of a joint read.
#[derive(Debug)]
pub struct PartRead<'a> {
    /// The view partition.
    pub part: &'a ViewPart,
    /// The groups to read.
    pub keys: &'a Keys,
    /// Receives the groups.
    pub into: &'a mut Merge,
}

/// Waits until all parts have reached `end` and the current offset of the foremost, which leaves
/// little to read ahead.
///
/// # Errors
/// See [`ViewPart::reach`].
pub async fn reach_together(parts: &[Arc<ViewPart>], end: Offset) -> Result<(), ViewReadError> {
    let end = parts.iter().map(|part| part.status().next).fold(end, Offset::max);
    for part in parts {
        part.reach(end).await?;
    }
    Ok(())
}

/// Reads distinct views of the partition of `log` at one offset, and returns the progress that each
/// result reflects. Blocks.
///
/// # Errors
/// Fails if stored groups or the missing events cannot be read.
pub fn read_together(
    reads: &mut [PartRead<'_>],
    log: &Arc<PartitionLog>,
) -> Result<Vec<Progress>, ViewReadError> {
    read_with(reads, |columns, offsets| events(log, columns, offsets))
}

/// Like [`read_together`], with any source of the missing events.
pub(super) fn read_with(
    reads: &mut [PartRead<'_>],
    events: impl Fn(&SchemaRef, Range<Offset>) -> Result<Vec<(Offset, RecordBatch)>, String>,
) -> Result<Vec<Progress>, ViewReadError> {
    // A waiting fold blocks new readers, so two joint reads must lock in the same order.
    let mut parts: Vec<_> = reads.iter().map(|read| read.part).enumerate().collect();
    parts.sort_by_key(|(_, part)| part.stored.view());
    let mut states: Vec<_> =
        parts.iter().map(|(index, part)| (*index, part.state.read())).collect();
    states.sort_by_key(|(index, _)| *index);
    parts.iter().try_for_each(|(_, part)| part.check_whole())?;
    let end = states.iter().map(|(_, state)| state.progress().next).max().unwrap_or_default();
    // Each lock is released as soon as its view has been read.
    let found = reads.iter_mut().zip(states).map(|(PartRead { part, keys, into }, (_, state))| {
        let progress = state.progress();
        let read = if progress.next == end {
            state.read(keys, &part.stored, into).map(|()| progress)
        } else {
            let missing = events(&part.definition.input, progress.next..end);
            let missing = missing
                .map_err(|reason| ViewReadError::Behind { view: part.name.clone(), reason })?;
            state.read_ahead(&missing, keys, &part.stored, into)
        };
        read.map_err(|error| part.read_error(&error))
    });
    found.collect()
}

fn events(
    log: &Arc<PartitionLog>,
    columns: &SchemaRef,
    offsets: Range<Offset>,
) -> Result<Vec<(Offset, RecordBatch)>, String> {
    let count = offsets.end.since(offsets.start);
    if AHEAD_EVENTS_MAX < count {
        return Err(format!("it has yet to fold {count} events"));
    }
    let reader = EventReader::new(Arc::clone(log), Arc::clone(columns), offsets.start);
    let mut reader = reader.map_err(|error| error.to_string())?;
    let mut batches = Vec::new();
    while reader.offset() < offsets.end {
        let batch =
            reader.next_before(offsets.end, usize::MAX).map_err(|error| error.to_string())?;
        let batch =
            batch.ok_or_else(|| format!("this replica ends before offset {}", offsets.end))?;
        batches.extend(batch.runs());
    }
    Ok(batches)
}
