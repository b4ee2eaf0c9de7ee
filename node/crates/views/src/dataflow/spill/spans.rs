//! Finds the rows that must be evaluated for a change. They are those of a step in memory.

use std::ops::ControlFlow;

use super::bookmark::Span;
use super::pages::Source;
use super::work::{Revision, scan_changes};
use super::{NEW, OLD};
use crate::dataflow::context::StepError;
use crate::dataflow::neighbourhood::sort_keys;
use crate::dataflow::reach::Reach;
use crate::dataflow::state::{Copies, StorageError, after, separator};
use crate::dataflow::window::Functions;

impl Source<'_> {
    /// Returns the span of the first change of a partition from the key `from` on.
    pub fn span(
        &self,
        partition: &[u8],
        from: &[u8],
        revision: &Revision,
    ) -> Result<Option<Span>, StepError> {
        let following = |subtotal: Option<&[u8]>| Span {
            partition: partition.to_vec(),
            first: subtotal.and_then(after).unwrap_or_else(|| partition.to_vec()),
            ..Span::default()
        };
        if let Revision::Sealed { key, .. } = revision {
            return Ok(Some(following(Some(key))));
        }

        let mut change = None;
        scan_changes(self.work, partition, from, None, &mut |row, value| {
            change = Some((row.to_vec(), Copies::decode(value)));
            ControlFlow::Break(())
        })?;
        let Some((row, copies)) = change else { return Ok(None) };
        Ok(Some(match &self.window.functions {
            Functions::Ranks(_) | Functions::Others(_) => following(None),
            Functions::Frames(frames) => {
                self.neighbourhood(frames.reach, partition, from, (&row, copies))?
            }
            Functions::Running(totals) => {
                let peers = &row[..copies.note as usize];
                let start =
                    totals.subtotal_before(&self.subtotals.unwritten(), partition, peers)?;
                following(start.as_ref().map(|start| start.key.as_slice()))
            }
        }))
    }

    /// Returns the [neighbourhood](crate::dataflow::neighbourhood) that begins with the first
    /// change from the key `from` on.
    fn neighbourhood(
        &self,
        reach: Reach,
        partition: &[u8],
        from: &[u8],
        (changed, copies): (&[u8], Copies),
    ) -> Result<Span, StorageError> {
        let keys = sort_keys(partition, changed, copies);
        let mut first = partition.to_vec();
        let mut taken = changed.to_vec();
        let mut margin = reach.margin_before(keys);
        self.rows.scan_back(partition, changed, &mut |row, value| {
            let old = Copies::decode(value);
            let keys = sort_keys(partition, row, old);
            if !margin.takes_sparse(keys, old.count.unsigned_abs(), &self.window.has_values(row)) {
                first = separator(row, &taken).to_vec();
                return ControlFlow::Break(());
            }
            row.clone_into(&mut taken);
            ControlFlow::Continue(())
        })?;

        // The margin begins anew after each change.
        let mut span =
            Span { partition: partition.to_vec(), first, changed: from.to_vec(), end: None };
        let mut end = None;
        let mut margin = reach.margin_after(keys);
        self.scan(&span, changed, &mut |row| {
            let keys = &row.key[partition.len()..row.peers];
            if row.copies[OLD] != row.copies[NEW] {
                margin = reach.margin_after(keys);
            } else if !margin.takes_sparse(keys, row.copies[OLD], &self.window.has_values(row.key))
            {
                end = Some(separator(&taken, row.key).to_vec());
                return ControlFlow::Break(());
            }
            row.key.clone_into(&mut taken);
            ControlFlow::Continue(())
        })?;
        span.end = end;
        Ok(span)
    }
}
