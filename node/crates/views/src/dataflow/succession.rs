//! Derives the state of a graph from that of a *former* one, whose first nodes it has kept.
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

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use arrow::array::RecordBatch;

use super::changes::Changes;
use super::codec::RowCodec;
use super::context::{Limits, StepError};
use super::expiry::SWEEP;
use super::graph::{Graph, NodeId, Operator};
use super::output::{INDEX_PART, OUTPUT_NODE, QUARANTINE_PART, ROWS_PART};
use super::progress::{Progress, Usage};
use super::schedule::{SchedulePart, TIME_BYTES};
use super::state::{Copies, ENTRY_OVERHEAD, StorageError, Stored, Writes, prefix_of};
use super::step::{Purpose, Supplied, step_with};

/// The memory that a step needs for each byte of the former state that it reads.
const MEMORY_PER_BYTE: usize = 16;

/// The length of the node and the part with which each key begins.
const PREFIX_BYTES: usize = 4;

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// The part of a graph that is the same in the former one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The number of leading nodes.
    pub nodes: usize,
    /// The aggregates among them that lead to the other nodes. Without any, all of the former graph
    /// is kept, and its result does.
    pub groups: Vec<NodeId>,
}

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
pub(super) enum Replay {
    /// Runs the nodes from this one on for the first time.
    Begin {
        first: NodeId,
        /// The number of rows that the dropped nodes had quarantined, by reason.
        dropped: Vec<(String, i64)>,
    },
    /// Passes on changes of a kept node.
    Rows(NodeId, Changes),
}

/// The work that remains of the first two stages, and the progress of the new state.
#[derive(Clone, Debug)]
pub struct Succession {
    tasks: VecDeque<Task>,
    /// The progress after the last step.
    pub progress: Progress,
}

#[derive(Clone, Debug)]
enum Task {
    /// See [`Replay::Begin`].
    Begin(NodeId, Vec<(String, i64)>),
    /// Reads the former entries in `[start, end)`.
    Read { start: Vec<u8>, end: Vec<u8>, contents: Contents },
}

/// What some entries of the former state are.
#[derive(Clone, Copy, Debug)]
enum Contents {
    /// State that stays as it is.
    State,
    /// The groups of a node.
    Groups(NodeId),
    /// The result, which this node has computed.
    Result(NodeId),
    /// The rows of a node that are not final yet.
    Held(NodeId),
}

impl Succession {
    /// Begins to derive the state of `graph` from a former one with this progress, which has no
    /// deferred work. `dropped` is the quarantine of a [trial](Succession::trial).
    #[must_use]
    pub fn new(
        graph: &Graph,
        kept: &Kept,
        former: &Progress,
        dropped: Vec<(String, i64)>,
    ) -> Succession {
        // The outlet of the last kept node moves to the new result, so its schedules are left out.
        let last = kept.nodes as u16 - 1;
        let copied = [
            (prefix_of(0, 0), prefix_of(last, SchedulePart::Retained as u16)),
            (prefix_of(last, SchedulePart::RightKeys as u16), prefix_of(last + 1, 0)),
            (prefix_of(OUTPUT_NODE, QUARANTINE_PART), prefix_of(OUTPUT_NODE, INDEX_PART)),
        ];
        let copies =
            copied.map(|(start, end)| Task::Read { start, end, contents: Contents::State });
        let mut tasks = VecDeque::from(copies);
        tasks.push_back(Task::Begin(kept.nodes, dropped));
        tasks.extend(replays(kept));

        let inherited = Inherited {
            frontiers: former.frontiers.clone(),
            closed_until: former.marks.closed.until,
        };
        let mut progress = Progress {
            quarantined: former.quarantined,
            frontiers: former.frontiers.clone(),
            marks: former.marks.without_horizon(),
            inherited: Some(inherited),
            ..before_first_step(graph, former)
        };
        progress.links.borrowing.extend(former.links.borrowing.range(..kept.nodes as u16));
        Succession { tasks, progress }
    }

    /// Begins to replay the rows into the former graph itself, over an empty state. Its quarantine
    /// then has the rows that have failed in the nodes which are not kept.
    #[must_use]
    pub fn trial(former_graph: &Graph, kept: &Kept, former: &Progress) -> Succession {
        let mut tasks = VecDeque::from([Task::Begin(kept.nodes, Vec::new())]);
        tasks.extend(replays(kept));
        Succession { tasks, progress: before_first_step(former_graph, former) }
    }

    /// Returns true if no step is left.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.tasks.is_empty() && self.progress.deferred.is_empty()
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
        let task = if self.progress.deferred.is_empty() { self.tasks.pop_front() } else { None };
        let (start, end, contents) = match task {
            None => return self.run(own, None, limits),
            Some(Task::Begin(first, dropped)) => {
                return self.run(own, Some(&Replay::Begin { first, dropped }), limits);
            }
            Some(Task::Read { start, end, contents }) => (start, end, contents),
        };

        // Read a slice, and leave the rest to the next step.
        let bytes_max = limits.bytes_max / MEMORY_PER_BYTE;
        let (entries, next) = read(former.stored, &start, &end, entries_max, bytes_max)?;
        if let Some(start) = next {
            self.tasks.push_front(Task::Read { start, end, contents });
        }

        // Copy the entries, or replay their rows.
        let (node, changes) = match contents {
            Contents::State => return Ok(self.copy(entries)),
            Contents::Groups(node) => (node, group_rows(former.graph, node, entries)?),
            Contents::Result(node) => {
                (node, counted_rows(&former.graph.output.codec, PREFIX_BYTES, &entries)?)
            }
            Contents::Held(node) => {
                let codec = RowCodec::new(&former.graph.nodes[node].schema, &[])?;
                (node, counted_rows(&codec, PREFIX_BYTES + TIME_BYTES, &entries)?)
            }
        };
        let schema = &own.graph.nodes[node].schema;
        let changes = Changes::of(schema, changes.rows.columns().to_vec(), changes.weights)?;
        self.run(own, Some(&Replay::Rows(node, changes)), limits)
    }

    fn copy(&mut self, entries: Entries) -> Writes {
        // The quarantine counts towards the result, whose usage comes last.
        let result = self.progress.usage.len() - 1;
        for (key, value) in &entries {
            let node = usize::from(u16::from_be_bytes([key[0], key[1]]));
            self.progress.usage[node.min(result)].add(key.len() + value.len());
        }
        Writes { puts: entries, deletes: Vec::new() }
    }

    /// Runs a step without events.
    fn run(
        &mut self,
        own: GraphState<'_>,
        replay: Option<&Replay>,
        limits: &Limits,
    ) -> Result<Writes, StepError> {
        let GraphState { graph, stored } = own;
        let sources =
            graph.nodes.iter().filter(|node| matches!(node.operator, Operator::Source(_)));
        let events =
            Vec::from_iter(sources.map(|node| RecordBatch::new_empty(node.schema.clone())));
        let nothing = Supplied::default();
        let purpose = replay.map_or(Purpose::Advance(&nothing), Purpose::Replay);
        let stepped = step_with(graph, &events, purpose, stored, &mut self.progress, limits)?;

        // The first step after the succession defers the sweep again.
        self.progress.deferred.remove(&SWEEP);
        Ok(stepped.writes)
    }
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
fn replays(kept: &Kept) -> Vec<Task> {
    let part = |node: u16, part: u16, contents: Contents| Task::Read {
        start: prefix_of(node, part),
        end: prefix_of(node, part + 1),
        contents,
    };
    if !kept.groups.is_empty() {
        let groups = kept.groups.iter();
        return groups.map(|node| part(*node as u16, 0, Contents::Groups(*node))).collect();
    }
    let last = kept.nodes - 1;
    vec![
        part(OUTPUT_NODE, ROWS_PART, Contents::Result(last)),
        part(last as u16, SchedulePart::Held as u16, Contents::Held(last)),
    ]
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

/// Returns the rows that an aggregate has reported for the groups with these entries.
fn group_rows(graph: &Graph, node: NodeId, mut entries: Entries) -> Result<Changes, StepError> {
    let Operator::Group(group) = &graph.nodes[node].operator else {
        return Err(StorageError("the former state has other operators".into()).into());
    };
    for (key, _) in &mut entries {
        key.drain(..PREFIX_BYTES);
    }
    let (mut changes, _) = group.retractions(&entries)?;
    changes.weights.fill(1);
    Ok(changes)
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
