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
//! ```text
//! key: join key | other columns      value: copies | degree, or 0 if never shown unpaired
//! ```

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::{Changes, nullable, take_all};
use super::codec::{KeyCodec, RowCodec, SortedChanges, ascending};
use super::context::{Context, StepError};
use super::fingerprint::keys_text;
use super::map;
use super::state::{Copies, ENTRY_OVERHEAD, Space};
use crate::fingerprint::list;
use crate::fold::Evaluate;

/// The number of pairs on which the condition is evaluated at a time.
const PAIRS_MAX: usize = 8_192;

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
    width: usize,
    unpaired: UnpairedRows,
    keys: KeyCodec,
    /// Encodes a row so that it begins with its join key.
    rows: RowCodec,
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
}

/// The stored rows of one input that have the keys of the other's changes. A candidate matches a
/// changed row with its key if the pair also meets the condition.
#[derive(Default)]
struct Candidates {
    rows: Vec<StoredRow>,
    /// One run for each key of the changes that can match, even if it has no candidates.
    runs: Vec<KeyRun>,
}

/// A row in the state of an input.
struct StoredRow {
    encoded: Vec<u8>,
    count: i64,
    degree: i64,
}

/// The indexes of the changed rows and of the candidates that have one join key.
struct KeyRun {
    changed: Range<usize>,
    candidates: Range<usize>,
}

/// The effect of one input's changes.
struct Matches {
    /// The matching pairs, if the result shows them.
    pairs: Vec<Changes>,
    /// The degree of each changed row.
    degrees: Vec<i64>,
    /// The change in the degree of each candidate.
    degree_changes: Vec<i64>,
}

/// An insertion or retraction of a row that the result may show unpaired.
struct UnpairedChange {
    /// The index of the row in its batch.
    row: u32,
    weight: i64,
    has_match: bool,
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
        format!("join {} {} {} {has_condition}", list(inputs), self.shows_pairs, self.nulls_match)
    }

    /// Returns true if insertions cause no retraction. A first match retracts a row that was shown
    /// as unmatched, or with a false mark.
    pub(super) fn keeps_append_only(&self) -> bool {
        self.inputs
            .iter()
            .all(|input| matches!(input.unpaired, UnpairedRows::Never | UnpairedRows::Matched))
    }

    /// Applies the changes of both inputs, and returns those of the result. `changes` and `spaces`
    /// are indexed by *side*: 0 is the left input, and 1 the right one.
    pub(super) fn apply(
        &self,
        schema: &SchemaRef,
        changes: &[&Changes],
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let mut parts = Vec::new();
        // The left side computes ΔA ⋈ B, and the right side (A + ΔA) ⋈ ΔB.
        for side in (0..2).filter(|side| !changes[*side].is_empty()) {
            let other_side = 1 - side;
            let input = &self.inputs[side];
            let other = &self.inputs[other_side];

            // Sort the changes by key, and read the other input's rows with those keys.
            let changed = input.rows.consolidate(changes[side])?;
            let weights = &changed.changes.weights;
            let candidates = self.candidates(side, &changed, &spaces[other_side], context)?;
            let decoded = other.rows.decode(candidates.rows.iter().map(|row| &row.encoded[..]))?;

            // Emit the pairs that match.
            let matches = self.matches(side, &changed, &candidates, &decoded, context)?;
            parts.extend(matches.pairs);

            // Emit the changed rows that are shown unpaired. The degree of a left row does not yet
            // include ΔB: the right side corrects it below, like that of any stored row.
            let rows = (0..).zip(weights).zip(&matches.degrees);
            let unpaired = rows.map(|((row, weight), degree)| UnpairedChange {
                row,
                weight: *weight,
                has_match: *degree != 0,
            });
            parts.push(self.show_unpaired(
                schema,
                side,
                &changed.changes.rows,
                unpaired.collect(),
            )?);

            // Store the changes. A row whose key cannot match is in no run, and is not stored.
            let stored = candidates.runs.iter().flat_map(|run| run.changed.clone()).map(|row| {
                let degree =
                    if input.unpaired == UnpairedRows::Never { 0 } else { matches.degrees[row] };
                (changed.bytes(row).to_vec(), Copies { count: weights[row], note: degree })
            });
            spaces[side].add(stored.collect())?;

            // Update the other input's degrees, and emit the effect on its unpaired rows.
            if other.unpaired != UnpairedRows::Never {
                let space = &mut spaces[other_side];
                let unpaired = update_degrees(candidates.rows, &matches.degree_changes, space);
                parts.push(self.show_unpaired(schema, other_side, &decoded, unpaired)?);
            }
        }

        // The pairs still have the fields of the inputs. Give all parts the result's schema.
        let renamed = |part: Changes| Changes::of(schema, part.rows.columns().into(), part.weights);
        let parts = parts.into_iter().map(renamed).collect::<Result<_, _>>()?;
        Ok(Changes::concat(schema, parts)?)
    }

    /// Reads the rows of the other input that have the key of a changed row of `side`.
    fn candidates(
        &self,
        side: usize,
        changed: &SortedChanges,
        other: &Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Candidates, StepError> {
        let codec = &self.inputs[side].keys;
        let rows = &changed.changes.rows;
        let keys = codec.encode(rows)?;

        // Find the keys that cannot match: unless nulls match, those with a null in any column.
        let compared = codec.keys.iter().filter(|_| !self.nulls_match);
        let nulls = compared.fold(None, |nulls, (column, _)| {
            NullBuffer::union(nulls.as_ref(), rows.column(*column).logical_nulls().as_ref())
        });

        // Read the rows of each other key once. The keys ascend, so one cursor serves them all.
        let mut candidates = Candidates::default();
        let Some(last) = rows.num_rows().checked_sub(1) else { return Ok(candidates) };
        let mut cursor = other.cursor(keys.get(last));
        for run in keys.runs(rows.num_rows()) {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(run.start)) {
                continue;
            }
            let first = candidates.rows.len();
            let bytes_left = context.bytes_left();
            let mut bytes = 0;
            cursor.scan(keys.get(run.start), &mut |row, value| {
                let Copies { count, note: degree } = Copies::decode(value);
                candidates.rows.push(StoredRow { encoded: row.to_vec(), count, degree });
                // The row will be in memory twice: encoded and decoded.
                bytes += ENTRY_OVERHEAD + 2 * row.len();
                if bytes_left < bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            // This fails if the scan ended early, so a partial run is never used.
            context.spend(bytes)?;
            candidates.runs.push(KeyRun { changed: run, candidates: first..candidates.rows.len() });
        }
        Ok(candidates)
    }

    /// Finds the matches of each changed row among the candidates, whose columns are in `decoded`.
    fn matches(
        &self,
        side: usize,
        changed: &SortedChanges,
        candidates: &Candidates,
        decoded: &RecordBatch,
        context: &mut Context<'_>,
    ) -> Result<Matches, StepError> {
        let mut matches = Matches {
            pairs: Vec::new(),
            degrees: vec![0; changed.changes.len()],
            degree_changes: vec![0; candidates.rows.len()],
        };
        let weight_of = |row: u32| changed.changes.weights[row as usize];
        let count_of = |other: u32| candidates.rows[other as usize].count;

        // A key with m changed rows and n candidates has m · n pairs, so take them in batches.
        let mut remaining = candidates.runs.iter().flat_map(|run| {
            run.changed.clone().flat_map(move |row| {
                run.candidates.clone().map(move |other| (row as u32, other as u32))
            })
        });
        loop {
            let (rows, others): (Vec<u32>, Vec<u32>) = remaining.by_ref().take(PAIRS_MAX).unzip();
            if rows.is_empty() {
                return Ok(matches);
            }

            // The weight of a pair is that of the changed row times the copies of the candidate.
            let weights = rows.iter().zip(&others);
            let weights = weights.map(|(row, other)| weight_of(*row).checked_mul(count_of(*other)));
            let weights = weights.collect::<Option<_>>().ok_or(StepError::TooLarge)?;

            // Build the pairs with the left input's columns first, and evaluate the condition.
            let mut halves = [(&changed.changes.rows, &rows[..]), (decoded, &others[..])];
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
                matches.degrees[row as usize] += count_of(other);
                matches.degree_changes[other as usize] += weight_of(row);
                bytes += changed.bytes(row as usize).len();
                bytes += candidates.rows[other as usize].encoded.len();
            }

            // Only shown pairs stay in memory. Spending nothing still checks for a stop.
            context.spend(if self.shows_pairs { bytes + 8 * kept.len() } else { 0 })?;
            if self.shows_pairs {
                let matching = if kept.len() == pairs.len() { pairs } else { pairs.take(&kept)? };
                matches.pairs.push(matching);
            }
        }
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
    fn show_unpaired(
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
        space.replace(stored.encoded, Copies { count: stored.count, note: degree });
    }
    changes
}
