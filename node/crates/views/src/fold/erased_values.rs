//! Erases values from the aggregates of groups that stay, during a [conversion](super::inherit).
//!
//! A set, a list or `top_k` loses the erased values, and the replay gives it only events that have
//! one. An aggregate that one row decides becomes empty if that row has one, and gets all events
//! again. If groups are erased too, all their aggregates get all their events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::lineage::{ErasedKeys, KeyHash};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::cast;

use super::definition::{AggregateColumn, Definition, Evaluate, EvaluateError};
use super::embedding::Search;
use super::erased_groups::{ErasedGroups, ErasureTarget, GroupSearch};
use super::error::{CorruptState, FoldError};
use super::inherit::{HashKey, failed, passing};
use crate::aggregate::{Aggregate, AggregateCall, StateError, States};
use crate::group::{KeyCodec, KeyColumn, KeyError};

/// The values that the aggregates of one fold lose.
#[derive(Debug)]
pub(super) struct ErasedValues {
    definition: Arc<Definition>,
    hash: HashKey,
    keys: ErasedKeys,
    /// For each argument, the search in the grouping keys for the parts of the key that it lacks.
    scopes: BTreeMap<(u16, u16), GroupSearch>,
    /// The searches in those arguments that have the keys among their components.
    searches: BTreeMap<(u16, u16), Search>,
}

/// The filter that passes the events which give an aggregate an erased value, or whose group is
/// erased.
#[derive(Debug)]
struct IsErased {
    erased: Arc<ErasedValues>,
    groups: Option<Arc<ErasedGroups>>,
    aggregate: usize,
    column: AggregateColumn,
}

/// Returns true if the state of an aggregate has the arguments of one row.
#[must_use]
pub fn is_decided_by_one_row(call: &AggregateCall) -> bool {
    use Aggregate::{ArgMax, ArgMin, First, Last, Max, Min};
    matches!(call.aggregate, Min | Max | First { .. } | Last { .. } | ArgMin | ArgMax)
}

/// Returns the hashes of values of one argument of one aggregate. `scope` stands for the parts of
/// the key that the grouping keys have.
///
/// # Errors
/// Fails if the values have a type that cannot be stored.
pub fn value_hashes(
    scope: KeyHash,
    place: (u16, u16),
    values: &ArrayRef,
    hash: HashKey,
) -> Result<Vec<KeyHash>, KeyError> {
    Ok(encoded(values)?.iter().map(|value| value_hash(scope, place, value, hash)).collect())
}

fn value_hash(scope: KeyHash, place: (u16, u16), value: &[u8], hash: HashKey) -> KeyHash {
    hash(&[&scope[..], &place.0.to_le_bytes(), &place.1.to_le_bytes(), value].concat())
}

fn encoded(values: &ArrayRef) -> Result<Vec<Vec<u8>>, KeyError> {
    let column = KeyColumn { data_type: values.data_type().clone(), descending: false };
    let (bytes, ends) =
        KeyCodec::new(vec![column])?.encode_rows(std::slice::from_ref(values), values.len())?;
    let bounds = std::iter::once(&0).chain(&ends).zip(&ends);
    Ok(bounds.map(|(start, end)| bytes[*start..*end].to_vec()).collect())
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
        let mut scopes = BTreeMap::new();
        for place in &keys.arguments {
            let target = ErasureTarget::Argument(*place);
            scopes.insert(*place, GroupSearch::new(definition, keys, target, hash)?);
        }
        let searches = BTreeMap::from_iter(keys.arguments.iter().filter_map(|place| {
            let column = &definition.aggregates[usize::from(place.0)];
            let components = column.arguments[usize::from(place.1)].components(&definition.input);
            Some((*place, Search::of(components, *place, &keys.hashes, hash)?))
        }));
        Ok(ErasedValues {
            definition: Arc::clone(definition),
            hash,
            keys: keys.clone(),
            scopes,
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
    pub fn restrict(
        self: &Arc<Self>,
        definition: &mut Definition,
        groups: Option<&Arc<ErasedGroups>>,
    ) {
        for (aggregate, column) in definition.aggregates.iter_mut().enumerate() {
            if self.places(aggregate).next().is_some() && is_decided_by_one_row(&column.call) {
                continue;
            }
            let filter = IsErased {
                erased: Arc::clone(self),
                groups: groups.cloned(),
                aggregate,
                column: column.clone(),
            };
            column.filter = Some(Arc::new(filter));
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
        for place in self.places(aggregate) {
            let group = [self.scopes[&place].of_key(key, &self.keys.hashes)?];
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

    /// Returns for each value whether it is erased. `groups` has the scopes of each value's group,
    /// or of one group for all.
    fn are_erased(
        &self,
        groups: &[BTreeSet<KeyHash>],
        place: (u16, u16),
        values: &ArrayRef,
    ) -> Result<Vec<bool>, EvaluateError> {
        let hashes = &self.keys.hashes;
        let rows = (0..values.len()).zip(groups.iter().cycle());
        if let Some(search) = self.searches.get(&place) {
            let each = rows.map(|(row, scopes)| search.ends((values, row), scopes, hashes));
            return Ok(each.map(|ends| !ends.is_empty()).collect());
        }

        // A classifier stores its labels as texts, whatever their type is.
        let column = &self.definition.aggregates[usize::from(place.0)];
        let values = cast(values, &column.call.arguments[usize::from(place.1)]).map_err(failed)?;
        let values = encoded(&values).map_err(failed)?;
        let found = rows.map(|(row, scopes)| {
            scopes
                .iter()
                .any(|it| hashes.contains(&value_hash(*it, place, &values[row], self.hash)))
        });
        Ok(found.collect())
    }

    fn places(&self, aggregate: usize) -> impl Iterator<Item = (u16, u16)> {
        self.keys.arguments.iter().copied().filter(move |it| usize::from(it.0) == aggregate)
    }
}

impl Evaluate for IsErased {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        let mut is_erased = match &self.groups {
            Some(groups) => groups.has_events(rows)?,
            None => vec![false; rows.num_rows()],
        };
        for place in self.erased.places(self.aggregate) {
            let groups = self.erased.scopes[&place].of_events(rows, &self.erased.keys.hashes)?;
            let values = self.column.arguments[usize::from(place.1)].evaluate(rows)?;
            let found = self.erased.are_erased(&groups, place, &values)?;
            is_erased.iter_mut().zip(found).for_each(|(known, found)| *known |= found);
        }
        passing(is_erased, self.column.filter.as_ref(), rows)
    }
}
