//! Runs the [tasks](super::erasure_plan) of an erasure, in slices.
//!
//! Each slice reads some entries of one map, and a step without events passes on what has changed.
//! A site finds the erased rows by itself, so it ignores those among its input.
//!
//! The removal is idempotent. Its cursor is therefore not stored, and a restart begins it again.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::meta::erasures::{Erasure, KeyColumns};
use alluvium_core::time::Time;
use arrow::array::RecordBatch;
use arrow::compute::filter_record_batch;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;

use super::band::SPAN_BYTES;
use super::calls::Edit;
use super::changes::Changes;
use super::codec::RowCodec;
use super::context::{Context, Limits, StepError};
use super::deferred::Deferred;
use super::erasure_frames::Edge;
use super::erasure_groups::Regrouping;
use super::erasure_keys::{HashKey, Keys, retracted};
use super::erasure_mentions::Mention;
use super::erasure_plan::{Action, ErasurePlan, Guard, Port, Task};
use super::erasure_replay::Route;
use super::erasure_restore::TALLY_PART;
use super::erasure_rows::MARKS_PART;
use super::erasure_totals::Sealer;
use super::erasure_trace::Obstacle;
use super::erasure_values::null_columns;
use super::expiry::Expiring;
use super::graph::{Graph, NodeId, Operator};
use super::group::Group;
use super::join::{Join, Position};
use super::lifetime::free;
use super::output::{OUTPUT_NODE, QUARANTINE_PART, ROWS_PART};
use super::progress::Progress;
use super::purge::{Purge, SUBTOTALS_PART};
use super::reach::Extent;
use super::schedule::{SchedulePart, item_of};
use super::state::{Copies, ENTRY_OVERHEAD, Space, StorageError, Stored, Writes};
use super::step::{Purpose, step_with};
use super::window::{Functions, Window};

/// The part of a step's memory that the entries of a slice may take.
const SLICE_SHARE: usize = 16;

/// Replaces the reasons for which rows are quarantined, because those can quote values.
const ERASED_REASON: &str = "the reason was erased by a DELETE";

/// A key and its value.
pub(super) type Entry = (Vec<u8>, Vec<u8>);

/// One erasure, traced through one graph.
#[derive(Debug)]
pub struct Eraser {
    sources: KeyColumns,
    pub(super) keys: Keys,
    pub(super) plan: ErasurePlan,
}

/// The place at which a removal goes on.
#[derive(Clone, Debug, Default)]
pub struct ErasureCursor {
    /// The number of tasks that are finished.
    finished: usize,
    /// The key of the next entry.
    first: Vec<u8>,
    /// If a join has begun to pair the entries from there, their number and its position.
    pairing: Option<(usize, Position)>,
    /// True once a task has given rows back.
    is_restoring: bool,
}

/// What an erasure changes in one step.
pub(super) struct Revision<'a> {
    pub graph: &'a Graph,
    pub eraser: &'a Eraser,
    found: Found,
    /// True if the rows of the step come again.
    pub is_restoring: bool,
}

/// The changes that a slice has found.
enum Found {
    Nothing,
    /// They pass a port.
    At(Port, Changes),
    /// They are the output of a node, and no outlet holds them.
    Released(NodeId, Changes),
}

/// One slice of a task.
struct Slice<'a> {
    graph: &'a Graph,
    eraser: &'a Eraser,
    keys: &'a Keys,
    stored: &'a dyn Stored,
    progress: &'a mut Progress,
    limits: &'a Limits,
    entries: Vec<Entry>,
    /// The key at which the next slice begins, unless the task is finished.
    next: Option<Vec<u8>>,
    /// The writes besides those of the step.
    writes: Writes,
}

impl Eraser {
    /// Traces an erasure whose keys were hashed with `hash`.
    ///
    /// # Errors
    /// Fails if [`Graph::plan_erasure`] does.
    pub fn new(graph: &Graph, erasure: &Erasure, hash: HashKey) -> Result<Eraser, Obstacle> {
        let mut plan = graph.plan_erasure(&erasure.sources, &erasure.paths)?;
        plan.add_row_tasks(&erasure.sources);
        let keys = plan.keys(erasure.keys.clone(), hash);
        Ok(Eraser { sources: erasure.sources.clone(), keys, plan })
    }

    /// Returns true if copies at different positions may arrive at different state.
    #[must_use]
    pub fn is_positional(&self) -> bool {
        self.plan.is_positional
    }

    /// Returns the removal of the temporary state of [`Eraser::restore`].
    #[must_use]
    pub fn cleanup(&self) -> Eraser {
        let tasks = self.plan.tasks.iter().filter(|task| matches!(task, Task::ClearTally(_)));
        let plan = ErasurePlan { tasks: tasks.cloned().collect(), ..ErasurePlan::default() };
        Eraser { sources: KeyColumns::new(), keys: self.keys.clone(), plan }
    }

    /// Returns true if the removal has passed all tasks.
    #[must_use]
    pub fn is_finished(&self, cursor: &ErasureCursor) -> bool {
        cursor.finished == self.plan.tasks.len()
    }

    /// Returns false if the next step does deferred work. A window that spills waits for all
    /// changes of a site, but the next task may read its rows.
    #[must_use]
    pub fn takes_entries(&self, cursor: &ErasureCursor, progress: &Progress) -> bool {
        let is_site = matches!(self.plan.tasks.get(cursor.finished), Some(Task::Site { .. }));
        progress.deferred.is_empty()
            || (is_site && !cursor.first.is_empty() && progress.takes_input())
    }

    /// Does a slice of the deferred work, or else of a task, over the next `entries_max` entries.
    /// Returns the writes, which must be stored together with `progress`.
    ///
    /// # Errors
    /// See [`StepError`]. `progress` and `cursor` must then be discarded.
    pub fn remove(
        &self,
        graph: &Graph,
        cursor: &mut ErasureCursor,
        entries_max: usize,
        stored: &dyn Stored,
        progress: &mut Progress,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        let mut writes = Writes::default();
        let mut found = Found::Nothing;
        if self.takes_entries(cursor, progress)
            && let Some(task) = self.plan.tasks.get(cursor.finished)
        {
            // Read the next entries, and act on them.
            let space = space_of(graph, task, stored);
            let (entries, next) = match &cursor.pairing {
                Some((count, _)) => read(&space, &cursor.first, *count, usize::MAX)?,
                None => read(&space, &cursor.first, entries_max, slice_bytes(limits))?,
            };
            let keys = &self.keys;
            let mut slice = Slice {
                graph,
                eraser: self,
                keys,
                stored,
                progress,
                limits,
                entries,
                next,
                writes,
            };
            cursor.is_restoring |= matches!(task, Task::Restore(_));
            found = slice.run(task, cursor)?;
            cursor.finished += usize::from(slice.next.is_none());
            cursor.first = slice.next.unwrap_or_default();
            writes = slice.writes;
            if matches!(found, Found::Nothing) {
                return Ok(writes);
            }
        }

        // Pass the changes on.
        let sources = graph.nodes.iter().filter(|it| matches!(it.operator, Operator::Source(_)));
        let events = sources.map(|source| RecordBatch::new_empty(Arc::clone(&source.schema)));
        let revision = Revision { graph, eraser: self, found, is_restoring: cursor.is_restoring };
        let stepped = revision.step(&Vec::from_iter(events), stored, progress, limits)?;
        writes.puts.append(stepped.puts);
        writes.deletes.append(stepped.deletes);
        Ok(writes)
    }

    /// Runs a step over events that the state has had before the removal, one batch for each
    /// source. It applies what is missing of them, and moves no watermark.
    ///
    /// # Errors
    /// See [`StepError`]. `progress` must then be discarded.
    pub fn restore(
        &self,
        graph: &Graph,
        events: &[RecordBatch],
        stored: &dyn Stored,
        progress: &mut Progress,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        let revision = Revision { graph, eraser: self, found: Found::Nothing, is_restoring: true };
        revision.step(&self.erased_events(events)?, stored, progress, limits)
    }

    /// Keeps the events of which the removal may have taken something.
    fn erased_events(&self, events: &[RecordBatch]) -> Result<Vec<RecordBatch>, ArrowError> {
        let each = events.iter().zip(0..=u16::MAX);
        let erased = each.map(|(batch, source)| match self.sources.get(&source) {
            Some(_) if self.plan.rereads => Ok(batch.clone()),
            Some(key) if !key.is_empty() => {
                let copy = self.plan.source_copy(key);
                filter_record_batch(batch, &self.keys.find_copy(&copy, batch.columns())?.into())
            }
            _ => Ok(batch.slice(0, 0)),
        });
        erased.collect()
    }
}

impl<'a> Slice<'a> {
    fn run(&mut self, task: &Task, cursor: &mut ErasureCursor) -> Result<Found, StepError> {
        match task {
            Task::Rebuild(route) | Task::Restore(route) => self.replay(route, cursor),
            _ if self.entries.is_empty() => Ok(Found::Nothing),
            Task::Purge(purge) => self.purge(purge),
            Task::Site { node, input, action, counted_by } => {
                self.site(*node, *input, action, *counted_by)
            }
            Task::Seal { node, action, mentions } => self.seal(*node, action.as_ref(), mentions),
            Task::Rows { node, input } => {
                let rows =
                    counted(decode(self.graph, *node, *input, &self.entries)?, &self.entries);
                let mut marks = Space::new(self.stored, OUTPUT_NODE, MARKS_PART);
                let changes = self.keys.subtract((*node, *input), &rows, &mut marks)?;
                self.finish(self.graph.nodes.len(), vec![marks]);
                Ok(Found::At(Port::Input(*node, *input), changes))
            }
            Task::Outlet { outlet, part, action } => {
                let outlet = &self.graph.expiry.outlets[*outlet];
                let rows = outlet.rows.decode(self.entries.iter().map(|(key, _)| item_of(key)))?;
                let changes = self.changes(action, rows)?;
                Ok(match part {
                    SchedulePart::Held => Found::At(Port::Output(outlet.node), changes),
                    _ => Found::Released(outlet.node, changes),
                })
            }
            Task::Values { node, call, action } => self.values(*node, *call, action),
            Task::Regroup(regrouping) => self.regroup(regrouping),
            Task::ClearTally(node) => {
                let mut tally = space_of(self.graph, task, self.stored);
                self.entries.drain(..).for_each(|(key, _)| tally.replace(&key, Copies::default()));
                self.finish(*node, vec![tally]);
                Ok(Found::Nothing)
            }
        }
    }

    fn purge(&mut self, purge: &Purge) -> Result<Found, StepError> {
        self.retain(self.keys.find(&purge.finder, &purge.columns(self.graph, &self.entries)?)?);
        let bytes_max = slice_bytes(self.limits);
        let count;
        (self.writes, count) =
            purge.remove(self.graph, &self.entries, self.stored, self.progress, bytes_max)?;
        self.truncate(count);
        Ok(Found::Nothing)
    }

    fn site(
        &mut self,
        node: NodeId,
        input: usize,
        action: &Action,
        counted_by: Option<usize>,
    ) -> Result<Found, StepError> {
        let rows = decode(self.graph, node, input, &self.entries)?;
        let Some(Operator::Group(group)) = self.graph.nodes.get(node).map(|it| &it.operator) else {
            let changes = self.changes(action, rows)?;
            if let Some(lifetime) = counted_by.map(|it| &self.graph.expiry.lifetimes[it]) {
                let Slice { graph, stored, progress, writes, .. } = self;
                lifetime.unschedule(graph, &changes, *stored, progress, writes)?;
            }
            return self.change_rows(node, input, action, changes);
        };

        // A group does not know its rows, so it goes as a whole.
        if let Action::Retract(finder) = action {
            self.retain(self.keys.find(finder, rows.columns())?);
        }
        let bytes_max = slice_bytes(self.limits);
        let (spaces, count) = remove_groups(group, node, &self.entries, self.stored, bytes_max)?;
        self.finish(node, spaces);
        self.truncate(count);
        let (changes, quarantined) = group.retractions(&self.entries)?;
        self.progress.quarantined -= quarantined;
        Ok(Found::At(Port::Output(node), changes))
    }

    /// Passes changes to an operator, or defers them if it has [frozen](Edge) rows.
    fn change_rows(
        &mut self,
        node: NodeId,
        input: usize,
        action: &Action,
        mut changes: Changes,
    ) -> Result<Found, StepError> {
        let edge = self.edge(node)?.filter(|_| !changes.is_empty());
        let Some((window @ Window { functions: Functions::Frames(frames), .. }, edge)) = edge
        else {
            return Ok(Found::At(Port::Input(node, input), changes));
        };

        // In an `ASOF JOIN` that looks ahead, the time of a frozen row keeps the next one from
        // matching left rows that have had their match.
        if let Action::Retract(finder) = action
            && window.descends()
            && frames.altered(window) == Extent::default()
            && self.graph.supplies_spans(node)
        {
            let times = self.keys.select(finder, &window.placeholders(&edge, &changes)?, false)?;
            changes = Changes::concat(&window.rows.schema, vec![changes, times])?;
        }

        // A null can reorder peers, and so exchange an open row with a frozen one. The frozen rows
        // therefore go first, and the slice is repeated.
        let space = Space::new(self.stored, node as u16, 0);
        if matches!(action, Action::Blank(_)) {
            let frozen = frames.frozen_near(window, &edge, &changes, &space)?;
            if !frozen.is_empty() {
                changes = retracted(counted(decode(self.graph, node, 0, &frozen)?, &frozen));
                self.truncate(0);
            }
        }

        let mut deferred = Deferred::new(self.stored, node as u16);
        frames.erase(window, &edge, &changes, &space, &mut deferred)?;
        self.defer(node, deferred)
    }

    /// Stores the work that a slice leaves to the next steps of a node.
    fn defer(&mut self, node: NodeId, deferred: Deferred<'_>) -> Result<Found, StepError> {
        if deferred.remains()? == Some(true) {
            self.progress.deferred.insert(node as u16);
        }
        deferred.finish(&mut self.writes, &mut self.progress.usage[node]);
        Ok(Found::Nothing)
    }

    fn seal(
        &mut self,
        node: NodeId,
        action: Option<&Action>,
        mentions: &[Mention],
    ) -> Result<Found, StepError> {
        let Some((window @ Window { functions: Functions::Running(totals), .. }, edge)) =
            self.edge(node)?
        else {
            return Ok(Found::Nothing);
        };

        // Find the partitions of the final rows or subtotals.
        let keys = self.entries.iter().map(|(key, _)| key.as_slice());
        let columns = match action {
            Some(action) => {
                let rows = self.changes(action, window.rows.decode(keys)?)?.rows;
                window.peers.keys.iter().map(|key| Arc::clone(rows.column(key.0))).collect()
            }
            None => window.peers.decode(keys)?,
        };
        let peers = window.peers.encode_columns(&columns)?;
        let owners = window.partition.encode_columns(&columns[..window.partition.keys.len()])?;
        let rows =
            (0..columns[0].len()).filter(|it| edge.has_passed(owners.get(*it), peers.get(*it)));

        let sealer = Sealer { window, totals, edge: &edge, keys: self.keys, mentions };
        let mut spaces = [0, SUBTOTALS_PART].map(|part| Space::new(self.stored, node as u16, part));
        let mut context = Context::new(self.limits);
        let mut deferred = Deferred::new(self.stored, node as u16);
        for partition in BTreeSet::from_iter(rows.map(|row| owners.get(row))) {
            sealer.seal(partition, &mut spaces, &mut deferred, &mut context)?;
        }
        self.finish(node, spaces.into());
        self.defer(node, deferred)
    }

    /// Returns a window and its edge, if the horizon has begun to free it row by row.
    fn edge(&self, node: NodeId) -> Result<Option<(&'a Window, Edge)>, ArrowError> {
        let known = self.progress.marks.horizon.zip(self.graph.expiry.order_lag(node));
        let Some((horizon, lag)) = known else { return Ok(None) };
        let Operator::Window(window) = &self.graph.nodes[node].operator else { return Ok(None) };
        Ok(Some((window, Edge::new(window, Time(horizon.0.saturating_sub(lag)))?)))
    }

    fn values(&mut self, node: NodeId, call: usize, action: &Action) -> Result<Found, StepError> {
        let group = group_at(self.graph, node);
        let input = &self.graph.nodes[self.graph.nodes[node].inputs[0]].schema;
        let values = group.stored_values(call, input, &self.entries)?;
        let erased = self.act(action, values)?;
        if erased.is_empty() {
            return Ok(Found::Nothing);
        }

        let mut edits = vec![Edit::Keep; group.calls.len()];
        edits[call] = Edit::Remove;
        let spaces = (0..group.spaces()).map(|part| Space::new(self.stored, node as u16, part));
        let mut spaces = Vec::from_iter(spaces);
        let mut context = Context::new(self.limits);
        let changes = group.edit(&erased, Some(&edits), &mut spaces, &mut context)?;
        self.progress.quarantined += context.quarantined.values().sum::<i64>();
        self.finish(node, spaces);
        Ok(Found::At(Port::Output(node), changes))
    }

    fn regroup(&mut self, regrouping: &Regrouping) -> Result<Found, StepError> {
        let node = regrouping.node;
        let group = group_at(self.graph, node);
        let input = &self.graph.nodes[self.graph.nodes[node].inputs[0]].schema;
        let spaces = (0..group.spaces()).map(|part| Space::new(self.stored, node as u16, part));
        let mut spaces = Vec::from_iter(spaces);
        let mut context = Context::new(self.limits);
        let (changes, quarantined) =
            regrouping.run((group, input), self.keys, &self.entries, &mut spaces, &mut context)?;
        self.progress.quarantined += context.quarantined.values().sum::<i64>() - quarantined;
        self.finish(node, spaces);
        Ok(changes.map_or(Found::Nothing, |changes| Found::At(Port::Output(node), changes)))
    }

    fn replay(&mut self, route: &Route, cursor: &mut ErasureCursor) -> Result<Found, StepError> {
        let mut position = cursor.pairing.take().map(|(_, position)| position);
        let mut rows =
            route.rows(self.graph, &self.entries, &mut position, self.stored, self.limits)?;
        if let Some(position) = position {
            cursor.pairing = Some((self.entries.len(), position));
            self.truncate(0);
        }

        // The rows of a route have not passed the guard at its end yet.
        if cursor.is_restoring {
            rows = self.eraser.admit(self.graph, Port::Input(route.node, route.input), rows)?;
        }

        // An aggregate without keys has a row even for an empty input, so it must run.
        if rows.is_empty() && matches!(self.graph.nodes[route.node].operator, Operator::Group(_)) {
            let schema = rows.rows.schema();
            rows = Changes::of(&schema, null_columns(&schema, 1), vec![0])?;
        }
        Ok(Found::At(Port::Input(route.node, route.input), rows))
    }

    /// Returns what an action does to the rows of the entries.
    fn changes(&self, action: &Action, rows: RecordBatch) -> Result<Changes, ArrowError> {
        self.act(action, counted(rows, &self.entries))
    }

    fn act(&self, action: &Action, stored: Changes) -> Result<Changes, ArrowError> {
        match action {
            Action::Retract(finder) => self.keys.select(finder, &stored, true).map(retracted),
            Action::Blank(mentions) => self.keys.blank(mentions, &stored),
            Action::Clear => Ok(retracted(stored)),
        }
    }

    fn retain(&mut self, is_kept: Vec<bool>) {
        let mut is_kept = is_kept.into_iter();
        self.entries.retain(|_| is_kept.next() == Some(true));
    }

    /// Leaves the entries after the first `count` to the next slice.
    fn truncate(&mut self, count: usize) {
        if let Some((key, _)) = self.entries.drain(count..).next() {
            self.next = Some(key);
        }
    }

    fn finish(&mut self, node: NodeId, spaces: Vec<Space<'_>>) {
        for space in spaces {
            space.finish(&mut self.writes, &mut self.progress.usage[node]);
        }
    }
}

/// Records that the state has had an erasure, and removes the reasons of its quarantine. Returns
/// the writes, which must be stored together with `progress`.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn finish_erasure(
    id: u64,
    stored: &dyn Stored,
    progress: &mut Progress,
) -> Result<Writes, StorageError> {
    let mut reasons = Space::new(stored, OUTPUT_NODE, QUARANTINE_PART);
    let mut bytes_left = usize::MAX;
    free(&mut reasons, &[], &mut bytes_left)?;
    reasons.insert(ERASED_REASON.as_bytes(), Copies::of(progress.quarantined));
    let mut marks = Space::new(stored, OUTPUT_NODE, MARKS_PART);
    free(&mut marks, &[], &mut bytes_left)?;

    let mut writes = Writes::default();
    let usage = progress.usage.last_mut().expect("a state without steps needs no erasure");
    reasons.finish(&mut writes, usage);
    marks.finish(&mut writes, usage);
    progress.erased = id;
    Ok(writes)
}

impl Revision<'_> {
    pub fn has_found_rows(&self) -> bool {
        !matches!(self.found, Found::Nothing)
    }

    fn step(
        &self,
        events: &[RecordBatch],
        stored: &dyn Stored,
        progress: &mut Progress,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        // Rows that come again must not wait before their guard, or a restart takes them for new.
        let mut limits = limits.clone();
        let may_wait = self.graph.nodes.iter().any(|it| matches!(it.operator, Operator::Unnest(_)))
            || self.eraser.plan.guards.values().any(|guard| matches!(guard, Guard::Missing));
        if self.is_restoring && may_wait && progress.deferred.is_empty() {
            limits.slice_bytes = usize::MAX;
        }

        // A row that gets nulls must reach a join together with its former version.
        if let Found::At(Port::Input(node, _), rows) = &self.found
            && self.eraser.plan.outer_joins.contains(node)
            && rows.weights.iter().any(|weight| 0 < *weight)
        {
            limits.slice_bytes = usize::MAX;
        }
        Ok(step_with(self.graph, events, Purpose::Erase(self), stored, progress, &limits)?.writes)
    }

    /// Returns the changes that a node, or after the last the result, gets in place of `inputs`.
    pub fn inputs(&self, node: NodeId, inputs: &[&Changes]) -> Result<Vec<Changes>, ArrowError> {
        let revised = inputs.iter().enumerate().map(|(input, &changes)| {
            let port = Port::Input(node, input);
            match &self.found {
                // Only the found rows change anything in their step, so there are no others.
                Found::At(own, found) if *own == port => Ok(found.clone()),
                _ if changes.is_empty() => Ok(changes.clone()),
                _ if self.is_restoring => self.eraser.admit(self.graph, port, changes.clone()),
                _ => self.without_ignored(node, input, changes),
            }
        });
        revised.collect()
    }

    /// Leaves out the changes that an operator makes by itself, or cannot follow.
    fn without_ignored(
        &self,
        node: NodeId,
        input: usize,
        changes: &Changes,
    ) -> Result<Changes, ArrowError> {
        let action = self.eraser.plan.tasks.iter().find_map(|task| match task {
            Task::Site { node: own, input: side, action, .. } => {
                ((*own, *side) == (node, input)).then_some(action)
            }
            _ => None,
        });
        match (self.graph.nodes.get(node).map(|it| &it.operator), action) {
            (Some(_), Some(Action::Clear)) => changes.take(&[]),
            (Some(_), Some(Action::Retract(finder))) => {
                self.eraser.keys.select(finder, changes, false)
            }
            (Some(Operator::Window(window)), _) if window.forgets => {
                let inserted = (0..).zip(&changes.weights).filter(|(_, weight)| 0 < **weight);
                changes.take(&Vec::from_iter(inserted.map(|(row, _)| row)))
            }
            _ => Ok(changes.clone()),
        }
    }

    /// Returns the output of a node that the slice has changed. The node has no input then.
    pub fn output(
        &self,
        node: u16,
        expiring: &mut Expiring<'_>,
    ) -> Option<Result<Changes, ArrowError>> {
        match &self.found {
            Found::At(port, rows) if *port == Port::Output(node.into()) => {
                Some(expiring.hold(node, rows.clone()))
            }
            Found::Released(own, rows) if *own == usize::from(node) => Some(Ok(rows.clone())),
            Found::Nothing | Found::At(..) | Found::Released(..) => None,
        }
    }
}

/// Returns the map that a task reads.
fn space_of<'a>(graph: &Graph, task: &Task, stored: &'a dyn Stored) -> Space<'a> {
    let (node, part) = match task {
        Task::Purge(purge) => return purge.space(graph, stored),
        Task::Site { node, .. } | Task::Rows { node, .. } if *node == graph.nodes.len() => {
            (OUTPUT_NODE.into(), ROWS_PART)
        }
        Task::Site { node, input, .. } | Task::Rows { node, input } => (*node, *input as u16),
        Task::Outlet { outlet, part, .. } => (graph.expiry.outlets[*outlet].node, *part as u16),
        Task::Values { node, call, .. } => (*node, group_at(graph, *node).part_of(*call)),
        Task::Regroup(regrouping) => (regrouping.node, regrouping.part()),
        Task::Rebuild(route) | Task::Restore(route) => (route.origin, route.part),
        Task::Seal { node, action: Some(_), .. } => (*node, 0),
        Task::Seal { node, action: None, .. } => (*node, SUBTOTALS_PART),
        Task::ClearTally(node) => (*node, TALLY_PART),
    };
    Space::new(stored, node as u16, part)
}

fn group_at(graph: &Graph, node: NodeId) -> &Group {
    let Operator::Group(group) = &graph.nodes[node].operator else {
        unreachable!("only a group has aggregates")
    };
    group
}

fn slice_bytes(limits: &Limits) -> usize {
    (limits.bytes_max / SLICE_SHARE).max(1)
}

/// Gives the row of each entry the weight of its copies.
pub(super) fn counted(rows: RecordBatch, entries: &[Entry]) -> Changes {
    Changes {
        rows,
        weights: entries.iter().map(|(_, value)| Copies::decode(value).count).collect(),
    }
}

/// Returns the entries from `first` on, at least one, and the key of the entry after them.
fn read(
    space: &Space<'_>,
    first: &[u8],
    entries_max: usize,
    bytes_max: usize,
) -> Result<(Vec<Entry>, Option<Vec<u8>>), StorageError> {
    let mut entries = Vec::new();
    let mut next = None;
    let mut bytes = 0;
    space.scan_from(&[], first, &mut |key, value| {
        if entries.len() == entries_max || bytes_max < bytes {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        bytes += ENTRY_OVERHEAD + key.len() + value.len();
        entries.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    Ok((entries, next))
}

/// Returns the rows of some entries that a node, or after the last the result, has of one input. Of
/// a group, that is its key.
pub(super) fn decode(
    graph: &Graph,
    node: NodeId,
    input: usize,
    entries: &[Entry],
) -> Result<RecordBatch, ArrowError> {
    let keys = entries.iter().map(|(key, _)| key.as_slice());
    let Some(node) = graph.nodes.get(node) else { return graph.output.codec.decode(keys) };
    match &node.operator {
        Operator::Join(join) if join.bands.is_some() => decode_banded(join, input, entries),
        Operator::Join(join) => join.inputs[input].rows.decode(keys),
        Operator::Window(window) => window.rows.decode(keys),
        Operator::Timer(timer) => timer.rows.decode(keys),
        Operator::Group(group) => {
            let fields = &graph.nodes[node.inputs[0]].schema.fields()[..group.key_count()];
            RowCodec::new(&Arc::new(Schema::new(fields.to_vec())), &[])?.decode(keys)
        }
        _ => unreachable!("no other operator is a site"),
    }
}

/// Decodes the entries of a band join, which have a span between the join key and the rest.
fn decode_banded(join: &Join, side: usize, entries: &[Entry]) -> Result<RecordBatch, ArrowError> {
    let input = &join.inputs[side];
    let malformed = || ArrowError::ParseError("the entry of a join is malformed".into());
    let mut rows = Vec::with_capacity(entries.len());
    for (entry, _) in entries {
        let key_bytes = input.key_bytes(entry).ok_or_else(malformed)?;
        let rest = entry.get(key_bytes + SPAN_BYTES..).ok_or_else(malformed)?;
        rows.push([&entry[..key_bytes], rest].concat());
    }
    input.rows.decode(rows.iter().map(Vec::as_slice))
}

/// Removes groups with the values of their aggregates, until those exceed `bytes_left`. Returns the
/// maps of the operator, and the number of groups that are gone.
pub(super) fn remove_groups<'a>(
    group: &Group,
    node: NodeId,
    entries: &[Entry],
    stored: &'a dyn Stored,
    mut bytes_left: usize,
) -> Result<(Vec<Space<'a>>, usize), StorageError> {
    let spaces = (0..group.spaces()).map(|part| Space::new(stored, node as u16, part));
    let mut spaces = Vec::from_iter(spaces);
    for (count, (key, value)) in entries.iter().enumerate() {
        // The entry of a group goes last, so that the next slice finds what is left of it.
        let mut is_complete = true;
        for values in &mut spaces[1..] {
            is_complete &= free(values, key, &mut bytes_left)?;
        }
        if !is_complete {
            return Ok((spaces, count));
        }
        spaces[0].set(key, Some(value.len()), None);
    }
    Ok((spaces, entries.len()))
}
