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

use super::codec::KeyCodec;
use super::context::{Context, StepError};
use super::deferred::Deferred;
use super::erasure::Entry;
use super::erasure_frames::Edge;
use super::erasure_keys::Keys;
use super::erasure_mentions::Mention;
use super::footprint::copy_bytes;
use super::running::{RunningTotals, SPACING, Subtotal};
use super::spill::{Revision, Work};
use super::state::{Copies, Space, after};
use super::window::Window;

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
    /// Seals a partition. A spill evaluates its open rows again, if they have shown an erased key.
    pub fn seal(
        &self,
        partition: &[u8],
        spaces: &mut [Space<'_>; 2],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let Sealer { window, totals, edge, .. } = *self;
        let [rows, subtotals] = spaces;
        let is_final = |key: &[u8], _: &[u8]| edge.has_passed(partition, key);

        // Go on from the last final subtotal over the final rows.
        let known = read(subtotals, partition, is_final, context)?;
        let start = known.last().map(|(key, value)| totals.subtotal(key.clone(), value));
        let start = start.transpose()?;
        let mut finals = self.final_rows(partition, start.as_ref(), rows, context)?;
        let Some(reached) = self.advance(start, &finals, context)? else {
            return Ok(());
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
        let original: Vec<ArrayRef> = [&peers[..width], &reached.state].concat();
        let mut columns = original.clone();
        let mut has_changed = false;
        for mention in self.mentions {
            has_changed |= self.keys.remove_mention(mention, &original, &mut columns)?.value(0);
        }
        let sealed = Subtotal { key, state: columns.split_off(width) };

        // Another state gives the open rows other values and subtotals.
        if has_changed {
            let former = totals.encode(reached.state)?;
            let revision = Revision::Sealed { key: sealed.key.clone(), former };
            Work::collecting(deferred)?.revise(partition, &revision)?;
        }
        Ok(totals.store(sealed, subtotals)?)
    }

    /// Returns the final rows of a partition, as far as they may be sound. If more than [`SPACING`]
    /// follow the last subtotal, a function has failed by the time of the next one.
    fn final_rows(
        &self,
        partition: &[u8],
        start: Option<&Subtotal>,
        rows: &Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Vec<Entry>, StepError> {
        let mut uncovered = 0;
        let mut failed_time = None;
        let is_wanted = |row: &[u8], value: &[u8]| {
            if !start.is_some_and(|start| start.covers(row)) {
                uncovered += Copies::decode(value).count;
            }
            let is_final = self.edge.has_passed(partition, row);
            if is_final && (SPACING as i64) < uncovered {
                failed_time = Some(row[..partition.len() + self.edge.time.len()].to_vec());
            }
            is_final && failed_time.is_none()
        };
        let mut finals = read(rows, partition, is_wanted, context)?;
        if let Some(time) = failed_time {
            finals.retain(|(row, _)| {
                !row.starts_with(&time) || start.is_some_and(|it| it.covers(row))
            });
        }
        Ok(finals)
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
            context.spend(copy_bytes(row).saturating_mul(copies))?;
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

/// Returns the leading entries of a partition that are wanted.
fn read(
    space: &Space<'_>,
    partition: &[u8],
    mut is_wanted: impl FnMut(&[u8], &[u8]) -> bool,
    context: &mut Context<'_>,
) -> Result<Vec<Entry>, StepError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    space.scan(partition, &mut |key, value| {
        if !is_wanted(key, value) {
            return ControlFlow::Break(());
        }
        bytes += key.len() + value.len();
        entries.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    context.spend(bytes)?;
    Ok(entries)
}

fn remove(space: &mut Space<'_>, entries: Vec<Entry>) {
    for (key, value) in entries {
        space.set(&key, Some(value.len()), None);
    }
}
