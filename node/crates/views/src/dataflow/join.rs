//! Joins of two inputs that both change.
//!
//! A join pairs the rows that match, and multiplies their weights. It therefore distributes over
//! sums. If a step adds ΔA to the left input A and ΔB to the right input B, the pairs change by
//!
//! ```text
//! Δ(A ⋈ B) = (A + ΔA) ⋈ (B + ΔB) − A ⋈ B
//!          = ΔA ⋈ B + A ⋈ ΔB + ΔA ⋈ ΔB
//!          = ΔA ⋈ B + (A + ΔA) ⋈ ΔB
//! ```
//!
//! Both terms of the last line join the changes of one input with the rows of the other, so the
//! same code computes them: first for the left input, and then, with ΔA stored, for the right one.
//! Each input is stored in the order of its join key, and a change reads only rows with its key.
//!
//! Outer, semi, anti and mark joins also show rows unpaired, depending on whether they have a
//! match. A row's *degree* is its number of matches, so for a left row `a`
//!
//! ```text
//!  degree(a) = Σ  B(b)    over the rows b that match a, where B(b) is the number of copies of b
//! Δdegree(a) = Σ ΔB(b)
//! ```
//!
//! The degree is stored with the row, so the changes of the other input suffice to update it. They
//! affect what the result shows of the unpaired row only when its degree leaves or reaches zero.
//!
//! The changes of an input whose pairs exceed a slice are [deferred](super::deferred). The formula
//! holds for any part of them, and the degrees are sums, so later steps can take the pairs in any
//! order. Only the other input's degrees change until a part has met all of its candidates.
//!
//! ```text
//! key: join key | span, in a band join | other columns
//! value: copies | degree, or 0 if never shown unpaired
//! ```

use std::sync::Arc;

use alluvium_core::codec::{Malformed, Reader, Writer};
use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::band::Band;
use super::candidates::{Candidates, ChangedRows, Extent, PairBatch, StoredRow};
use super::changes::{Changes, nullable, take_all};
use super::codec::{KeyCodec, RowCodec, ascending};
use super::context::{Context, StepError, add_copies};
use super::deferred::{Deferred, malformed_position};
use super::erasure_joins::stored_degrees;
use super::fingerprint::keys_text;
use super::map;
use super::state::{Copies, ENTRY_OVERHEAD, Space};
use crate::fingerprint::list;
use crate::fold::Evaluate;

/// The size of the pairs on which the condition is evaluated at a time.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The number of pairs after which a slice ends, even if none has matched. They take tens of
/// milliseconds, after which other views get their turn.
const SLICE_PAIRS_MAX: usize = 1 << 20;

/// The rows of an input that the result shows by themselves, and not as half of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnpairedRows {
    /// None, as in an inner join.
    Never,
    /// Those without a match, as in an outer or anti join.
    Unmatched,
    /// Those with a match, as in a semi join.
    Matched,
    /// All, with a further column that tells whether they have a match.
    Marked,
}

/// One input of a join.
#[derive(Debug)]
pub struct JoinInput {
    /// The number of leading columns that the result shows. The others are computed keys.
    pub(super) width: usize,
    pub(super) unpaired: UnpairedRows,
    keys: KeyCodec,
    /// Encodes a row so that it begins with its join key.
    pub(super) rows: RowCodec,
}

/// A join on equal keys and a further condition.
#[derive(Debug)]
pub struct Join {
    /// The left and the right input.
    pub inputs: [JoinInput; 2],
    /// True if the result has the columns of both inputs and shows the matching pairs.
    pub shows_pairs: bool,
    /// True if a null key equals another.
    pub nulls_match: bool,
    /// The condition on the shown columns of both inputs.
    pub condition: Option<Arc<dyn Evaluate>>,
    /// The spans of each input, if the condition is true only where they overlap.
    pub bands: Option<[Band; 2]>,
    /// True if a row that is shown unpaired is stored even if a null keeps it from matching, so
    /// that an erasure can retract it.
    pub stores_all: bool,
    /// For each input, shown columns that are known to have a value in every match.
    pub witnesses: [Vec<usize>; 2],
}

/// The place at which the deferred changes of an input go on.
#[derive(Clone, Debug, Default)]
pub(super) struct Position {
    /// The number of deferred rows that are being matched.
    rows: usize,
    /// The key of the first candidate that is not finished.
    first_key: Vec<u8>,
    /// The number of candidates from there whose pairs have been begun, or zero.
    candidates: usize,
    /// The number of their pairs that are finished.
    pairs: usize,
}

/// The effect of one input's changes on some candidates.
struct Matches {
    candidates: Candidates,
    /// The columns of the candidates.
    decoded: RecordBatch,
    /// The matching pairs, if the result shows them.
    pairs: Vec<Changes>,
    /// The number of matches of each changed row.
    degrees: Vec<i64>,
    /// The change in the degree of each candidate.
    degree_changes: Vec<i64>,
    /// The number of pairs that are finished, including those of earlier slices.
    pairs_done: usize,
}

/// An insertion or retraction of a row that the result may show unpaired.
pub(super) struct UnpairedChange {
    /// The index of the row in its batch.
    pub row: u32,
    pub weight: i64,
    pub has_match: bool,
}

impl UnpairedRows {
    /// Returns true if those include the rows that cannot match.
    #[must_use]
    pub fn has_unmatched(self) -> bool {
        matches!(self, UnpairedRows::Unmatched | UnpairedRows::Marked)
    }
}

impl JoinInput {
    /// Describes an input whose join key consists of the columns `keys`.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        schema: &SchemaRef,
        width: usize,
        keys: Vec<usize>,
        unpaired: UnpairedRows,
    ) -> Result<JoinInput, ArrowError> {
        let keys = ascending(keys);
        let rows = RowCodec::new(schema, &keys)?;
        Ok(JoinInput { width, unpaired, keys: KeyCodec::new(schema, keys)?, rows })
    }

    /// Returns the columns of the join key.
    #[must_use]
    pub fn key_columns(&self) -> Vec<usize> {
        self.keys.keys.iter().map(|(column, _)| *column).collect()
    }
}

impl Join {
    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let inputs = self.inputs.iter().map(|input| {
            let unpaired = match input.unpaired {
                UnpairedRows::Never => "never",
                UnpairedRows::Unmatched => "unmatched",
                UnpairedRows::Matched => "matched",
                UnpairedRows::Marked => "marked",
            };
            format!("{} by {} {unpaired}", input.width, keys_text(&input.keys.keys))
        });
        let has_condition = self.condition.is_some();
        let bands: String = self.bands.iter().flatten().map(Band::description).collect();
        let Join { shows_pairs, nulls_match, .. } = self;
        let stored = if self.stores_all { " stores all" } else { "" };
        format!("join {} {shows_pairs} {nulls_match} {has_condition}{bands}{stored}", list(inputs))
    }

    /// Returns true if insertions cause no retraction. A first match retracts a row that was shown
    /// as unmatched, or with a false mark.
    pub(super) fn keeps_append_only(&self) -> bool {
        !self.inputs.iter().any(|input| input.unpaired.has_unmatched())
    }

    /// Returns true if the result may show rows of an input that the join does not store.
    pub(super) fn shows_unstored(&self, side: usize) -> bool {
        self.inputs[side].unpaired.has_unmatched() && !self.stores_all
    }

    /// Returns true for a full outer join.
    pub(super) fn is_full(&self) -> bool {
        self.inputs.iter().all(|input| input.unpaired == UnpairedRows::Unmatched)
    }

    /// Applies the changes of both inputs, and returns those of the result. `changes` and `spaces`
    /// are indexed by *side*: 0 is the left input, and 1 the right one.
    pub(super) fn apply(
        &self,
        schema: &SchemaRef,
        changes: &[&Changes],
        spaces: &mut [Space<'_>],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let mut parts = Vec::new();
        // The left side computes ΔA ⋈ B, and the right side (A + ΔA) ⋈ ΔB.
        for side in (0..2).filter(|side| !changes[*side].is_empty()) {
            let changed = self.changed_rows(side, changes[side])?;
            let other = &spaces[1 - side];
            let Some(mut matches) = self.match_all(side, &changed, other, context)? else {
                deferred.add(side, &changed.sorted);
                continue;
            };
            let degrees = std::mem::take(&mut matches.degrees);
            parts.extend(self.apply_matches(schema, side, matches, &mut spaces[1 - side])?);
            parts.push(self.store(schema, side, &changed, &degrees, &mut spaces[side], context)?);
        }
        concat(schema, parts)
    }

    /// Does one slice of the deferred work, and returns the changes of the result.
    pub(super) fn resume(
        &self,
        schema: &SchemaRef,
        spaces: &mut [Space<'_>],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        // Take the rows of the last slice if they are not finished, and otherwise the next ones.
        let position = deferred.position()?.map(|bytes| Position::decode(&bytes));
        let position = position.transpose().map_err(malformed_position)?;
        let batch = match &position {
            Some(position) => deferred.first(position.rows, usize::MAX)?,
            None => deferred.first(usize::MAX, context.slice_bytes() / 4)?,
        };
        let position = Position { rows: batch.rows.len(), ..position.unwrap_or_default() };
        let side = batch.input();
        let rows = self.inputs[side].rows.decode(batch.encoded())?;
        let changed = self.changed_rows(side, &Changes { rows, weights: batch.weights() })?;

        // Match them with the next candidates. The note of a row has its matches so far.
        let candidates = read(&changed, &spaces[1 - side], &position, context)?;
        let mut matches = self.matches(side, &changed, candidates, position.pairs, context)?;
        let earlier = batch.rows.iter().map(|(_, copies)| copies.note);
        let degrees = Vec::from_iter(earlier.zip(&matches.degrees).map(|(old, new)| old + new));
        let next = position.after(&mut matches);
        let mut parts = self.apply_matches(schema, side, matches, &mut spaces[1 - side])?;

        // A row is stored once it has met all of its candidates, because its degree is known then.
        if next.is_none() {
            parts.push(self.store(schema, side, &changed, &degrees, &mut spaces[side], context)?);
            deferred.remove(&batch, batch.rows.len());
        } else if self.inputs[side].unpaired != UnpairedRows::Never {
            for (row, degree) in degrees.into_iter().enumerate() {
                deferred.set_note(&batch, row, degree);
            }
        }
        deferred.set_position(next.map(|position| position.encode()))?;
        concat(schema, parts)
    }

    /// Returns a slice of the pairs of some left rows, and stores nothing. `position` is `None`
    /// before the first slice and after the last.
    pub(super) fn pairs_of(
        &self,
        schema: &SchemaRef,
        left: &Changes,
        right: &Space<'_>,
        position: &mut Option<Position>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let first = position.take().unwrap_or_default();
        let changed = self.changed_rows(0, left)?;
        let candidates = read(&changed, right, &first, context)?;
        let mut matches = self.matches(0, &changed, candidates, first.pairs, context)?;
        *position = first.after(&mut matches);
        concat(schema, matches.pairs)
    }

    /// Sorts the changes of an input by key, and finds those that can match.
    pub(super) fn changed_rows(
        &self,
        side: usize,
        changes: &Changes,
    ) -> Result<ChangedRows, ArrowError> {
        let input = &self.inputs[side];
        let sorted = input.rows.consolidate(changes)?;
        let rows = &sorted.changes.rows;
        let keys = input.keys.encode(rows)?;

        // Unless nulls match, a key with a null in any column matches nothing.
        let compared = input.keys.keys.iter().filter(|_| !self.nulls_match);
        let nulls = compared.fold(None, |nulls, (column, _)| {
            NullBuffer::union(nulls.as_ref(), rows.column(*column).logical_nulls().as_ref())
        });
        let mut runs = keys.runs(rows.num_rows());
        runs.retain(|run| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(run.start)));

        let spans = self.bands.as_ref().map(|bands| bands[side].spans(rows));
        let are_all_stored = self.stores_all && input.unpaired.has_unmatched();
        Ok(ChangedRows { sorted, keys, runs, spans, are_all_stored })
    }

    /// Finds all matches of the changed rows, or returns `None` if they exceed one slice.
    fn match_all(
        &self,
        side: usize,
        changed: &ChangedRows,
        other: &Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Option<Matches>, StepError> {
        // An attempt that is given up must leave no rows in the quarantine.
        let mut attempt = context.clone();
        let candidates = read(changed, other, &Position::default(), &mut attempt)?;
        let pair_count = candidates.pair_count();
        if candidates.next_key.is_some() || SLICE_PAIRS_MAX < pair_count {
            return Ok(None);
        }
        let matches = self.matches(side, changed, candidates, 0, &mut attempt)?;
        if matches.pairs_done < pair_count {
            return Ok(None);
        }
        *context = attempt;
        Ok(Some(matches))
    }

    /// Evaluates the condition on the pairs after the first `skipped`, until the slice is full.
    fn matches(
        &self,
        side: usize,
        changed: &ChangedRows,
        candidates: Candidates,
        skipped: usize,
        context: &mut Context<'_>,
    ) -> Result<Matches, StepError> {
        let stored = &candidates.rows;
        let decoded =
            self.inputs[1 - side].rows.decode(stored.iter().map(|row| &row.encoded[..]))?;
        let weight_of = |row: u32| changed.sorted.changes.weights[row as usize];
        let count_of = |other: u32| stored[other as usize].count;
        let mut shown = Vec::new();
        let mut degrees = vec![0; changed.sorted.changes.len()];
        let mut degree_changes = vec![0; stored.len()];

        // A key with m changed rows and n candidates has m · n pairs, so take them in batches.
        let mut remaining = candidates.pairs(skipped);
        let mut pairs_done = skipped;
        let mut shown_bytes = 0;
        let batch_bytes = BATCH_BYTES_MAX.min(context.slice_bytes() / 2);
        while pairs_done - skipped < SLICE_PAIRS_MAX && shown_bytes <= context.slice_bytes() / 2 {
            let batch = PairBatch::next(&mut remaining, changed, stored, batch_bytes);
            let PairBatch { rows, others, taken } = batch;
            if taken == 0 {
                break;
            }
            pairs_done += taken;

            // The weight of a pair is that of the changed row times the copies of the candidate.
            let weights = rows.iter().zip(&others);
            let weights = weights.map(|(row, other)| weight_of(*row).checked_mul(count_of(*other)));
            let weights = weights.collect::<Option<_>>().ok_or(StepError::TooManyCopies)?;

            // Build the pairs with the left input's columns first, and evaluate the condition.
            let mut halves = [(&changed.sorted.changes.rows, &rows[..]), (&decoded, &others[..])];
            halves.rotate_left(side);
            let pairs = self.pairs(halves, weights)?;
            let kept = match &self.condition {
                Some(condition) => map::passing(condition.as_ref(), &pairs, context),
                None => (0..pairs.len() as u32).collect(),
            };

            // Each match counts towards the degrees of both of its rows.
            let mut bytes = 0;
            for pair in &kept {
                let row = rows[*pair as usize];
                let other = others[*pair as usize];
                degrees[row as usize] = add_copies(degrees[row as usize], count_of(other))?;
                let change = &mut degree_changes[other as usize];
                *change = add_copies(*change, weight_of(row))?;
                bytes += changed.sorted.bytes(row as usize).len();
                bytes += stored[other as usize].encoded.len();
            }

            // Only shown pairs stay in memory. Spending nothing still checks for a stop.
            context.spend(if self.shows_pairs { bytes + 8 * kept.len() } else { 0 })?;
            if self.shows_pairs {
                // The slice also allows for the entry that each pair gets further on.
                shown_bytes += bytes + ENTRY_OVERHEAD * kept.len();
                shown.push(if kept.len() == pairs.len() { pairs } else { pairs.take(&kept)? });
            }
        }
        drop(remaining);
        Ok(Matches { candidates, decoded, pairs: shown, degrees, degree_changes, pairs_done })
    }

    /// Stores the new degrees of the candidates. Returns the matching pairs, and the effect on the
    /// unpaired rows of the other input.
    fn apply_matches(
        &self,
        schema: &SchemaRef,
        side: usize,
        matches: Matches,
        other: &mut Space<'_>,
    ) -> Result<Vec<Changes>, ArrowError> {
        let mut parts = matches.pairs;
        if self.inputs[1 - side].unpaired != UnpairedRows::Never {
            let unpaired = update_degrees(matches.candidates.rows, &matches.degree_changes, other);
            parts.push(self.show_unpaired(schema, 1 - side, &matches.decoded, unpaired)?);
        }
        Ok(parts)
    }

    /// Stores changed rows with their degrees, and returns those that are shown unpaired.
    fn store(
        &self,
        schema: &SchemaRef,
        side: usize,
        changed: &ChangedRows,
        degrees: &[i64],
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let Changes { rows, weights } = &changed.sorted.changes;
        for (row, reason) in changed.spans.iter().flat_map(|spans| &spans.failures) {
            context.quarantine(reason, weights[*row]);
        }

        let stored = context.lacks_matches.then(|| stored_degrees(changed, degrees, space));
        let stored = stored.transpose()?;
        let degrees = stored.as_deref().unwrap_or(degrees);

        // Store the rows in the order of their entries, which spans change.
        let keeps_degree = self.inputs[side].unpaired != UnpairedRows::Never;
        let entries = changed.entry_keys().map(|(row, key)| {
            (key, Copies { count: weights[row], note: if keeps_degree { degrees[row] } else { 0 } })
        });
        let mut entries = Vec::from_iter(entries);
        if changed.spans.is_some() {
            entries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        }
        space.add(entries)?;

        // The degree of a left row does not yet include ΔB: the right side corrects it, like that
        // of any stored row.
        let unpaired = (0..).zip(weights).zip(degrees).map(|((row, weight), degree)| {
            UnpairedChange { row, weight: *weight, has_match: *degree != 0 }
        });
        Ok(self.show_unpaired(schema, side, rows, unpaired.collect())?)
    }

    /// Returns the rows at the indexes of the left and of the right half, side by side.
    fn pairs(
        &self,
        halves: [(&RecordBatch, &[u32]); 2],
        weights: Vec<i64>,
    ) -> Result<Changes, ArrowError> {
        let mut fields = Vec::new();
        let mut columns = Vec::new();
        for (input, (rows, indexes)) in self.inputs.iter().zip(halves) {
            fields.extend(&input.rows.schema.fields()[..input.width]);
            columns.extend(take_all(&rows.columns()[..input.width], indexes)?);
        }
        Changes::of(&nullable(fields), columns, weights)
    }

    /// Returns the effect of changes to `rows` on the unpaired rows that the result shows.
    pub(super) fn show_unpaired(
        &self,
        schema: &SchemaRef,
        side: usize,
        rows: &RecordBatch,
        mut changes: Vec<UnpairedChange>,
    ) -> Result<Changes, ArrowError> {
        let input = &self.inputs[side];
        let other = &self.inputs[1 - side];

        // Keep the changes that this kind of join shows.
        changes.retain(|change| match input.unpaired {
            UnpairedRows::Never => false,
            UnpairedRows::Unmatched => !change.has_match,
            UnpairedRows::Matched => change.has_match,
            UnpairedRows::Marked => true,
        });
        if changes.is_empty() {
            return Ok(Changes::none(schema));
        }

        let indexes: Vec<u32> = changes.iter().map(|change| change.row).collect();
        let mut columns = take_all(&rows.columns()[..input.width], &indexes)?;
        if self.shows_pairs {
            // An outer join shows nulls for the other input. In a right row, they come first.
            let absent = other.rows.schema.fields()[..other.width].iter();
            columns.extend(absent.map(|field| new_null_array(field.data_type(), indexes.len())));
            columns.rotate_left(side * input.width);
        } else if input.unpaired == UnpairedRows::Marked {
            let marks: BooleanArray = changes.iter().map(|change| Some(change.has_match)).collect();
            columns.push(Arc::new(marks) as ArrayRef);
        }
        Changes::of(schema, columns, changes.iter().map(|change| change.weight).collect())
    }
}

impl Position {
    /// Returns the position after some matches, or `None` if the rows have met all candidates.
    fn after(self, matches: &mut Matches) -> Option<Position> {
        let candidates = &mut matches.candidates;
        if matches.pairs_done < candidates.pair_count() {
            let pairs = matches.pairs_done;
            return Some(Position { candidates: candidates.rows.len(), pairs, ..self });
        }
        let first_key = candidates.next_key.take()?;
        Some(Position { rows: self.rows, first_key, candidates: 0, pairs: 0 })
    }

    fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        for number in [self.rows, self.candidates, self.pairs] {
            writer.u64(number as u64);
        }
        writer.bytes(&self.first_key);
        writer.finish().into()
    }

    fn decode(bytes: &[u8]) -> Result<Position, Malformed> {
        let mut reader = Reader::new(bytes);
        let rows = reader.u64()? as usize;
        let candidates = reader.u64()? as usize;
        let pairs = reader.u64()? as usize;
        let first_key = reader.bytes()?.to_vec();
        reader.end().map(|()| Position { rows, first_key, candidates, pairs })
    }
}

/// Reads the candidates that were begun at a position, or else as many as fit into the slice.
fn read(
    changed: &ChangedRows,
    other: &Space<'_>,
    position: &Position,
    context: &mut Context<'_>,
) -> Result<Candidates, StepError> {
    let first_key = &position.first_key;
    let extent = if position.candidates == 0 {
        let bytes_max = context.bytes_left().min(context.slice_bytes() / 2);
        Extent { first_key, rows_max: usize::MAX, bytes_max }
    } else {
        Extent { first_key, rows_max: position.candidates, bytes_max: usize::MAX }
    };
    let candidates = Candidates::read(changed, other, &extent)?;
    context.spend(candidates.bytes)?;
    Ok(candidates)
}

/// Concatenates parts of the result. The pairs still have the fields of the inputs.
fn concat(schema: &SchemaRef, parts: Vec<Changes>) -> Result<Changes, StepError> {
    // Later operators add these weights in any order, so insertions and retractions must each fit.
    let weights = || parts.iter().flat_map(|part| part.weights.iter().copied());
    weights().filter(|weight| 0 < *weight).try_fold(0, add_copies)?;
    weights().filter(|weight| *weight < 0).try_fold(0, add_copies)?;

    let renamed = |part: Changes| Changes::of(schema, part.rows.columns().into(), part.weights);
    Ok(Changes::concat(schema, parts.into_iter().map(renamed).collect::<Result<_, _>>()?)?)
}

/// Stores the new degrees of the candidates. Returns a retraction and an insertion for each one
/// that got its first match or lost its last.
fn update_degrees(
    candidates: Vec<StoredRow>,
    degree_changes: &[i64],
    space: &mut Space<'_>,
) -> Vec<UnpairedChange> {
    let mut changes = Vec::new();
    for ((row, stored), degree_change) in (0..).zip(candidates).zip(degree_changes) {
        if *degree_change == 0 {
            continue;
        }
        let degree = stored.degree + degree_change;
        let had_match = stored.degree != 0;
        let has_match = degree != 0;
        if had_match != has_match {
            // Retract all copies as they were, and insert them as they are. A mark join shows both
            // changes, and the other kinds show one.
            changes.push(UnpairedChange { row, weight: -stored.count, has_match: had_match });
            changes.push(UnpairedChange { row, weight: stored.count, has_match });
        }
        let copies = Copies { count: stored.count, note: degree };
        space.replace(&stored.into_entry_key(), copies);
    }
    changes
}
