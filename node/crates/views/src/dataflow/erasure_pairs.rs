//! Plans what an erasure does to a join, and follows the key into its pairs. See
//! [`super::erasure_sites`] for the terms.

use std::iter::repeat_n;

use super::erasure_columns::{ALL_PARTS, Flow, Trace, Value};
use super::erasure_mentions::{Origin, OriginKind, Share};
use super::erasure_plan::{ErasureEffect, Remainder};
use super::erasure_sites::{HAS_FREED, Traced};
use super::erasure_trace::{Obstacle, Tracer};
use super::graph::NodeId;
use super::join::{Join, UnpairedRows};

const HAS_NESTED_KEY: Obstacle =
    "joins on a range and on an array or struct, so it cannot list rows";

/// The parts of a key on which the inputs are joined. Those, such as the tenant, are the same for
/// both rows of a pair.
struct Scope {
    /// The other parts.
    unjoined: Vec<usize>,
    /// The columns of the join's output in which an input without erased rows has joined parts.
    columns: Vec<(usize, Value)>,
}

impl Scope {
    /// `sides` has the trace of each input with erased rows. A key of one part has no scope.
    fn of(join: &Join, sides: &[(usize, Trace)]) -> Option<Scope> {
        let (side, rows) = sides.first()?;
        let (input, other) = (&join.inputs[*side], &join.inputs[1 - side]);
        let start = (1 - side) * join.inputs[0].width;
        let mut parts = Vec::from_iter(0..rows.parts);
        let mut columns = Vec::new();
        for (own, equal) in input.key_columns().into_iter().zip(other.key_columns()) {
            let value @ Value::Key { is_total: true, .. } = rows.columns[own] else { continue };
            let Some(part) = rows.part_in(value) else { continue };
            match sides.get(1) {
                Some((_, second)) if second.columns[equal] != value => continue,
                None if join.shows_pairs && equal < other.width => {
                    columns.push((start + equal, value))
                }
                _ => {}
            }
            parts.retain(|it| *it != part);
        }
        (1 < rows.parts).then_some(Scope { unjoined: parts, columns })
    }

    /// Returns the part on which the inputs are not joined, if that is just one.
    fn only_unjoined(&self) -> Option<usize> {
        if let [part] = self.unjoined[..] { Some(part) } else { None }
    }

    /// Returns what a part in one input becomes if the other input has erased rows too.
    fn paired(
        &self,
        value: Value,
        (side, rows): (usize, &Trace),
        is_optional: bool,
    ) -> Option<Value> {
        let (Value::Key { part, form, is_total: true } | Value::Masked { part, form, .. }) = value
        else {
            return None;
        };
        let is_joined = rows.parts_in(value).all(|it| !self.unjoined.contains(&it));
        let role = match value.role() {
            _ if part == ALL_PARTS => return None,
            _ if is_joined && !is_optional => return Some(value),
            // With one unjoined part, any combination of columns is the key of one of the events.
            role if is_joined || self.unjoined.len() == 1 => role,
            role => role.on_side(side)?,
        };
        Some(Value::Masked { part, form, role })
    }
}

impl Tracer<'_> {
    pub(super) fn join(&mut self, id: NodeId, join: &Join, inputs: &[Option<Trace>]) -> Traced {
        let mut sides = Vec::new();
        for (side, trace) in inputs.iter().enumerate() {
            let Some(trace) = trace else { continue };
            sides.extend(self.join_input(id, join, side, trace)?.map(|rows| (side, rows)));
        }
        let Some((_, first)) = sides.first() else { return Ok(None) };
        let width = self.graph.nodes[id].schema.fields().len();
        let mut output = first.with(repeat_n(Value::Other, width));

        // If both inputs lose rows and are joined on the key, erased rows match only each other.
        let join_key = |(side, rows): &(usize, Trace)| {
            rows.of(join.inputs[*side].key_columns()).finder().filter(|it| it.is_total)
        };
        let has_both = sides.len() == 2;
        let is_apart =
            has_both && join_key(&sides[0]).is_some_and(|key| Some(key) == join_key(&sides[1]));

        if join.is_full() && has_both && !is_apart {
            self.plan.crossed_joins.insert(id);
        }

        // A row of the other input must outlast a pair that can no longer be retracted.
        let is_optional = |side: usize| join.inputs[1 - side].unpaired != UnpairedRows::Never;
        let scope = Scope::of(join, &sides);
        let unjoined = scope.as_ref().and_then(Scope::only_unjoined);
        let kind = match unjoined {
            _ if join.is_full() => OriginKind::FullSide { unjoined },
            Some(unjoined) => OriginKind::ScopedSide { unjoined },
            None => OriginKind::Side,
        };
        let origin = |index| Origin::new(id, index, kind);
        for (side, rows) in &mut sides {
            let shares = self.is_bounded[id] && is_optional(*side) && !is_apart;
            let mut origins = rows.columns.iter().filter_map(|value| value.origin());
            if (shares || has_both)
                && origins.any(|it| matches!(it.kind, OriginKind::ScopedFunction(_)))
            {
                return Err(HAS_FREED);
            }
            let joined = scope.iter().filter(|_| unjoined.is_some()).flat_map(|it| &it.columns);
            if shares && !has_both && rows.has_mentions() && rows.partial_key().is_some() {
                // The rows have only a tenant of their own, which completes the mentioned keys.
                for (column, value) in joined.filter(|_| !join.is_full()) {
                    output.columns[*column] = *value;
                }
            } else if shares && rows.reveals_own() {
                self.plan.effects.insert(ErasureEffect::Final);
                for value in &mut rows.columns {
                    *value = without_scope(*value).shared_by(origin(*side));
                }
                if join.is_full() {
                    output.columns.fill(Value::Other.shared_by(origin(1 - *side)));
                }
                for (column, value) in joined {
                    output.columns[*column] = match value.part_and_form() {
                        Some((part, form)) if join.is_full() => {
                            Value::Shared(origin(1 - *side), Share::Joined { part, form })
                        }
                        _ => *value,
                    };
                }
            }
        }

        let both_lose = has_both && sides.iter().all(|(_, rows)| rows.reveals_own());
        for (side, rows) in &sides {
            let input = &join.inputs[*side];
            let is_shown = join.shows_pairs || input.unpaired != UnpairedRows::Never;
            if rows.flow != Flow::Retracted {
                output.flow = Flow::Stored;
            }
            let is_total = !both_lose || (is_apart && !is_optional(*side));
            let shown = &rows.columns[..if is_shown { input.width } else { 0 }];
            let start = if join.shows_pairs { side * join.inputs[0].width } else { 0 };

            // The tenant of the other input completes a mentioned key only if it is joined.
            let ends_scope = has_both && !is_apart && sides[1 - side].1.reveals_own();
            for (own, value) in output.columns[start..].iter_mut().zip(shown) {
                let value = if is_optional(*side) { made_optional(*value, id) } else { *value };
                if unjoined.is_some() && value.origin().and_then(Origin::unjoined) == unjoined {
                    *own = value;
                    continue;
                }
                let value = if ends_scope { without_scope(value) } else { value };
                let paired = |scope: &Scope| scope.paired(value, (*side, rows), is_optional(*side));
                *own = if is_total {
                    value
                } else {
                    scope.as_ref().and_then(paired).unwrap_or(value.in_some_rows())
                };
            }
        }
        if let [(side, rows)] = &sides[..]
            && join.shows_pairs
            && rows.flow != Flow::Retracted
            && !is_optional(*side)
        {
            add_equal_columns(join, *side, rows, &mut output);
        }
        if join.is_full() {
            mark_witnesses(id, join, &mut output);
        }
        Ok(Some(output))
    }

    /// Adds the tasks for one input of a join, and returns the trace of its rows.
    fn join_input(&mut self, id: NodeId, join: &Join, side: usize, trace: &Trace) -> Traced {
        if trace.flow == Flow::Retracted {
            return Ok(Some(trace.clone()));
        }
        let input = &join.inputs[side];
        if trace.reveals() && join.bands.is_some() && !input.has_plain_key() {
            return Err(HAS_NESTED_KEY);
        }

        // A row whose matches are freed would be retracted as if it had had none. A full join
        // must tell its other input of the loss, and a row that mentions the key must stay, so
        // those go by the stored degrees instead.
        let has_degrees = input.unpaired != UnpairedRows::Never;
        let uses_degrees = join.is_full() || (has_degrees && trace.has_mentions());
        if uses_degrees && self.is_bounded[id] {
            self.plan.outer_joins.insert(id);
        }
        let can_retract = !has_degrees || uses_degrees || trace.finder().is_none();
        let Some(mut rows) = self.site(id, side, trace, can_retract)? else { return Ok(None) };

        // Some joins show a row with a null in its join key or span, but do not store it. An
        // erased key has no null.
        let is_key = |it: &usize| matches!(rows.columns[*it], Value::Key { is_total: true, .. });
        let is_stored = join.bands.is_none() && input.key_columns().iter().all(is_key);
        if !is_stored && join.shows_unstored(side) {
            rows.flow = Flow::Stored;
            self.unretracted = self.unretracted.max(Remainder::Exceptions);
        }
        Ok(Some(rows))
    }
}

/// Returns a value whose origin no longer takes parts of the key from the row.
fn without_scope(value: Value) -> Value {
    match value {
        Value::Shared(origin, share) => Value::Shared(origin.unscoped(), share),
        other => other,
    }
}

/// Returns a value of an input that is optional in the outer join `id`.
fn made_optional(value: Value, id: NodeId) -> Value {
    match value {
        Value::Shared(origin, share) if origin.node != id => {
            Value::Shared(origin.optional(), share)
        }
        other => other,
    }
}

/// Marks the columns in the output of the full join `id` that show whether a row has a match.
fn mark_witnesses(id: NodeId, join: &Join, output: &mut Trace) {
    for (side, witnesses) in join.witnesses.iter().enumerate() {
        for column in witnesses {
            let value = &mut output.columns[side * join.inputs[0].width + column];
            if let Value::Shared(origin, share @ Share::Beside) = value
                && origin.node == id
            {
                *share = Share::Witness;
            }
        }
    }
}

/// Marks the columns of a join's other input that equal the key in every pair with `rows`.
fn add_equal_columns(join: &Join, side: usize, rows: &Trace, output: &mut Trace) {
    let (input, other) = (&join.inputs[side], &join.inputs[1 - side]);
    let is_always_paired = input.unpaired == UnpairedRows::Never;
    let start = (1 - side) * join.inputs[0].width;
    for (own, equal) in input.key_columns().into_iter().zip(other.key_columns()) {
        let value = rows.columns[own];
        // A key of several columns is found only if every copy of it is in all its rows.
        let can_be_found = is_always_paired || rows.parts == 1;
        if matches!(value, Value::Key { .. } | Value::Masked { .. })
            && equal < other.width
            && can_be_found
        {
            output.columns[start + equal] =
                if is_always_paired { value } else { value.in_some_rows() };
        }
    }
}
