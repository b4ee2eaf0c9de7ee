//! Builds the rows of `system.nodes` and `system.moves`, and explains why a drain is blocked.

use std::collections::BTreeSet;

use alluvium_core::ids::{GroupId, NodeId, PartitionNumber};
use alluvium_core::meta::locality::is_within;
use alluvium_core::meta::placement::REPLICAS_MIN_TO_SURVIVE;
use alluvium_core::meta::{MemberState, Placement};
use alluvium_core::stream::StreamCatalog;
use alluvium_query::host::{MoveRow, NodeRow};
use alluvium_runtime::cluster::{Cluster, ClusterSnapshot};
use alluvium_runtime::ingest::streams::Streams;

/// The maximum number of partitions that [`drain_blocker`] lists by name.
const LISTED_MAX: usize = 3;

/// Returns the rows of `system.nodes`.
pub fn node_rows(cluster: &Cluster) -> Vec<NodeRow> {
    let known = cluster.known();
    let members = known.members.values().filter(|member| member.is_member());
    let rows = members.map(|member| {
        let node = member.node;
        let partitions = known.placements.iter().filter(|(group, _)| **group != GroupId::META);
        let held = partitions.clone().filter(|(_, placement)| placement.replicas.contains(&node));
        let owned = partitions.filter(|(group, it)| owner(cluster, **group, it) == Some(node));
        let tiers: Vec<String> =
            member.locality.iter().map(|(key, value)| format!("{key}={value}")).collect();
        NodeRow {
            node: node.0,
            name: member.name.clone(),
            state: member.state.to_string(),
            alive: member.alive,
            client: member.addresses.client.clone(),
            peer: member.addresses.peer.clone(),
            http: member.addresses.http.clone(),
            pg: member.addresses.pg.clone(),
            locality: tiers.join(","),
            replicas: held.count() as u64,
            owned: owned.count() as u64,
            leads_meta: cluster.owner(GroupId::META) == Some(node),
            cluster_version: known.version,
            max_cluster_version: member.versions.1,
        }
    });
    rows.collect()
}

/// Returns the owner of a group. This node is not notified of elections in a group that it does not
/// replicate, so its cached owner may be stale. For such a group it returns the preferred owner,
/// which takes over within seconds.
fn owner(cluster: &Cluster, group: GroupId, placement: &Placement) -> Option<NodeId> {
    match placement.replicas.contains(&cluster.me()) {
        true => cluster.owner(group),
        false => Some(placement.leader),
    }
}

/// Describes the groups that a draining node can never hand over, because no other node has or will
/// get a replica. Returns `None` if the drain only needs time.
pub fn drain_blocker(
    known: &ClusterSnapshot,
    streams: &StreamCatalog,
    node: NodeId,
) -> Option<String> {
    known.members.get(&node).filter(|member| member.state == MemberState::Draining)?;
    let others =
        known.members.values().filter(|member| member.node != node && member.accepts_replicas());
    let others: BTreeSet<NodeId> = others.map(|member| member.node).collect();
    let is_kept = |group: GroupId, asked: u32, locality: &[(String, String)]| {
        // The placement planner adds replicas to under-replicated groups.
        let near = others.iter().filter(|other| is_within(&known.members[*other], locality));
        let will_have_others = 1 < asked && REPLICAS_MIN_TO_SURVIVE <= near.count() + 1;
        let is_alone = |it: &Placement| {
            it.leader == node && !it.replicas.iter().chain(&it.wanted).any(|it| others.contains(it))
        };
        !will_have_others && known.placements.get(&group).is_some_and(is_alone)
    };
    let mut drain_blocker = Vec::new();
    if is_kept(GroupId::META, u32::MAX, &[]) {
        drain_blocker.push("the catalog".to_owned());
    }
    for (name, stream) in streams.iter() {
        let (asked, locality) = (stream.definition.replicas, &stream.definition.locality);
        let alone = stream.partitions().filter(|(_, group)| is_kept(*group, asked, locality));
        drain_blocker.extend(alone.map(|(number, _)| format!("partition {number} of {name}")));
    }
    let more = drain_blocker.len().saturating_sub(LISTED_MAX);
    drain_blocker.truncate(LISTED_MAX);
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    let named = drain_blocker.join(", ");
    (!drain_blocker.is_empty())
        .then(|| format!("no other active node has a replica of {named}{more}"))
}

/// Returns the rows of `system.moves`.
pub fn move_rows(cluster: &Cluster, streams: &Streams) -> Vec<MoveRow> {
    let known = cluster.known();
    let moving = known.placements.iter().filter(|(_, placement)| !placement.is_settled());
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let rows = moving.map(|(group, placement)| {
        let handle = streams.partition(*group);
        MoveRow {
            stream: handle.as_ref().map(|handle| handle.stream_name()).unwrap_or_default(),
            partition: handle.map_or(PartitionNumber(0), |handle| handle.number),
            group: group.0,
            replicas: ids(&placement.replicas),
            wanted: ids(&placement.wanted),
            owner_wanted: placement.leader.0,
        }
    });
    rows.collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use alluvium_core::ids::StreamId;
    use alluvium_core::meta::{Addresses, Member};
    use alluvium_core::schema::{Column, ColumnType, StreamSchema};
    use alluvium_core::stream::{Stream, StreamDefinition, Survive};
    use alluvium_core::time::Time;

    use super::*;

    fn member(id: u64) -> (NodeId, Member) {
        let node = NodeId(id);
        let member = Member {
            node,
            name: format!("n{id}"),
            addresses: Addresses::default(),
            locality: Vec::new(),
            state: MemberState::Active,
            alive: true,
            changed_at: Time(0),
            versions: (1, 1),
            token: u128::from(id),
        };
        (node, member)
    }

    #[test]
    fn owned_counts_include_remote_partitions() {
        let [here, remote] = [1, 2].map(GroupId);
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let cluster = Cluster::new(NodeId(4), 1, String::new());
        let placements = BTreeMap::from([
            (here, Placement::new(nodes(&[1, 2, 4]), NodeId(1))),
            (remote, Placement::new(nodes(&[1, 2, 3]), NodeId(1))),
        ]);
        let members = (1..=4).map(member).collect();
        cluster.publish(ClusterSnapshot { members, placements, ..ClusterSnapshot::default() });
        let owned = || node_rows(&cluster).iter().map(|row| row.owned).collect::<Vec<_>>();
        assert_eq!(owned(), [1, 0, 0, 0], "the local group's owner is unknown");
        cluster.led_by(here, Some(NodeId(2)));
        cluster.seems_led_by(remote, Some(NodeId(3)));
        assert_eq!(owned(), [1, 1, 0, 0], "a remote group's cached owner is ignored");
    }

    /// Creates a stream with one partition.
    fn stream(name: &str, group: GroupId, replicas: u32) -> (String, Arc<Stream>) {
        let column = Column::new("n", ColumnType::BigInt, true);
        let definition = StreamDefinition {
            name: name.into(),
            schema: StreamSchema::new(vec![column]).unwrap(),
            partition_by: Vec::new(),
            event_time: None,
            partitions: 1,
            retention: None,
            local_retention: None,
            replicas,
            survive: Survive::Node,
            locality: Vec::new(),
        };
        let (id, groups, created_at) = (StreamId(group.0), vec![group], Time(0));
        (name.into(), Arc::new(Stream { id, definition, groups, created_at }))
    }

    #[test]
    fn drain_names_groups_without_another_replica() {
        let (alone, spread) = (GroupId(1), GroupId(2));
        let streams = [stream("once", alone, 1), stream("thrice", spread, 3)];
        let streams: StreamCatalog = Arc::new(BTreeMap::from(streams));
        let drains = |nodes: u64, state: MemberState| {
            let mut members: BTreeMap<_, _> = (1..=nodes).map(member).collect();
            members.get_mut(&NodeId(1)).unwrap().state = state;
            let on_first = Placement::new(vec![NodeId(1)], NodeId(1));
            let groups = [GroupId::META, alone, spread];
            let placements = groups.map(|group| (group, on_first.clone())).into();
            drain_blocker(
                &ClusterSnapshot { members, placements, ..ClusterSnapshot::default() },
                &streams,
                NodeId(1),
            )
        };
        assert_eq!(drains(2, MemberState::Active), None);
        let two = drains(2, MemberState::Draining).unwrap();
        assert!(two.ends_with("the catalog, partition 0 of once, partition 0 of thrice"), "{two}");
        let three = drains(3, MemberState::Draining).unwrap();
        assert!(
            three.ends_with("a replica of partition 0 of once"),
            "the others get more replicas: {three}"
        );

        let (name, mut near) = stream("near", spread, 3);
        Arc::make_mut(&mut near).definition.locality = vec![("cloud".into(), "a".into())];
        let streams: StreamCatalog = Arc::new(BTreeMap::from([(name, near)]));
        let mut members: BTreeMap<_, _> = (1..=3).map(member).collect();
        members.get_mut(&NodeId(1)).unwrap().state = MemberState::Draining;
        let placements = [(spread, Placement::new(vec![NodeId(1)], NodeId(1)))].into();
        let known = ClusterSnapshot { members, placements, ..ClusterSnapshot::default() };
        let drain_blocker = drain_blocker(&known, &streams, NodeId(1)).unwrap();
        assert!(
            drain_blocker.ends_with("a replica of partition 0 of near"),
            "no node is in cloud a: {drain_blocker}"
        );
    }
}
