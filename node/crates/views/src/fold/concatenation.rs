//! Finds an erased key within a text such as `customer || ':' || item`.
//!
//! The other operands are unknown, so the statement cannot hash the whole text. It hashes the text
//! of the operands that have the key, together with their positions. A replica splits a stored
//! text at the constants in every possible way, and hashes each run of operands likewise.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::lineage::KeyHash;
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;

use super::definition::Evaluate;
use super::derivation::{Derivation, spell};
use super::inherit::HashKey;

/// The longest key that can be found. This bounds the work for a text with many separators.
const KEY_BYTES_MAX: usize = 512;

/// One operand of a concatenation.
#[derive(Clone, Debug)]
pub enum Operand {
    /// A constant that is not empty.
    Text(String),
    /// An expression that reads columns.
    Value(Arc<dyn Evaluate>),
}

/// A concatenation of several values, and of any constants.
#[derive(Clone, Debug)]
pub(crate) struct Concatenation(Vec<Operand>);

/// The place of a key in a concatenation.
#[derive(Clone, Debug)]
pub struct Embedding {
    pub(crate) whole: Concatenation,
    /// The operands that have the key.
    run: Range<usize>,
    pieces: Vec<Piece>,
}

/// One of the operands that have the key.
#[derive(Clone, Debug)]
enum Piece {
    Text(String),
    Key { part: usize, spelling: Option<Arc<dyn Evaluate>> },
}

impl Concatenation {
    pub fn of(expression: &dyn Evaluate) -> Option<Concatenation> {
        let operands = expression.operands()?;
        let values = operands.iter().filter(|it| matches!(it, Operand::Value(_))).count();
        (1 < values).then_some(Concatenation(operands))
    }

    /// Returns for each value whether it may have been made from an erased key. `place` is as in
    /// [`Embedding::hashes`].
    pub fn find(
        &self,
        values: &ArrayRef,
        place: (u16, u16),
        hash: HashKey,
        is_erased: impl Fn(&KeyHash) -> bool,
    ) -> Result<Vec<bool>, ArrowError> {
        let count = self.0.len();
        let runs = (0..count).flat_map(|start| (start + 1..=count).map(move |end| start..end));
        let runs = Vec::from_iter(runs.filter(|run| self.is_delimited(run)));
        let has_key = |text: &[u8], run: &Range<usize>| {
            let ends = suffix_starts(&self.0[run.end..], text);
            prefix_ends(&self.0[..run.start], text).into_iter().any(|start| {
                let later = ends[ends.partition_point(|end| *end < start)..].iter();
                let mut near = later.take_while(|end| **end - start <= KEY_BYTES_MAX);
                near.any(|end| is_erased(&run_hash(place, run, &text[start..*end], hash)))
            })
        };
        let is_found = |text: &str| runs.iter().any(|run| has_key(text.as_bytes(), run));
        let texts = cast(values, &DataType::Utf8View)?;
        Ok(texts.as_string_view().iter().map(|text| text.is_some_and(is_found)).collect())
    }

    /// Returns true if a run begins and ends with a value, and none of its values touches another.
    /// Without a separator, `user1` and item 23 would look like `user12` and item 3.
    fn is_delimited(&self, run: &Range<usize>) -> bool {
        let is_value = |index: usize| matches!(self.0.get(index), Some(Operand::Value(_)));
        let mut joints = run.start.saturating_sub(1)..run.end;
        is_value(run.start)
            && is_value(run.end - 1)
            && !joints.any(|index| is_value(index) && is_value(index + 1))
    }
}

impl Embedding {
    /// Returns the place of a key whose parts are in these input columns. There is none unless the
    /// parts follow each other, and constants separate them from all other values.
    pub fn new(expression: &dyn Evaluate, columns: &[usize]) -> Option<Embedding> {
        let whole = Concatenation::of(expression)?;
        let part_of = |operand: &Operand| {
            let Operand::Value(value) = operand else { return None };
            columns.iter().position(|it| !matches!(value.derivation(*it), Derivation::Part))
        };
        let parts = Vec::from_iter(whole.0.iter().map(part_of));
        let first = parts.iter().position(Option::is_some)?;
        let end = parts.iter().rposition(Option::is_some)? + 1;
        let run = first..end;
        if !whole.is_delimited(&run) || (0..columns.len()).any(|it| !parts.contains(&Some(it))) {
            return None;
        }

        let pieces = run.clone().map(|index| match &whole.0[index] {
            Operand::Text(text) => Some(Piece::Text(text.clone())),
            Operand::Value(value) => match value.derivation(columns[parts[index]?]) {
                Derivation::Identity { spelling, is_total: true } => {
                    Some(Piece::Key { part: parts[index]?, spelling })
                }
                _ => None,
            },
        });
        let pieces = pieces.collect::<Option<_>>()?;
        Some(Embedding { whole, run, pieces })
    }

    /// Returns false if a null in another operand can leave an event's text without its key.
    #[must_use]
    pub fn is_total(&self) -> bool {
        let mut others = self.whole.0.iter().enumerate().filter(|it| !self.run.contains(&it.0));
        others.all(|(_, operand)| matches!(operand, Operand::Text(_)))
    }

    /// Returns the hashes of some keys, given one array for each of their parts, unless one could
    /// not be found. `place` tells the concatenations of one view apart.
    pub fn hashes(
        &self,
        keys: &[ArrayRef],
        place: (u16, u16),
        hash: HashKey,
    ) -> Option<Vec<KeyHash>> {
        let hash_of = |row: usize| {
            let pieces = self.pieces.iter().map(|piece| piece.text(keys, row));
            let text = pieces.collect::<Option<String>>().filter(|it| it.len() <= KEY_BYTES_MAX)?;
            Some(run_hash(place, &self.run, text.as_bytes(), hash))
        };
        (0..keys[0].len()).map(hash_of).collect()
    }
}

impl Piece {
    /// Returns the text for one key, if it is certain how the concatenation prints it.
    fn text(&self, keys: &[ArrayRef], row: usize) -> Option<String> {
        let value = match self {
            Piece::Text(text) => return Some(text.clone()),
            Piece::Key { part, spelling: None } => keys[*part].slice(row, 1),
            Piece::Key { part, spelling: Some(it) } => spell(&**it, &keys[*part].slice(row, 1))?,
        };
        let is_plain = value.data_type().is_string() || value.data_type().is_integer();
        let text = cast(&value, &DataType::Utf8).ok().filter(|_| is_plain)?;
        Some(text.as_string::<i32>().value(0).to_owned())
    }
}

/// Returns the ends of the prefixes of a text that some operands can give, in ascending order.
fn prefix_ends(operands: &[Operand], text: &[u8]) -> Vec<usize> {
    operands.iter().fold(vec![0], |ends, operand| match operand {
        Operand::Value(_) => ends.iter().take(1).flat_map(|first| *first..=text.len()).collect(),
        Operand::Text(own) => {
            let fitting = ends.iter().filter(|end| text[**end..].starts_with(own.as_bytes()));
            fitting.map(|end| end + own.len()).collect()
        }
    })
}

/// Like [`prefix_ends`], for the starts of suffixes.
fn suffix_starts(operands: &[Operand], text: &[u8]) -> Vec<usize> {
    operands.iter().rfold(vec![text.len()], |starts, operand| match operand {
        Operand::Value(_) => starts.last().into_iter().flat_map(|last| 0..=*last).collect(),
        Operand::Text(own) => {
            let fitting = starts.iter().filter(|start| text[..**start].ends_with(own.as_bytes()));
            fitting.map(|start| start - own.len()).collect()
        }
    })
}

fn run_hash(place: (u16, u16), run: &Range<usize>, text: &[u8], hash: HashKey) -> KeyHash {
    let numbers = [place.0, place.1, run.start as u16, run.end as u16].map(u16::to_le_bytes);
    hash(&[b"operands", numbers.as_flattened(), text].concat())
}
