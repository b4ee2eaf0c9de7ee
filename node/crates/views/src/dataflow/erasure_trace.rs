//! Plans an erasure by following the columns of its key from the sources to the result.
//!
//! The events may be gone, so their rows must be found in the state. This module follows the key
//! through the operators without state, and [`super::erasure_sites`] through the others. State that
//! has nothing of the key stays. State that reveals it, but cannot find it, is an [`Obstacle`].
//!
//! Where a horizon acts, each copy has freed other rows, so the effect of a retraction depends on
//! its position. The first attempt therefore only [purges](super::purge) there. If other rows
//! depend on the erased ones, the second retracts what is still open, and one copy erases for all.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::meta::erasures::KeyColumns;

use super::erasure_columns::{Flow, Trace, Value};
use super::erasure_mentions::Origin;
use super::erasure_plan::{ErasureEffect, ErasurePlan, Guard, Port, Task};
use super::erasure_replay::routes;
use super::graph::{Graph, NodeId, Operator};
use crate::fold::is_measurement;

/// The reason for which a view cannot follow a `DELETE`. It completes "the view …".
pub type Obstacle = &'static str;

pub(super) const KEEPS_VALUES: Obstacle = "may have deleted values in its state, but cannot search \
                                           them: it must store the columns of the condition \
                                           themselves, which that must compare with = or IN";
const MIXES_ROWS: Obstacle = "mixes the rows of the stream with others that it cannot compute \
                              again, so it cannot tell which are those of the deleted events";

/// One attempt to plan an erasure.
pub(super) struct Tracer<'a> {
    pub graph: &'a Graph,
    /// For each node, whether a lifetime or an outlet acts on it, or on a node after it.
    pub is_bounded: Vec<bool>,
    /// True if such nodes retract what they can.
    pub retracts: bool,
    /// True if the rows of a union are told apart by a [tag](super::erasure_tags), if it has one.
    uses_tags: bool,
    pub plan: ErasurePlan,
    /// The tasks that follow those of all nodes.
    pub last_tasks: Vec<Task>,
}

impl Graph {
    /// Plans the removal of some keys from all state after these sources. A source without columns
    /// is only read again.
    ///
    /// # Errors
    /// Returns why the keys cannot be removed.
    pub fn plan_erasure(&self, sources: &KeyColumns) -> Result<ErasurePlan, Obstacle> {
        let parts = sources.values().map(Vec::len).max().unwrap_or(0);
        let seeds = BTreeMap::from_iter(sources.iter().map(|(source, columns)| {
            let key = |part| Value::Key { part, form: 0, is_total: true };
            let values = (0..columns.len()).map(|part| (usize::from(columns[part]), key(part)));
            (usize::from(*source), values.collect())
        }));
        let is_apart =
            |plan: &ErasurePlan| plan.effects.iter().all(|it| *it == ErasureEffect::Rows);
        // A tag is of no use unless all state that has the key has it too.
        let attempt = |retracts| {
            let tagged = Tracer { uses_tags: true, ..Tracer::new(self, retracts) };
            tagged.run(&seeds, parts).or_else(|_| Tracer::new(self, retracts).run(&seeds, parts))
        };
        match attempt(false) {
            Ok(plan) if !self.has_horizon() || !plan.has_tasks() || is_apart(&plan) => Ok(plan),
            _ => Ok(ErasurePlan { is_positional: true, ..attempt(true)? }),
        }
    }

    /// Checks that no state reveals the columns `condition` of a source, whose rows are to stay.
    ///
    /// # Errors
    /// Returns why they may not stay.
    pub fn check_counting(&self, source: usize, condition: &[usize]) -> Result<(), Obstacle> {
        let values = condition.iter().map(|column| (*column, Value::Computed)).collect();
        Tracer::new(self, false).run(&BTreeMap::from([(source, values)]), 0).map(drop)
    }

    /// Returns the other sources whose rows a union or a full join mixes with those of `sources`,
    /// before an operator could retract them.
    #[must_use]
    pub fn united_with(&self, sources: &KeyColumns) -> BTreeSet<u16> {
        let is_bounded = bounded_nodes(self);
        let has_erased = |own: &&BTreeSet<u16>| own.iter().any(|it| sources.contains_key(it));
        let mut united = BTreeSet::new();
        let mut reaching: Vec<BTreeSet<u16>> = Vec::with_capacity(self.nodes.len());
        for (id, node) in self.nodes.iter().enumerate() {
            let inputs = || node.inputs.iter().map(|input| &reaching[*input]);
            let mixes = match &node.operator {
                Operator::Join(join) => join.is_full(),
                operator => matches!(operator, Operator::Union),
            };
            if mixes && inputs().any(|it| has_erased(&it)) {
                united.extend(inputs().filter(|it| !has_erased(it)).flatten());
            }
            let own = match &node.operator {
                Operator::Source(source) => BTreeSet::from([*source as u16]),
                Operator::TemporalJoin(_) | Operator::Timer(_) => reaching[node.inputs[0]].clone(),
                Operator::Upsert(_) => BTreeSet::new(),
                _ if node.has_state() && !is_bounded[id] => BTreeSet::new(),
                _ => inputs().flatten().copied().collect(),
            };
            reaching.push(own);
        }
        united
    }

    /// Returns false if an old event may no longer meet the row of a table that it met at first.
    #[must_use]
    pub fn can_reread(&self) -> bool {
        !self.nodes.iter().any(|node| node.operator.is_temporal_join())
    }
}

impl<'a> Tracer<'a> {
    fn new(graph: &'a Graph, retracts: bool) -> Tracer<'a> {
        let is_bounded = bounded_nodes(graph);
        Tracer {
            graph,
            is_bounded,
            retracts,
            uses_tags: false,
            plan: ErasurePlan::default(),
            last_tasks: Vec::new(),
        }
    }

    /// `seeds` has the columns of each source that have something of the key.
    fn run(
        mut self,
        seeds: &BTreeMap<usize, BTreeMap<usize, Value>>,
        parts: usize,
    ) -> Result<ErasurePlan, Obstacle> {
        let mut traces: Vec<Option<Trace>> = Vec::with_capacity(self.graph.nodes.len());
        for (id, node) in self.graph.nodes.iter().enumerate() {
            let inputs = Vec::from_iter(node.inputs.iter().map(|input| traces[*input].clone()));
            let trace = match &node.operator {
                Operator::Source(source) => seeds.get(source).map(|seed| {
                    let value = |column| seed.get(&column).copied().unwrap_or(Value::Other);
                    let columns = (0..node.schema.fields().len()).map(value).collect();
                    Trace { columns, parts, flow: Flow::Events, tag: None }
                }),
                _ => self.through(id, &inputs)?,
            };
            traces.push(trace.map(|trace| self.outlet(id, trace)).transpose()?.flatten());
        }
        if let Some(result) = traces.pop().flatten().filter(|it| it.flow != Flow::Retracted) {
            let node = self.graph.nodes.len();
            for action in self.actions(Port::Input(node, 0), &result)? {
                self.plan.tasks.push(Task::Site { node, input: 0, action, counted_by: None });
            }
        }

        // Rows are restored only once nothing more is removed.
        self.last_tasks.sort_by_key(|task| matches!(task, Task::Restore(_)));
        self.plan.tasks.append(&mut self.last_tasks);
        Ok(self.plan)
    }

    /// Returns the trace of an operator's output, and adds its tasks.
    fn through(&mut self, id: NodeId, inputs: &[Option<Trace>]) -> Result<Option<Trace>, Obstacle> {
        let Some(input) = inputs.iter().flatten().next() else { return Ok(None) };
        let node = &self.graph.nodes[id];
        let fields = node.schema.fields();
        let is_tagged = inputs.iter().flatten().any(|it| it.tag.is_some());
        let is_union = matches!(node.operator, Operator::Union);
        if is_tagged && (is_union || 1 < inputs.iter().flatten().count()) {
            return Err(MIXES_ROWS);
        }
        Ok(Some(match &node.operator {
            Operator::Filter(_) | Operator::Gate(_) => input.clone(),
            Operator::Project(columns) => {
                input.with(columns.iter().zip(fields).map(|(it, field)| {
                    input.value_of(&**it, is_measurement(field.data_type()), &mut self.plan.forms)
                }))
            }
            Operator::Unnest(unnest) => {
                input.with(unnest.columns.iter().map(|(column, is_item)| {
                    let value = input.columns[*column];
                    if *is_item { value.obscured() } else { value }
                }))
            }
            // A temporal join stores no event.
            Operator::TemporalJoin(join) => input.with((0..fields.len()).map(|column| {
                join.event_column(column, fields.len()).map_or(Value::Other, |it| input.columns[it])
            })),
            Operator::Union => self.union(id, inputs)?,
            Operator::Join(join) => return self.join(id, join, inputs),
            Operator::Group(group) => return self.group(id, group, input),
            Operator::Window(window) => return self.window(id, window, input),
            Operator::Timer(_) => return self.timer(id, input),
            _ => return Err(KEEPS_VALUES),
        }))
    }

    /// After a union without a tag, the rows of all inputs look alike. All lose their rows with
    /// the key, and get back those that can be computed again.
    fn union(&mut self, id: NodeId, inputs: &[Option<Trace>]) -> Result<Trace, Obstacle> {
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
        let is_key = |column| matches!(output.columns[column], Value::Key { .. });
        let mut mixes = columns.clone().any(|column| is_key(column) && !is_alike(column));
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
            if mixes {
                return Err(MIXES_ROWS);
            }
            for (input, trace) in inputs.iter().enumerate() {
                let Some(trace) = trace else { continue };
                let guard = trace.finder().map_or(Guard::Nothing, Guard::Erased);
                self.guard(Port::Input(id, input), trace, guard);
            }
            output.flow = Flow::Stored;
        } else if mixes {
            self.plan.rereads = true;
            self.plan.effects.insert(ErasureEffect::United);
            for input in (0..inputs.len()).filter(|input| inputs[*input].is_none()) {
                let routes = routes(self.graph, id, input).ok_or(MIXES_ROWS)?;
                self.last_tasks.extend(routes.into_iter().map(Task::Restore));
            }
        }
        Ok(output)
    }

    /// Sets the guard of a place, if events reach it before they are stored.
    pub fn guard(&mut self, port: Port, trace: &Trace, guard: Guard) {
        if trace.flow == Flow::Events {
            self.plan.guards.insert(port, guard);
        }
    }
}

/// Names each origin in an input of a union by its first column, so that the inputs can agree.
fn renumbered(union: NodeId, input: &Trace) -> Trace {
    input.with(input.columns.iter().map(|value| {
        let Value::Shared(origin, share) = *value else { return *value };
        let index = input.columns.iter().take_while(|it| it.origin() != Some(origin)).count();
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
        (false, false) => Value::Other,
    });
    united.unwrap_or(Value::Other)
}

/// See [`Tracer::is_bounded`].
fn bounded_nodes(graph: &Graph) -> Vec<bool> {
    let mut is_bounded = vec![false; graph.nodes.len()];
    graph.expiry.lifetimes.iter().for_each(|lifetime| is_bounded[lifetime.node] = true);
    graph.expiry.outlets.iter().for_each(|outlet| is_bounded[outlet.node] = true);
    for (id, node) in graph.nodes.iter().enumerate().rev() {
        if is_bounded[id] {
            node.inputs.iter().for_each(|input| is_bounded[*input] = true);
        }
    }
    is_bounded
}
