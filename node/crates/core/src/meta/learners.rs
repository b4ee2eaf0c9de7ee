//! Chooses the non-voting replicas (learners) of a partition.
//!
//! In a two-node cluster each partition has one voter, and the other node holds a learner so that
//! either node can serve any query. From three nodes on, partitions use fault-tolerant voters
//! instead. Two rules keep a node from deleting data that it would have to fetch again while the
//! cluster grows or shrinks: a leaving node is not counted, and the first two nodes keep their
//! learners until the partition gets its additional voters.

use std::collections::BTreeMap;

use super::locality::is_within;
use super::members::{Member, MemberState};
use super::placement::{Placement, replica_count};
use crate::ids::NodeId;
use crate::stream::StreamDefinition;

impl Placement {
    /// Returns the nodes that should hold a learner of this partition of the given stream.
    #[must_use]
    pub fn learners(
        &self,
        definition: &StreamDefinition,
        members: &BTreeMap<NodeId, Member>,
    ) -> Vec<NodeId> {
        let stays = |member: &&Member| member.is_member() && member.state != MemberState::Leaving;
        let staying = members.values().filter(stays);
        let may_hold = |member: &&Member| is_within(member, &definition.locality);
        // Ids are assigned in ascending order, so these are the two oldest members.
        let pair = staying.clone().take(2).filter(may_hold).map(|member| member.node);
        let is_raised_soon = || {
            let is_of_pair =
                matches!(self.wanted[..], [voter] if pair.clone().any(|it| it == voter));
            is_of_pair
                && 1 < replica_count(definition.replicas, staying.clone().filter(may_hold).count())
        };
        if 2 < staying.clone().count() && !is_raised_soon() {
            return Vec::new();
        }
        pair.filter(|node| !self.wanted.contains(node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::Addresses;
    use crate::schema::{Column, ColumnType, StreamSchema};
    use crate::stream::Survive;
    use crate::time::Time;

    fn region(name: char) -> Vec<(String, String)> {
        vec![("region".into(), name.into())]
    }

    /// Computes the learners. `nodes` has one letter per node for its region, in upper case if the
    /// node is leaving.
    fn learners(nodes: &str, wanted: &[u64], replicas: u32, within: Option<char>) -> Vec<u64> {
        let members = (1..).map(NodeId).zip(nodes.chars()).map(|(node, letter)| Member {
            node,
            name: node.to_string(),
            addresses: Addresses::default(),
            locality: region(letter.to_ascii_lowercase()),
            state: if letter.is_uppercase() { MemberState::Leaving } else { MemberState::Active },
            alive: true,
            changed_at: Time(0),
            versions: (1, 1),
            token: u128::from(node.0),
        });
        let members = members.map(|member| (member.node, member)).collect();
        let column = Column::new("n", ColumnType::BigInt, true);
        let definition = StreamDefinition {
            name: "s".into(),
            schema: StreamSchema::new(vec![column]).unwrap(),
            partition_by: Vec::new(),
            event_time: None,
            partitions: 1,
            retention: None,
            local_retention: None,
            replicas,
            survive: Survive::Node,
            locality: within.map(region).unwrap_or_default(),
        };
        let wanted: Vec<NodeId> = wanted.iter().copied().map(NodeId).collect();
        let placement = Placement::new(wanted.clone(), wanted[0]);
        placement.learners(&definition, &members).into_iter().map(|node| node.0).collect()
    }

    #[test]
    fn the_second_node_keeps_its_copy_while_a_third_comes_or_goes() {
        assert_eq!(learners("aa", &[1], 3, None), [2]);
        assert_eq!(learners("aaa", &[1], 3, None), [2]);
        assert_eq!(learners("aaa", &[2], 3, None), [1]);
        assert_eq!(learners("aaA", &[1], 3, None), [2]);
        assert_eq!(learners("aaa", &[1, 2, 3], 3, None), []);
    }

    #[test]
    fn a_partition_that_keeps_one_voter_has_no_learner_among_three_nodes() {
        assert_eq!(learners("aa", &[1], 1, None), [2]);
        assert_eq!(learners("aaa", &[1], 1, None), []);
        assert_eq!(learners("aab", &[1], 3, Some('a')), []);
    }

    #[test]
    fn no_copy_leaves_the_locality_of_its_stream() {
        assert_eq!(learners("ab", &[1], 3, Some('a')), []);
        assert_eq!(learners("aa", &[1], 3, Some('a')), [2]);
    }
}
