//! Derives the state of a graph from that of a *former* one, some of whose nodes it has kept.
//!
//! 1. The entries of the kept nodes are copied.
//! 2. The rows that those nodes have passed on so far are *replayed* into the nodes that follow
//!    them now. They are taken from the entries of groups, or from the former result.
//! 3. The caller gives the new sources their events, from their own start. The kept sources get
//!    only those beyond the [`Inherited`] frontiers.
//!
//! A result does not depend on the order of changes, so the state is again a function of the
//! frontiers, wherever the former copy stood. No sweep runs before the replay has ended, because
//! the replayed rows may be older than the horizon.
//!
//! If only `idle_after` changes, all nodes are kept and none runs. The new value holds from where
//! the former copy stood, so the copies must agree on one such state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use arrow::datatypes::SchemaRef;

use super::changes::Changes;
use super::codec::RowCodec;
use super::context::{Context, Limits, StepError};
use super::expiry::SWEEP;
use super::graph::{Graph, NodeId, Operator};
use super::kept::{Kept, KeptEvents, KeptRows, KeptSessions};
use super::output::{INDEX_PART, OUTPUT_NODE, QUARANTINE_PART, ROWS_PART};
use super::progress::{Progress, Usage};
use super::schedule::{SchedulePart, TIME_BYTES};
use super::state::{Copies, ENTRY_OVERHEAD, StorageError, Stored, Writes, prefix_of};
use super::step::{Purpose, Supplied, step_with, store_result};
use super::{map, upsert};

/// The memory that a step needs for each byte of the former state that it reads.
const MEMORY_PER_BYTE: usize = 16;

/// The length of the node and the part with which each key begins.
const PREFIX_BYTES: usize = 4;

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// The position that the kept nodes have, while the others are catching up with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inherited {
    /// The frontiers of the former copy.
    pub frontiers: BTreeMap<StreamId, Frontier>,
    /// Its closed time.
    closed_until: Time,
}

/// A graph and a state of it.
#[derive(Clone, Copy)]
pub struct GraphState<'a> {
    /// The operators.
    pub graph: &'a Graph,
    /// Their entries.
    pub stored: &'a dyn Stored,
}

/// What a step gets instead of events.
pub(super) struct Replay<'a> {
    /// The changes that a node passes on. Without them, the nodes run for the first time.
    pub rows: Option<(NodeId, Changes)>,
    /// The change in the number of quarantined rows, by reason.
    pub quarantined: BTreeMap<String, i64>,
    /// The nodes that do not run.
    idle: &'a BTreeSet<NodeId>,
}

/// The work that remains of the first two stages, and the progress of the new state.
#[derive(Clone, Debug)]
pub struct Succession {
    tasks: VecDeque<Task>,
    /// The nodes that have had the replayed rows.
    idle: BTreeSet<NodeId>,
    /// The progress after the last step.
    pub progress: Progress,
}

#[derive(Clone, Debug)]
enum Task {
    /// Runs the new nodes for the first time, and takes these rows out of the quarantine.
    Begin(Vec<(String, i64)>),
    /// Reads the former entries in `[start, end)`, which are for `node` of the new graph.
    Read { start: Vec<u8>, end: Vec<u8>, node: NodeId, contents: Contents },
}

/// What some entries of the former state are.
#[derive(Clone, Debug)]
enum Contents {
    /// State that stays as it is.
    State,
    /// The groups of an aggregate, or the rows of a table.
    Rows,
    /// The input of this window.
    Events(NodeId),
    /// The result.
    Result,
    /// The result, which is also that of the new graph.
    SameResult,
    /// The result of sessions, as of a horizon.
    Sessions(KeptSessions, Option<Time>),
    /// The rows in a schedule of the outlet at the start of a path.
    Scheduled(SchedulePart, Vec<NodeId>),
}

impl Replay<'_> {
    /// Returns the changes of a node, unless its operator runs.
    pub fn output(&self, node: NodeId, schema: &SchemaRef) -> Option<Changes> {
        match &self.rows {
            Some((replayed, changes)) if *replayed == node => Some(changes.clone()),
            _ => self.idle.contains(&node).then(|| Changes::none(schema)),
        }
    }
}

impl Task {
    /// Reads one part of the former node `origin`.
    fn part(origin: NodeId, part: u16, node: NodeId, contents: Contents) -> Task {
        let [start, end] = [part, part + 1].map(|part| prefix_of(origin as u16, part));
        Task::Read { start, end, node, contents }
    }
}

impl Succession {
    /// Begins to derive the state of `graph` from a former one with this progress, which has no
    /// deferred work. `dropped` is the quarantine of a [trial](Succession::trial).
    #[must_use]
    pub fn new(
        graph: &Graph,
        former_graph: &Graph,
        kept: &Kept,
        former: &Progress,
        dropped: Vec<(String, i64)>,
    ) -> Succession {
        // The outlet of the former result moves to the new one, so its schedules are left out.
        let origins = kept.origins(graph, former_graph);
        let is_unchanged = matches!(kept.rows, KeptRows::Unchanged(_));
        let outlet = former_graph.path_from_outlet().filter(|_| !is_unchanged).map(|path| path[0]);
        let mut tasks = VecDeque::new();
        let mut copy = |node, start, end| {
            tasks.push_back(Task::Read { start, end, node, contents: Contents::State });
        };
        for (&node, &origin) in &origins {
            let at = |part: u16| prefix_of(origin as u16, part);
            let end = prefix_of(origin as u16 + 1, 0);
            if outlet == Some(origin) {
                copy(node, at(0), at(SchedulePart::Retained as u16));
                copy(node, at(SchedulePart::RightKeys as u16), end);
            } else {
                copy(node, at(0), end);
            }
        }
        let [start, end] = [QUARANTINE_PART, INDEX_PART].map(|part| prefix_of(OUTPUT_NODE, part));
        copy(OUTPUT_NODE.into(), start, end);
        if !is_unchanged {
            tasks.push_back(Task::Begin(dropped));
        }
        tasks.extend(replays(kept, former_graph, former));
        if let Some(KeptEvents { input, window }) = kept.events {
            tasks.push_back(Task::part(origins[&window], 0, input, Contents::Events(window)));
        }

        let inherited = Inherited {
            frontiers: former.frontiers.clone(),
            closed_until: former.marks.closed.until,
        };
        let marks = if let KeptRows::Unchanged(created_at) = kept.rows {
            former.marks.for_other_idle_after(former_graph, created_at)
        } else {
            former.marks.renumbered(&origins).without_horizon()
        };
        let progress = Progress {
            quarantined: former.quarantined,
            frontiers: former.frontiers.clone(),
            marks,
            diverged: former.diverged.clone(),
            inherited: Some(inherited),
            ..before_first_step(graph, former)
        };
        let mut idle = origins.into_keys().collect();
        if let KeptRows::Groups(_) = kept.rows {
            idle = graph.idle_nodes(idle);
        }
        Succession { tasks, idle, progress }
    }

    /// Begins to replay the kept groups and the rows of tables into the former graph itself, over
    /// an empty state. Its quarantine then has the rows that have failed in the nodes which are not
    /// kept. Returns `None` if there are no such rows.
    #[must_use]
    pub fn trial(
        graph: &Graph,
        former_graph: &Graph,
        kept: &Kept,
        former: &Progress,
    ) -> Option<Succession> {
        let KeptRows::Groups(groups) = &kept.rows else { return None };
        let is_table = |id: &NodeId| {
            matches!(former_graph.nodes[*id].operator, Operator::Upsert(_) | Operator::Mirror(_))
        };
        let tables = (0..former_graph.nodes.len()).filter(is_table);
        let replayed = BTreeSet::from_iter(tables.chain(groups.values().copied()));
        let mut tasks = VecDeque::from([Task::Begin(Vec::new())]);
        tasks.extend(replayed.into_iter().map(|node| Task::part(node, 0, node, Contents::Rows)));
        let idle =
            former_graph.idle_nodes(kept.origins(graph, former_graph).into_values().collect());
        let progress = before_first_step(former_graph, former);
        (former.quarantined != 0).then_some(Succession { tasks, idle, progress })
    }

    /// Returns true if no step is left.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.tasks.is_empty() && self.progress.deferred.is_empty()
    }

    /// Returns false if the next step does deferred work.
    #[must_use]
    pub fn takes_entries(&self) -> bool {
        !self.tasks.is_empty() && self.progress.takes_input()
    }

    /// Does a slice of the deferred work, or else takes up to `entries_max` former entries.
    ///
    /// # Errors
    /// See [`StepError`]. The succession must then be discarded.
    pub fn step(
        &mut self,
        former: GraphState<'_>,
        own: GraphState<'_>,
        entries_max: usize,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        let task = if self.takes_entries() { self.tasks.pop_front() } else { None };
        let mut replay = Replay { rows: None, quarantined: BTreeMap::new(), idle: &self.idle };
        let (start, end, node, contents) = match task {
            None => {
                return run(
                    own,
                    Purpose::Advance(&Supplied::default()),
                    &mut self.progress,
                    limits,
                );
            }
            Some(Task::Begin(dropped)) => {
                replay.quarantined.extend(dropped.into_iter().map(|(why, count)| (why, -count)));
                return run(own, Purpose::Replay(&replay), &mut self.progress, limits);
            }
            Some(Task::Read { start, end, node, contents }) => (start, end, node, contents),
        };

        // Read a slice, and leave the rest to the next step.
        let bytes_max = limits.bytes_max / MEMORY_PER_BYTE;
        let (entries, next) = read(former.stored, &start, &end, entries_max, bytes_max)?;
        if let Some(start) = next {
            self.tasks.push_front(Task::Read { start, end, node, contents: contents.clone() });
        }

        // Copy the entries, or replay their rows.
        let result = || counted_rows(&former.graph.output.codec, PREFIX_BYTES, &entries);
        let changes = match contents {
            Contents::State => return Ok(self.copy(node, entries)),
            Contents::Rows => stored_rows(&own.graph.nodes[node].operator, entries)?,
            Contents::Events(window) => stored_rows(&own.graph.nodes[window].operator, entries)?,
            Contents::Result => result()?,
            Contents::SameResult => return store(own, &result()?, &mut self.progress, limits),
            Contents::Sessions(sessions, horizon) => {
                let schema = &own.graph.nodes[node].schema;
                let rows = sessions.with_last_times(former, horizon, result()?, schema)?;
                unretained(former.graph, rows)?
            }
            Contents::Scheduled(part, path) => {
                let mut context = Context::new(limits);
                let rows = scheduled_rows(own.graph, &path, &entries, &mut context)?;
                // The other rows have taken the path before.
                if let SchedulePart::Held = part {
                    replay.quarantined = context.quarantined;
                }
                rows
            }
        };
        let schema = &own.graph.nodes[node].schema;
        let columns = changes.rows.columns().iter().take(schema.fields().len()).cloned().collect();
        let changes = Changes::of(schema, columns, changes.weights)?;
        replay.rows = Some((node, changes));
        run(own, Purpose::Replay(&replay), &mut self.progress, limits)
    }

    fn copy(&mut self, node: NodeId, mut entries: Entries) -> Writes {
        // The quarantine counts towards the result, whose usage comes last.
        let result = self.progress.usage.len() - 1;
        for (key, value) in &mut entries {
            key[..2].copy_from_slice(&(node as u16).to_be_bytes());
            self.progress.usage[node.min(result)].add(key.len() + value.len());
        }
        Writes { puts: entries.into_iter().collect(), ..Writes::default() }
    }
}

/// Adds rows to the result and its indexes, past all operators and outlets.
fn store(
    own: GraphState<'_>,
    rows: &Changes,
    progress: &mut Progress,
    limits: &Limits,
) -> Result<Writes, StepError> {
    // The result has no log during a succession, so nothing is lent.
    let (mut writes, mut lent) = (Writes::default(), Writes::default());
    let context = Context::new(limits);
    store_result(own.graph, rows, own.stored, progress, &mut writes, &mut lent, context)?;
    Ok(writes)
}

/// Runs a step without events.
fn run(
    own: GraphState<'_>,
    purpose: Purpose<'_>,
    progress: &mut Progress,
    limits: &Limits,
) -> Result<Writes, StepError> {
    let GraphState { graph, stored } = own;
    let stepped = step_with(graph, &[], purpose, stored, progress, limits)?;

    // The first step after the succession defers the sweep again.
    progress.deferred.remove(&SWEEP);
    Ok(stepped.writes)
}

impl Progress {
    /// Records that the new sources have reached the inherited frontiers.
    pub fn end_succession(&mut self, graph: &Graph) {
        let Some(inherited) = self.inherited.take() else { return };
        self.marks.closed.until = self.marks.closed.until.max(inherited.closed_until);
        self.marks.finish_handovers(graph);
    }
}

/// Returns the progress of an empty state at the time of `former`, so that no timer moves.
fn before_first_step(graph: &Graph, former: &Progress) -> Progress {
    let mut progress = Progress { time: former.time, ..Progress::default() };
    progress.set_indexes(&graph.indexes);
    progress.usage.resize(graph.nodes.len() + 1, Usage::default());
    progress
}

/// Returns the tasks that replay all rows of the kept nodes.
fn replays(kept: &Kept, former_graph: &Graph, former: &Progress) -> Vec<Task> {
    let last = kept.nodes - 1;
    let result = |contents| Task::part(OUTPUT_NODE.into(), ROWS_PART, last, contents);
    let scheduled = |part: SchedulePart| {
        let path = former_graph.path_from_outlet()?;
        Some(Task::part(path[0], part as u16, last, Contents::Scheduled(part, path)))
    };
    let groups = |(node, origin): (&NodeId, &NodeId)| Task::part(*origin, 0, *node, Contents::Rows);
    let mut tasks = Vec::new();
    match &kept.rows {
        KeptRows::Groups(nodes) => return nodes.iter().map(groups).collect(),
        KeptRows::Unchanged(_) => return vec![result(Contents::SameResult)],
        KeptRows::Result => tasks.push(result(Contents::Result)),
        KeptRows::Sessions(sessions) => {
            tasks.push(groups((&sessions.group, &sessions.group)));
            tasks.push(result(Contents::Sessions(sessions.clone(), former.marks.horizon)));
            tasks.extend(scheduled(SchedulePart::Retained));
        }
    }
    tasks.extend(scheduled(SchedulePart::Held));
    tasks
}

/// Returns the first entries of a range, at least one if it has any, and the key after them.
fn read(
    stored: &dyn Stored,
    start: &[u8],
    end: &[u8],
    entries_max: usize,
    bytes_max: usize,
) -> Result<(Entries, Option<Vec<u8>>), StorageError> {
    let mut entries = Entries::new();
    let mut bytes = 0;
    let mut next = None;
    stored.scan(start, Some(end), &mut |key, value| {
        if !entries.is_empty() && (entries_max <= entries.len() || bytes_max <= bytes) {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        bytes += ENTRY_OVERHEAD + key.len() + value.len();
        entries.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    Ok((entries, next))
}

/// Returns the rows that an aggregate, a table or a mirror has passed on for these entries.
/// For a window, returns the rows that it has got.
fn stored_rows(operator: &Operator, mut entries: Entries) -> Result<Changes, StepError> {
    if let Operator::Mirror(rows) = operator {
        return counted_rows(&rows.codec, PREFIX_BYTES, &entries);
    }
    if let Operator::Upsert(table) = operator {
        let rows = entries.iter().map(|(_, entry)| upsert::decode(entry).map(|(_, row)| row));
        let rows = table.output.decode(rows.collect::<Result<Vec<_>, _>>()?)?;
        return Ok(Changes { rows, weights: vec![1; entries.len()] });
    }
    if let Operator::Window(window) = operator {
        return counted_rows(&window.rows, PREFIX_BYTES, &entries);
    }
    let Operator::Group(group) = operator else {
        return Err(StorageError("the former state has other operators".into()).into());
    };
    for (key, _) in &mut entries {
        key.drain(..PREFIX_BYTES);
    }
    let (mut changes, _) = group.retractions(&entries)?;
    changes.weights.fill(1);
    Ok(changes)
}

/// Returns the rows in a schedule of the first node of a path, as its last node would give them.
fn scheduled_rows(
    graph: &Graph,
    path: &[NodeId],
    entries: &[(Vec<u8>, Vec<u8>)],
    context: &mut Context<'_>,
) -> Result<Changes, StepError> {
    let codec = RowCodec::new(&graph.nodes[path[0]].schema, &[])?;
    let mut rows = counted_rows(&codec, PREFIX_BYTES + TIME_BYTES, entries)?;
    for node in path[1..].iter().map(|id| &graph.nodes[*id]) {
        rows = match &node.operator {
            _ if rows.is_empty() => Changes::none(&node.schema),
            Operator::Filter(condition) => map::filter(condition, &rows, context)?,
            Operator::Project(columns) => map::project(columns, &node.schema, &rows, context)?,
            _ => unreachable!("only filters and projections follow the outlet"),
        };
    }
    Ok(rows)
}

/// Leaves out the sessions that the schedule of a retention has too, with their true last times.
fn unretained(former: &Graph, sessions: Changes) -> Result<Changes, StepError> {
    if former.expiry.outlets.iter().all(|outlet| outlet.rule.retention.is_none()) {
        return Ok(sessions);
    }
    let lasts = sessions.rows.column(sessions.rows.num_columns() - 1);
    let timeless = (0..sessions.len()).filter(|row| lasts.is_null(*row)).map(|row| row as u32);
    Ok(sessions.take(&Vec::from_iter(timeless))?)
}

/// Returns the rows of entries that have a row after `skipped` bytes of their key, and its copies.
fn counted_rows(
    codec: &RowCodec,
    skipped: usize,
    entries: &[(Vec<u8>, Vec<u8>)],
) -> Result<Changes, StepError> {
    let rows = codec.decode(entries.iter().map(|(key, _)| &key[skipped..]))?;
    let weights = entries.iter().map(|(_, value)| Copies::decode(value).count).collect();
    Ok(Changes { rows, weights })
}
