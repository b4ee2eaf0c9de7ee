//! Removes an erased key from results that list many keys: arrays, sketches and classifiers.

use std::cell::Cell;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, BooleanArray, ListArray, StringArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, filter, is_not_null};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::erasure_keys::Keys;
use crate::aggregate::{AggregateCall, Class, StateError};

/// A column in each of whose values several keys occur.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Listing {
    pub kind: ListingKind,
    /// The [form](super::erasure_keys) of those keys, and its type.
    pub form: usize,
    pub key_type: DataType,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ListingKind {
    /// The result of `array_agg`.
    Items,
    /// The result of `top_k` or `top_k_merge`.
    Counters,
    /// The result of this call of `top_k_state`.
    Sketch(AggregateCall),
    /// The result of `naive_bayes`.
    Classes,
}

/// A classifier whose classes stay unparsed, so that their numbers keep all digits.
#[derive(Serialize, Deserialize)]
struct Classifier<'a> {
    kind: &'a str,
    rows: i64,
    #[serde(borrow)]
    classes: Vec<&'a RawValue>,
}

/// The new values of a column, and which of them have changed.
type Edited = Result<(ArrayRef, BooleanArray), ArrowError>;

impl Listing {
    /// Returns the index of the listing in `known`, and adds it if it is new. The inputs of a
    /// union must get the same index for equal calls.
    pub fn index_in(self, known: &mut Vec<Listing>) -> usize {
        known.iter().position(|other| *other == self).unwrap_or_else(|| {
            known.push(self);
            known.len() - 1
        })
    }

    /// Removes the erased keys from each value.
    pub fn remove(&self, keys: &Keys, values: &ArrayRef) -> Edited {
        let (edited, changed) = match &self.kind {
            ListingKind::Items | ListingKind::Counters => {
                return self.remove_items(keys, values.as_list());
            }
            ListingKind::Sketch(call) => self.edit_sketches(keys, call, values)?,
            ListingKind::Classes => self.edit_classifiers(keys, values)?,
        };
        Ok((zip(&changed, &cast(&edited, values.data_type())?, values)?, changed))
    }

    fn are_erased(&self, keys: &Keys, listed: &ArrayRef) -> Result<Vec<bool>, ArrowError> {
        keys.are_erased(&[cast(listed, &self.key_type)?], self.form)
    }

    fn remove_items(&self, keys: &Keys, lists: &ListArray) -> Edited {
        let (field, offsets, items, nulls) = lists.clone().into_parts();
        let has_counts = self.kind == ListingKind::Counters;
        let listed = if has_counts { items.as_struct().column(0) } else { &items };
        let erased = self.are_erased(keys, listed)?;
        let each = || offsets.windows(2).map(|ends| &erased[ends[0] as usize..ends[1] as usize]);
        let lengths = each().map(|erased| erased.iter().filter(|it| !**it).count());
        let items = filter(&items, &Vec::from_iter(erased.iter().map(|it| !it)).into())?;
        let lists = ListArray::try_new(field, OffsetBuffer::from_lengths(lengths), items, nulls)?;
        Ok((Arc::new(lists), Vec::from_iter(each().map(|erased| erased.contains(&true))).into()))
    }

    /// Returns the sketches that change, and nulls for the others.
    fn edit_sketches(&self, keys: &Keys, call: &AggregateCall, values: &ArrayRef) -> Edited {
        let has_changed = Cell::new(false);
        let are_erased = |listed: &ArrayRef| {
            let erased = self.are_erased(keys, listed).map_err(|error| StateError::Malformed {
                what: "top_k",
                reason: error.to_string(),
            })?;
            has_changed.set(erased.contains(&true));
            Ok(erased)
        };
        let mut edited = Vec::new();
        for sketch in cast(values, &DataType::Binary)?.as_binary::<i32>() {
            let mut bytes = Vec::new();
            if let Some(mut sketch) = sketch {
                let mut states = call.states().map_err(malformed)?;
                states.resize(1);
                states.merge(0, &mut sketch).map_err(malformed)?;
                states.erase(0, 0, &are_erased).map_err(malformed)?;
                states.encode(0, &mut bytes);
            }
            edited.push(has_changed.take().then_some(bytes));
        }
        let edited = BinaryArray::from_iter(edited);
        let changed = is_not_null(&edited)?;
        Ok((Arc::new(edited), changed))
    }

    /// Returns the classifiers without the erased classes. One that has no class left is null.
    fn edit_classifiers(&self, keys: &Keys, values: &ArrayRef) -> Edited {
        let mut edited = vec![None; values.len()];
        let mut changed = vec![false; values.len()];
        for (row, json) in cast(values, &DataType::Utf8)?.as_string::<i32>().iter().enumerate() {
            let Some(json) = json else { continue };
            let mut model: Classifier<'_> = serde_json::from_str(json).map_err(malformed)?;
            for raw in std::mem::take(&mut model.classes) {
                let class: Class = serde_json::from_str(raw.get()).map_err(malformed)?;
                let label: ArrayRef = Arc::new(StringArray::from(vec![class.label]));
                if self.are_erased(keys, &label)?[0] {
                    model.rows -= class.rows;
                    changed[row] = true;
                } else {
                    model.classes.push(raw);
                }
            }
            if !model.classes.is_empty() {
                edited[row] = Some(serde_json::to_string(&model).map_err(malformed)?);
            }
        }
        Ok((Arc::new(StringArray::from(edited)), changed.into()))
    }
}

fn malformed(error: impl std::fmt::Display) -> ArrowError {
    ArrowError::ParseError(error.to_string())
}
