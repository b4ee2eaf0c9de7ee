//! Applies changes to partitions of a [`Window`] that do not fit into memory, over several steps.
//!
//! The changes wait in the [`Work`] of the operator, beside its unchanged rows. Both versions of a
//! partition can thus be read a [page](pages) at a time. A spill has these stages:
//!
//! 1. It *collects* further changes for as long as any come, so that a backlog takes one pass.
//! 2. For each [`Span`] of rows that the changes may alter, it [evaluates](evaluation) both
//!    versions and stores the rows in which they differ. If a function fails, the span begins again
//!    without the rows that this quarantines.
//! 3. It applies the changes to the stored rows.
//! 4. It emits the retractions, and then the insertions.
//!
//! A [`Bookmark`] records the position. The state of the functions stays in memory between steps.
//! A step that does not find it there evaluates the span up to the bookmark again.

mod bookmark;
mod evaluation;
mod pages;
mod spans;
mod work;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

pub use self::bookmark::Bookmark;
use self::bookmark::{Failure, Span, Stage};
use self::evaluation::{Comparison, Evaluated, Interruption, Outcome};
pub use self::evaluation::{ValueStream, WindowFunction};
use self::pages::Source;
pub use self::pages::{ColumnReader, PartitionRows, StreamError};
use self::work::{Block, remove_from};
pub(super) use self::work::{Revision, Work};
use super::changes::Changes;
use super::context::{Context, StepError};
use super::deferred::{Deferred, malformed_position};
use super::expiry::SWEEP;
use super::footprint::copy_bytes;
use super::progress::Progress;
use super::state::Space;
use super::window::{Functions, Window};

/// The indexes of the two versions, and the weights of their rows in the output.
const OLD: usize = 0;
const NEW: usize = 1;
const WEIGHTS: [i64; 2] = [-1, 1];

/// The most that a step evaluates or emits, so that other views get their turns.
const SLICE_BYTES_MAX: usize = 16 << 20;

/// What the spills of a graph keep in memory between steps. Losing it only costs time.
#[derive(Clone, Default)]
pub struct Spills {
    /// The nodes that have done nothing but collect changes.
    collecting: BTreeSet<u16>,
    /// The first step that goes on from this progress takes it.
    comparison: Option<Arc<Mutex<Option<Comparison>>>>,
    /// See [`Progress::has_large_spill`]. It stays set when the comparison is released.
    is_large: bool,
}

/// One step of a spill.
struct Slice<'a, 'b, 'c> {
    window: &'a Window,
    /// The rows and the subtotals.
    spaces: &'a mut [Space<'b>],
    work: Work<'a, 'b>,
    bookmark: Bookmark,
    comparison: Option<Comparison>,
    bytes_left: usize,
    context: &'a mut Context<'c>,
}

impl Progress {
    /// Returns true if the next step may take input, because any deferred work can wait for it.
    #[must_use]
    pub fn takes_input(&self) -> bool {
        self.deferred.is_subset(&self.spills.collecting)
    }

    /// Returns true if a spill needs megabytes between steps: large rows, or many values.
    #[must_use]
    pub fn has_large_spill(&self) -> bool {
        self.spills.is_large && !self.takes_input()
    }

    /// Returns the node whose deferred work goes first. One that collects waits for its inputs.
    pub(super) fn next_resumed(&self) -> Option<u16> {
        let operators = || self.deferred.iter().filter(|node| **node != SWEEP);
        let last = operators().rfind(|node| !self.spills.collecting.contains(node));
        last.or_else(|| operators().next()).or(self.deferred.first()).copied()
    }
}

impl Spills {
    /// Frees their memory. The next step evaluates its span up to the bookmark again.
    pub fn release(&self) {
        if let Some(kept) = &self.comparison {
            *kept.lock() = None;
        }
    }
}

impl fmt::Debug for Spills {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spills").field("collecting", &self.collecting).finish_non_exhaustive()
    }
}

/// It is no part of the position that a progress records.
impl PartialEq for Spills {
    fn eq(&self, _: &Spills) -> bool {
        true
    }
}

impl Eq for Spills {}

impl Window {
    /// Like [`Window::apply`]. Once changes have spilled, those that follow join them.
    pub(super) fn accept(
        &self,
        (node, spills): (u16, &mut Spills),
        input: &Changes,
        spaces: &mut [Space<'_>],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        if spills.collecting.contains(&node) {
            let sorted = self.rows.consolidate(input)?;
            let keys = self.keys_of(&sorted.changes.rows)?;
            Work::collecting(deferred)?.add(&keys.changes(&sorted))?;
            return Ok(Changes::none(&self.output.schema));
        }
        let output = self.apply(input, spaces, deferred, context)?;
        if deferred.remains()? == Some(true) {
            spills.collecting.insert(node);
        }
        Ok(output)
    }

    /// Does a slice of the spill of a node, and returns its changes of the result.
    pub(super) fn resume<'b>(
        &self,
        (node, spills): (u16, &mut Spills),
        spaces: &mut [Space<'b>],
        deferred: &mut Deferred<'b>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        spills.collecting.remove(&node);
        let position = deferred.position()?.unwrap_or_default();
        let mut slice = Slice {
            window: self,
            spaces,
            work: Work::of(deferred),
            bookmark: Bookmark::decode(&position).map_err(malformed_position)?,
            comparison: spills.comparison.take().and_then(|kept| kept.lock().take()),
            bytes_left: context.slice_bytes().clamp(1, SLICE_BYTES_MAX),
            context,
        };
        let output = if slice.bookmark.stage < Stage::Storing {
            slice.evaluate_spans()?;
            Changes::none(&self.output.schema)
        } else {
            slice.store_changes()?;
            slice.emit()?
        };

        let Slice { bookmark, comparison, .. } = slice;
        spills.is_large = comparison.as_ref().is_some_and(Comparison::is_large);
        spills.comparison = comparison.map(|kept| Arc::new(Mutex::new(Some(kept))));
        deferred.set_position((!bookmark.is_finished()).then(|| bookmark.encode()))?;
        Ok(output)
    }
}

impl Slice<'_, '_, '_> {
    fn source(&self) -> Source<'_> {
        Source::new(self.window, self.spaces, self.work.space(), self.context)
    }

    fn evaluate_spans(&mut self) -> Result<(), StepError> {
        // Such a step emits nothing and writes one slice. Failing it would lose the comparison.
        self.context.waive_budget();
        while self.bytes_left != 0 {
            match self.bookmark.stage {
                Stage::Seeking => self.seek()?,
                Stage::Clearing => self.clear_subtotals()?,
                Stage::Comparing => self.compare()?,
                Stage::Forgetting => self.forget()?,
                Stage::Storing | Stage::Emitting => break,
            }
        }
        Ok(())
    }

    /// Finds the span of the first change from the bookmark's key on.
    fn seek(&mut self) -> Result<(), StepError> {
        let Some(partition) = self.work.next_partition(&self.bookmark.span.partition)? else {
            self.bookmark.enter(Stage::Storing, Vec::new());
            self.bookmark.first_blocks = [0; 2];
            return Ok(());
        };
        self.bytes_left = self.bytes_left.saturating_sub(copy_bytes(&partition));
        let revision = self.work.revision(&partition)?;
        let from = (&self.bookmark.key).max(&partition);
        let Some(span) = self.source().span(&partition, from, &revision)? else {
            self.work.remove_partition(&partition)?;
            self.bookmark.span.partition = partition;
            return Ok(());
        };
        self.bookmark.enter(Stage::Clearing, span.first.clone());
        self.bookmark.span = span;
        self.bookmark.first_blocks = self.bookmark.blocks;
        Ok(())
    }

    /// Removes the subtotals within the span. Those of the new version take their place.
    fn clear_subtotals(&mut self) -> Result<(), StepError> {
        let Bookmark { span, key, .. } = &mut self.bookmark;
        if matches!(self.window.functions, Functions::Running(_))
            && let Some(next) =
                remove_from(&mut self.spaces[1], &span.partition, key, &mut self.bytes_left)?
        {
            *key = next;
            return Ok(());
        }
        self.bookmark.enter(Stage::Comparing, Vec::new());
        self.comparison = None;
        Ok(())
    }

    fn compare(&mut self) -> Result<(), StepError> {
        let mut blocks = [Block::default(), Block::default()];
        let beyond = match self.compare_rows(&mut blocks) {
            Err(Interruption::Step(error)) => return Err(error),
            Err(Interruption::Failed(version, failure)) => return self.restart(version, failure),
            Ok(comparison) if self.bytes_left == 0 => {
                self.comparison = Some(comparison);
                None
            }
            Ok(comparison) => {
                // The step ends with a large span, so that one of another view gets its turn.
                if comparison.is_large() {
                    self.bytes_left = 0;
                }
                comparison.first_beyond_bound()
            }
        };
        for (version, block) in blocks.iter_mut().enumerate() {
            self.work.append(version, &mut self.bookmark.blocks[version], block);
        }
        if self.comparison.is_some() {
            return Ok(());
        }

        // The span is complete.
        for (failure, weight) in self.bookmark.failures.iter_mut().zip(WEIGHTS) {
            if let Some(Failure { reason, rows, .. }) = failure.take() {
                self.context.quarantine(&reason, weight * rows as i64);
            }
        }
        match beyond.filter(|_| self.window.forgets) {
            Some(row) => self.bookmark.enter(Stage::Forgetting, row),
            None => self.leave_span()?,
        }
        Ok(())
    }

    /// Compares rows until the span or the slice ends.
    fn compare_rows(&mut self, blocks: &mut [Block; 2]) -> Result<Comparison, Interruption> {
        let mut comparison = match self.comparison.take() {
            Some(kept) => kept,
            None => {
                let revision = self.work.revision(&self.bookmark.span.partition);
                Comparison::at(&self.bookmark, revision.map_err(StepError::from)?, &self.source())?
            }
        };
        while self.bytes_left != 0 {
            let Some(pair) = comparison.next(&self.source())? else { break };
            self.bookmark.rows += 1;
            for (version, row) in pair.into_iter().enumerate() {
                if let Some(row) = row {
                    self.record(version, row, &mut blocks[version])?;
                }
            }
        }
        Ok(comparison)
    }

    /// Records what one row of a version changes in the result, the quarantine and the subtotals.
    fn record(
        &mut self,
        version: usize,
        row: Evaluated,
        block: &mut Block,
    ) -> Result<(), StepError> {
        self.bytes_left = self.bytes_left.saturating_sub(row.bytes);
        match row.outcome {
            Outcome::Row(output) => block.push(output),
            Outcome::Failed(reason) => self.context.quarantine(&reason, WEIGHTS[version]),
            Outcome::AfterFailure => {
                self.bookmark.failures[version].iter_mut().for_each(|failure| failure.rows += 1);
            }
            Outcome::Unreported => {}
        }
        if block.is_full() {
            self.work.append(version, &mut self.bookmark.blocks[version], block);
        }
        if let (Functions::Running(totals), Some(subtotal)) = (&self.window.functions, row.subtotal)
            && self.context.writes_new_forms()
        {
            totals.store(subtotal, &mut self.spaces[1])?;
        }
        Ok(())
    }

    /// Discards the output of the span, and begins it again with a known failure.
    fn restart(&mut self, version: usize, mut failure: Failure) -> Result<(), StepError> {
        let Bookmark { span, failures, first_blocks, blocks, .. } = &mut self.bookmark;
        for version in [OLD, NEW] {
            for number in first_blocks[version]..blocks[version] {
                self.work.remove_block(version, number)?;
            }
        }
        *blocks = *first_blocks;

        // A failure quarantines the whole partition, unless it applies from its own peers on.
        match &self.window.functions {
            Functions::Running(totals) if totals.fails_onwards => {}
            Functions::Running(_) => {
                failure.first.clear();
                span.first.clone_from(&span.partition);
            }
            Functions::Ranks(_) | Functions::Frames(_) | Functions::Others(_) => {
                failure.first.clear();
            }
        }
        failures[version] = Some(failure);
        failures.iter_mut().flatten().for_each(|failure| failure.rows = 0);
        let first = span.first.clone();
        self.bookmark.enter(Stage::Clearing, first);
        Ok(())
    }

    /// Drops the rows and changes beyond the bound, to which an append-only input never returns.
    fn forget(&mut self) -> Result<(), StepError> {
        let Bookmark { span: Span { partition, .. }, key, .. } = &mut self.bookmark;
        let mut bytes_left = self.bytes_left;
        let row = remove_from(&mut self.spaces[0], partition, key, &mut bytes_left)?;
        let change = self.work.drop_changes(partition, key, &mut self.bytes_left)?;
        self.bytes_left = self.bytes_left.min(bytes_left);
        match row.into_iter().chain(change).min() {
            Some(next) => *key = next,
            None => self.leave_span()?,
        }
        Ok(())
    }

    fn leave_span(&mut self) -> Result<(), StepError> {
        let end = self.bookmark.span.end.take();
        if end.is_none() {
            self.work.remove_partition(&self.bookmark.span.partition)?;
        }
        self.bookmark.enter(Stage::Seeking, end.unwrap_or_default());
        Ok(())
    }

    fn store_changes(&mut self) -> Result<(), StepError> {
        if self.bookmark.stage == Stage::Storing {
            let rows = &mut self.spaces[0];
            match self.work.move_changes(&self.bookmark.key, rows, &mut self.bytes_left)? {
                Some(next) => self.bookmark.key = next,
                None => self.bookmark.enter(Stage::Emitting, Vec::new()),
            }
        }
        Ok(())
    }

    /// Returns the next stored rows of the output, if the slice has room left.
    fn emit(&mut self) -> Result<Changes, StepError> {
        let Bookmark { first_blocks, blocks, rows: emitted, .. } = &mut self.bookmark;
        let mut rows = Vec::new();
        let mut weights = Vec::new();
        for version in [OLD, NEW] {
            while self.bytes_left != 0 && first_blocks[version] < blocks[version] {
                let block = self.work.block(version, first_blocks[version])?;
                let mut rest = block.into_iter().skip(*emitted as usize);
                while self.bytes_left != 0
                    && let Some((row, copies)) = rest.next()
                {
                    self.context.spend(copy_bytes(&row))?;
                    self.bytes_left = self.bytes_left.saturating_sub(copy_bytes(&row));
                    *emitted += 1;
                    weights.push(WEIGHTS[version] * copies);
                    rows.push(row);
                }
                if rest.len() == 0 {
                    self.work.remove_block(version, first_blocks[version])?;
                    first_blocks[version] += 1;
                    *emitted = 0;
                }
            }
        }
        let rows = self.window.output.decode(rows.iter().map(Vec::as_slice))?;
        Ok(self.window.output.consolidate(&Changes { rows, weights })?.changes)
    }
}
