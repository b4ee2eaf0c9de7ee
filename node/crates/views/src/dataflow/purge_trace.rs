//! Decides whether erased keys can be [purged](super::purge) from the state that a horizon acts on.
//!
//! Copies erase at different horizons, and must reach the same state. Up to the last lifetime or
//! outlet, every operator must therefore keep the rows of a key *apart*: all that it computes from
//! them has the key, and nothing else depends on them.
//!
//! | operator | keeps them apart if |
//! |---|---|
//! | group, window | the key is part of each group or partition |
//! | join | the other input is shown only in pairs; if both have the key, they are joined on it |

use super::erasure_trace::{HAS_NESTED_KEY, LOSES_KEY, Obstacle, Trace};
use super::graph::{Graph, NodeId, Operator};
use super::join::{Join, UnpairedRows};
use super::purge::{Map, Purge};
use super::schedule::SchedulePart;
use super::window::Functions;

const HAS_FREED: Obstacle = "frees its state by a watermark, and has computed rows of other keys \
                             from the deleted events, so it cannot take those back";

/// Returns for each node whether a lifetime or an outlet acts on it, or on a node after it.
pub(super) fn purged_nodes(graph: &Graph) -> Vec<bool> {
    let mut is_purged = vec![false; graph.nodes.len()];
    graph.expiry.lifetimes.iter().for_each(|lifetime| is_purged[lifetime.node] = true);
    graph.expiry.outlets.iter().for_each(|outlet| is_purged[outlet.node] = true);
    for (id, node) in graph.nodes.iter().enumerate().rev() {
        if is_purged[id] {
            node.inputs.iter().for_each(|input| is_purged[*input] = true);
        }
    }
    is_purged
}

/// Returns the trace of the output of an operator that stores rows or groups, and adds its purges.
pub(super) fn trace_purged(
    graph: &Graph,
    id: NodeId,
    inputs: &[Option<Trace>],
    purges: &mut Vec<Purge>,
) -> Result<Trace, Obstacle> {
    let node = &graph.nodes[id];
    if let Operator::Join(join) = &node.operator {
        return trace_join(graph, id, join, inputs, purges);
    }

    let input = inputs[0].as_ref().ok_or(LOSES_KEY)?;
    let keys = input.keys.as_deref().ok_or(LOSES_KEY)?;
    let width = node.schema.fields().len();
    match &node.operator {
        Operator::Group(group) => {
            let output = input.within(group.key_count());
            purge_input(graph, id, 0, output.keys.as_deref().ok_or(HAS_FREED)?, purges);
            Ok(output)
        }
        Operator::Window(window) => {
            let partition = Vec::from_iter(window.partition.keys.iter().map(|key| key.0));
            let places = places_among(graph, node.inputs[0], keys, &partition).ok_or(HAS_FREED)?;
            let keys = Vec::from_iter(places.iter().map(|place| partition[*place]));
            purge_input(graph, id, 0, &keys, purges);
            if matches!(window.functions, Functions::Running(_)) {
                purges.push(Purge { node: id, map: Map::Subtotals, keys: places });
            }
            Ok(input.within(width - window.functions.count()))
        }
        Operator::Timer(_) => {
            purge_input(graph, id, 0, keys, purges);
            Ok(input.within(width - 1))
        }
        _ => unreachable!("no other operator stores events"),
    }
}

/// Adds the purges of any outlet of a node whose output has this trace.
pub(super) fn purge_outlet(
    graph: &Graph,
    id: NodeId,
    trace: &Trace,
    purges: &mut Vec<Purge>,
) -> Result<(), Obstacle> {
    let outlets = &graph.expiry.outlets;
    let Some(index) = outlets.iter().position(|outlet| outlet.node == id) else { return Ok(()) };
    let keys = trace.keys.as_ref().ok_or(LOSES_KEY)?;
    let rule = outlets[index].rule;
    let held = rule.holds.then_some(SchedulePart::Held);
    let retained = rule.retention.map(|_| SchedulePart::Retained);
    for part in held.into_iter().chain(retained) {
        purges.push(Purge { node: id, map: Map::Outlet(index, part), keys: keys.clone() });
    }
    Ok(())
}

fn trace_join(
    graph: &Graph,
    id: NodeId,
    join: &Join,
    inputs: &[Option<Trace>],
    purges: &mut Vec<Purge>,
) -> Result<Trace, Obstacle> {
    // Purge each input that has erased rows, and find their key in its join key.
    let mut places = Vec::new();
    for (side, (trace, input)) in inputs.iter().zip(&join.inputs).enumerate() {
        let Some(trace) = trace else { continue };
        if join.bands.is_some() && !input.has_plain_key() {
            return Err(HAS_NESTED_KEY);
        }
        let keys = trace.keys.as_deref().ok_or(LOSES_KEY)?;
        places.push(places_among(graph, graph.nodes[id].inputs[side], keys, &input.key_columns()));
        purge_input(graph, id, side, keys, purges);
    }

    // If both have, an erased row must match only erased rows.
    if let [left, right] = places.as_slice()
        && (left.is_none() || left != right)
    {
        return Err(HAS_FREED);
    }

    // Take the key from an input of which every row of the output has a row.
    for (side, trace) in inputs.iter().enumerate() {
        if let Some(trace) = trace
            && join.inputs[1 - side].unpaired == UnpairedRows::Never
        {
            let first = if join.shows_pairs { side * join.inputs[0].width } else { 0 };
            return Ok(trace.within(join.inputs[side].width).moved(|key| Some(first + key)));
        }
    }
    Err(HAS_FREED)
}

/// Adds the purges of what an operator stores of one input, whose columns `keys` have the key.
fn purge_input(graph: &Graph, id: NodeId, input: usize, keys: &[usize], purges: &mut Vec<Purge>) {
    let mut counted_by = None;
    for (index, lifetime) in graph.expiry.lifetimes.iter().enumerate() {
        if lifetime.node != id || lifetime.side().unwrap_or(0) != input {
            continue;
        }
        let prefix = Vec::from_iter(lifetime.keys.keys.iter().map(|key| key.0));
        match places_among(graph, graph.nodes[id].inputs[input], keys, &prefix) {
            Some(keys) => purges.push(Purge { node: id, map: Map::Prefixes(index), keys }),
            None => counted_by = Some(index),
        }
    }
    purges.push(Purge { node: id, map: Map::Rows { input, counted_by }, keys: keys.to_vec() });
}

/// Returns the place of each of the columns `keys` of a node, or of a copy of it, among `columns`.
fn places_among(
    graph: &Graph,
    node: NodeId,
    keys: &[usize],
    columns: &[usize],
) -> Option<Vec<usize>> {
    let place = |key: &usize| {
        let wanted = origin(graph, node, *key);
        columns.iter().position(|column| origin(graph, node, *column) == wanted)
    };
    keys.iter().map(place).collect()
}

/// Follows a column back through the filters and projections that only copy it.
fn origin(graph: &Graph, id: NodeId, column: usize) -> (NodeId, usize) {
    let node = &graph.nodes[id];
    let copied = match &node.operator {
        Operator::Filter(_) => Some(column),
        Operator::Project(columns) if columns[column].is_trivial() => {
            let width = graph.nodes[node.inputs[0]].schema.fields().len();
            (0..width).find(|input| columns[column].reads(*input))
        }
        _ => None,
    };
    copied.map_or((id, column), |copied| origin(graph, node.inputs[0], copied))
}
