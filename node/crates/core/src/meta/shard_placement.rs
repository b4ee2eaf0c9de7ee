//! Chooses the nodes that maintain each shard of a view (ADR 0027).
//!
//! The catalog stores the *homes* of each shard, because no hash spreads a few shards evenly and
//! also moves few of them. After each change of the members or the views:
//!
//! 1. A shard loses the homes that are leaving, or are outside the locality of its inputs.
//! 2. It gets further ones until it has its replicas.
//! 3. One copy at a time moves, as long as that puts the copies of its shard further apart, or
//!    makes the view's load on the nodes more even.
//!
//! A dead node stays a home, and another stands in for it. Every replica of the catalog applies
//! these rules, so a change to them needs a cluster version.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! list of (view id u64 | locality | list of (list of node u64))
//! ```

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::Meta;
use super::holds::Inputs;
use super::locality::{Closeness, is_within};
use super::member_codec::{decode_locality, encode_locality};
use super::members::Member;
use super::view_placement::{is_staying, most_demanding, spread};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{NodeId, ViewId};
use crate::lineage::check_ascending;
use crate::view::Sharding;

type Members = BTreeMap<NodeId, Member>;

/// The homes of the shards of all generations. It is empty before cluster version 11.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardPlacement(BTreeMap<ViewId, Homes>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Homes {
    /// The locality within which the view must stay.
    locality: Vec<(String, String)>,
    /// The nodes of each shard, in the order in which a reader tries them.
    shards: Vec<Vec<NodeId>>,
}

/// The homes of one view while they are being chosen.
struct Layout<'a> {
    candidates: Vec<&'a Member>,
    shards: Vec<Vec<&'a Member>>,
}

impl Meta {
    /// Returns the nodes that maintain the shards of views.
    #[must_use]
    pub fn shard_placement(&self) -> &Arc<ShardPlacement> {
        &self.shard_placement
    }

    /// Makes the homes match the streams, views and members.
    pub(super) fn place_shards(&mut self) {
        let known = &self.shard_placement.0;
        let mut placed = BTreeMap::new();
        for entry in self.views().values() {
            for view in entry.next.iter().chain([&entry.current]) {
                let Some(sharding) = view.definition.options.sharding else { continue };
                let inputs = Inputs::of(&view.definition.reads, self.streams(), self.views());
                let locality = most_demanding(&inputs.streams).map(|it| it.locality.clone());

                // A replacement begins where the state is that it may inherit.
                let former = known.get(&view.id).or(known.get(&entry.current.id));
                let former = former.filter(|it| it.shards.len() == sharding.shards as usize);
                let shards = former.map(|former| former.shards.clone());
                let shards = shards.unwrap_or_else(|| dealt(view.id, sharding, self.members()));
                let mut homes = Homes { locality: locality.unwrap_or_default(), shards };
                homes.settle(sharding.replicas as usize, self.members());
                placed.insert(view.id, homes);
            }
        }
        self.shard_placement = Arc::new(ShardPlacement(placed));
    }
}

/// Returns the homes that shards have before cluster version 11, so that an upgrade moves few.
fn dealt(view: ViewId, sharding: Sharding, members: &Members) -> Vec<Vec<NodeId>> {
    let ring = Vec::from_iter(candidates(members, &[]).iter().map(|member| (member.node, true)));
    (0..sharding.shards).map(|shard| sharding.holders(view, shard, &ring)).collect()
}

/// Returns the members that may hold shards: those within the locality, if it has any.
fn candidates<'a>(members: &'a Members, locality: &[(String, String)]) -> Vec<&'a Member> {
    let mut staying = Vec::from_iter(members.values().filter(|member| is_staying(member)));
    if staying.iter().any(|member| is_within(member, locality)) {
        staying.retain(|member| is_within(member, locality));
    }
    staying
}

impl ShardPlacement {
    /// Returns the live nodes that maintain a shard, in the order in which a reader tries them.
    #[must_use]
    pub fn holders(
        &self,
        (view, shard): (ViewId, u32),
        sharding: Sharding,
        members: &Members,
        is_alive: &dyn Fn(&Member) -> bool,
    ) -> Vec<NodeId> {
        let Some(homes) = self.0.get(&view) else {
            let ring = candidates(members, &[]).into_iter().map(|it| (it.node, is_alive(it)));
            return sharding.holders(view, shard, &Vec::from_iter(ring));
        };
        let own = homes.shards.get(shard as usize).map_or(&[][..], Vec::as_slice);
        let mut others = candidates(members, &homes.locality);

        // Each shard tries the stand-ins from another one on, so that they share the work.
        let first = (shard as usize).checked_rem(others.len()).unwrap_or_default();
        others.rotate_left(first);
        others.retain(|member| is_alive(member));
        let mut chosen = among(own, &others);
        others.retain(|member| !own.contains(&member.node));
        spread(&mut chosen, &mut others, sharding.replicas as usize);
        chosen.iter().map(|member| member.node).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.count(self.0.len());
        for (view, homes) in &self.0 {
            writer.u64(view.0);
            encode_locality(writer, &homes.locality);
            writer.count(homes.shards.len());
            for nodes in &homes.shards {
                writer.count(nodes.len());
                for node in nodes {
                    writer.u64(node.0);
                }
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<ShardPlacement, Malformed> {
        let mut views = Vec::new();
        for _ in 0..reader.count(16)? {
            let view = ViewId(reader.u64()?);
            let mut homes = Homes { locality: decode_locality(reader)?, shards: Vec::new() };
            for _ in 0..reader.count(4)? {
                let nodes = (0..reader.count(8)?).map(|_| reader.u64().map(NodeId));
                homes.shards.push(nodes.collect::<Result<_, _>>()?);
            }
            views.push((view, homes));
        }
        check_ascending(views.iter().map(|(view, _)| *view))?;
        Ok(ShardPlacement(views.into_iter().collect()))
    }
}

/// Returns those of some nodes that are among `members`, in their order.
fn among<'a>(nodes: &[NodeId], members: &[&'a Member]) -> Vec<&'a Member> {
    nodes.iter().filter_map(|node| members.iter().find(|it| it.node == *node).copied()).collect()
}

impl Homes {
    fn settle(&mut self, replicas: usize, members: &Members) {
        let candidates = candidates(members, &self.locality);
        let shards = self.shards.iter().map(|nodes| among(nodes, &candidates)).collect();
        let mut layout = Layout { candidates, shards };
        for shard in 0..self.shards.len() {
            layout.fill(shard, replicas);
        }
        while let Some((shard, copy, member)) = layout.best_move() {
            layout.shards[shard][copy] = member;
        }
        let nodes = |homes: &Vec<&Member>| homes.iter().map(|member| member.node).collect();
        self.shards = layout.shards.iter().map(nodes).collect();
    }
}

impl<'a> Layout<'a> {
    /// Returns the number of copies on each candidate.
    fn loads(&self) -> BTreeMap<NodeId, usize> {
        let mut loads = BTreeMap::from_iter(self.candidates.iter().map(|member| (member.node, 0)));
        for member in self.shards.iter().flatten() {
            *loads.entry(member.node).or_default() += 1;
        }
        loads
    }

    /// Returns the candidates that are no home of a shard.
    fn others(&self, shard: usize) -> Vec<&'a Member> {
        let is_other = |it: &&Member| self.shards[shard].iter().all(|home| home.node != it.node);
        self.candidates.iter().copied().filter(is_other).collect()
    }

    fn fill(&mut self, shard: usize, replicas: usize) {
        self.shards[shard].truncate(replicas);
        if self.shards[shard].len() < replicas {
            let loads = self.loads();
            let mut others = self.others(shard);
            others.sort_by_key(|member| (!member.alive, loads[&member.node]));
            spread(&mut self.shards[shard], &mut others, replicas);
        }
    }

    /// Returns a shard, the index of one of its copies, and a better home for that.
    fn best_move(&self) -> Option<(usize, usize, &'a Member)> {
        let loads = self.loads();
        let mut moves = Vec::new();
        for (shard, homes) in self.shards.iter().enumerate() {
            let others = self.others(shard);
            for copy in 0..homes.len() {
                let mut rest = homes.clone();
                let from = rest.remove(copy);

                // Compare both nodes as they are with the copy.
                let present = (Closeness::to_others(from, &rest), loads[&from.node]);
                let cost = |to: &Member| (Closeness::to_others(to, &rest), loads[&to.node] + 1);
                let best = others.iter().copied().filter(|to| to.alive).min_by_key(|to| cost(to));
                if let Some(to) = best.filter(|to| cost(to) < present) {
                    moves.push(((Reverse(present), cost(to)), (shard, copy, to)));
                }
            }
        }
        moves.into_iter().min_by_key(|(urgency, _)| *urgency).map(|(_, best)| best)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::meta::view_placement::tests::members;

    const SHARDING: Sharding = Sharding { shards: 24, replicas: 3 };

    fn cluster(count: u64, has_zones: bool) -> Members {
        let mut all = members(count);
        all.iter_mut().filter(|_| !has_zones).for_each(|member| member.locality.clear());
        all.into_iter().map(|member| (member.node, member)).collect()
    }

    fn unplaced(members: &Members) -> Homes {
        Homes { locality: Vec::new(), shards: dealt(ViewId(7), SHARDING, members) }
    }

    /// Returns each copy as its shard and node.
    fn settled(homes: &mut Homes, members: &Members) -> BTreeSet<(usize, u64)> {
        homes.settle(3, members);
        let shards = homes.shards.iter().enumerate();
        shards.flat_map(|(shard, nodes)| nodes.iter().map(move |node| (shard, node.0))).collect()
    }

    #[test]
    fn a_new_node_takes_its_share_and_nothing_else_moves() {
        let mut homes = unplaced(&cluster(3, false));
        let mut before = settled(&mut homes, &cluster(3, false));
        for count in 4..=30 {
            let after = settled(&mut homes, &cluster(count, false));
            assert_eq!(after.len(), 72);
            let gainers = Vec::from_iter(after.difference(&before).map(|(_, node)| *node));
            assert_eq!(gainers, vec![count; 72 / count as usize]);
            for node in 1..=count {
                let load = after.iter().filter(|copy| copy.1 == node).count() as u64;
                assert!(load <= 72_u64.div_ceil(count), "{load} on node {node} of {count}");
            }
            before = after;
        }
    }

    #[test]
    fn copies_are_in_distinct_zones_and_only_those_of_a_leaving_node_move() {
        let mut members = cluster(8, true);
        let mut homes = unplaced(&members);
        let before = settled(&mut homes, &members);
        members.remove(&NodeId(4));
        let after = settled(&mut homes, &members);
        assert!(before.difference(&after).all(|(_, node)| *node == 4));
        for copies in [before, after] {
            let zones = BTreeSet::from_iter(copies.iter().map(|(shard, node)| (shard, node % 3)));
            assert_eq!(zones.len(), 72);
        }
    }

    #[test]
    fn homes_and_stand_ins_stay_within_the_locality() {
        let members = cluster(12, true);
        let mut homes = Homes { locality: vec![("zone".into(), "1".into())], ..unplaced(&members) };
        assert!(settled(&mut homes, &members).iter().all(|(_, node)| node % 3 == 1));
        let placement = ShardPlacement([(ViewId(7), homes)].into());
        for shard in 0..SHARDING.shards {
            let is_alive = |member: &Member| member.node != NodeId(4);
            let mut nodes = placement.holders((ViewId(7), shard), SHARDING, &members, &is_alive);
            nodes.sort_unstable();
            assert_eq!(nodes, [1, 7, 10].map(NodeId));
        }
    }

    #[test]
    fn the_stored_form_is_fixed() {
        let homes = Homes { locality: Vec::new(), shards: vec![vec![NodeId(5), NodeId(2)]] };
        let placement = ShardPlacement([(ViewId(7), homes)].into());
        let bytes = [1_u32, 7, 0, 0, 1, 2, 5, 0, 2, 0].map(u32::to_le_bytes).concat();
        let mut writer = Writer::new();
        placement.encode(&mut writer);
        assert_eq!(writer.finish(), bytes);
        assert_eq!(ShardPlacement::decode(&mut Reader::new(&bytes)), Ok(placement));
    }
}
