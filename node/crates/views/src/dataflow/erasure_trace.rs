//! Plans an erasure by following the columns of its key from the sources to the result.
//!
//! The events may be gone, so their rows must be found in the state. This module follows the key
//! through the operators without state, and [`super::erasure_sites`] through the others. State that
//! has nothing of the key stays. State that reveals it, but cannot find it, is an [`Obstacle`].
//!
//! Where a horizon acts, each copy has freed other rows, so the effect of a retraction depends on
//! its position. The first attempt therefore only [purges](super::purge) there. If other rows
//! depend on the erased ones, the second retracts what is still open, and one copy erases for all.
//!
//! If some state has the key only as `lower(key)` and earlier state has it as it is, they would
//! lose different rows. The last attempts are therefore *widened*: all state compares some parts
//! of the key by a spelling, and the other keys that are spelled alike get their retained events
//! back.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use alluvium_core::meta::erasures::KeyColumns;

use super::erasure_columns::{Flow, Trace, Value};
use super::erasure_forms::{DOCUMENT_FORM, Form, SpelledPart, Widening};
use super::erasure_plan::{ErasureEffect, ErasurePlan, Guard, Port, Remainder, Task};
use super::erasure_unions::MIXES_ROWS;
use super::graph::{Graph, NodeId, Operator};
use crate::fold::is_measurement;

/// The reason for which a view cannot follow a `DELETE`. It completes "the view …".
pub type Obstacle = &'static str;

pub(super) const KEEPS_VALUES: Obstacle = "may have deleted values in its state, but cannot search \
     for them: it does not store them in a recognizable form";
const KEEPS_PARTS: Obstacle = "may have deleted values in its state, but cannot search for them: \
     it does not store the columns of the condition together in a recognizable form";
const HAS_MANY_FIELDS: Obstacle = "cannot search for a key of more than 64 fields of JSON";
const NEEDS_KEYS: Obstacle = "may have deleted values in its state, but cannot search for them: \
     that needs a condition with = or IN, on columns or on fields (->>) of JSON";

/// The most combinations of spellings by which an erasure is tried.
const WIDENINGS_MAX: usize = 64;

/// One attempt to plan an erasure.
pub(super) struct Tracer<'a> {
    pub graph: &'a Graph,
    /// For each node, whether a lifetime or an outlet acts on it, or on a node after it.
    pub is_bounded: Vec<bool>,
    /// True if such nodes retract what they can.
    pub retracts: bool,
    /// True if the rows of a union are told apart by a [tag](super::erasure_tags), if it has one.
    pub uses_tags: bool,
    /// What the operators so far do not retract of the rows that they have passed on.
    pub unretracted: Remainder,
    /// True if a union gives rows back without a later guard, so that all must have been removed.
    pub needs_all_rows: bool,
    pub plan: ErasurePlan,
    /// The tasks that follow those of all nodes.
    pub last_tasks: Vec<Task>,
}

impl Graph {
    /// Plans the removal of some keys from all state after these sources. A source without columns
    /// is only read again. With `paths`, the first parts of the key are fields of JSON, in the
    /// order of their columns.
    ///
    /// # Errors
    /// Returns why the keys cannot be removed.
    pub fn plan_erasure(
        &self,
        sources: &KeyColumns,
        paths: &[Vec<String>],
    ) -> Result<ErasurePlan, Obstacle> {
        if (u64::BITS as usize) < paths.len() {
            return Err(HAS_MANY_FIELDS);
        }
        let mut first_obstacle = None;
        let mut pending: VecDeque<Vec<SpelledPart>> = VecDeque::from([Vec::new()]);
        for _ in 0..WIDENINGS_MAX {
            let Some(wide) = pending.pop_front() else { break };
            let mut met = Vec::new();
            match self.plan_by(sources, paths, &wide, &mut met) {
                Ok(plan) => return Ok(plan),
                Err(obstacle) => first_obstacle = first_obstacle.or(Some(obstacle)),
            }

            // Widen one more part. An injective spelling costs no other key its history, so those
            // come first.
            let mut seen = BTreeSet::new();
            met.retain(|it| wide.iter().all(|own| own.0 != it.0) && seen.insert(format!("{it:?}")));
            met.sort_by_key(|(_, spelling)| !spelling.is_injective());
            if wide.len() < Widening::PARTS_MAX {
                pending.extend(met.into_iter().map(|next| [wide.clone(), vec![next]].concat()));
            }
        }
        Err(first_obstacle.unwrap_or(KEEPS_VALUES))
    }

    /// Plans an erasure that is widened by `wide`. Adds the spellings that it passes to `met`.
    fn plan_by(
        &self,
        sources: &KeyColumns,
        paths: &[Vec<String>],
        wide: &[SpelledPart],
        met: &mut Vec<SpelledPart>,
    ) -> Result<ErasurePlan, Obstacle> {
        let parts = sources.values().map(Vec::len).max().unwrap_or(0);
        let seeds = BTreeMap::from_iter(sources.iter().map(|(source, columns)| {
            // A document gets the first of its fields.
            let mut values = BTreeMap::new();
            for (part, column) in columns.iter().enumerate() {
                let form = if part < paths.len() { DOCUMENT_FORM } else { 0 };
                values.entry(usize::from(*column)).or_insert(Value::Key {
                    part,
                    form,
                    is_total: true,
                });
            }
            (usize::from(*source), values)
        }));
        let is_apart =
            |plan: &ErasurePlan| plan.effects.iter().all(|it| *it == ErasureEffect::Rows);
        // A tag is of no use unless all state that has the key has it too.
        let mut attempt = |retracts| {
            let mut run = |uses_tags| {
                let mut tracer = Tracer { uses_tags, ..Tracer::new(self, retracts) };
                let forms = &mut tracer.plan.forms;
                if !paths.is_empty() {
                    forms.add(Form::Document(paths.to_vec()));
                }
                tracer.plan.widening = Widening::by(wide, forms);
                let traced = tracer.run(&seeds, parts);
                met.append(&mut tracer.plan.forms.spelled_parts);
                traced.map(|()| tracer.plan)
            };
            let explained =
                |it: Obstacle| if it == KEEPS_VALUES && 1 < parts { KEEPS_PARTS } else { it };
            run(true).or_else(|_| run(false)).map_err(explained)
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
        let traced = Tracer::new(self, false).run(&BTreeMap::from([(source, values)]), 0);
        traced.map_err(|it| if it == KEEPS_VALUES { NEEDS_KEYS } else { it })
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
                Operator::Join(join) => join.is_full() && !join.stores_all,
                operator => matches!(operator, Operator::Union),
            };
            if mixes && inputs().any(|it| has_erased(&it)) {
                united.extend(inputs().filter(|it| !has_erased(it)).flatten());
            }
            let own = match &node.operator {
                Operator::Source(source) => BTreeSet::from([*source as u16]),
                Operator::TemporalJoin(_) | Operator::Timer(_) => reaching[node.inputs[0]].clone(),
                Operator::Upsert(_) => BTreeSet::new(),
                // An outer join does not retract the rows that it has not stored.
                Operator::Join(join)
                    if (0..2).any(|side| join.shows_unstored(side)) && !is_bounded[id] =>
                {
                    inputs().filter(has_erased).flatten().copied().collect()
                }
                _ if node.has_state() && !is_bounded[id] => BTreeSet::new(),
                _ => inputs().flatten().copied().collect(),
            };
            reaching.push(own);
        }
        united
    }

    /// Returns true if a plan takes rows from an input of a full join that reads none of `sources`,
    /// although they may have matched the rows of other keys.
    #[must_use]
    pub fn unmatches_others(&self, plan: &ErasurePlan, sources: &KeyColumns) -> bool {
        let mut has_source: Vec<bool> = Vec::with_capacity(self.nodes.len());
        for node in &self.nodes {
            has_source.push(match node.operator {
                Operator::Source(source) => sources.contains_key(&(source as u16)),
                _ => node.inputs.iter().any(|input| has_source[*input]),
            });
        }
        let mut inputs = plan.crossed_joins.iter().flat_map(|join| &self.nodes[*join].inputs);
        inputs.any(|input| !has_source[*input])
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
            unretracted: Remainder::Nothing,
            needs_all_rows: false,
            plan: ErasurePlan::default(),
            last_tasks: Vec::new(),
        }
    }

    /// Completes the plan. `seeds` has the columns of each source that have something of the key.
    fn run(
        &mut self,
        seeds: &BTreeMap<usize, BTreeMap<usize, Value>>,
        parts: usize,
    ) -> Result<(), Obstacle> {
        let fields = self.plan.forms.paths().len();
        let keys = seeds.values().flat_map(BTreeMap::values).filter_map(|it| it.part_and_form());
        let first_fields = keys.filter(|it| it.0 < fields).fold(0, |bits, it| bits | (1 << it.0));

        let mut traces: Vec<Option<Trace>> = Vec::with_capacity(self.graph.nodes.len());
        for (id, node) in self.graph.nodes.iter().enumerate() {
            let inputs = Vec::from_iter(node.inputs.iter().map(|input| traces[*input].clone()));
            let trace = match &node.operator {
                Operator::Source(source) => seeds.get(source).map(|seed| {
                    let value = |column| seed.get(&column).copied().unwrap_or(Value::Other);
                    let columns = (0..node.schema.fields().len()).map(value).collect();
                    Trace {
                        columns,
                        parts,
                        flow: Flow::Events,
                        tag: None,
                        widening: self.plan.widening,
                        fields,
                        first_fields,
                    }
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

        let partial = [ErasureEffect::Stays, ErasureEffect::Replaced];
        if self.needs_all_rows && partial.iter().any(|effect| self.plan.effects.contains(effect)) {
            return Err(MIXES_ROWS);
        }

        // Rows are restored only once nothing more is removed.
        self.last_tasks.sort_by_key(|task| matches!(task, Task::Restore(_)));
        self.plan.tasks.append(&mut self.last_tasks);
        Ok(())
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
                let schema = &self.graph.nodes[node.inputs[0]].schema;
                let output = input.with(columns.iter().zip(fields).map(|(it, field)| {
                    if let Some(value) = self.graph.coalesced((node.inputs[0], input), &**it) {
                        return value;
                    }
                    let is_measurement = is_measurement(field.data_type());
                    input.listed_as_json(&**it, &mut self.plan.listings).unwrap_or_else(|| {
                        input.value_of(&**it, schema, is_measurement, &mut self.plan.forms)
                    })
                }));
                self.plan.masks.extend(self.graph.masks((node.inputs[0], input), columns, &output));
                output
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

    /// Sets the guard of a place, if events reach it before they are stored.
    pub fn guard(&mut self, port: Port, trace: &Trace, guard: Guard) {
        if trace.flow == Flow::Events {
            self.plan.guards.insert(port, guard);
        }
    }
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
