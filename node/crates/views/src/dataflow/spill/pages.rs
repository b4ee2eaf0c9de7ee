//! Reads one version of a span a page at a time, from any number of positions.
//!
//! A position counts the rows from the start of the span, each copy by itself. Readers only move
//! forward. Those that are near each other share their pages.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch};

use super::bookmark::Span;
use super::work::scan_changes;
use crate::dataflow::context::{Context, StepError};
use crate::dataflow::footprint::copy_bytes;
use crate::dataflow::state::{Copies, Space, StorageError, separator};
use crate::dataflow::window::Window;
use crate::fold::{Evaluate, EvaluateError};

/// The part of a slice that a page takes, and the most that it does.
const PAGE_SHARE: usize = 8;
const PAGE_BYTES_MAX: usize = 128 << 10;

/// The memory of the stored rows that a scan reads first. Each further read takes more.
const FIRST_READ_BYTES: usize = 4 << 10;
const READ_GROWTH: usize = 32;

/// The number of pages that a version keeps for the readers that follow.
const RECENT_PAGES: usize = 4;

/// The same for pages with a row of at least this size, which make an evaluation large.
const RECENT_LARGE_PAGES: usize = 2;
const LARGE_ROW_BYTES: usize = 128 << 10;

/// The memory from which the state of a function makes an evaluation large.
const LARGE_STATE_BYTES: usize = 1 << 20;

/// The memory of the values that a reader computes at once, and the rows with which it begins.
const COMPUTED_BYTES: usize = 512 << 10;
const FIRST_COMPUTED_ROWS: usize = 16;

/// The reason for which a window function has no value for a row.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The function fails, which quarantines rows.
    #[error(transparent)]
    Function(#[from] EvaluateError),
    /// The step fails.
    #[error(transparent)]
    Step(#[from] StepError),
}

/// The state of a window and its waiting changes, during a step.
pub(super) struct Source<'a> {
    pub window: &'a Window,
    pub rows: &'a Space<'a>,
    pub subtotals: &'a Space<'a>,
    pub work: &'a Space<'a>,
    context: &'a Context<'a>,
}

/// A row that some version has.
pub(super) struct MergedRow<'a> {
    pub key: &'a [u8],
    /// The length of the prefix that its peers share.
    pub peers: usize,
    pub copies: [u64; 2],
}

/// Consecutive rows of a version.
pub(super) struct Page {
    /// The position of the first.
    pub start: u64,
    pub rows: RecordBatch,
    pub keys: Vec<RowKey>,
    /// Enough of the next row to find it and its peers, and the number of its copies in this page
    /// and before it.
    pub next: Option<(RowKey, u64)>,
}

/// An encoded row.
#[derive(Clone)]
pub(super) struct RowKey {
    pub bytes: Arc<[u8]>,
    peers: usize,
}

/// The pages of one version of a span.
pub(super) struct Pages {
    span: Span,
    version: usize,
    recent: VecDeque<Arc<Page>>,
    /// True once the readers or the functions have kept much memory.
    pub is_large: bool,
}

/// The rows on which a window function is evaluated, during a step.
pub struct PartitionRows<'a> {
    pub(super) source: &'a Source<'a>,
    pub(super) pages: &'a mut Pages,
}

/// Evaluates expressions on [`PartitionRows`], at positions that never decrease.
#[derive(Clone)]
pub struct ColumnReader {
    expressions: Vec<Arc<dyn Evaluate>>,
    page: Option<Arc<Page>>,
    /// The positions of `columns`.
    evaluated: Range<u64>,
    columns: Vec<ArrayRef>,
    /// The most rows to evaluate at once, because values can be far larger than their rows.
    rows_max: usize,
}

impl<'a> Source<'a> {
    pub fn new(
        window: &'a Window,
        spaces: &'a [Space<'a>],
        work: &'a Space<'a>,
        context: &'a Context<'a>,
    ) -> Source<'a> {
        Source { window, rows: &spaces[0], subtotals: &spaces[1], work, context }
    }

    pub fn page_bytes(&self) -> usize {
        (self.context.slice_bytes() / PAGE_SHARE).clamp(1, PAGE_BYTES_MAX)
    }

    /// Merges the stored rows of a span with its changes, from the key `first` on.
    pub fn scan(
        &self,
        span: &Span,
        first: &[u8],
        visit: &mut dyn FnMut(MergedRow<'_>) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let mut visit = |key: &[u8], old: Copies, weight: i64| {
            let copies = [old.count, old.count + weight].map(i64::unsigned_abs);
            visit(MergedRow { key, peers: old.note as usize, copies })
        };
        let mut next = Some(first.to_vec());
        let mut bytes_max = FIRST_READ_BYTES;
        while let Some(first) = next.take() {
            // Read some stored rows. A store cannot run one scan inside another.
            let mut stored: Vec<(Vec<u8>, Copies)> = Vec::new();
            let mut bytes = 0;
            self.rows.scan_from(&span.partition, &first, &mut |key, value| {
                if span.end.as_deref().is_some_and(|end| end <= key) {
                    return ControlFlow::Break(());
                }
                if bytes_max.min(self.page_bytes()) <= bytes {
                    next = stored.last().map(|(last, _)| separator(last, key).to_vec());
                    return ControlFlow::Break(());
                }
                bytes += copy_bytes(key);
                stored.push((key.to_vec(), Copies::decode(value)));
                ControlFlow::Continue(())
            })?;
            bytes_max = bytes_max.saturating_mul(READ_GROWTH);

            // Visit each change among them, after the unchanged rows before it.
            let mut stored = stored.into_iter().peekable();
            let mut merge = |key: &[u8], change: Copies| {
                while let Some((row, old)) = stored.next_if(|(row, _)| **row < *key) {
                    visit(&row, old, 0)?;
                }
                let count = stored.next_if(|(row, _)| row == key).map_or(0, |(_, old)| old.count);
                visit(key, Copies { count, ..change }, change.count)
            };
            let mut flow = ControlFlow::Continue(());
            let changed = (&first).max(&span.changed);
            let end = next.as_deref().or(span.end.as_deref());
            scan_changes(self.work, &span.partition, changed, end, &mut |key, value| {
                flow = merge(key, Copies::decode(value));
                flow
            })?;
            if flow.is_break() || stored.try_for_each(|(row, old)| visit(&row, old, 0)).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Page {
    /// Returns the position after the last row.
    pub fn end(&self) -> u64 {
        self.start + self.keys.len() as u64
    }

    /// Returns true if the row with this index is the last of its peers.
    pub fn ends_peers(&self, index: usize) -> bool {
        let next = self.keys.get(index + 1).or(self.next.as_ref().map(|(key, _)| key));
        next.is_none_or(|next| next.peers() != self.keys[index].peers())
    }
}

impl RowKey {
    /// Returns the encoded partition and sort keys.
    pub fn peers(&self) -> &[u8] {
        &self.bytes[..self.peers]
    }
}

impl Pages {
    pub fn new(span: Span, version: usize) -> Pages {
        Pages { span, version, recent: VecDeque::new(), is_large: false }
    }
}

impl PartitionRows<'_> {
    /// Returns the memory for the values that a function returns at once.
    #[must_use]
    pub fn page_bytes(&self) -> usize {
        self.source.page_bytes()
    }

    /// Returns the memory in which a function may keep what it could also read again.
    #[must_use]
    pub fn cache_bytes(&self) -> usize {
        self.source.context.cache_bytes()
    }

    /// Returns the memory of the step.
    #[must_use]
    pub fn step_bytes(&self) -> usize {
        self.source.context.step_bytes()
    }

    /// Reports the memory that a function keeps from one row to the next.
    pub fn note_state(&mut self, bytes: usize) {
        self.pages.is_large |= LARGE_STATE_BYTES <= bytes;
    }

    /// Moves `page` forward to the one that has a position, or else to the last one.
    pub(super) fn turn<'p>(
        &mut self,
        page: &'p mut Option<Arc<Page>>,
        position: u64,
    ) -> Result<&'p Arc<Page>, StepError> {
        let page = match page {
            Some(page) => page,
            None => page.insert(self.read(0, &self.pages.span.first.clone(), 0)?),
        };
        while page.end() <= position
            && let Some((key, passed)) = &page.next
        {
            *page = self.read(page.end(), &key.bytes, *passed)?;
        }
        Ok(page)
    }

    /// Returns the page at the position `start`, which follows `passed` copies of the row `first`.
    fn read(&mut self, start: u64, first: &[u8], mut passed: u64) -> Result<Arc<Page>, StepError> {
        let Pages { span, version, recent, is_large } = &mut *self.pages;
        if let Some(page) = recent.iter().find(|page| page.start == start) {
            return Ok(Arc::clone(page));
        }
        self.source.context.check(0)?;

        let mut keys: Vec<RowKey> = Vec::new();
        let mut next = None;
        let mut bytes_left = self.source.page_bytes();
        self.source.scan(span, first, &mut |row| {
            let key_of = |bytes: &[u8]| RowKey { bytes: bytes.into(), peers: row.peers };
            let mut key = None;
            for copy in std::mem::take(&mut passed)..row.copies[*version] {
                if let Some(last) = keys.last().filter(|_| bytes_left == 0) {
                    let length = separator(&last.bytes, row.key).len().max(row.peers);
                    next = Some((key.unwrap_or_else(|| key_of(&row.key[..length])), copy));
                    return ControlFlow::Break(());
                }
                bytes_left = bytes_left.saturating_sub(copy_bytes(row.key));
                keys.push(key.get_or_insert_with(|| key_of(row.key)).clone());
            }
            ControlFlow::Continue(())
        })?;
        let rows = self.source.window.rows.decode(keys.iter().map(|key| &*key.bytes))?;
        let has_large_row = keys.last().is_some_and(|key| LARGE_ROW_BYTES <= key.bytes.len());
        *is_large |= has_large_row;
        let page = Arc::new(Page { start, rows, keys, next });
        recent.push_front(Arc::clone(&page));
        recent.truncate(if has_large_row { RECENT_LARGE_PAGES } else { RECENT_PAGES });
        Ok(page)
    }
}

impl ColumnReader {
    /// Creates a reader before the first row.
    #[must_use]
    pub fn new(expressions: Vec<Arc<dyn Evaluate>>) -> ColumnReader {
        ColumnReader {
            expressions,
            page: None,
            evaluated: 0..0,
            columns: Vec::new(),
            rows_max: FIRST_COMPUTED_ROWS,
        }
    }

    /// Returns a position, or the number of rows if that is less.
    ///
    /// # Errors
    /// Fails if the rows cannot be read.
    pub fn limit(
        &mut self,
        rows: &mut PartitionRows<'_>,
        position: u64,
    ) -> Result<u64, StreamError> {
        Ok(position.min(rows.turn(&mut self.page, position)?.end()))
    }

    /// Returns the values of some consecutive rows, and the index among them of the row at a
    /// position. Returns `None` after the last row.
    ///
    /// # Errors
    /// Fails if an expression fails on that very row.
    pub fn at(
        &mut self,
        rows: &mut PartitionRows<'_>,
        position: u64,
    ) -> Result<Option<(&[ArrayRef], usize)>, StreamError> {
        if !self.evaluated.contains(&position) {
            let page = rows.turn(&mut self.page, position)?;
            if page.end() <= position {
                return Ok(None);
            }

            // Evaluate the rest of the page, or else a part that ends before the first failure.
            let mut count = self.rows_max.min((page.end() - position) as usize);
            self.columns = loop {
                let part = page.rows.slice((position - page.start) as usize, count);
                match self.expressions.iter().map(|it| it.evaluate(&part)).collect() {
                    Ok(columns) => break columns,
                    Err(error) if count == 1 => return Err(StreamError::Function(error)),
                    Err(_) => count /= 2,
                }
            };
            self.evaluated = position..position + count as u64;
            let bytes: usize = self.columns.iter().map(Array::get_array_memory_size).sum();
            self.rows_max = (count * COMPUTED_BYTES).div_ceil(bytes.max(1));
            rows.note_state(bytes);
        }
        Ok(Some((&self.columns, (position - self.evaluated.start) as usize)))
    }
}
