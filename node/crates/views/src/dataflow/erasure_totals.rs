//! Erases the final rows of [running totals](super::running) that a horizon frees.
//!
//! The final rows of others have counted them, and later totals must go on from those. A partition
//! is therefore *sealed*: one subtotal takes the place of all rows before the
//! [edge](super::erasure_frames). The rows that are left can then be retracted as usual.
//!
//! That subtotal has nulls for all sort keys but the time, and for a `min` or `max` that is an
//! erased key.

use std::ops::ControlFlow;

use arrow::array::{ArrayRef, RecordBatch, new_null_array};

use super::changes::Changes;
use super::codec::KeyCodec;
use super::context::{Context, StepError};
use super::erasure::Entry;
use super::erasure_frames::Edge;
use super::erasure_keys::Keys;
use super::erasure_mentions::Mention;
use super::running::{RunningTotals, Subtotal};
use super::state::{Copies, Space, after};
use super::window::{Window, copy_bytes};

/// What sealing needs to know of a window and of an erasure.
pub(super) struct Sealer<'a> {
    pub window: &'a Window,
    pub totals: &'a RunningTotals,
    pub edge: &'a Edge,
    pub keys: &'a Keys,
    /// The mentions in a row that has the columns of the partition, and then those of the state.
    pub mentions: &'a [Mention],
}

impl Sealer<'_> {
    /// Seals a partition. Returns the changes of its open rows, if they have shown an erased key.
    pub fn seal(
        &self,
        partition: &[u8],
        spaces: &mut [Space<'_>; 2],
        context: &mut Context<'_>,
    ) -> Result<Vec<Changes>, StepError> {
        let Sealer { window, totals, edge, .. } = *self;
        let [rows, subtotals] = spaces;
        let is_final = |key: &[u8]| edge.has_passed(partition, key);

        // Go on from the last final subtotal over the final rows.
        let known = read(subtotals, partition, is_final, context)?;
        let start = known.last().map(|(key, value)| totals.subtotal(key.clone(), value));
        let mut finals = read(rows, partition, is_final, context)?;
        let Some(reached) = self.advance(start.transpose()?, &finals, context)? else {
            return Ok(Vec::new());
        };
        finals.retain(|(row, _)| reached.covers(row));
        remove(rows, finals);
        remove(subtotals, known);

        // Take the key out of the new subtotal.
        let mut peers = window.peers.decode([&reached.key[..]].into_iter())?;
        let width = window.partition.keys.len();
        for column in &mut peers[width + 1..] {
            *column = new_null_array(column.data_type(), 1);
        }
        let key = window.peers.encode_columns(&peers)?.get(0).to_vec();
        let mut columns: Vec<ArrayRef> = [&peers[..width], &reached.state].concat();
        let mut has_changed = false;
        for mention in self.mentions {
            has_changed |= self.keys.remove_mention(mention, &mut columns)?.value(0);
        }
        let sealed = Subtotal { key, state: columns.split_off(width) };

        // Another state gives the open rows other values and subtotals.
        let mut parts = Vec::new();
        let mut later = Vec::new();
        if has_changed {
            let open = self.decode(&read(rows, partition, |_| true, context)?, context)?;
            for (start, weight) in [(&reached, -1), (&sealed, 1)] {
                // The same rows fail in both versions, so the quarantine stays as it is.
                let version = totals.evaluate(window, &open, weight, Some(start));
                let version = version.unwrap_or_default();
                parts.extend(version.parts);
                later = version.subtotals;
            }
            let outdated = read(subtotals, partition, |_| true, context)?;
            remove(subtotals, outdated);
        }
        for subtotal in later.into_iter().chain([sealed]) {
            totals.store(subtotal, subtotals)?;
        }
        Ok(parts)
    }

    /// Returns the subtotal after some rows, or before the first time at which a function fails.
    fn advance(
        &self,
        mut reached: Option<Subtotal>,
        entries: &[Entry],
        context: &mut Context<'_>,
    ) -> Result<Option<Subtotal>, StepError> {
        let window = self.window;
        let is_covered = |(row, _): &Entry| reached.as_ref().is_some_and(|it| it.covers(row));
        let rows = self.decode(&entries[entries.partition_point(is_covered)..], context)?;
        let time = vec![window.peers.keys[window.partition.keys.len()]];
        for run in KeyCodec::new(&window.rows.schema, time)?.encode(&rows)?.runs(rows.num_rows()) {
            let rows = rows.slice(run.start, run.len());
            let keys = window.peers.encode(&rows)?;
            let peers = Vec::from_iter(keys.runs(run.len()).iter().map(ExactSizeIterator::len));
            let state = reached.as_ref().map(|it| it.state.as_slice());
            let Ok((values, state)) = self.totals.resume(state, &rows, &peers) else { break };
            if window.extended(&rows, values, vec![1; run.len()]).is_err() {
                break;
            }
            reached = Some(Subtotal { key: keys.get(run.len() - 1).to_vec(), state });
        }
        Ok(reached)
    }

    /// Returns a row for each copy in some entries.
    fn decode(
        &self,
        entries: &[Entry],
        context: &mut Context<'_>,
    ) -> Result<RecordBatch, StepError> {
        let mut rows = Vec::new();
        for (row, value) in entries {
            let copies = Copies::decode(value).count.unsigned_abs() as usize;
            context.spend_on_group(copy_bytes(row).saturating_mul(copies))?;
            rows.extend(std::iter::repeat_n(row.as_slice(), copies));
        }
        Ok(self.window.rows.decode(rows)?)
    }
}

impl Subtotal {
    /// Returns true if the state includes an encoded row of its partition.
    fn covers(&self, row: &[u8]) -> bool {
        after(&self.key).is_none_or(|end| *row < *end)
    }
}

/// Returns the leading entries of a partition whose keys are wanted.
fn read(
    space: &Space<'_>,
    partition: &[u8],
    is_wanted: impl Fn(&[u8]) -> bool,
    context: &mut Context<'_>,
) -> Result<Vec<Entry>, StepError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    space.scan(partition, &mut |key, value| {
        if !is_wanted(key) || context.bytes_left() < bytes {
            return ControlFlow::Break(());
        }
        bytes += key.len() + value.len();
        entries.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    context.spend_on_group(bytes)?;
    Ok(entries)
}

fn remove(space: &mut Space<'_>, entries: Vec<Entry>) {
    for (key, value) in entries {
        space.set(key, Some(value.len()), None);
    }
}
