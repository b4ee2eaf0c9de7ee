//! Reads the stored rows of one input of a join that the changes of the other may match.
//!
//! A *candidate* has the join key of a changed row, and in a [band](super::band) join overlaps its
//! span. The candidates are read in stored order, so a read that ends early can go on from a key.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

use super::band::{NO_SPAN, SPAN_BYTES, Span, Spans, Verdict, Wanted};
use super::codec::{EncodedRows, SortedChanges};
use super::state::{Copies, Cursor, ENTRY_OVERHEAD, Space, StorageError};

/// The number of unwanted rows that a scan passes before it seeks, which costs about as much.
const PASSED_ROWS_MAX: usize = 8;

/// The changes of one input, with what decides their candidates.
pub(super) struct ChangedRows {
    pub sorted: SortedChanges,
    /// The join key of each row.
    pub keys: EncodedRows,
    /// The rows of each key that can match, in the order of the keys.
    pub runs: Vec<Range<usize>>,
    /// Only a band join has them.
    pub spans: Option<Spans>,
    /// True if the rows that cannot match are stored too.
    pub are_all_stored: bool,
}

/// The part of the candidates that one read returns. It has at least one, if there is any.
pub(super) struct Extent<'a> {
    /// The key of the first entry.
    pub first_key: &'a [u8],
    pub rows_max: usize,
    pub bytes_max: usize,
}

/// Candidates, and the changed rows that they are paired with.
#[derive(Default)]
pub(super) struct Candidates {
    pub rows: Vec<StoredRow>,
    pub blocks: Vec<Block>,
    /// The memory of the rows.
    pub bytes: usize,
    /// The key of the first candidate that was not read, if there is one.
    pub next_key: Option<Vec<u8>>,
}

/// A row in the state of an input.
pub(super) struct StoredRow {
    pub encoded: Vec<u8>,
    /// The length of the join key, with which `encoded` begins.
    pub key_bytes: usize,
    pub span: Option<Span>,
    pub count: i64,
    pub degree: i64,
}

/// The indexes of some changed rows, and of the candidates that each of them is paired with.
pub(super) struct Block {
    pub changed: Range<usize>,
    pub candidates: Range<usize>,
}

/// Pairs on which the condition of the join is evaluated together.
#[derive(Default)]
pub(super) struct PairBatch {
    /// The index of each pair's changed row.
    pub rows: Vec<u32>,
    /// The index of each pair's candidate.
    pub others: Vec<u32>,
    /// The number of pairs that were taken, including those whose spans do not overlap.
    pub taken: usize,
}

/// Returns the key of a row's entry in a band join. The span follows the join key, which has
/// `key_bytes`.
fn banded_key(encoded: &[u8], key_bytes: usize, span: Option<Span>) -> Vec<u8> {
    let span = span.map_or(NO_SPAN.to_vec(), Span::encode);
    [&encoded[..key_bytes], &span, &encoded[key_bytes..]].concat()
}

impl ChangedRows {
    /// Returns the span of a row, if the join has a band and the row can match.
    pub fn span(&self, row: usize) -> Option<Span> {
        self.spans.as_ref()?.of_rows[row]
    }

    /// Returns the rows that are stored, each with the key of its entry.
    pub fn entry_keys(&self) -> impl Iterator<Item = (usize, Cow<'_, [u8]>)> {
        self.stored_rows().into_iter().map(|row| {
            let encoded = self.sorted.bytes(row);
            let key = match self.spans {
                Some(_) => banded_key(encoded, self.keys.get(row).len(), self.span(row)).into(),
                None => encoded.into(),
            };
            (row, key)
        })
    }

    fn stored_rows(&self) -> Vec<usize> {
        if self.are_all_stored {
            return (0..self.sorted.changes.len()).collect();
        }
        let rows = self.runs.iter().flat_map(Range::clone);
        rows.filter(|row| self.spans.is_none() || self.span(*row).is_some()).collect()
    }
}

impl StoredRow {
    pub fn into_entry_key(self) -> Vec<u8> {
        match self.span {
            Some(_) => banded_key(&self.encoded, self.key_bytes, self.span),
            None => self.encoded,
        }
    }
}

impl Candidates {
    /// Reads the candidates of `changed` from the state of the other input.
    pub fn read(
        changed: &ChangedRows,
        other: &Space<'_>,
        extent: &Extent<'_>,
    ) -> Result<Candidates, StorageError> {
        let mut candidates = Candidates::default();
        let Some(last) = changed.runs.last() else { return Ok(candidates) };

        // Read the rows of each key once. The keys ascend, so one cursor serves them all.
        let mut cursor = other.cursor(changed.keys.get(last.start));
        for run in &changed.runs {
            let key = changed.keys.get(run.start);
            if key < extent.first_key && !extent.first_key.starts_with(key) {
                continue;
            }
            let first = candidates.rows.len();
            if changed.spans.is_some() {
                let wanted = Wanted::new(run.clone().filter_map(|row| changed.span(row)));
                candidates.read_near(&mut cursor, key, &wanted, extent)?;
                candidates.pair_near(changed, run.clone(), first);
            } else {
                cursor.scan_from(key, key.max(extent.first_key), &mut |entry, value| {
                    candidates.add(entry, value, key.len(), None, extent)
                })?;
                let found = first..candidates.rows.len();
                candidates.blocks.push(Block { changed: run.clone(), candidates: found });
            }
            if candidates.next_key.is_some() {
                break;
            }
        }
        Ok(candidates)
    }

    /// Returns the number of pairs in the blocks.
    pub fn pair_count(&self) -> usize {
        self.blocks.iter().map(Block::pair_count).sum()
    }

    /// Returns the index of the changed row and of the candidate of each pair after the first
    /// `skipped`.
    pub fn pairs(&self, mut skipped: usize) -> impl Iterator<Item = (usize, usize)> {
        self.blocks.iter().flat_map(move |block| {
            let first = skipped.min(block.pair_count());
            skipped -= first;
            let width = block.candidates.len();
            (first..block.pair_count()).map(move |pair| {
                (block.changed.start + pair / width, block.candidates.start + pair % width)
            })
        })
    }

    /// Adds an entry, or breaks if that lies beyond the extent.
    fn add(
        &mut self,
        entry: &[u8],
        value: &[u8],
        key_bytes: usize,
        span: Option<Span>,
        extent: &Extent<'_>,
    ) -> ControlFlow<()> {
        if self.rows.len() == extent.rows_max || extent.bytes_max < self.bytes {
            self.next_key = Some(entry.to_vec());
            return ControlFlow::Break(());
        }
        let rest = &entry[key_bytes + span.map_or(0, |_| SPAN_BYTES)..];
        let encoded = [&entry[..key_bytes], rest].concat();
        let Copies { count, note: degree } = Copies::decode(value);
        self.rows.push(StoredRow { encoded, key_bytes, span, count, degree });
        // The row will be in memory twice: encoded and decoded.
        self.bytes += ENTRY_OVERHEAD + 2 * entry.len();
        ControlFlow::Continue(())
    }

    /// Adds the rows with a key that overlap a wanted span.
    fn read_near(
        &mut self,
        cursor: &mut Cursor<'_>,
        key: &[u8],
        wanted: &Wanted,
        extent: &Extent<'_>,
    ) -> Result<(), StorageError> {
        let mut is_malformed = false;
        // The count outlasts a seek, because there may be many classes without a wanted row.
        let mut passed = 0;
        // Begin at the first span that may be wanted. The tombstones of freed rows lie before it.
        let first = match wanted.judge(Span { low: 0, high: 0 }) {
            Verdict::SkipTo(next) => [key, &next].concat(),
            Verdict::Take | Verdict::Pass => key.to_vec(),
        };
        let mut seek = Some(first.as_slice().max(extent.first_key).to_vec());
        while let Some(from) = seek.take() {
            cursor.scan_from(key, &from, &mut |entry, value| {
                if entry[key.len()..].starts_with(&NO_SPAN) {
                    return ControlFlow::Break(());
                }
                let Some(span) = Span::decode(&entry[key.len()..]) else {
                    is_malformed = true;
                    return ControlFlow::Break(());
                };
                match wanted.judge(span) {
                    Verdict::Take => {
                        passed = 0;
                        return self.add(entry, value, key.len(), Some(span), extent);
                    }
                    Verdict::SkipTo(next) if PASSED_ROWS_MAX <= passed => {
                        seek = Some([key, &next].concat());
                        return ControlFlow::Break(());
                    }
                    Verdict::SkipTo(_) | Verdict::Pass => passed += 1,
                }
                ControlFlow::Continue(())
            })?;
        }
        if is_malformed {
            return Err(StorageError("the entry of a joined row is malformed".into()));
        }
        Ok(())
    }

    /// Pairs each changed row of a key with the candidates from `first` on whose low end is near
    /// enough to overlap it.
    fn pair_near(&mut self, changed: &ChangedRows, run: Range<usize>, mut first: usize) {
        let spans = Vec::from_iter(self.rows[first..].iter().filter_map(|row| row.span));
        for of_class in spans.chunk_by(|one, other| one.class() == other.class()) {
            for row in run.clone() {
                let Some(span) = changed.span(row) else { continue };
                let least_low = span.least_low(of_class[0].class());
                let start = of_class.partition_point(|stored| stored.low < least_low);
                let end = of_class.partition_point(|stored| stored.low <= span.high);
                if start < end {
                    let candidates = first + start..first + end;
                    self.blocks.push(Block { changed: row..row + 1, candidates });
                }
            }
            first += of_class.len();
        }
    }
}

impl PairBatch {
    /// Takes pairs of about `bytes_max`, and at least one if any remains.
    pub fn next(
        remaining: &mut impl Iterator<Item = (usize, usize)>,
        changed: &ChangedRows,
        candidates: &[StoredRow],
        bytes_max: usize,
    ) -> PairBatch {
        let mut batch = PairBatch::default();
        let mut bytes = 0;
        for (row, other) in remaining {
            let candidate = &candidates[other];
            batch.taken += 1;
            bytes += ENTRY_OVERHEAD + changed.sorted.bytes(row).len() + candidate.encoded.len();
            // The condition must see the same pairs whichever input changes, because it can fail.
            let spans = changed.span(row).zip(candidate.span);
            if spans.is_none_or(|(span, stored)| span.overlaps(stored)) {
                batch.rows.push(row as u32);
                batch.others.push(other as u32);
            }
            if bytes_max <= bytes {
                break;
            }
        }
        batch
    }
}

impl Block {
    fn pair_count(&self) -> usize {
        self.changed.len() * self.candidates.len()
    }
}
