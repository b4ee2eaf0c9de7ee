//! Decides whether the state of a graph can follow a `DELETE`, and where its erased rows are.
//!
//! The events may be gone, so the rows must be found in the state, by the columns of a *key*. Those
//! are traced from the sources as plain copies. A *site* is an input of an operator, or the result,
//! that looks for the erased keys in its own state. There are two reasons for one:
//!
//! - It is the first to store the rows. It retracts them, and the operators after it follow.
//! - It was planned for an input without retractions, and has forgotten rows. It can still drop
//!   whole groups or partitions, if the key is part of theirs.
//!
//! A deduplication of events by other columns has forgotten rows too. It keeps only one row of each
//! partition, so a row that comes again changes nothing. It therefore *rereads* all events that
//! remain, and the best of those takes the place of an erased row.
//!
//! Where a horizon acts, rows are [purged](super::purge_trace) instead, and none is retracted.
//!
//! After a union, the rows of all inputs look alike. The other sources must then lose their rows
//! with the keys too, and get back those of the events that remain: see [`Graph::united_with`].
//!
//! A source without the key may go on counting the deleted events: see [`Graph::check_counting`].

use std::collections::BTreeSet;

use alluvium_core::meta::erasures::KeyColumns;
use arrow::datatypes::DataType;

use super::graph::{Graph, Node, NodeId, Operator};
use super::join::{Join, UnpairedRows};
use super::purge::Purge;
use super::purge_trace::{purge_outlet, purged_nodes, trace_purged};
use super::window::{Bound, Window};

/// The reason for which a view cannot follow a `DELETE`. It completes "the view …".
pub type Obstacle = &'static str;

pub(super) const LOSES_KEY: Obstacle = "stores rows or groups without the plain columns of the \
                                        condition, so it cannot find those of the deleted events";
const MIXES_ROWS: Obstacle = "mixes the rows of the stream with others, so it cannot tell which \
                              are those of the deleted events";
const HAS_FORGOTTEN: Obstacle = "keeps only the best rows or values, of groups that the columns of \
                                 the condition do not determine, so it cannot replace deleted ones";
pub(super) const HAS_NESTED_KEY: Obstacle =
    "joins on a range and on an array or struct, so it cannot list rows";
const KEEPS_VALUES: Obstacle = "may have deleted values in its state, and can find them only by a \
                                condition with = or IN on columns that it stores or groups by";

/// A place at which erased rows are found.
#[derive(Clone, Debug)]
pub(super) struct Site {
    /// The operator, or for the result the number of nodes.
    pub node: NodeId,
    pub input: usize,
    /// The columns of that input which have the key.
    pub keys: Vec<usize>,
    /// The source whose events it rereads.
    pub rereads: Option<usize>,
}

/// All state in which erased rows are looked for, in the order of the nodes.
#[derive(Debug, Default)]
pub(super) struct Places {
    pub purges: Vec<Purge>,
    pub sites: Vec<Site>,
}

/// What an erasure does to the output of a node.
#[derive(Clone)]
pub(super) struct Trace {
    /// Columns in which no row may keep an erased key.
    pub keys: Option<Vec<usize>>,
    /// True if the node retracts all erased rows. Otherwise a later site must find them by `keys`.
    is_retracted: bool,
}

/// What a column may tell about a deleted event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Taint {
    /// A number, time or truth value, or nothing of the event.
    Measurement,
    /// Any other value, which may be a name.
    Text,
    /// It is computed from a column of the condition.
    Condition,
}

impl Trace {
    /// Moves the key to the columns that `place` returns.
    pub fn moved(&self, place: impl Fn(usize) -> Option<usize>) -> Trace {
        let keys = self.keys.as_ref().and_then(|keys| keys.iter().map(|key| place(*key)).collect());
        Trace { keys, is_retracted: self.is_retracted }
    }

    /// Keeps the key if it lies in the first `width` columns.
    pub fn within(&self, width: usize) -> Trace {
        self.moved(|key| (key < width).then_some(key))
    }

    fn site(&self, node: NodeId, input: usize) -> Result<Site, Obstacle> {
        let obstacle = if self.is_retracted { HAS_FORGOTTEN } else { LOSES_KEY };
        Ok(Site { node, input, keys: self.keys.clone().ok_or(obstacle)?, rereads: None })
    }
}

impl Graph {
    /// Checks that the rows with some keys can be removed from all state after these sources.
    /// Returns true if an operator must then reread the events that remain.
    ///
    /// # Errors
    /// Returns why they cannot.
    pub fn check_erasing(&self, sources: &KeyColumns) -> Result<bool, Obstacle> {
        Ok(self.places(sources)?.sites.iter().any(|site| site.rereads.is_some()))
    }

    /// Returns the other sources whose events a union mixes with those of `sources`, before any are
    /// stored. There are none if old events cannot be applied again.
    #[must_use]
    pub fn united_with(&self, sources: &KeyColumns) -> BTreeSet<u16> {
        let mut united = BTreeSet::new();
        if self.has_horizon() || self.nodes.iter().any(|node| node.operator.is_temporal_join()) {
            return united;
        }

        // Find the sources whose events reach each node without being stored.
        let mut reaching: Vec<BTreeSet<u16>> = Vec::with_capacity(self.nodes.len());
        for node in &self.nodes {
            let own: BTreeSet<u16> = match &node.operator {
                Operator::Source(source) => BTreeSet::from([*source as u16]),
                _ if node.has_state() => BTreeSet::new(),
                _ => node.inputs.iter().flat_map(|input| &reaching[*input]).copied().collect(),
            };
            if own.iter().any(|source| sources.contains_key(source)) {
                united.extend(own.iter().copied().filter(|source| !sources.contains_key(source)));
            }
            reaching.push(own);
        }
        united
    }

    /// Traces the keys from these sources to the result.
    pub(super) fn places(&self, sources: &KeyColumns) -> Result<Places, Obstacle> {
        let is_purged = purged_nodes(self);
        let mut places = Places::default();
        let mut traces: Vec<Option<Trace>> = Vec::with_capacity(self.nodes.len());
        for (id, node) in self.nodes.iter().enumerate() {
            let inputs = Vec::from_iter(node.inputs.iter().map(|input| traces[*input].clone()));
            let stores_rows = node.has_state() && !node.operator.is_temporal_join();
            let trace = if let Operator::Source(source) = &node.operator {
                let keys = sources.get(&(*source as u16));
                let keys = keys.map(|keys| Vec::from_iter(keys.iter().copied().map(usize::from)));
                keys.map(|keys| Trace { keys: Some(keys), is_retracted: false })
            } else if is_purged[id] && stores_rows && inputs.iter().any(Option::is_some) {
                Some(trace_purged(self, id, &inputs, &mut places.purges)?)
            } else {
                trace_through(self, id, &inputs, &mut places.sites)?
            };
            if let Some(trace) = &trace {
                purge_outlet(self, id, trace, &mut places.purges)?;
            }
            traces.push(trace);
        }
        if let Some(result) = traces.pop().flatten().filter(|result| !result.is_retracted) {
            places.sites.push(result.site(self.nodes.len(), 0)?);
        }
        Ok(places)
    }

    /// Checks that a source may go on counting deleted events: its rows reach the result only
    /// through aggregates, and no state has the columns `condition` or a text among the values of
    /// an aggregate.
    ///
    /// # Errors
    /// Returns why it may not.
    pub fn check_counting(&self, source: usize, condition: &[usize]) -> Result<(), Obstacle> {
        // A node has taints for as long as its rows stand for single events of the source.
        let mut taints: Vec<Option<Vec<Taint>>> = Vec::with_capacity(self.nodes.len());
        for (id, node) in self.nodes.iter().enumerate() {
            let inputs = node.inputs.iter().filter_map(|input| taints[*input].as_deref());
            let inputs = Vec::from_iter(inputs);
            let own = match &node.operator {
                Operator::Source(index) if *index == source => Some(taints_of(node, |column| {
                    if condition.contains(&column) { Taint::Condition } else { Taint::Text }
                })),
                _ if inputs.is_empty() => None,
                _ => taints_through(node, &inputs)?,
            };
            let has_outlet = self.expiry.outlets.iter().any(|outlet| outlet.node == id);
            if has_outlet && own.as_ref().is_some_and(|it| it.contains(&Taint::Condition)) {
                return Err(KEEPS_VALUES);
            }
            taints.push(own);
        }
        match taints.pop().flatten() {
            Some(result) if result.contains(&Taint::Condition) => Err(KEEPS_VALUES),
            Some(_) => Err(LOSES_KEY),
            None => Ok(()),
        }
    }
}

/// Returns the trace of an operator's output, and adds its sites.
fn trace_through(
    graph: &Graph,
    id: NodeId,
    inputs: &[Option<Trace>],
    sites: &mut Vec<Site>,
) -> Result<Option<Trace>, Obstacle> {
    let Some(input) = inputs.iter().flatten().next() else { return Ok(None) };
    let node = &graph.nodes[id];
    let width = node.schema.fields().len();
    Ok(Some(match &node.operator {
        // A temporal join stores no event, and its rows begin with the columns of theirs.
        Operator::Filter(_) | Operator::Gate(_) | Operator::TemporalJoin(_) => input.clone(),
        Operator::Project(columns) => {
            input.moved(|key| columns.iter().position(|it| it.is_trivial() && it.reads(key)))
        }
        Operator::Unnest(unnest) => {
            input.moved(|key| unnest.columns.iter().position(|column| *column == (key, false)))
        }
        Operator::Union => union_of(input, inputs)?,
        Operator::Join(join) => trace_join(id, join, inputs, sites)?,
        Operator::Group(group) => {
            let output = input.within(group.key_count());
            if !input.is_retracted || group.forgets() {
                sites.push(output.site(id, 0)?);
            }
            Trace { is_retracted: true, ..output }
        }
        Operator::Window(window) => {
            let is_partition = |key: &usize| window.partition.keys.iter().any(|it| it.0 == *key);
            if window.forgets && input.keys.iter().flatten().any(|key| !is_partition(key)) {
                let source = deduplicated_source(graph, node, window).ok_or(HAS_FORGOTTEN)?;
                sites.push(Site { rereads: Some(source), ..input.site(id, 0)? });
            } else if !input.is_retracted || window.forgets {
                sites.push(input.site(id, 0)?);
            }
            Trace { is_retracted: true, ..input.within(width - window.functions.count()) }
        }
        // A timer stores only the rows that the time has yet to pass.
        Operator::Timer(_) => {
            if !input.is_retracted {
                sites.push(input.site(id, 0)?);
            }
            input.within(width - 1)
        }
        Operator::Source(_)
        | Operator::Input
        | Operator::Fold(_)
        | Operator::Constant(_)
        | Operator::Upsert(_) => return Err(LOSES_KEY),
    }))
}

/// Returns the source of a window that shows one row of each partition, if no other state depends
/// on that source except through the window.
fn deduplicated_source(graph: &Graph, node: &Node, window: &Window) -> Option<usize> {
    if window.bound != (Bound::Rows { start: 0, end: 1 }) {
        return None;
    }
    let mut id = node.inputs[0];
    loop {
        if graph.nodes.iter().filter(|it| it.inputs.contains(&id)).count() != 1 {
            return None;
        }
        let node = &graph.nodes[id];
        match &node.operator {
            Operator::Source(source) => return Some(*source),
            Operator::Filter(_) | Operator::Project(_) | Operator::Unnest(_) => id = node.inputs[0],
            _ => return None,
        }
    }
}

/// A key identifies the erased rows of a union only if it does so in every input.
fn union_of(first: &Trace, inputs: &[Option<Trace>]) -> Result<Trace, Obstacle> {
    let is_retracted = inputs.iter().flatten().all(|input| input.is_retracted);
    let has_key = |input: &Option<Trace>| input.as_ref().is_some_and(|it| it.keys == first.keys);
    let keys = first.keys.clone().filter(|_| inputs.iter().all(has_key));
    if keys.is_none() && !is_retracted {
        return Err(MIXES_ROWS);
    }
    Ok(Trace { keys, is_retracted })
}

fn trace_join(
    id: NodeId,
    join: &Join,
    inputs: &[Option<Trace>],
    sites: &mut Vec<Site>,
) -> Result<Trace, Obstacle> {
    let mut outputs = Vec::new();
    for (side, (trace, input)) in inputs.iter().zip(&join.inputs).enumerate() {
        let Some(trace) = trace else { continue };
        let mut is_retracted = true;
        if !trace.is_retracted {
            // A row with a null in its join key or span is not stored, but may be shown unpaired.
            // An erased key has no null.
            let site = trace.site(id, side)?;
            if join.bands.is_some() && !input.has_plain_key() {
                return Err(HAS_NESTED_KEY);
            }
            let is_stored = join.bands.is_none()
                && input.key_columns().iter().all(|column| site.keys.contains(column));
            is_retracted =
                is_stored || matches!(input.unpaired, UnpairedRows::Never | UnpairedRows::Matched);
            sites.push(site);
        }
        let is_shown = join.shows_pairs || input.unpaired != UnpairedRows::Never;
        let first = if join.shows_pairs { side * join.inputs[0].width } else { 0 };
        let shown = trace.moved(|key| (is_shown && key < input.width).then_some(first + key));
        outputs.push(Trace { is_retracted, ..shown });
    }

    // If both inputs lose rows, no one key identifies the pairs that go.
    match outputs.as_slice() {
        [output] => Ok(output.clone()),
        both if both.iter().all(|it| it.is_retracted) => {
            Ok(Trace { keys: None, is_retracted: true })
        }
        _ => Err(MIXES_ROWS),
    }
}

/// Returns the taints of an operator's output, or `None` if it is an aggregate.
fn taints_through(node: &Node, inputs: &[&[Taint]]) -> Result<Option<Vec<Taint>>, Obstacle> {
    let worst = |taints: &[Taint]| taints.iter().copied().max().unwrap_or(Taint::Measurement);
    let input = inputs[0];
    Ok(Some(match &node.operator {
        Operator::Filter(_) | Operator::Gate(_) => input.to_vec(),
        Operator::Project(columns) => taints_of(node, |column| {
            let read = (0..input.len()).filter(|it| columns[column].reads(*it));
            read.map(|it| input[it]).max().unwrap_or(Taint::Measurement)
        }),
        Operator::Group(group) => {
            let keeps_text = group.kept_arguments().any(|it| input[it] != Taint::Measurement);
            if keeps_text || worst(&input[..group.key_count()]) == Taint::Condition {
                return Err(KEEPS_VALUES);
            }
            return Ok(None);
        }
        // The row that an erased key has found may have a name.
        Operator::TemporalJoin(join) => {
            let is_found_by_key = join.key_columns().any(|it| input[it] == Taint::Condition);
            let of_table = if is_found_by_key { Taint::Text } else { Taint::Measurement };
            let width = node.schema.fields().len();
            taints_of(node, |column| {
                join.event_column(column, width).map_or(of_table, |column| input[column])
            })
        }
        // Any column of another operator may come from any column of its inputs.
        _ => {
            let taint = worst(&inputs.concat());
            if taint == Taint::Condition && node.has_state() {
                return Err(KEEPS_VALUES);
            }
            taints_of(node, |_| taint)
        }
    }))
}

/// Returns the taint of each column of a node, given that of what it is computed from.
fn taints_of(node: &Node, origin: impl Fn(usize) -> Taint) -> Vec<Taint> {
    let is_measurement =
        |it: &DataType| it.is_numeric() || it.is_temporal() || *it == DataType::Boolean;
    let fields = node.schema.fields().iter().enumerate();
    let taints = fields.map(|(column, field)| match origin(column) {
        Taint::Text if is_measurement(field.data_type()) => Taint::Measurement,
        taint => taint,
    });
    taints.collect()
}
