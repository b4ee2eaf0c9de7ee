//! Chooses the nodes that maintain each view without shards (ADR 0027).
//!
//! The choice depends only on the catalog, so all nodes agree on it. It uses rendezvous hashing: a
//! node that comes or goes moves only the copies for which it ranks among the first.
//!
//! 1. A view that builds on the state of others is placed like the first of those, its *anchor*.
//! 2. The holders are as many, and as far apart, as the replicas of the most demanding input.
//! 3. A dead holder keeps its place, and the next node stands in for it.
//! 4. The holders of a view also hold the views whose changes it reads, unless those have shards.
//!
//! Nodes of different releases must agree, so a change to these rules needs a cluster version.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::holds::Inputs;
use super::layers::Layering;
use super::locality::{Closeness, is_within};
use super::members::{Member, MemberState};
use crate::ids::{NodeId, ViewId};
use crate::stream::{Stream, StreamDefinition, Survive};
use crate::view::{ViewDefinition, ViewEntry};

/// The fewest copies of a view or of its change log, if there are enough nodes.
pub const REPLICAS_MIN: u32 = 3;

type Streams = BTreeMap<String, Arc<Stream>>;
type Views = BTreeMap<String, ViewEntry>;

/// The holders of the generations that not every node maintains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewPlacement(BTreeMap<ViewId, Vec<NodeId>>);

impl ViewPlacement {
    /// Places the views of a catalog.
    #[must_use]
    pub fn new(
        streams: &Streams,
        views: &Views,
        members: &BTreeMap<NodeId, Member>,
    ) -> ViewPlacement {
        let members = Vec::from_iter(members.values().filter(|member| member.is_member()));
        let is_anywhere = streams.values().all(|stream| stream.definition.locality.is_empty());
        if members.len() <= REPLICAS_MIN as usize && is_anywhere {
            return ViewPlacement::default();
        }

        // The generations of a view share their holders, because one can inherit from another.
        let mut by_name: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for view in views.values().flat_map(|entry| entry.next.iter().chain([&entry.current])) {
            let view = &view.definition;
            let below = stored_inputs(view, streams, views);
            let anchor = below.iter().find(|input| is_lowest(input, streams, views));
            let inputs = Inputs::of(&view.reads, streams, views).streams;
            let nodes = holders(&anchor.unwrap_or(&view).name, most_demanding(&inputs), &members);
            let is_stored = view.options.dataflow || view.options.needs_rows();
            for held in below.into_iter().filter(|_| is_stored).chain([view]) {
                add_missing(by_name.entry(&held.name).or_default(), &nodes);
            }
        }

        let mut placement = ViewPlacement::default();
        for (name, nodes) in by_name.into_iter().filter(|(_, nodes)| nodes.len() < members.len()) {
            let ViewEntry { current, next, .. } = &views[name];
            placement.0.extend(next.iter().chain([current]).map(|view| (view.id, nodes.clone())));
        }
        placement
    }

    /// Returns the holders of a generation or companion, dead ones too. `None` stands for all.
    #[must_use]
    pub fn holders(&self, view: ViewId) -> Option<&[NodeId]> {
        self.0.get(&view.generation()).map(Vec::as_slice)
    }
}

/// Returns the input after which the copies and the change log of a view are placed.
#[must_use]
pub fn most_demanding<'a>(inputs: &[&'a Stream]) -> Option<&'a StreamDefinition> {
    inputs.iter().map(|input| &input.definition).max_by_key(|input| {
        let is = |goal| input.survive == goal;
        (is(Survive::Region), is(Survive::Zone), input.locality.len(), input.replicas)
    })
}

fn builds_on_others(view: &ViewDefinition, streams: &Streams, views: &Views) -> bool {
    !view.has_state() || Layering::of(view, streams, views) != Layering::Contained
}

/// Returns true for a view with state that needs no other state on its node.
fn is_lowest(view: &ViewDefinition, streams: &Streams, views: &Views) -> bool {
    view.has_state() && !stored_inputs(view, streams, views).iter().any(|it| it.has_state())
}

/// Returns the views without shards whose stored rows a view builds on, at any depth.
fn stored_inputs<'a>(
    view: &'a ViewDefinition,
    streams: &Streams,
    views: &'a Views,
) -> Vec<&'a ViewDefinition> {
    let mut found = BTreeMap::new();
    let mut readers = vec![view];
    while let Some(reader) = readers.pop() {
        if !builds_on_others(reader, streams, views) {
            continue;
        }
        for entry in reader.reads.iter().filter_map(|name| views.get(name)) {
            let input = &entry.current.definition;
            if input.options.sharding.is_none() && found.insert(&input.name, input).is_none() {
                readers.push(input);
            }
        }
    }
    found.into_values().collect()
}

/// Returns the holders of the views with one anchor, and then the stand-ins for dead ones.
fn holders(anchor: &str, model: Option<&StreamDefinition>, members: &[&Member]) -> Vec<NodeId> {
    let count = model.map_or(0, |model| model.replicas).max(REPLICAS_MIN) as usize;
    let mut ranked = members.to_vec();
    let is_allowed =
        |member: &&Member| model.is_none_or(|model| is_within(member, &model.locality));
    if ranked.iter().any(|member| is_allowed(member) && is_staying(member)) {
        ranked.retain(is_allowed);
    }
    ranked
        .sort_by_cached_key(|member| Reverse(xxh3_64_with_seed(anchor.as_bytes(), member.node.0)));

    let mut chosen = Vec::new();
    spread(&mut chosen, &mut ranked, count);
    let mut nodes = Vec::from_iter(chosen.iter().map(|member| member.node));
    chosen.retain(|member| member.alive);
    ranked.retain(|member| member.alive);
    spread(&mut chosen, &mut ranked, count);
    add_missing(&mut nodes, &Vec::from_iter(chosen.iter().map(|member| member.node)));
    nodes
}

/// Moves members from `ranked` to `chosen` until that has `count`. Each is the first of those that
/// are furthest from the earlier ones. A member that is leaving comes last.
pub(super) fn spread<'a>(chosen: &mut Vec<&'a Member>, ranked: &mut Vec<&'a Member>, count: usize) {
    while chosen.len() < count {
        let cost = |member: &Member| (!is_staying(member), Closeness::to_others(member, chosen));
        let Some(best) = (0..ranked.len()).min_by_key(|index| cost(ranked[*index])) else { return };
        chosen.push(ranked.remove(best));
    }
}

pub(super) fn is_staying(member: &Member) -> bool {
    matches!(member.state, MemberState::Active | MemberState::Draining)
}

fn add_missing(nodes: &mut Vec<NodeId>, further: &[NodeId]) {
    for node in further {
        if !nodes.contains(node) {
            nodes.push(*node);
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::change_log::stream_definition;
    use crate::meta::members::Addresses;
    use crate::time::Time;

    /// Returns live members in three zones.
    pub fn members(count: u64) -> Vec<Member> {
        let member = |id| Member {
            node: NodeId(id),
            name: String::new(),
            addresses: Addresses::default(),
            locality: vec![("zone".into(), (id % 3).to_string())],
            state: MemberState::Active,
            alive: true,
            changed_at: Time(0),
            versions: (1, 11),
            token: 0,
        };
        (1..=count).map(member).collect()
    }

    fn place(members: &[Member], model: Option<&StreamDefinition>) -> Vec<BTreeSet<u64>> {
        let members = Vec::from_iter(members);
        let each = (0..900).map(|view| holders(&format!("v{view}"), model, &members));
        each.map(|nodes| nodes.into_iter().map(|node| node.0).collect()).collect()
    }

    #[test]
    fn copies_are_in_distinct_zones_and_only_a_new_node_gains_any() {
        let before = place(&members(8), None);
        let after = place(&members(9), None);
        for (before, after) in before.iter().zip(&after) {
            assert_eq!(after.iter().map(|node| 1 << (node % 3)).sum::<u32>(), 0b111);
            assert!(after.difference(before).all(|node| *node == 9));
        }
        for node in 1..=9 {
            let held = after.iter().filter(|nodes| nodes.contains(&node)).count();
            assert!((240..360).contains(&held), "node {node} holds {held}");
        }
    }

    #[test]
    fn a_dead_holder_stays_and_gets_a_stand_in_from_its_zone() {
        let mut all = members(6);
        let before = place(&all, None);
        all[0].alive = false;
        for (mut expected, found) in before.into_iter().zip(place(&all, None)) {
            expected.extend(expected.contains(&1).then_some(4));
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn copies_follow_the_locality_and_the_replicas_of_the_input() {
        let mut model = stream_definition("input".into(), &[]);
        model.replicas = 5;
        assert!(place(&members(9), Some(&model)).iter().all(|nodes| nodes.len() == 5));
        model.locality = vec![("zone".into(), "1".into())];
        assert!(place(&members(6), Some(&model)).iter().all(|nodes| *nodes == [1, 4].into()));
    }
}
