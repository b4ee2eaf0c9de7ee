//! The state of one aggregate of a dataflow, by the cheapest method that gives exact results.
//!
//! A step needs `f(A + ΔA)`, where `f` is the aggregate, A the rows of a group and ΔA their
//! changes. How much of A must be kept depends on `f`:
//!
//! | method | relies on | example |
//! |---|---|---|
//! | totals | `total(A + ΔA) = total(A) + total(ΔA)`, for weights of either sign | `sum` |
//! | folded | `state(A + ΔA) = update(state(A), ΔA)`, if ΔA only inserts | append-only `max` |
//! | first | `f(A) = f(first value of A)`, in an order that `f` defines | `max` |
//! | recomputed | nothing: it reads all values of A + ΔA | `corr` |
//!
//! With `DISTINCT`, a total counts each value `v` once. It is then given the weights
//!
//! ```text
//! Δdistinct(v) = presence(A(v) + ΔA(v)) − presence(A(v))     presence(n) = 0 if n = 0, else 1
//! ```
//!
//! for which the call stores `A(v)`, the number of copies of each value:
//!
//! ```text
//! key: group key | arguments      value: copies
//! ```
//!
//! The methods end in the [`States`] that folds and queries use, so all three agree.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use ahash::AHashMap;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::SortOptions;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;

use super::changes::{Changes, take_all};
use super::codec::{EncodedRows, RowCodec, SortKey};
use super::collected::Results;
use super::context::{Context, StepError};
use super::fingerprint::column_text;
use super::state::{Copies, ENTRY_OVERHEAD, Space};
use crate::aggregate::retractable::Totals;
use crate::aggregate::{Aggregate, AggregateCall, AggregateMode, Collector, Order, States};
use crate::fingerprint::call_text;

/// The memory of the stored values that are aggregated at a time.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The copies of new rows that are added to folded states at a time.
const FOLDED_ROWS_MAX: usize = 32_768;

/// An aggregate over columns of the input.
#[derive(Debug)]
pub struct Call {
    pub(super) call: AggregateCall,
    pub(super) arguments: Range<usize>,
    /// The column that tells which rows count.
    pub(super) filter: Option<usize>,
    pub(super) method: Method,
    /// Encodes the arguments, for the methods that store them.
    pub(super) values: RowCodec,
    /// The function of a [collected](super::collected) aggregate.
    pub(super) collector: Option<Arc<dyn Collector>>,
}

/// The state that a call keeps for each group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// Exact totals in the group's entry. With `DISTINCT`, the values are stored as well.
    Totals,
    /// The state of a fold in the group's entry. It cannot retract.
    Folded,
    /// The values in order, of which the first decides.
    First {
        /// The argument for which rows with a null are ignored.
        not_null: Option<usize>,
        /// True if the input is append-only, so that the other values never matter.
        forgets: bool,
    },
    /// The values, all of which are read when their group changes.
    Recomputed,
}

/// What an erasure does to one call with some rows.
#[derive(Clone)]
pub(super) enum Edit {
    Keep,
    /// It takes the rows for which this is true.
    Add(Vec<bool>),
    /// The rows retract or replace values that it has stored. A folded state becomes empty, and a
    /// classifier loses their classes.
    Remove,
    /// Each row stands for a whole group, which had this inline state. Stored values do not change.
    Merge(Vec<Vec<u8>>),
}

/// The changes of one step, with a slot for each group that they touch.
pub(super) struct GroupedRows<'a> {
    pub input: &'a Changes,
    /// The slot of each row.
    pub slots: Vec<u32>,
    /// The encoded key of each slot.
    pub keys: Vec<&'a [u8]>,
    /// The first row of each slot, from which the group's key columns are taken.
    pub first_rows: Vec<u32>,
}

/// Stored values that wait to be aggregated, each with the slot of its group.
#[derive(Default)]
struct ValueBatch {
    values: Vec<Vec<u8>>,
    slots: Vec<u32>,
    bytes: usize,
}

impl ValueBatch {
    fn add(&mut self, slot: u32, value: &[u8]) {
        self.values.push(value.to_vec());
        self.slots.push(slot);
        self.bytes += ENTRY_OVERHEAD + value.len();
    }
}

impl<'a> GroupedRows<'a> {
    /// Assigns the slots. Without keys, the only group has one even if there are no rows.
    pub fn new(input: &'a Changes, keys: &'a EncodedRows, has_no_keys: bool) -> GroupedRows<'a> {
        if has_no_keys {
            let slots = vec![0; input.len()];
            return GroupedRows { input, slots, keys: vec![&[]], first_rows: vec![0] };
        }

        // Number the keys in the order in which they first appear.
        let mut slots_by_key = AHashMap::new();
        let mut first_rows = Vec::new();
        let mut slot_of = |row: usize| {
            *slots_by_key.entry(keys.get(row)).or_insert_with(|| {
                first_rows.push(row as u32);
                first_rows.len() as u32 - 1
            })
        };
        let slots = (0..input.len()).map(&mut slot_of).collect();
        let keys = first_rows.iter().map(|row| keys.get(*row as usize)).collect();
        GroupedRows { input, slots, keys, first_rows }
    }
}

impl Call {
    /// Chooses the method for an aggregate whose [`AggregateCall::states`] exist.
    ///
    /// # Errors
    /// Fails if an argument has a type that cannot be stored.
    pub fn new(
        call: AggregateCall,
        input: &SchemaRef,
        is_append_only: bool,
        arguments: Range<usize>,
        filter: Option<usize>,
    ) -> Result<Call, ArrowError> {
        // Take the first method that applies: they are listed from the cheapest up.
        let first = first_in_order(&call.aggregate);
        let method = match &first {
            _ if Totals::supports(&call) => Method::Totals,
            _ if is_append_only && ignores_order(&call) => Method::Folded,
            Some((_, not_null)) if call.input == AggregateMode::Values => {
                Method::First { not_null: *not_null, forgets: is_append_only }
            }
            Some(_) | None => Method::Recomputed,
        };

        // If one value decides the result, encode the arguments so that it sorts first.
        let schema = Arc::new(Schema::new(input.fields()[arguments.clone()].to_vec()));
        let order = match &call.aggregate {
            Aggregate::Collected { orders, .. } => by_all(orders, false),
            _ => first.map(|(order, _)| order).unwrap_or_default(),
        };
        let values = RowCodec::new(&schema, &order)?;
        Ok(Call { call, arguments, filter, method, values, collector: None })
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let method = match self.method {
            Method::Totals => "totals",
            Method::Folded => "folded",
            Method::First { forgets: true, .. } => "first",
            Method::First { forgets: false, .. } => "ordered",
            Method::Recomputed => "recomputed",
        };
        let filter = column_text(self.filter);
        format!("{} from {} if {filter} {method}", call_text(&self.call), self.arguments.start)
    }

    /// Returns true if each change reads all values of its group.
    #[must_use]
    pub fn is_recomputed(&self) -> bool {
        self.method == Method::Recomputed
    }

    /// Returns true if the state of a group grows with its distinct values.
    #[must_use]
    pub fn grows_with_values(&self) -> bool {
        match self.method {
            Method::Totals => self.call.distinct,
            Method::Folded => false,
            Method::First { forgets, .. } => !forgets,
            Method::Recomputed => true,
        }
    }

    /// Returns true if the call has values in a map of its own.
    pub(super) fn stores_values(&self) -> bool {
        match self.method {
            Method::Totals => self.call.distinct,
            Method::Folded => false,
            Method::First { .. } | Method::Recomputed => true,
        }
    }

    /// Returns true if the state cannot follow a retraction.
    pub(super) fn forgets(&self) -> bool {
        matches!(self.method, Method::Folded | Method::First { forgets: true, .. })
    }

    /// Returns true for a classifier whose state has only sums by label.
    pub(super) fn has_classes(&self) -> bool {
        self.method == Method::Totals && self.call.sums_by_label()
    }

    /// Returns the columns of the input of which the state may have values as they are.
    pub(super) fn kept_arguments(&self) -> Range<usize> {
        if self.has_classes() {
            let label = self.arguments.start;
            return Range { start: label, end: label + 1 };
        }
        let keeps_values =
            self.grows_with_values() || first_in_order(&self.call.aggregate).is_some();
        if keeps_values { self.arguments.clone() } else { Range::default() }
    }

    /// Applies the changes, and returns the result of each slot.
    ///
    /// A method that keeps its state in the group's entry consumes it from the front of the slot's
    /// `stored_states`, and appends the updated one to its `new_states`.
    pub(super) fn apply(
        &self,
        grouped: &GroupedRows<'_>,
        edit: Option<&Edit>,
        stored_states: &mut [&[u8]],
        new_states: &mut [Vec<u8>],
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Results, StepError> {
        let arguments = &grouped.input.rows.columns()[self.arguments.clone()];
        let mut rows = self.counted(grouped.input, arguments);
        let empties = self.method == Method::Folded && matches!(edit, Some(Edit::Remove));
        let stores_values = self.stores_values();
        match edit {
            Some(Edit::Merge(states)) if !stores_values => {
                let mut partials = Vec::from_iter(states.iter().map(Vec::as_slice));
                return self.merge(&grouped.slots, &mut partials, stored_states, new_states);
            }
            Some(Edit::Add(is_added)) => rows.retain(|(row, _)| is_added[*row as usize]),
            Some(Edit::Remove) if !empties => {}
            Some(Edit::Keep | Edit::Remove | Edit::Merge(_)) => rows.clear(),
            // Only an erasure retracts from such a call, which then goes on counting the row.
            None if self.forgets() => rows.retain(|(_, weight)| 0 < *weight),
            None => {}
        }

        // Store the values if the method needs them. `rows` then holds Δdistinct.
        if stores_values {
            rows = self.store(grouped, arguments, &rows, space)?;
        }
        let slot_of = |row: u32| grouped.slots[row as usize];

        // Totals: add each row times its weight, which subtracts a retracted one.
        if self.method == Method::Totals {
            let mut totals = Totals::read(&self.call, stored_states)?;
            let rows = rows.iter().map(|(row, weight)| (*row as usize, slot_of(*row), *weight));
            if self.has_classes() && matches!(edit, Some(Edit::Remove)) {
                totals.remove_classes(&arguments[0], &grouped.slots)?;
            } else {
                totals.add(arguments, rows)?;
            }
            totals.write(new_states);
            return results_of(totals);
        }
        if let Some(collector) = &self.collector {
            return self.collect(&**collector, &grouped.keys, space, context);
        }

        // The stored values are distinct already, so the states need no set of them.
        let call =
            AggregateCall { distinct: self.call.distinct && !stores_values, ..self.call.clone() };
        let mut states = call.states().expect("the planner has checked the call");
        states.resize(grouped.keys.len());

        // First and recomputed: fill the empty states from the values as they are now stored.
        if stores_values {
            self.load(&grouped.keys, states.as_mut(), space, context)?;
            return Ok(Results::States(states));
        }

        // Folded: restore the states and add the new rows. A fold takes no weights, so a row is
        // repeated for each copy that counts.
        for (slot, bytes) in (0..).zip(stored_states).filter(|(_, bytes)| !bytes.is_empty()) {
            if empties { states.skip(bytes) } else { states.merge(slot, bytes) }?;
        }
        let copies = |weight: i64| self.copies(weight);
        let rows = rows.iter().flat_map(|(row, weight)| std::iter::repeat_n(*row, copies(*weight)));
        let mut rows = rows.map(|row| (row, slot_of(row))).peekable();
        while rows.peek().is_some() {
            context.check(0)?;
            let (rows, slots): (Vec<u32>, Vec<u32>) = rows.by_ref().take(FOLDED_ROWS_MAX).unzip();
            states.update(&slots, &take_all(arguments, &rows)?, None)?;
        }
        for (slot, bytes) in (0..).zip(new_states) {
            states.encode(slot, bytes);
        }
        Ok(Results::States(states))
    }

    /// Returns true if the state of some rows is inline, and can be added to that of others.
    pub(super) fn can_combine(&self) -> bool {
        match self.method {
            Method::Totals => {
                !self.call.distinct && !matches!(self.call.aggregate, Aggregate::Model(_))
            }
            Method::Folded => true,
            Method::First { .. } | Method::Recomputed => false,
        }
    }

    /// Appends the state of each slot's changes alone to its `partials`.
    pub(super) fn combine(
        &self,
        grouped: &GroupedRows<'_>,
        partials: &mut [Vec<u8>],
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let mut empty = vec![&[][..]; partials.len()];
        if self.method == Method::Folded {
            return self.apply(grouped, None, &mut empty, partials, space, context).map(drop);
        }

        // A partial total can be negative, and so has no result of its own.
        let arguments = &grouped.input.rows.columns()[self.arguments.clone()];
        let rows = self.counted(grouped.input, arguments).into_iter();
        let mut totals = Totals::read(&self.call, &mut empty)?;
        totals.add(
            arguments,
            rows.map(|(row, weight)| (row as usize, grouped.slots[row as usize], weight)),
        )?;
        totals.write(partials);
        Ok(())
    }

    /// Like [`Call::apply`]. It consumes a state from each of `partials`, which are for `slots`.
    pub(super) fn merge(
        &self,
        slots: &[u32],
        partials: &mut [&[u8]],
        stored_states: &mut [&[u8]],
        new_states: &mut [Vec<u8>],
    ) -> Result<Results, StepError> {
        if self.method == Method::Totals {
            let mut totals = Totals::read(&self.call, stored_states)?;
            totals.merge(&Totals::read(&self.call, partials)?, slots)?;
            totals.write(new_states);
            return results_of(totals);
        }
        let mut states = self.call.states().expect("the planner has checked the call");
        states.resize(new_states.len());
        for (slot, bytes) in (0..).zip(stored_states).filter(|(_, bytes)| !bytes.is_empty()) {
            states.merge(slot, bytes)?;
        }
        for (slot, bytes) in slots.iter().zip(partials).filter(|(_, bytes)| !bytes.is_empty()) {
            states.merge(*slot, bytes)?;
        }
        for (slot, bytes) in (0..).zip(new_states) {
            states.encode(slot, bytes);
        }
        Ok(Results::States(states))
    }

    /// Returns the rows that the aggregate does not ignore, with their weights.
    fn counted(&self, input: &Changes, arguments: &[ArrayRef]) -> Vec<(u32, i64)> {
        // Totals accept no nulls, and a row that the aggregate ignores must not become the first
        // value. The other methods leave nulls to the states.
        let not_null = match self.method {
            Method::Totals => arguments,
            Method::First { not_null: Some(index), .. } => &arguments[index..=index],
            Method::First { .. } | Method::Folded | Method::Recomputed => &[],
        };
        let nulls: Vec<_> = not_null.iter().filter_map(|values| values.logical_nulls()).collect();
        let filter = self.filter.map(|column| input.rows.column(column).as_boolean());
        let counts = |row: &usize| {
            filter.is_none_or(|filter| filter.is_valid(*row) && filter.value(*row))
                && nulls.iter().all(|nulls| nulls.is_valid(*row))
        };
        (0..input.len()).filter(counts).map(|row| (row as u32, input.weights[row])).collect()
    }

    /// Updates the stored values. Returns a row for each value that has appeared in its group, with
    /// the weight 1, or vanished from it, with the weight -1.
    fn store(
        &self,
        grouped: &GroupedRows<'_>,
        arguments: &[ArrayRef],
        rows: &[(u32, i64)],
        space: &mut Space<'_>,
    ) -> Result<Vec<(u32, i64)>, StepError> {
        // Encode the arguments in the order in which they are stored.
        let keys = &self.values.all.keys;
        let ordered = keys.iter().map(|(argument, _)| Arc::clone(&arguments[*argument]));
        let values = self.values.all.encode_columns(&ordered.collect::<Vec<_>>())?;

        // Sort the rows by group and value.
        let key_of = |row: usize| (grouped.keys[grouped.slots[row] as usize], values.get(row));
        let mut sorted: Vec<_> =
            rows.iter().map(|&(row, weight)| (key_of(row as usize), row, weight)).collect();
        sorted.sort_unstable();

        // Sum the weights of each value to get ΔA(v), and add that to its stored count.
        let mut entries = Vec::new();
        let mut changed = Vec::new();
        for equal in sorted.chunk_by(|one, other| one.0 == other.0) {
            let ((group, value), row, _) = equal[0];
            let weight: i64 = equal.iter().map(|(_, _, weight)| weight).sum();
            if weight != 0 {
                entries.push(([group, value].concat(), Copies::of(weight)));
                changed.push((row, weight));
            }
        }
        let old_counts = space.add(entries)?;

        // Δdistinct(v) is zero unless the count has left or reached zero.
        let presence = |count: i64| i64::from(count != 0);
        let distinct = changed.into_iter().zip(old_counts).map(|((row, weight), old_count)| {
            (row, presence(old_count + weight) - presence(old_count))
        });
        Ok(distinct.filter(|(_, weight)| *weight != 0).collect())
    }

    /// Adds the stored values that decide the result of each group to its state.
    fn load(
        &self,
        groups: &[&[u8]],
        states: &mut dyn States,
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let mut batch = ValueBatch::default();
        for (slot, group) in (0..).zip(groups) {
            let mut is_first = true;
            let mut forgotten = Vec::new();
            let mut outcome = Ok(());
            space.scan(group, &mut |key, entry| {
                let copies = match self.method {
                    // One copy of the group's first value decides the result.
                    Method::First { .. } if std::mem::take(&mut is_first) => 1,
                    // The later values stay, because a retraction can make one of them the first.
                    Method::First { forgets: false, .. } => return ControlFlow::Break(()),
                    // Without retractions that cannot happen, so they are removed.
                    Method::First { forgets: true, .. } => {
                        forgotten.push(key.to_vec());
                        return ControlFlow::Continue(());
                    }
                    Method::Totals | Method::Folded | Method::Recomputed => {
                        self.copies(Copies::decode(entry).count)
                    }
                };

                // A group can have any number of values, so each full batch is aggregated at once.
                outcome = (0..copies).try_for_each(|_| {
                    batch.add(slot, &key[group.len()..]);
                    if batch.bytes < BATCH_BYTES_MAX {
                        return Ok(());
                    }
                    self.aggregate(std::mem::take(&mut batch), states, context)
                });
                if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            outcome?;
            for key in forgotten {
                space.replace(&key, Copies::default());
            }
        }
        self.aggregate(batch, states, context)
    }

    /// Adds values to their states, and accounts for the memory that those gain.
    fn aggregate(
        &self,
        batch: ValueBatch,
        states: &mut dyn States,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let before = states.bytes();
        let rows = self.values.decode(batch.values.iter().map(Vec::as_slice))?;
        states.update(&batch.slots, rows.columns(), None)?;
        context.spend(states.bytes().saturating_sub(before))
    }

    /// Returns how often a value that occurs `count` times must be added to a state.
    pub(super) fn copies(&self, count: i64) -> usize {
        let counts_once = self.call.distinct || self.call.aggregate.is_same_over_distinct();
        if counts_once { 1 } else { count.unsigned_abs() as usize }
    }
}

fn results_of(totals: Totals<'_>) -> Result<Results, StepError> {
    Ok(match totals.interval_sums() {
        Some(sums) => Results::Values(sums),
        None => Results::States(totals.into_states()?),
    })
}

/// Returns true if the state of a fold is bounded and does not depend on the order of its rows.
fn ignores_order(call: &AggregateCall) -> bool {
    let is_commutative = call.aggregate.is_same_over_distinct()
        || matches!(
            call.aggregate,
            Aggregate::BitXor | Aggregate::ApproxQuantile { .. } | Aggregate::Histogram { .. }
        );
    is_commutative && !call.keeps_values()
}

/// For an aggregate that one row decides, returns the order in which that row comes first, and the
/// argument that must not be null.
fn first_in_order(aggregate: &Aggregate) -> Option<(Vec<SortKey>, Option<usize>)> {
    let by = |argument: usize, descending: bool| {
        (vec![(argument, SortOptions { descending, nulls_first: false })], Some(argument))
    };
    Some(match aggregate {
        Aggregate::Min | Aggregate::BoolAnd => by(0, false),
        Aggregate::Max | Aggregate::BoolOr => by(0, true),
        Aggregate::ArgMin => by(1, false),
        Aggregate::ArgMax => by(1, true),
        Aggregate::First { orders, ignore_nulls } => {
            (by_all(orders, false), ignore_nulls.then_some(0))
        }
        Aggregate::Last { orders, ignore_nulls } => {
            (by_all(orders, true), ignore_nulls.then_some(0))
        }
        _ => return None,
    })
}

/// Returns the sort keys of a call. Argument 0 is its value, and they follow that.
fn by_all(orders: &[Order], is_reversed: bool) -> Vec<SortKey> {
    let options = |order: &Order| SortOptions {
        descending: order.descending != is_reversed,
        nulls_first: order.nulls_first != is_reversed,
    };
    (1..).zip(orders.iter().map(options)).collect()
}
