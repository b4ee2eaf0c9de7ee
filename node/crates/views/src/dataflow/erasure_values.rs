//! Lists the values that an aggregate has stored, as the rows of its input that would supply them.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, StringViewArray, new_null_array};
use arrow::datatypes::SchemaRef;

use super::calls::{Call, Method};
use super::changes::Changes;
use super::codec::{KeyCodec, ascending};
use super::context::StepError;
use super::erasure::Entry;
use super::erasure_columns::{Trace, Value};
use super::erasure_listings::{Listing, ListingKind};
use super::erasure_mentions::{Origin, Share};
use super::graph::NodeId;
use super::group::{self, Group};
use super::state::{Copies, StorageError};
use crate::aggregate::retractable::Totals;
use crate::aggregate::{Aggregate, AggregateCall, AggregateMode, States};
use crate::fold::is_measurement;

impl Call {
    /// Returns true if [`Group::stored_values`] can list the values.
    pub(super) fn lists_values(&self) -> bool {
        let has_values = match self.method {
            Method::Totals => self.call.distinct || self.has_classes(),
            Method::Folded => matches!(self.call.aggregate, Aggregate::Min | Aggregate::Max),
            Method::First { .. } | Method::Recomputed => true,
        };
        has_values && self.call.input == AggregateMode::Values
    }

    /// Returns true if the result may have values of the kept arguments, and is no mere count.
    pub(super) fn shows_values(&self) -> bool {
        self.method != Method::Totals || self.has_classes()
    }

    /// Returns what the result has of an erased key.
    pub(super) fn result_of(&self, input: &Trace) -> Value {
        use Aggregate::{ArgMax, ArgMin, First, FrequentItems, Last, Max, Min, Model};
        let kept = input.of(self.kept_arguments());
        if !kept.reveals() {
            return Value::Other;
        }
        match (&self.call.aggregate, kept.columns[0]) {
            _ if self.call.output == AggregateMode::State => Value::Computed,
            (Min | Max | First { .. } | Last { .. } | ArgMin | ArgMax, value)
                if value.reveals() =>
            {
                value
            }
            (FrequentItems { .. } | Model(_), _) => Value::Computed,
            (Aggregate::Collected { .. }, value) if !is_measurement(&self.call.output_type) => {
                value.obscured()
            }
            _ => Value::Other,
        }
    }

    /// Like [`Call::result_of`], for a group that stays and has these `keys`.
    pub(super) fn mention_of(
        &self,
        place: (NodeId, usize),
        input: &Trace,
        keys: &Trace,
        listings: &mut Vec<Listing>,
    ) -> Value {
        let result = self.result_of(input);
        let listing = self.listing(input, listings);
        let shown = listing.as_ref().map_or(result, Listing::item);
        let argument = self.kept_arguments().next().map_or(Value::Other, |it| input.columns[it]);
        let role = argument.origin().and_then(Origin::scope).unwrap_or(argument.role());
        let origin = Origin::of_function(place, shown, role, keys);
        match listing {
            Some(listing) => Value::Shared(origin, Share::Listed(listing.index_in(listings))),
            None => result.as_result_of(origin),
        }
    }

    /// Returns how the result lists the key among others, if it does.
    fn listing(&self, input: &Trace, known: &[Listing]) -> Option<Listing> {
        if let Some(sketches) = self.merged_sketches(input) {
            return Some(Listing { kind: ListingKind::Counters, ..known[sketches].clone() });
        }
        let item = input.columns[self.kept_arguments().next()?];
        let Value::Key { part, form, .. } = item.in_some_rows() else {
            return None;
        };
        let kind = match (&self.call.aggregate, self.call.output) {
            (Aggregate::FrequentItems { .. }, AggregateMode::Values) => ListingKind::Counters,
            (Aggregate::FrequentItems { .. }, AggregateMode::State) if !self.call.distinct => {
                ListingKind::Sketch(self.call.clone())
            }
            (Aggregate::Collected { name: "array_agg", .. }, _) => ListingKind::Items,
            _ if self.has_classes() => ListingKind::Classes,
            _ => return None,
        };
        let key_type = self.values.schema.field(0).data_type().clone();
        Some(Listing { kind, part, form, key_type })
    }

    /// Returns the listing of the argument, if the call merges sketches that have the key.
    pub(super) fn merged_sketches(&self, input: &Trace) -> Option<usize> {
        let merges = self.call.input == AggregateMode::State
            && matches!(self.call.aggregate, Aggregate::FrequentItems { .. });
        match input.columns[self.kept_arguments().next()?] {
            Value::Shared(_, Share::Listed(listing)) if merges => Some(listing),
            _ => None,
        }
    }

    /// Consumes the state of each group, if the call keeps that in the group's entry. Returns the
    /// states if they are folded.
    pub(super) fn take_inline(
        &self,
        stored: &mut [&[u8]],
    ) -> Result<Option<Box<dyn States>>, StepError> {
        if self.method == Method::Totals {
            Totals::read(&self.call, stored)?;
        }
        if self.method != Method::Folded {
            return Ok(None);
        }
        let call = AggregateCall { output: AggregateMode::Values, ..self.call.clone() };
        let mut states = call.states().map_err(|error| StorageError(error.to_string()))?;
        states.resize(stored.len());
        for (slot, bytes) in (0..).zip(stored) {
            states.merge(slot, bytes)?;
        }
        Ok(Some(states))
    }
}

impl Group {
    /// Returns the columns of the input that have the key in sketches which a call merges.
    pub(super) fn merged_sketches(&self, input: &Trace) -> Vec<usize> {
        let merges = self.calls.iter().filter(|call| call.merged_sketches(input).is_some());
        merges.map(|call| call.arguments.start).collect()
    }

    /// Returns the map that has the values of a call.
    pub(super) fn part_of(&self, call: usize) -> u16 {
        let own = &self.calls[call];
        if own.method == Method::Folded || own.has_classes() { 0 } else { 1 + call as u16 }
    }

    /// Returns a row of `input` for each value in that map, with the keys of its group and the
    /// arguments of the call. The other columns are null.
    pub(super) fn stored_values(
        &self,
        index: usize,
        input: &SchemaRef,
        entries: &[Entry],
    ) -> Result<Changes, StepError> {
        let call = &self.calls[index];
        let classes = call.has_classes().then(|| self.classes(index, entries)).transpose()?;
        let entries = classes.as_ref().map_or(entries, |(groups, _)| groups);
        let mut columns = null_columns(input, entries.len());
        let mut order = ascending(0..self.key_count());
        let mut weights = vec![1; entries.len()];
        if let Some((_, labels)) = &classes {
            columns[call.arguments.start] = Arc::clone(labels);
        } else if call.method == Method::Folded {
            columns[call.arguments.start] = self.folded_values(index, entries)?;
        } else {
            let arguments = call.values.all.keys.iter();
            order.extend(arguments.map(|(it, options)| (call.arguments.start + it, *options)));
            weights = entries.iter().map(|(_, value)| Copies::decode(value).count).collect();
        }

        let codec = KeyCodec::new(input, order)?;
        let decoded = codec.decode(entries.iter().map(|(key, _)| key.as_slice()))?;
        for ((column, _), values) in codec.keys.iter().zip(decoded) {
            columns[*column] = values;
        }
        if let Some(filter) = call.filter {
            columns[filter] = Arc::new(BooleanArray::from(vec![true; entries.len()]));
        }
        Ok(Changes::of(input, columns, weights)?)
    }

    /// Returns the result of a folded call for each entry of a group.
    fn folded_values(&self, index: usize, entries: &[Entry]) -> Result<ArrayRef, StepError> {
        let states = self.calls[index].take_inline(&mut self.inline_from(index, entries)?)?;
        Ok(states.ok_or_else(malformed)?.finish(&Vec::from_iter(0..entries.len() as u32))?)
    }

    /// Returns the key of its group and the label for each class of a classifier.
    fn classes(
        &self,
        index: usize,
        entries: &[Entry],
    ) -> Result<(Vec<Entry>, ArrayRef), StepError> {
        let totals = Totals::read(&self.calls[index].call, &mut self.inline_from(index, entries)?)?;
        let groups = totals.labels().map(|(slot, _)| (entries[slot].0.clone(), Vec::new()));
        let labels = StringViewArray::from_iter_values(totals.labels().map(|(_, label)| label));
        Ok((groups.collect(), Arc::new(labels)))
    }

    /// Returns the inline states of each entry, from that of one call on.
    pub(super) fn inline_from<'a>(
        &self,
        call: usize,
        entries: &'a [Entry],
    ) -> Result<Vec<&'a [u8]>, StepError> {
        let stored = entries.iter().map(|(_, entry)| group::inline_states(entry));
        let mut stored = stored.collect::<Option<Vec<_>>>().ok_or_else(malformed)?;
        for earlier in &self.calls[..call] {
            earlier.take_inline(&mut stored)?;
        }
        Ok(stored)
    }
}

pub(super) fn malformed() -> StorageError {
    StorageError("the entry of a group is malformed".into())
}

/// Returns the columns of rows that have only nulls.
pub(super) fn null_columns(schema: &SchemaRef, rows: usize) -> Vec<ArrayRef> {
    schema.fields().iter().map(|field| new_null_array(field.data_type(), rows)).collect()
}
