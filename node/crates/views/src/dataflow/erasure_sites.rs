//! Plans what an erasure does to each operator that stores rows or groups.
//!
//! An operator whose input retracts all erased rows needs no task, unless it was planned without
//! retractions. Any other is a *site*, which looks for the key in its own state:
//!
//! | it has the key | task |
//! |---|---|
//! | in its rows or grouping keys | retract or purge those |
//! | in rows that it shares with other events | put nulls in its place |
//! | among the values of an aggregate | remove those values |
//!
//! A top N or a `max` that has forgotten the next best rows is computed again if an operator before
//! it has its whole input. Otherwise it gets the retained events again.

use std::collections::BTreeMap;
use std::iter::repeat_n;

use super::erasure_columns::{Finder, Flow, Trace, Value};
use super::erasure_plan::{Action, ErasureEffect, Guard, Port, Task};
use super::erasure_replay::routes;
use super::erasure_trace::{KEEPS_VALUES, Obstacle, Tracer};
use super::graph::NodeId;
use super::group::Group;
use super::join::{Join, UnpairedRows};
use super::purge::{Map, Purge};
use super::schedule::SchedulePart;
use super::window::{Bound, Functions, Window};
use crate::fold::is_measurement;

const HAS_FORGOTTEN: Obstacle = "keeps only the best rows or values of an input that it cannot \
                                 compute again, so it cannot replace deleted ones";
const HAS_FREED: Obstacle = "frees its state by a watermark, and has computed rows of other keys \
                             from the deleted events, so it cannot take those back";
const HAS_NESTED_KEY: Obstacle =
    "joins on a range and on an array or struct, so it cannot list rows";

/// The trace of an output, unless the erasure ends before it.
type Traced = Result<Option<Trace>, Obstacle>;

impl Tracer<'_> {
    /// Decides what happens to rows that are stored at a port. Returns `None` if they stay.
    pub(super) fn action(&mut self, port: Port, rows: &Trace) -> Result<Option<Action>, Obstacle> {
        if !rows.reveals() {
            self.plan.effects.insert(ErasureEffect::Stays);
            self.guard(port, rows, Guard::Nothing);
            return Ok(None);
        }
        if rows.is_shared {
            let is_found = |it: &Value| matches!(it, Value::Key { .. } | Value::Counters { .. });
            let is_missed = rows.columns.contains(&Value::Computed)
                && !rows.finder().is_some_and(|finder| finder.is_total);
            if rows.parts != 1 || is_missed || !rows.columns.iter().any(is_found) {
                return Err(KEEPS_VALUES);
            }
            return Ok(Some(Action::Blank(rows.columns.clone())));
        }
        let finder = rows.finder().ok_or(KEEPS_VALUES)?;
        self.note(ErasureEffect::Rows, &finder);
        self.guard(port, rows, Guard::Erased(finder.clone()));
        Ok(Some(Action::Retract(finder)))
    }

    /// Records the effects of a search.
    fn note(&mut self, effect: ErasureEffect, finder: &Finder) {
        self.plan.effects.insert(effect);
        if !finder.is_total {
            self.plan.effects.insert(ErasureEffect::Stays);
        }
        if finder.form != 0 {
            self.plan.effects.insert(ErasureEffect::Spelled);
            self.plan.rereads = true;
        }
    }

    /// Adds the tasks for what an operator stores of an input, and returns the trace of those rows.
    /// `can_retract` is false if a retraction may need state that is freed.
    fn site(&mut self, node: NodeId, input: usize, rows: &Trace, can_retract: bool) -> Traced {
        let Some(action) = self.action(Port::Input(node, input), rows)? else { return Ok(None) };
        let is_bounded = self.is_bounded[node];
        let flow = if is_bounded { Flow::Stored } else { Flow::Retracted };
        let mut purges = is_bounded && !(self.retracts && can_retract);

        // A schedule has the prefixes of the rows.
        let mut counted_by = None;
        for (index, lifetime) in self.graph.expiry.lifetimes.iter().enumerate() {
            if lifetime.node != node || lifetime.side().unwrap_or(0) != input {
                continue;
            }
            let prefix = rows.of(lifetime.keys.keys.iter().map(|key| key.0));
            match (&action, prefix.finder()) {
                (Action::Retract(own), Some(finder)) if own.form == finder.form => {
                    let map = Map::Prefixes(index);
                    self.last_tasks.push(Task::Purge(Purge { node, map, finder }));
                }
                _ => {
                    counted_by = Some(index);
                    purges |= prefix.reveals();
                }
            }
        }

        let output = match &action {
            Action::Retract(finder) => rows.found_by(finder),
            Action::Blank(_) | Action::Clear => rows.clone(),
        };
        self.plan.tasks.push(match action {
            Action::Retract(finder) if purges => {
                Task::Purge(Purge { node, map: Map::Rows { input, counted_by }, finder })
            }
            _ if purges => return Err(HAS_FREED),
            action => Task::Site { node, input, action },
        });
        Ok(Some(Trace { flow, ..output }))
    }

    /// Empties an operator, and fills it from the state of those before it.
    fn rebuild(&mut self, node: NodeId) -> Result<(), Obstacle> {
        let routes = routes(self.graph, node, 0).ok_or(HAS_FORGOTTEN)?;
        self.plan.tasks.push(Task::Site { node, input: 0, action: Action::Clear });
        self.plan.tasks.extend(routes.into_iter().map(Task::Rebuild));
        Ok(())
    }

    /// Records that an operator loses rows or values for which it has forgotten others.
    fn note_forgotten(&mut self, input: &Trace) {
        self.plan.effects.insert(ErasureEffect::Replaced);
        self.plan.rereads |= input.flow == Flow::Events;
    }

    pub(super) fn group(&mut self, id: NodeId, group: &Group, input: &Trace) -> Traced {
        let keys = Trace { is_shared: false, ..input.of(0..group.key_count()) };
        let finder = keys.finder();
        let is_apart = finder.as_ref().is_some_and(|finder| finder.is_total);
        let has_values = group.kept_arguments().any(|column| input.columns[column].reveals());
        let results = || group.calls.iter().map(|call| call.result_of(input).obscured());
        let with_results = |keys: Trace| keys.with(keys.columns.iter().copied().chain(results()));

        if input.flow == Flow::Retracted && !(group.forgets() && is_apart) {
            if group.forgets() {
                self.rebuild(id)?;
            }
            return Ok(Some(with_results(keys)));
        }
        if is_apart || !has_values {
            return Ok(self.site(id, 0, &keys, true)?.map(with_results));
        }

        // The groups stay. Their keys may have some columns of the erased key, such as a tenant.
        if keys.columns.contains(&Value::Computed) || (keys.reveals() && input.parts == 1) {
            return Err(KEEPS_VALUES);
        }
        self.values(id, group, input)?;
        if !self.is_bounded[id] {
            return Ok(None);
        }
        self.plan.effects.insert(ErasureEffect::Final);
        let results = group.calls.iter().map(|call| call.result_of(input).in_some_rows());
        let output = input.with(repeat_n(Value::Other, group.key_count()).chain(results));
        Ok(Some(Trace { flow: Flow::Stored, is_shared: true, ..output }))
    }

    /// Adds a task for each aggregate that has the key among its values.
    fn values(&mut self, node: NodeId, group: &Group, input: &Trace) -> Result<(), Obstacle> {
        let mut finders = BTreeMap::new();
        for (index, call) in group.calls.iter().enumerate() {
            let kept = call.kept_arguments();
            if !input.of(kept.clone()).reveals() {
                continue;
            }
            let stored = input.with(input.columns.iter().enumerate().map(|(column, value)| {
                let is_stored = column < group.key_count() || kept.contains(&column);
                if is_stored { *value } else { Value::Other }
            }));
            let finder = stored.finder().filter(|_| call.lists_values()).ok_or(KEEPS_VALUES)?;
            self.note(ErasureEffect::Values, &finder);
            if call.forgets() {
                self.note_forgotten(input);
                self.plan.is_positional = true;
            }
            finders.insert(index, finder.clone());
            self.plan.tasks.push(Task::Values { node, call: index, finder });
        }
        self.plan.effects.insert(ErasureEffect::Stays);
        self.guard(Port::Input(node, 0), input, Guard::Values(finders));
        Ok(())
    }

    pub(super) fn window(&mut self, id: NodeId, window: &Window, input: &Trace) -> Traced {
        let form = input.finder().map(|finder| finder.form);
        let partition = input.of(window.partition.keys.iter().map(|key| key.0)).finder();
        let apart = partition.filter(|it| it.is_total && Some(it.form) == form && !input.is_shared);
        let functions = self.function_values(id, window, input);
        let shown = window.output.schema.fields().len() - functions.len();
        let output = |rows: Trace| rows.with([&rows.columns[..shown], &functions].concat());

        if input.flow == Flow::Retracted && !(window.forgets && apart.is_some()) {
            if window.forgets {
                self.rebuild(id)?;
            }
            return Ok(Some(output(input.clone())));
        }

        // A partition that is freed row by row cannot be computed again.
        let mut lifetimes = self.graph.expiry.lifetimes.iter().filter(|it| it.node == id);
        let is_whole = lifetimes.all(|it| it.keys.keys.len() <= window.partition.keys.len());
        let Some(rows) = self.site(id, 0, input, is_whole)? else { return Ok(None) };
        let is_purged = matches!(self.plan.tasks.last(), Some(Task::Purge(_)));
        if let Some(finder) = apart {
            if is_purged && matches!(window.functions, Functions::Running(_)) {
                self.plan.tasks.push(Task::Purge(Purge { node: id, map: Map::Subtotals, finder }));
            }
            return Ok(Some(output(rows)));
        }

        // The rows of other keys change too.
        if self.is_bounded[id] {
            if is_purged || functions.contains(&Value::Computed) {
                return Err(HAS_FREED);
            }
            self.plan.effects.insert(ErasureEffect::Final);
        }
        if window.forgets && !input.is_shared {
            self.note_forgotten(input);
            if window.bound == (Bound::Rows { start: 0, end: 1 }) && input.flow == Flow::Events {
                // Only one row is shown, so a row that comes again changes nothing.
                self.plan.guards.remove(&Port::Input(id, 0));
            } else {
                self.plan.is_positional = true;
                self.plan.tasks.push(Task::ClearTally(id));
                self.guard(Port::Input(id, 0), input, Guard::Missing);
            }
        }
        Ok(Some(output(rows)))
    }

    /// Returns what each function of a window may have of the key, judging by its type.
    fn function_values(&self, id: NodeId, window: &Window, input: &Trace) -> Vec<Value> {
        let fields = self.graph.nodes[id].schema.fields();
        let functions = fields[fields.len() - window.functions.count()..].iter();
        let values = functions.map(|function| {
            let mut read = window.rows.schema.fields().iter().zip(&input.columns);
            let own = function.data_type();
            let may_copy = matches!(window.functions, Functions::Others(_) | Functions::Frames(_))
                && read.any(|(field, value)| {
                    value.reveals() && (field.data_type() == own || !is_measurement(own))
                });
            if may_copy { Value::Computed } else { Value::Other }
        });
        values.collect()
    }

    /// A timer stores only the rows that the time has yet to pass.
    pub(super) fn timer(&mut self, id: NodeId, input: &Trace) -> Traced {
        let rows = match input.flow {
            Flow::Retracted => Some(input.clone()),
            _ => self.site(id, 0, input, true)?.map(|rows| Trace { flow: Flow::Stored, ..rows }),
        };
        let shown = self.graph.nodes[id].schema.fields().len() - 1;
        Ok(rows.map(|rows| rows.with([&rows.columns[..shown], &[Value::Other]].concat())))
    }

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
        if sides.iter().any(|(_, rows)| rows.is_shared != first.is_shared) {
            return Err(HAS_FREED);
        }

        for (side, rows) in &sides {
            let input = &join.inputs[*side];
            let is_shown = join.shows_pairs || input.unpaired != UnpairedRows::Never;
            let is_optional = join.inputs[1 - side].unpaired != UnpairedRows::Never;
            if rows.flow != Flow::Retracted {
                output.flow = Flow::Stored;
            }

            // A row of the other input must outlast a pair that can no longer be retracted.
            let shares = self.is_bounded[id] && is_optional && !is_apart && !rows.is_shared;
            if shares {
                if has_both || input.unpaired != UnpairedRows::Never {
                    return Err(HAS_FREED);
                }
                output.is_shared = true;
                self.plan.effects.insert(ErasureEffect::Final);
            }
            let shown = &rows.columns[..if is_shown { input.width } else { 0 }];
            let start = if join.shows_pairs { side * join.inputs[0].width } else { 0 };
            for (own, value) in output.columns[start..].iter_mut().zip(shown) {
                *own = match *value {
                    Value::Other if shares => Value::Beside,
                    value if has_both && (!is_apart || is_optional) => value.in_some_rows(),
                    value => value,
                };
            }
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

        // A row whose matches are freed would be retracted as if it had had none.
        let can_retract = input.unpaired == UnpairedRows::Never || trace.is_shared;
        let Some(mut rows) = self.site(id, side, trace, can_retract)? else { return Ok(None) };

        // A row with a null in its join key or span is not stored, but may be shown unpaired. An
        // erased key has no null.
        let is_key = |it: &usize| matches!(rows.columns[*it], Value::Key { is_total: true, .. });
        let is_stored = join.bands.is_none() && input.key_columns().iter().all(is_key);
        if !is_stored && matches!(input.unpaired, UnpairedRows::Unmatched | UnpairedRows::Marked) {
            rows.flow = Flow::Stored;
        }
        Ok(Some(rows))
    }

    /// Adds the tasks of any outlet of a node whose output has this trace.
    pub(super) fn outlet(&mut self, node: NodeId, mut rows: Trace) -> Traced {
        let outlets = &self.graph.expiry.outlets;
        let Some(outlet) = outlets.iter().position(|it| it.node == node) else {
            return Ok(Some(rows));
        };
        let Some(action) = self.action(Port::Output(node), &rows)? else { return Ok(None) };
        let rule = outlets[outlet].rule;
        let held = rule.holds.then_some(SchedulePart::Held);
        for part in held.into_iter().chain(rule.retention.map(|_| SchedulePart::Retained)) {
            self.plan.tasks.push(match action.clone() {
                Action::Retract(finder) if !self.retracts => {
                    Task::Purge(Purge { node, map: Map::Outlet(outlet, part), finder })
                }
                action => Task::Outlet { outlet, part, action },
            });
        }
        if let Action::Retract(finder) = &action {
            rows = rows.found_by(finder);
        }
        Ok(Some(Trace { flow: Flow::Stored, ..rows }))
    }
}
