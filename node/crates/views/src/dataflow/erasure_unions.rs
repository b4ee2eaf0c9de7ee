//! Plans what an erasure does where a union mixes the rows of its stream with others.

use super::erasure_columns::{Flow, Trace, Value};
use super::erasure_mentions::Origin;
use super::erasure_plan::{ErasureEffect, Guard, Port, Remainder, Task};
use super::erasure_replay::supply;
use super::erasure_trace::{Obstacle, Tracer};
use super::graph::{NodeId, Operator};

pub(super) const MIXES_ROWS: Obstacle = "mixes the rows of the stream with others that it cannot compute again, so it cannot tell \
     which are those of the deleted events";

impl Tracer<'_> {
    /// After a union without a tag, the rows of all inputs look alike. All lose their rows with
    /// the key, and get back those that can be computed again.
    pub(super) fn union(
        &mut self,
        id: NodeId,
        inputs: &[Option<Trace>],
    ) -> Result<Trace, Obstacle> {
        let inputs = Vec::from_iter(inputs.iter().map(|it| Some(renumbered(id, it.as_ref()?))));
        let traced = Vec::from_iter(inputs.iter().flatten());
        let first = traced[0];
        let is_alike = |column: usize| {
            let is_first = |it: &Trace| it.columns[column] == first.columns[column];
            inputs.iter().all(|input| input.as_ref().is_some_and(is_first))
        };
        let columns = 0..first.columns.len();
        if traced.iter().all(|it| it.flow == Flow::Retracted) {
            let value =
                |column| if is_alike(column) { first.columns[column] } else { Value::Other };
            return Ok(first.with(columns.map(value)));
        }
        let mut output = first.with(columns.clone().map(|column| united_value(&traced, column)));
        let is_key =
            |column| matches!(output.columns[column], Value::Key { .. } | Value::Masked { .. });
        let mut mixes =
            columns.clone().any(|column| is_key(column) && self.mixes(id, &inputs, column));
        let mentions = |column: usize| traced.iter().any(|it| it.of([column]).has_mentions());
        if columns.into_iter().any(|column| mentions(column) && !is_alike(column)) {
            return Err(MIXES_ROWS);
        }

        // A tag keeps the search away from the rows of the other inputs.
        let is_traced = Vec::from_iter(inputs.iter().map(Option::is_some));
        if mixes
            && self.uses_tags
            && traced.iter().all(|it| it.columns == first.columns)
            && let Some((column, value)) = self.graph.tag(id, &is_traced)
        {
            output.columns[column] = Value::Tag;
            output.tag = Some(self.plan.tags.len());
            self.plan.tags.push(value);
            mixes = false;
        }

        // Unless all inputs have events, those are filtered here when they come again.
        if traced.iter().any(|it| it.flow != Flow::Events) {
            for (input, trace) in inputs.iter().enumerate() {
                let Some(trace) = trace else { continue };
                let guard = trace.finder().map_or(Guard::Nothing, Guard::Erased);
                self.guard(Port::Input(id, input), trace, guard);
                if trace.flow == Flow::Events {
                    self.unretracted = Remainder::Events;
                }
            }
            output.flow = Flow::Stored;
            if mixes {
                self.guard_mixed(id, &inputs, &output)?;
            }
        }
        if mixes {
            self.plan.rereads = true;
            self.plan.effects.insert(ErasureEffect::United);
            for input in (0..inputs.len()).filter(|input| inputs[*input].is_none()) {
                self.restore(id, input)?;
            }
        }
        Ok(output)
    }

    /// Returns true if a column of a union means different things in its inputs. An input that has
    /// only nulls there does not count, because an erased key is never null.
    fn mixes(&self, id: NodeId, inputs: &[Option<Trace>], column: usize) -> bool {
        let mut values = Vec::new();
        for (node, trace) in self.graph.nodes[id].inputs.iter().zip(inputs) {
            let constant = self.graph.constant(*node, column);
            let is_null = constant.is_some_and(|value| value.logical_null_count() == 1);
            if !is_null || trace.as_ref().is_some_and(Trace::reveals) {
                values.push(trace.as_ref().map(|trace| trace.columns[column]));
            }
        }
        values.iter().any(|value| *value != values[0])
    }

    /// Lets only rows with an erased key come again through the inputs that retract nothing.
    fn guard_mixed(
        &mut self,
        id: NodeId,
        inputs: &[Option<Trace>],
        output: &Trace,
    ) -> Result<(), Obstacle> {
        // Later state must find just those rows, so it may have no other column to go by.
        let count = output.columns.iter().filter(|value| value.reveals()).count();
        let finder = output.finder().filter(|_| count == output.parts).ok_or(MIXES_ROWS)?;
        self.needs_all_rows = true;
        for (input, trace) in inputs.iter().enumerate() {
            match trace.as_ref().filter(|trace| trace.flow != Flow::Events) {
                Some(stored) if stored.columns == output.columns => {}
                Some(_) => return Err(MIXES_ROWS),
                None => drop(
                    self.plan.guards.insert(Port::Input(id, input), Guard::Erased(finder.clone())),
                ),
            }
        }
        Ok(())
    }

    /// Adds the tasks that give an input its rows again. An outer join lacks those that cannot
    /// match, so it gets them from its own input.
    fn restore(&mut self, node: NodeId, input: usize) -> Result<(), Obstacle> {
        let supply = supply(self.graph, node, input).ok_or(MIXES_ROWS)?;
        let edges = || self.graph.nodes.iter().flat_map(|node| &node.inputs);
        let is_shared = |id: &NodeId| 1 < edges().filter(|input| *input == id).count();
        let is_join = matches!(self.graph.nodes[node].operator, Operator::Join(_));
        if supply.passed.iter().any(is_shared) || !(is_join || supply.sources.is_empty()) {
            return Err(MIXES_ROWS);
        }

        self.plan.reread_sources.extend(supply.sources);
        self.last_tasks.extend(supply.routes.into_iter().map(Task::Restore));
        for (join, side) in supply.unstored {
            self.plan.guards.insert(Port::Input(join, side), Guard::Unstored { join, side });
            self.restore(join, side)?;
        }
        Ok(())
    }
}

/// Names each origin in an input of a union by its first column, so that the inputs can agree.
fn renumbered(union: NodeId, input: &Trace) -> Trace {
    input.with(input.columns.iter().map(|value| {
        let Value::Shared(origin, share) = *value else { return *value };
        let index = input.columns.iter().take_while(|it| it.origin() != Some(origin)).count();

        // The sides of two full joins would then seem to share their tenants and witnesses.
        let mut origins = input.columns.iter().filter_map(|it| it.origin());
        let is_one_of_two =
            origin.is_full() && origins.any(|it| it.is_full() && it.node != origin.node);
        let origin = if is_one_of_two { origin.unscoped().optional() } else { origin };
        Value::Shared(Origin { node: union, index, ..origin }, share)
    }))
}

/// Returns what a column of a union has of the key.
fn united_value(inputs: &[&Trace], column: usize) -> Value {
    let values = inputs.iter().filter(|it| it.reveals()).map(|it| it.columns[column]);
    let united = values.reduce(|one, other| match (one.reveals(), other.reveals()) {
        _ if one == other => one,
        (true, true) if one.in_some_rows() != other.in_some_rows() => Value::Computed,
        (true, _) => one.in_some_rows(),
        (false, true) => other.in_some_rows(),
        (false, false) if one.obscured() == other.obscured() => one.obscured(),
        (false, false) => Value::Other,
    });
    united.unwrap_or(Value::Other)
}
