//! Joins of two inputs that both change.
//!
//! Each input is stored in the order of its join key. The changes of the left input meet the old
//! right input, and then those of the right input meet the new left one, which amounts to
//! Δ(A⋈B) = ΔA⋈B + A⋈ΔB + ΔA⋈ΔB. Outer, semi and anti joins also store how many matches each row
//! has, and report the rows whose count leaves or reaches zero.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::{Changes, nullable, take_all};
use super::codec::{KeyCodec, RowCodec, Sorted, ascending};
use super::context::{Context, StepError};
use super::fingerprint::keys_text;
use super::map;
use super::state::{Copies, ENTRY_OVERHEAD, Space};
use crate::fingerprint::list;
use crate::fold::Evaluate;

/// The number of pairs on which the condition is evaluated at a time.
const PAIRS_MAX: usize = 8_192;

/// The rows of an input that the result shows without a partner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alone {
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
    alone: Alone,
    keys: KeyCodec,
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

/// The stored rows of one input that have the keys of the other's changes.
#[derive(Default)]
struct Partners {
    /// The encoded rows. The note of each is its number of matches.
    entries: Vec<(Vec<u8>, Copies)>,
    /// For each key, its changed rows and its partners.
    runs: Vec<(Range<usize>, Range<usize>)>,
}

/// The effect of one input's changes.
struct Matches {
    pairs: Vec<Changes>,
    /// The number of matches of each changed row.
    own: Vec<i64>,
    /// The change in the number of matches of each partner.
    gained: Vec<i64>,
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
        alone: Alone,
    ) -> Result<JoinInput, ArrowError> {
        let keys = ascending(keys);
        let rows = RowCodec::new(schema, &keys)?;
        Ok(JoinInput { width, alone, keys: KeyCodec::new(schema, keys)?, rows })
    }
}

impl Join {
    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let inputs = self.inputs.iter().map(|input| {
            let alone = match input.alone {
                Alone::Never => "never",
                Alone::Unmatched => "unmatched",
                Alone::Matched => "matched",
                Alone::Marked => "marked",
            };
            format!("{} by {} {alone}", input.width, keys_text(&input.keys.keys))
        });
        let has_condition = self.condition.is_some();
        format!("join {} {} {} {has_condition}", list(inputs), self.shows_pairs, self.nulls_match)
    }

    pub(super) fn keeps_append_only(&self) -> bool {
        self.inputs.iter().all(|input| matches!(input.alone, Alone::Never | Alone::Matched))
    }

    pub(super) fn apply(
        &self,
        schema: &SchemaRef,
        changes: &[&Changes],
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let mut parts = Vec::new();
        for side in (0..2).filter(|side| !changes[*side].is_empty()) {
            let (input, other) = (&self.inputs[side], &self.inputs[1 - side]);
            let own = input.rows.consolidate(changes[side])?;
            let partners = self.partners(side, &own, &spaces[1 - side], context)?;
            let found = other.rows.decode(partners.entries.iter().map(|(row, _)| &row[..]))?;
            let matches = self.matches(side, &own, &partners, &found, context)?;
            parts.extend(matches.pairs);

            let rows = (0..).zip(&own.changes.weights).zip(&matches.own);
            let shown = rows.map(|((row, weight), matches)| (row, *weight, *matches != 0));
            parts.push(self.alone(schema, side, &own.changes.rows, shown.collect())?);
            // A row whose key cannot match is not stored.
            let stored = partners.runs.iter().flat_map(|(rows, _)| rows.clone()).map(|row| {
                let note = if input.alone == Alone::Never { 0 } else { matches.own[row] };
                (own.bytes(row).to_vec(), Copies { count: own.changes.weights[row], note })
            });
            spaces[side].add(stored.collect())?;

            if other.alone != Alone::Never {
                let flipped = recount(partners.entries, &matches.gained, &mut spaces[1 - side]);
                parts.push(self.alone(schema, 1 - side, &found, flipped)?);
            }
        }
        let renamed = |it: Changes| Changes::of(schema, it.rows.columns().into(), it.weights);
        let parts = parts.into_iter().map(renamed).collect::<Result<_, _>>()?;
        Ok(Changes::concat(schema, parts)?)
    }

    fn partners(
        &self,
        side: usize,
        own: &Sorted,
        other: &Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Partners, StepError> {
        let (codec, rows) = (&self.inputs[side].keys, &own.changes.rows);
        let keys = codec.encode(rows)?;
        let compared = codec.keys.iter().filter(|_| !self.nulls_match);
        let nulls = compared.fold(None, |nulls, (column, _)| {
            NullBuffer::union(nulls.as_ref(), rows.column(*column).logical_nulls().as_ref())
        });
        let mut partners = Partners::default();
        let Some(last) = rows.num_rows().checked_sub(1) else { return Ok(partners) };
        let mut other = other.cursor(keys.get(last));
        for run in keys.runs(rows.num_rows()) {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(run.start)) {
                continue;
            }
            let (first, left, mut bytes) = (partners.entries.len(), context.bytes_left(), 0);
            other.scan(keys.get(run.start), &mut |row, value| {
                partners.entries.push((row.to_vec(), Copies::decode(value)));
                bytes += ENTRY_OVERHEAD + 2 * row.len();
                if left < bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            context.spend(bytes)?;
            partners.runs.push((run, first..partners.entries.len()));
        }
        Ok(partners)
    }

    /// Pairs each changed row with its partners, whose columns are in `found`.
    fn matches(
        &self,
        side: usize,
        own: &Sorted,
        partners: &Partners,
        found: &RecordBatch,
        context: &mut Context<'_>,
    ) -> Result<Matches, StepError> {
        let mut matches = Matches {
            pairs: Vec::new(),
            own: vec![0; own.changes.len()],
            gained: vec![0; partners.entries.len()],
        };
        let mut candidates = partners.runs.iter().flat_map(|(rows, others)| {
            rows.clone().flat_map(|row| others.clone().map(move |other| (row as u32, other as u32)))
        });
        loop {
            let (rows, others): (Vec<u32>, Vec<u32>) = candidates.by_ref().take(PAIRS_MAX).unzip();
            if rows.is_empty() {
                return Ok(matches);
            }
            let weight_of = |row: u32| own.changes.weights[row as usize];
            let count_of = |other: u32| partners.entries[other as usize].1.count;
            let weights = rows.iter().zip(&others);
            let weights = weights.map(|(row, other)| weight_of(*row).checked_mul(count_of(*other)));
            let weights = weights.collect::<Option<_>>().ok_or(StepError::TooLarge)?;
            let mut halves = [(&own.changes.rows, &rows[..]), (found, &others[..])];
            halves.rotate_left(side);
            let pairs = self.pairs(halves, weights)?;
            let kept = match &self.condition {
                Some(condition) => map::passing(condition.as_ref(), &pairs, context),
                None => (0..pairs.len() as u32).collect(),
            };
            let mut bytes = 0;
            for (row, other) in kept.iter().map(|it| (rows[*it as usize], others[*it as usize])) {
                matches.own[row as usize] += count_of(other);
                matches.gained[other as usize] += weight_of(row);
                bytes += own.bytes(row as usize).len() + partners.entries[other as usize].0.len();
            }
            context.spend(if self.shows_pairs { bytes + 8 * kept.len() } else { 0 })?;
            if self.shows_pairs {
                matches.pairs.push(if kept.len() == pairs.len() {
                    pairs
                } else {
                    pairs.take(&kept)?
                });
            }
        }
    }

    /// Returns the rows at the indexes of the left and of the right half, side by side.
    fn pairs(
        &self,
        halves: [(&RecordBatch, &[u32]); 2],
        weights: Vec<i64>,
    ) -> Result<Changes, ArrowError> {
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        for (input, (rows, indexes)) in self.inputs.iter().zip(halves) {
            fields.extend(&input.rows.schema.fields()[..input.width]);
            columns.extend(take_all(&rows.columns()[..input.width], indexes)?);
        }
        Changes::of(&nullable(fields), columns, weights)
    }

    /// Returns what the result shows of rows by themselves. Each candidate has an index in `rows`,
    /// a weight, and whether it has a match.
    fn alone(
        &self,
        schema: &SchemaRef,
        side: usize,
        rows: &RecordBatch,
        mut candidates: Vec<(u32, i64, bool)>,
    ) -> Result<Changes, ArrowError> {
        let (input, other) = (&self.inputs[side], &self.inputs[1 - side]);
        candidates.retain(|(_, _, has_match)| match input.alone {
            Alone::Never => false,
            Alone::Unmatched => !has_match,
            Alone::Matched => *has_match,
            Alone::Marked => true,
        });
        if candidates.is_empty() {
            return Ok(Changes::none(schema));
        }
        let indexes: Vec<u32> = candidates.iter().map(|(row, ..)| *row).collect();
        let mut columns = take_all(&rows.columns()[..input.width], &indexes)?;
        if self.shows_pairs {
            let absent = other.rows.schema.fields()[..other.width].iter();
            columns.extend(absent.map(|field| new_null_array(field.data_type(), indexes.len())));
            columns.rotate_left(side * input.width);
        } else if input.alone == Alone::Marked {
            let marks: BooleanArray = candidates.iter().map(|(.., mark)| Some(*mark)).collect();
            columns.push(Arc::new(marks) as ArrayRef);
        }
        Changes::of(schema, columns, candidates.iter().map(|(_, weight, _)| *weight).collect())
    }
}

/// Stores the partners' new numbers of matches. Returns a retraction and an insertion for each one
/// that got its first match or lost its last, in the form that [`Join::alone`] takes.
fn recount(
    partners: Vec<(Vec<u8>, Copies)>,
    gained: &[i64],
    space: &mut Space<'_>,
) -> Vec<(u32, i64, bool)> {
    let mut flipped = Vec::new();
    for ((index, (row, before)), gained) in (0..).zip(partners).zip(gained) {
        if *gained == 0 {
            continue;
        }
        let after = Copies { note: before.note + gained, ..before };
        let (had_match, has_match) = (before.note != 0, after.note != 0);
        if had_match != has_match {
            flipped.extend([(index, -before.count, had_match), (index, before.count, has_match)]);
        }
        space.replace(row, after);
    }
    flipped
}
