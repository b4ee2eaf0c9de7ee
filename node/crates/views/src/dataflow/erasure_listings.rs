//! Removes an erased key from results that list many keys: arrays, JSON arrays, sketches and
//! classifiers.

use std::cell::Cell;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BinaryArray, BooleanArray, ListArray, StringArray, StructArray, UInt32Array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::kernels::zip::zip;
use arrow::compute::{cast, filter, is_not_null, take};
use arrow::datatypes::{DataType, Fields};
use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::erasure_columns::{Trace, Value};
use super::erasure_finders::KeyCopy;
use super::erasure_keys::Keys;
use super::erasure_mentions::Share;
use crate::aggregate::{AggregateCall, Class, StateError};
use crate::fold::Evaluate;

/// A column in each of whose values several keys occur.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Listing {
    pub kind: ListingKind,
    /// The part of the key that is listed.
    pub part: usize,
    /// The [form](super::erasure_forms) of those keys, and its type.
    pub form: usize,
    pub key_type: DataType,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ListingKind {
    /// The result of `array_agg`.
    Items,
    /// That result as JSON, which is the result of `json_agg`.
    JsonItems,
    /// The result of `top_k` or `top_k_merge`.
    Counters,
    /// The result of this call of `top_k_state`.
    Sketch(AggregateCall),
    /// The result of `naive_bayes`.
    Classes,
}

/// A column of some rows that has a [`Listing`].
#[derive(Clone, Debug)]
pub(super) struct ListedColumn {
    pub column: usize,
    /// The index of the listing.
    pub listing: usize,
    /// The columns of the key: this one for an item, and others for parts such as its tenant.
    pub key: KeyCopy,
}

/// The search for erased keys among the items in a [`ListedColumn`].
struct Search<'a> {
    keys: &'a Keys,
    listing: &'a Listing,
    place: &'a ListedColumn,
    columns: &'a [ArrayRef],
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

impl Trace {
    /// Returns the value of an expression that converts an array with the key to JSON.
    pub fn listed_as_json(
        &self,
        expression: &dyn Evaluate,
        known: &mut Vec<Listing>,
    ) -> Option<Value> {
        let Value::Shared(origin, Share::Listed(index)) = self.columns[expression.json_column()?]
        else {
            return None;
        };
        let Listing { kind, part, form, key_type } = known[index].clone();
        let can_be_read =
            key_type.is_string() || key_type.is_integer() || json_wrapper(&key_type).is_some();
        (kind == ListingKind::Items && can_be_read && !self.is_document(form)).then(|| {
            let listing = Listing { kind: ListingKind::JsonItems, part, form, key_type };
            Value::Shared(origin, Share::Listed(listing.index_in(known)))
        })
    }
}

impl Listing {
    /// Returns the index of the listing in `known`, and adds it if it is new. The inputs of a
    /// union must get the same index for equal calls.
    pub fn index_in(self, known: &mut Vec<Listing>) -> usize {
        known.iter().position(|other| *other == self).unwrap_or_else(|| {
            known.push(self);
            known.len() - 1
        })
    }

    /// Returns what each item has of the key.
    pub fn item(&self) -> Value {
        Value::Key { part: self.part, form: self.form, is_total: true }
    }
}

impl ListedColumn {
    /// Removes the erased keys from each value, given all columns of the rows.
    pub fn remove(&self, keys: &Keys, columns: &[ArrayRef]) -> Edited {
        let search = Search { keys, listing: &keys.listings[self.listing], place: self, columns };
        search.remove(&columns[self.column])
    }
}

impl Search<'_> {
    fn remove(&self, values: &ArrayRef) -> Edited {
        let (edited, changed) = match &self.listing.kind {
            ListingKind::Items | ListingKind::Counters => {
                return self.remove_items(values.as_list());
            }
            ListingKind::JsonItems => self.edit_json_arrays(values)?,
            ListingKind::Sketch(call) => self.edit_sketches(call, values)?,
            ListingKind::Classes => self.edit_classifiers(values)?,
        };
        Ok((zip(&changed, &cast(&edited, values.data_type())?, values)?, changed))
    }

    /// Returns for each item whether it is erased. `rows` has the number of the row of each.
    fn are_erased(&self, items: &ArrayRef, rows: Vec<u32>) -> Result<Vec<bool>, ArrowError> {
        let rows = UInt32Array::from(rows);
        let key = self.place.key.columns.iter().map(|column| {
            if *column == self.place.column {
                cast(items, &self.listing.key_type)
            } else {
                take(&self.columns[*column], &rows, None)
            }
        });
        self.keys.are_erased(key.collect::<Result<_, _>>()?, &self.place.key.forms)
    }

    fn remove_items(&self, lists: &ListArray) -> Edited {
        let (field, offsets, items, nulls) = lists.clone().into_parts();
        let has_counts = self.listing.kind == ListingKind::Counters;
        let listed = if has_counts { items.as_struct().column(0) } else { &items };
        let mut rows = vec![0; listed.len()];
        for (row, ends) in offsets.windows(2).enumerate() {
            rows[ends[0] as usize..ends[1] as usize].fill(row as u32);
        }
        let erased = self.are_erased(listed, rows)?;
        let each = || offsets.windows(2).map(|ends| &erased[ends[0] as usize..ends[1] as usize]);
        let lengths = each().map(|erased| erased.iter().filter(|it| !**it).count());
        let items = filter(&items, &Vec::from_iter(erased.iter().map(|it| !it)).into())?;
        let lists = ListArray::try_new(field, OffsetBuffer::from_lengths(lengths), items, nulls)?;
        Ok((Arc::new(lists), Vec::from_iter(each().map(|erased| erased.contains(&true))).into()))
    }

    /// Returns the JSON arrays that change, and nulls for the others.
    fn edit_json_arrays(&self, values: &ArrayRef) -> Edited {
        let mut edited = vec![None; values.len()];
        for (row, json) in cast(values, &DataType::Utf8)?.as_string::<i32>().iter().enumerate() {
            // A constant in the place of an empty group need not be an array.
            let json = json.unwrap_or_default();
            let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(json) else { continue };
            let items = Vec::from_iter(items.into_iter().map(RawValue::get));
            let erased =
                self.are_erased(&self.read_json_items(&items)?, vec![row as u32; items.len()])?;
            if !erased.contains(&true) {
                continue;
            }

            // `jsonb` has a space after each comma, and is compared as a text.
            let is_spaced = json.get(1 + items[0].len()..).is_some_and(|it| it.starts_with(", "));
            let kept = items.iter().zip(erased).filter(|(_, is_erased)| !is_erased);
            let kept = Vec::from_iter(kept.map(|(item, _)| *item));
            edited[row] = Some(format!("[{}]", kept.join(if is_spaced { ", " } else { "," })));
        }
        let edited = StringArray::from(edited);
        let changed = is_not_null(&edited)?;
        Ok((Arc::new(edited), changed))
    }

    /// Returns the values that were converted to these items of a JSON array.
    fn read_json_items(&self, items: &[&str]) -> Result<ArrayRef, ArrowError> {
        if let Some(fields) = json_wrapper(&self.listing.key_type) {
            let texts = cast(&StringArray::from(items.to_vec()), fields[0].data_type())?;
            return Ok(Arc::new(StructArray::try_new(fields.clone(), vec![texts], None)?));
        }
        let scalars = items.iter().map(|&item| {
            serde_json::from_str::<Option<String>>(item).unwrap_or_else(|_| Some(item.to_owned()))
        });
        Ok(Arc::new(StringArray::from_iter(scalars)))
    }

    /// Returns the sketches that change, and nulls for the others.
    fn edit_sketches(&self, call: &AggregateCall, values: &ArrayRef) -> Edited {
        let has_changed = Cell::new(false);
        let mut edited = Vec::new();
        for (row, sketch) in cast(values, &DataType::Binary)?.as_binary::<i32>().iter().enumerate()
        {
            let are_erased = |listed: &ArrayRef| {
                let erased = self.are_erased(listed, vec![row as u32; listed.len()]);
                let erased = erased.map_err(|error| StateError::Malformed {
                    what: "top_k",
                    reason: error.to_string(),
                })?;
                has_changed.set(erased.contains(&true));
                Ok(erased)
            };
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
    fn edit_classifiers(&self, values: &ArrayRef) -> Edited {
        let mut edited = vec![None; values.len()];
        let mut changed = vec![false; values.len()];
        for (row, json) in cast(values, &DataType::Utf8)?.as_string::<i32>().iter().enumerate() {
            let Some(json) = json else { continue };
            let mut model: Classifier<'_> = serde_json::from_str(json).map_err(malformed)?;
            for raw in std::mem::take(&mut model.classes) {
                let class: Class = serde_json::from_str(raw.get()).map_err(malformed)?;
                let label: ArrayRef = Arc::new(StringArray::from(vec![class.label]));
                if self.are_erased(&label, vec![row as u32])?[0] {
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

/// Returns the fields of the struct in which `json_agg` wraps each value, if this is that type.
/// No other struct has a field without a name.
fn json_wrapper(data_type: &DataType) -> Option<&Fields> {
    let DataType::Struct(fields) = data_type else { return None };
    matches!(&fields[..], [field] if field.name().is_empty()).then_some(fields)
}

fn malformed(error: impl std::fmt::Display) -> ArrowError {
    ArrowError::ParseError(error.to_string())
}
