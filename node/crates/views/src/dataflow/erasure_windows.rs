//! Plans what an erasure does to a window. See [`super::erasure_sites`] for the terms.
//!
//! | the window | its erased rows |
//! |---|---|
//! | has them in partitions of their own | are retracted or purged |
//! | frees whole partitions or sessions | are retracted, because all stored rows are open |
//! | frees the rows of [frames](super::erasure_frames) | go, and only open rows follow |
//! | frees the rows of [totals](super::erasure_totals) | go into a subtotal, or are retracted |

use std::iter::repeat_n;
use std::sync::Arc;

use arrow::array::RecordBatch;

use super::erasure_columns::{Flow, Trace, Value};
use super::erasure_expressions::result_for_nulls;
use super::erasure_listings::{Listing, ListingKind};
use super::erasure_mentions::{Origin, Share};
use super::erasure_plan::{Action, ErasureEffect, Guard, Port, Task};
use super::erasure_roles::Role;
use super::erasure_sites::{HAS_FREED, Traced};
use super::erasure_trace::{Obstacle, Tracer};
use super::graph::{Graph, NodeId, Operator};
use super::purge::{Map, Purge};
use super::window::{Bound, Functions, Window};
use crate::fold::{Evaluate, is_measurement};

impl Tracer<'_> {
    pub(super) fn window(&mut self, id: NodeId, window: &Window, input: &Trace) -> Traced {
        let finder = input.finder();
        let partition = input.of(window.partition.keys.iter().map(|key| key.0));
        let apart = partition.finder().filter(|own| {
            own.is_total && finder.as_ref().is_some_and(|it| input.find_alike(own, it))
        });
        let apart = apart.filter(|_| !input.has_mentions());
        let shown = window.output.schema.fields().len() - window.functions.count();
        let output = |rows: &Trace, functions: &[Value]| {
            Ok(Some(rows.with([&rows.columns[..shown], functions].concat())))
        };
        let functions = self.function_values(window, input);
        let obscured = Vec::from_iter(functions.into_iter().map(Value::obscured));

        if input.flow == Flow::Retracted && !(window.forgets && apart.is_some()) {
            if window.forgets {
                self.rebuild(id)?;
            }
            return output(input, &obscured);
        }

        // A partition of the key that is freed row by row is purged.
        let mut lifetimes = self.graph.expiry.lifetimes.iter().filter(|it| it.node == id);
        let is_whole = lifetimes.all(|it| it.keys.keys.len() <= window.partition.keys.len());
        let first_task = self.plan.tasks.len();
        let can_retract = is_whole || apart.is_none();
        let Some(rows) = self.site(id, 0, input, can_retract)? else { return Ok(None) };
        let is_purged = matches!(self.plan.tasks[first_task], Task::Purge(_));
        if let Some(finder) = apart {
            if is_purged && matches!(window.functions, Functions::Running(_)) {
                self.plan.tasks.push(Task::Purge(Purge { node: id, map: Map::Subtotals, finder }));
            }
            return output(&rows, &obscured);
        }

        // The rows of other keys change too.
        if is_purged {
            return Err(HAS_FREED);
        }
        if window.forgets && finder.is_some() {
            self.refill(id, window, input);
        }
        if !self.is_bounded[id] {
            return output(&rows, &obscured);
        }
        self.plan.effects.insert(ErasureEffect::Final);
        let arguments = rows.with_exact_forms(input, &self.plan.forms);
        let functions = self.function_mentions(id, window, &arguments);
        if self.graph.expiry.order_lag(id).is_some() {
            self.prepare_freed(id, window, &rows, &functions, first_task)?;
        }
        if partition.has_mentions() && self.graph.frees(id) {
            self.purge_partitions(id, window, &rows)?;
        }
        output(&rows, &functions)
    }

    /// Purges the partitions whose key mentions an erased one. Their open rows have left them, and
    /// the final ones must not move into the partition of the nulls.
    fn purge_partitions(
        &mut self,
        node: NodeId,
        window: &Window,
        rows: &Trace,
    ) -> Result<(), Obstacle> {
        let keys = Vec::from_iter(window.partition.keys.iter().map(|key| key.0));
        let mut finder = rows.of(keys.iter().copied()).owned().finder().ok_or(HAS_FREED)?;
        if matches!(window.functions, Functions::Running(_)) {
            let finder = finder.clone();
            self.last_tasks.push(Task::Purge(Purge { node, map: Map::Subtotals, finder }));
        }

        // The last task is the one that puts nulls into the rows.
        for column in finder.copies.iter_mut().flat_map(|copy| &mut copy.columns) {
            *column = keys[*column];
        }
        let map = Map::Rows { input: 0, counted_by: None };
        let last = self.plan.tasks.len() - 1;
        self.plan.tasks.insert(last, Task::Purge(Purge { node, map, finder }));
        Ok(())
    }

    /// Lets retained events take the places of erased rows in a top N.
    fn refill(&mut self, id: NodeId, window: &Window, input: &Trace) {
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

    /// Completes the tasks of a window that is freed row by row, which begin at `first_task`.
    fn prepare_freed(
        &mut self,
        node: NodeId,
        window: &Window,
        rows: &Trace,
        functions: &[Value],
        first_task: usize,
    ) -> Result<(), Obstacle> {
        self.plan.effects.insert(ErasureEffect::Neighbours);
        let Functions::Running(totals) = &window.functions else { return Ok(()) };

        // The state of a `min` or a `max` is its value.
        let keys = rows.of(window.peers.keys.iter().map(|key| key.0)).columns;
        let (partition, order) = keys.split_at(window.partition.keys.len());
        let each = totals.functions.iter().zip(functions);
        let states = each.flat_map(|(total, value)| repeat_n(*value, total.state_fields().len()));
        let subtotal = rows.with(partition.iter().copied().chain(states));
        let mentions = subtotal.mentions(&mut self.plan)?;
        let is_in_subtotals = !mentions.is_empty() || order.iter().any(|value| value.reveals());

        // A subtotal outlasts its rows, so it must not be under a spelling of their key.
        let partition = rows.with(partition.iter().copied());
        if partition.reveals_own() && partition.partial_key().is_none() {
            return Err(HAS_FREED);
        }

        let actions = self.plan.tasks[first_task..].iter().filter_map(|task| match task {
            Task::Site { action, .. } => Some(Some(action.clone())),
            _ => None,
        });
        let actions: Vec<Option<Action>> = actions.chain(is_in_subtotals.then_some(None)).collect();
        for action in actions {
            let seal = Task::Seal { node, action, mentions: mentions.clone() };
            self.plan.tasks.insert(first_task, seal);
        }
        Ok(())
    }

    /// Returns what each function has of the key of the rows that it reads.
    fn function_values(&mut self, window: &Window, rows: &Trace) -> Vec<Value> {
        let fields = window.output.schema.fields();
        let fields = &fields[fields.len() - window.functions.count()..];
        let rows = Trace { flow: Flow::Stored, ..rows.clone() };
        let values = expressions(window).into_iter().zip(fields).map(|(function, field)| {
            let is_measurement = is_measurement(field.data_type());
            let value =
                rows.value_of(function?, &window.rows.schema, is_measurement, &mut self.plan.forms);
            value.reveals().then_some(value)
        });
        values.map(|value| value.unwrap_or(Value::Other)).collect()
    }

    /// Returns the index of the listing of a function whose result has the key among others.
    fn function_listing(&mut self, window: &Window, index: usize, rows: &Trace) -> Option<usize> {
        let (argument, has_counts) = window.functions.general().get(index)?.listed_argument()?;
        let schema = &window.rows.schema;
        let no_rows = RecordBatch::new_empty(Arc::clone(schema));
        let key_type = argument.evaluate(&no_rows).ok()?.data_type().clone();
        let rows = Trace { flow: Flow::Stored, ..rows.clone() };
        let value =
            rows.value_of(argument, schema, is_measurement(&key_type), &mut self.plan.forms);
        let Value::Key { part, form, .. } = value.in_some_rows() else { return None };
        let kind = if has_counts { ListingKind::Counters } else { ListingKind::Items };
        Some(Listing { kind, part, form, key_type }.index_in(&mut self.plan.listings))
    }

    /// Like [`Tracer::function_values`], for functions that read the rows of other keys.
    fn function_mentions(&mut self, id: NodeId, window: &Window, rows: &Trace) -> Vec<Value> {
        // A masked part, such as a tenant, is not fixed: all tenants share the partition of nulls.
        let mut partition = rows.of(window.partition.keys.iter().map(|key| key.0));
        partition.columns.retain(|value| !matches!(value, Value::Masked { .. }));
        let mut values = self.function_values(window, rows);
        for (index, (value, function)) in values.iter_mut().zip(expressions(window)).enumerate() {
            let listing = self.function_listing(window, index, rows);
            let shown = listing.map_or(*value, |it| self.plan.listings[it].item());
            let origin = Origin::of_function((id, index), shown, Role::ALL, &partition);
            *value = match listing {
                Some(listing) => Value::Shared(origin, Share::Listed(listing)),
                None => value.as_result_of(origin),
            };
            if let Value::Shared(_, Share::Key { part, form, .. }) = *value {
                let default = function.and_then(|it| result_for_nulls(it, &window.rows.schema));
                self.plan.defaults.extend(default.map(|default| (part, form, default)));
            }
        }
        values
    }
}

/// Returns for each function an expression that has the same of its input, unless that is nothing.
fn expressions(window: &Window) -> Vec<Option<&dyn Evaluate>> {
    let functions = match &window.functions {
        Functions::Ranks(ranks) => return vec![None; ranks.len()],
        Functions::Running(totals) => {
            return totals.functions.iter().map(|total| total.chosen_argument()).collect();
        }
        Functions::Others(functions) => functions,
        Functions::Frames(frames) => &frames.functions,
    };
    functions.iter().map(|function| Some(&**function as &dyn Evaluate)).collect()
}

impl Graph {
    /// Returns true if the rows of a node are the right input of a join on ranges.
    pub(super) fn supplies_spans(&self, id: NodeId) -> bool {
        self.nodes.iter().enumerate().any(|(reader, node)| match &node.operator {
            Operator::Join(join) => join.bands.is_some() && node.inputs[1] == id,
            Operator::Filter(_) | Operator::Project(_) => {
                node.inputs[0] == id && self.supplies_spans(reader)
            }
            _ => false,
        })
    }
}
