//! Erases values from the aggregates of groups that stay, during a [conversion](super::inherit).
//!
//! A set, a list or `top_k` loses the erased values, and the replay gives it only events that have
//! one. An aggregate that one row decides becomes empty if that row has one, and gets all events
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::lineage::{ErasedKeys, KeyHash};
use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{and, cast};

use super::definition::{AggregateColumn, Definition, Evaluate, EvaluateError};
use super::embedding::Search;
use super::error::{CorruptState, FoldError};
use super::inherit::{HashKey, KeyHasher, Never, failed};
use crate::aggregate::{Aggregate, AggregateCall, StateError, States};
use crate::group::{KeyCodec, KeyColumn, KeyError};

/// The values that the aggregates of one fold lose.
#[derive(Debug)]
pub(super) struct ErasedValues {
    definition: Arc<Definition>,
    hasher: KeyHasher,
    keys: ErasedKeys,
    /// The searches in those arguments that have the keys among their components.
    searches: BTreeMap<(u16, u16), Search>,
}

/// The filter that passes the events which give an aggregate an erased value.
#[derive(Debug)]
struct HasErasedValue {
    erased: Arc<ErasedValues>,
    aggregate: usize,
    column: AggregateColumn,
}

/// Returns true if the state of an aggregate has the arguments of one row.
#[must_use]
pub fn is_decided_by_one_row(call: &AggregateCall) -> bool {
    use Aggregate::{ArgMax, ArgMin, First, Last, Max, Min};
    matches!(call.aggregate, Min | Max | First { .. } | Last { .. } | ArgMin | ArgMax)
}

/// Returns the hashes of values of one argument of one aggregate. `groups` has the hash of the
/// grouping keys for each value, or one for all.
///
/// # Errors
/// Fails if the values have a type that cannot be stored.
pub fn value_hashes(
    groups: &[KeyHash],
    (aggregate, argument): (u16, u16),
    values: &ArrayRef,
    hash: HashKey,
) -> Result<Vec<KeyHash>, KeyError> {
    let place = [aggregate.to_le_bytes(), argument.to_le_bytes()].concat();
    let column = KeyColumn { data_type: values.data_type().clone(), descending: false };
    let (bytes, ends) =
        KeyCodec::new(vec![column])?.encode_rows(std::slice::from_ref(values), values.len())?;
    let values =
        std::iter::once(&0).chain(&ends).zip(&ends).map(|(start, end)| &bytes[*start..*end]);
    let each = values.zip(groups.iter().cycle());
    Ok(each.map(|(value, group)| hash(&[&group[..], &place, value].concat())).collect())
}

impl ErasedValues {
    pub fn new(
        definition: &Arc<Definition>,
        keys: &ErasedKeys,
        hash: HashKey,
    ) -> Result<ErasedValues, CorruptState> {
        let exists = |(aggregate, argument): &(u16, u16)| {
            let column = definition.aggregates.get(usize::from(*aggregate));
            column.is_some_and(|column| usize::from(*argument) < column.arguments.len())
        };
        if !keys.arguments.iter().all(exists) {
            return Err(CorruptState::OTHER_DEFINITION);
        }
        let hasher = KeyHasher::new(Arc::clone(definition), keys, hash)?;
        let searches = BTreeMap::from_iter(keys.arguments.iter().filter_map(|place| {
            let column = &definition.aggregates[usize::from(place.0)];
            let components = column.arguments[usize::from(place.1)].components(&definition.input);
            Some((*place, Search::of(components, *place, &keys.hashes, hash)?))
        }));
        Ok(ErasedValues {
            definition: Arc::clone(definition),
            hasher,
            keys: keys.clone(),
            searches,
        })
    }

    /// Appends the state of an aggregate without the erased values. `scratch` is of that aggregate.
    pub fn convert(
        &self,
        key: &[u8],
        aggregate: usize,
        mut state: &[u8],
        scratch: &mut dyn States,
        out: &mut Vec<u8>,
    ) -> Result<(), FoldError> {
        if self.places(aggregate).next().is_none() {
            out.extend_from_slice(state);
            return Ok(());
        }
        self.erase(key, aggregate, scratch, |states| states.merge(0, &mut state))?;
        scratch.encode(0, out);
        Ok(())
    }

    /// Returns true if a spilled distinct value is erased.
    pub fn has_spilled(
        &self,
        key: &[u8],
        aggregate: usize,
        value: &[u8],
        scratch: &mut dyn States,
    ) -> Result<bool, FoldError> {
        if self.places(aggregate).next().is_none() {
            return Ok(false);
        }
        self.erase(key, aggregate, scratch, |states| states.insert(0, value))?;
        let mut is_erased = true;
        scratch.drain(0, &mut |_| is_erased = false);
        Ok(is_erased)
    }

    /// Keeps the events of a replay away from all that the aggregates have counted already.
    pub fn restrict(self: &Arc<Self>, definition: &mut Definition) {
        for (aggregate, column) in definition.aggregates.iter_mut().enumerate() {
            match self.places(aggregate).next() {
                None => column.filter = Some(Arc::new(Never)),
                Some(_) if is_decided_by_one_row(&column.call) => {}
                Some(_) => {
                    let erased = Arc::clone(self);
                    let filter = HasErasedValue { erased, aggregate, column: column.clone() };
                    column.filter = Some(Arc::new(filter));
                }
            }
        }
    }

    /// Fills the only slot of `scratch`, and removes the erased values from it.
    fn erase(
        &self,
        key: &[u8],
        aggregate: usize,
        scratch: &mut dyn States,
        fill: impl FnOnce(&mut dyn States) -> Result<(), StateError>,
    ) -> Result<(), FoldError> {
        let damaged = |error: StateError| FoldError::Damaged { reason: error.to_string() };
        scratch.resize(0);
        scratch.resize(1);
        fill(scratch).map_err(damaged)?;
        let group = [self.hasher.of_key(key)?];
        for place in self.places(aggregate) {
            let are_erased = |values: &ArrayRef| {
                self.are_erased(&group, place, values).map_err(|error| StateError::Malformed {
                    what: "an aggregate",
                    reason: error.to_string(),
                })
            };
            scratch.erase(0, place.1.into(), &are_erased).map_err(damaged)?;
        }
        Ok(())
    }

    fn are_erased(
        &self,
        groups: &[KeyHash],
        place: (u16, u16),
        values: &ArrayRef,
    ) -> Result<Vec<bool>, EvaluateError> {
        let is_erased = |hash: &KeyHash| self.keys.hashes.contains(hash);
        let column = &self.definition.aggregates[usize::from(place.0)];
        if let Some(search) = self.searches.get(&place) {
            return Ok(search.find(values, groups, &self.keys.hashes));
        }

        // A classifier stores its labels as texts, whatever their type is.
        let values = cast(values, &column.call.arguments[usize::from(place.1)]).map_err(failed)?;
        let hashes = value_hashes(groups, place, &values, self.hasher.hash).map_err(failed)?;
        Ok(hashes.iter().map(is_erased).collect())
    }

    fn places(&self, aggregate: usize) -> impl Iterator<Item = (u16, u16)> {
        self.keys.arguments.iter().copied().filter(move |it| usize::from(it.0) == aggregate)
    }
}

impl Evaluate for HasErasedValue {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        let groups = self.erased.hasher.of_events(rows)?;
        let mut is_erased = vec![false; rows.num_rows()];
        for place in self.erased.places(self.aggregate) {
            let values = self.column.arguments[usize::from(place.1)].evaluate(rows)?;
            let found = self.erased.are_erased(&groups, place, &values)?;
            is_erased.iter_mut().zip(found).for_each(|(known, found)| *known |= found);
        }
        let is_erased = BooleanArray::from(is_erased);

        let Some(filter) = &self.column.filter else { return Ok(Arc::new(is_erased)) };
        let passes = filter.evaluate(rows)?;
        let passes = passes.as_boolean_opt().ok_or_else(|| failed("a filter is not Boolean"))?;
        Ok(Arc::new(and(&is_erased, passes).map_err(failed)?))
    }
}
