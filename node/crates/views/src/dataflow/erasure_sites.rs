//! Plans what an erasure does to each operator that stores rows or groups.
//!
//! An operator whose input retracts all erased rows needs no task, unless it was planned without
//! retractions. Any other is a *site*, which looks for the key in its own state:
//!
//! | it has the key | task |
//! |---|---|
//! | in its rows or grouping keys | retract or purge those |
//! | in rows of other events | put [nulls](super::erasure_mentions) in its place |
//! | among the values of an aggregate | remove those values |
//!
//! A top N or a `max` that has forgotten the next best rows is computed again if an operator before
//! it has its whole input. Otherwise it gets the retained events again.

use std::collections::BTreeMap;

use super::erasure_columns::{Flow, Trace, Value};
use super::erasure_finders::Finder;
use super::erasure_mentions::Origin;
use super::erasure_plan::{Action, ErasureEffect, Guard, Port, Remainder, Task};
use super::erasure_replay::routes;
use super::erasure_trace::{KEEPS_VALUES, Obstacle, Tracer};
use super::graph::{NodeId, Operator};
use super::group::Group;
use super::purge::{Map, Purge};
use super::schedule::SchedulePart;
use super::timer::Comparison;

const HAS_FORGOTTEN: Obstacle = "keeps only the best rows or values of an input that it cannot \
                                 compute again, so it cannot replace deleted ones";
pub(super) const HAS_FREED: Obstacle = "frees its state by a watermark, and has computed rows of \
                                        other keys from the deleted events, so it cannot take \
                                        those back";

/// The trace of an output, unless the erasure ends before it.
pub(super) type Traced = Result<Option<Trace>, Obstacle>;

impl Tracer<'_> {
    /// Decides what happens to rows that are stored at a port. Returns nothing if they stay.
    pub(super) fn actions(&mut self, port: Port, rows: &Trace) -> Result<Vec<Action>, Obstacle> {
        let mut actions = Vec::new();
        if let Some(finder) = self.search(rows)? {
            self.note(ErasureEffect::Rows, rows, &finder);
            self.guard(port, rows, Guard::Erased(finder.clone()));
            actions.push(Action::Retract(finder));
        }
        let mentions = rows.mentions(&mut self.plan)?;
        if !mentions.is_empty() {
            // The row of an erased event has the result of a function too.
            let mut origins = rows.columns.iter().filter_map(|value| value.origin());
            if actions.is_empty() && !origins.all(Origin::is_side) {
                self.plan.leave(Remainder::Events);
            }
            actions.push(Action::Blank(mentions));
        }
        if actions.is_empty() {
            self.leave(rows);
            self.guard(port, rows, Guard::Nothing);
        }
        Ok(actions)
    }

    /// Returns how to find the rows of erased events, unless they have no whole key.
    fn search(&mut self, rows: &Trace) -> Result<Option<Finder>, Obstacle> {
        if let Some(parts) = rows.partial_key() {
            self.plan.kept_parts.extend(parts);
            return Ok(None);
        }
        if !rows.reveals_own() {
            return Ok(None);
        }
        let finder = rows.finder().ok_or(KEEPS_VALUES)?;
        if !finder.is_total {
            self.plan.kept_parts.extend(rows.lone_parts(&self.plan.masks));
        }
        Ok(Some(finder))
    }

    /// Records that some state does not look for the erased events among these rows.
    fn leave(&mut self, rows: &Trace) {
        let has_all = rows.flow == Flow::Events || self.graph.has_horizon();
        self.plan.leave(if has_all { Remainder::Events } else { self.unretracted });
    }

    /// Records the effects of a search.
    fn note(&mut self, effect: ErasureEffect, rows: &Trace, finder: &Finder) {
        self.plan.effects.insert(effect);
        if !finder.is_total {
            self.plan.leave(Remainder::Exceptions);
        }
        if !rows.finds_plainly(finder) || rows.widening.is_some() {
            self.plan.effects.insert(ErasureEffect::Spelled);
            self.plan.rereads = true;
        }
    }

    /// Adds the tasks for what an operator stores of an input, and returns the trace of those rows.
    /// `can_retract` is false if a retraction may need state that is freed.
    pub(super) fn site(
        &mut self,
        node: NodeId,
        input: usize,
        rows: &Trace,
        can_retract: bool,
    ) -> Traced {
        let actions = self.actions(Port::Input(node, input), rows)?;
        let Some(first) = actions.first() else { return Ok(None) };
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
            if prefix.has_mentions() {
                let finder = prefix.owned().finder().ok_or(HAS_FREED)?;
                let map = Map::Prefixes(index);
                self.last_tasks.push(Task::Purge(Purge { node, map, finder }));
                continue;
            }
            match (first, prefix.finder()) {
                (Action::Retract(own), Some(finder)) if rows.find_alike(own, &finder) => {
                    let map = Map::Prefixes(index);
                    self.last_tasks.push(Task::Purge(Purge { node, map, finder }));
                }
                // The operator's own output takes the rows out of such a schedule.
                _ if lifetime.rows_of == node => {}
                _ => {
                    counted_by = Some(index);
                    purges |= prefix.reveals() && prefix.partial_key().is_none();
                }
            }
        }

        let output = match first {
            Action::Retract(finder) => rows.found_by(finder),
            Action::Blank(_) | Action::Clear => rows.clone(),
        };
        for action in actions {
            self.plan.tasks.push(match action {
                Action::Retract(finder) if purges => {
                    Task::Purge(Purge { node, map: Map::Rows { input, counted_by }, finder })
                }
                _ if purges => return Err(HAS_FREED),
                action => {
                    let counted_by = counted_by.filter(|_| rows.flow == Flow::Events);
                    Task::Site { node, input, action, counted_by }
                }
            });
        }
        Ok(Some(Trace { flow, ..output }))
    }

    /// Empties an operator, and fills it from the state of those before it.
    pub(super) fn rebuild(&mut self, node: NodeId) -> Result<(), Obstacle> {
        let routes = routes(self.graph, node, 0).ok_or(HAS_FORGOTTEN)?;
        self.plan.tasks.push(Task::Site {
            node,
            input: 0,
            action: Action::Clear,
            counted_by: None,
        });
        self.plan.tasks.extend(routes.into_iter().map(Task::Rebuild));
        Ok(())
    }

    /// Records that an operator loses rows or values for which it has forgotten others.
    pub(super) fn note_forgotten(&mut self, input: &Trace) {
        self.plan.effects.insert(ErasureEffect::Replaced);
        self.plan.rereads |= input.flow == Flow::Events;
    }

    pub(super) fn group(&mut self, id: NodeId, group: &Group, input: &Trace) -> Traced {
        let origins = input.of(0..group.key_count()).whole_origins(&self.plan.listings);
        if input.flow == Flow::Stored && !origins.is_empty() {
            return self.regroup(id, group, input, &origins);
        }

        // A group takes every key for that of its row, except for those in sketches that it merges.
        let owned = input.owned_apart_from(&group.merged_sketches(input));
        let unmatched = input.of(0..group.key_count()).unmatched_parts(&self.plan);
        self.plan.kept_parts.extend(unmatched);
        let input = &owned;
        let keys = input.of(0..group.key_count());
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
        if keys.reveals() && keys.partial_key().is_none() {
            // Those with the whole key go, as in a `ROLLUP`.
            self.site(id, 0, &keys, true)?;
        }
        let calls = self.values(id, group, input)?;
        self.guard(Port::Input(id, 0), input, Guard::Values { calls, groups: finder });
        if !self.is_bounded[id] {
            return Ok(None);
        }
        self.plan.effects.insert(ErasureEffect::Final);
        let calls = group.calls.iter().enumerate();
        let listings = &mut self.plan.listings;
        let results =
            calls.map(|(index, call)| call.mention_of((id, index), input, &keys, listings));
        let output = input.with(keys.columns.iter().copied().chain(results));
        Ok(Some(Trace { flow: Flow::Stored, ..output }))
    }

    /// Adds a task for each aggregate that has the key among its values, and returns its finder.
    pub(super) fn values(
        &mut self,
        node: NodeId,
        group: &Group,
        input: &Trace,
    ) -> Result<BTreeMap<usize, Finder>, Obstacle> {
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
            if call.merged_sketches(input).is_some() {
                let action = Action::Blank(stored.mentions(&mut self.plan)?);
                self.plan.tasks.push(Task::Values { node, call: index, action });
                continue;
            }
            let Some(finder) = self.search(&stored)? else { continue };
            if !call.lists_values() {
                return Err(KEEPS_VALUES);
            }
            self.note(ErasureEffect::Values, input, &finder);
            if call.forgets() {
                self.note_forgotten(input);
                self.plan.is_positional = true;
            }
            finders.insert(index, finder.clone());
            self.plan.tasks.push(Task::Values {
                node,
                call: index,
                action: Action::Retract(finder),
            });
        }
        if group.key_count() == 0 && finders.len() == group.calls.len() {
            self.plan.leave(Remainder::Nothing);
        } else {
            self.leave(input);
        }
        Ok(finders)
    }

    /// A timer stores only the rows that the time has yet to pass.
    pub(super) fn timer(&mut self, id: NodeId, input: &Trace) -> Traced {
        let rows = match input.flow {
            Flow::Retracted => Some(input.clone()),
            _ => self.site(id, 0, input, true)?.map(|rows| Trace { flow: Flow::Stored, ..rows }),
        };
        let shown = self.graph.nodes[id].schema.fields().len() - 1;
        if input.flow != Flow::Retracted && !self.drops_passed_rows(id, shown) {
            self.unretracted = Remainder::Events;
        }
        Ok(rows.map(|rows| rows.with([&rows.columns[..shown], &[Value::Other]].concat())))
    }

    /// Returns true if only the rows that a timer stores pass a filter on its column `mark`.
    fn drops_passed_rows(&self, id: NodeId, mark: usize) -> bool {
        let Operator::Timer(timer) = &self.graph.nodes[id].operator else { return false };
        let mut readers = self.graph.nodes.iter().filter(|node| node.inputs.contains(&id));
        matches!(timer.comparison, Comparison::Greater | Comparison::GreaterOrEqual)
            && readers.all(|node| match &node.operator {
                Operator::Filter(condition) => condition.is_trivial() && condition.reads(mark),
                _ => false,
            })
    }

    /// Adds the tasks of any outlet of a node whose output has this trace.
    pub(super) fn outlet(&mut self, node: NodeId, mut rows: Trace) -> Traced {
        let outlets = &self.graph.expiry.outlets;
        let Some(outlet) = outlets.iter().position(|it| it.node == node) else {
            return Ok(Some(rows));
        };
        let actions = self.actions(Port::Output(node), &rows)?;
        let Some(first) = actions.first() else { return Ok(None) };
        let rule = outlets[outlet].rule;
        let held = rule.holds.then_some(SchedulePart::Held);
        for part in held.into_iter().chain(rule.retention.map(|_| SchedulePart::Retained)) {
            self.plan.tasks.extend(actions.iter().cloned().map(|action| match action {
                Action::Retract(finder) if !self.retracts => {
                    Task::Purge(Purge { node, map: Map::Outlet(outlet, part), finder })
                }
                action => Task::Outlet { outlet, part, action },
            }));
        }
        if let Action::Retract(finder) = first {
            rows = rows.found_by(finder);
        }
        Ok(Some(Trace { flow: Flow::Stored, ..rows }))
    }
}
