//! Property tests of the planner on random clusters. Nodes join, fail, recover, drain, leave and
//! fill up, streams are created and dropped, and moves take time. A failure prints the minimal
//! input.

mod checks;
mod cluster;

use std::assert_matches;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::{Locality, MemberState, MetaCommand, MetaOutcome};
use alluvium_core::stream::Survive;
use alluvium_core::time::Time;
use proptest::collection::vec;
use proptest::prelude::{Just, ProptestConfig, Strategy, any, prop_oneof, proptest};

use checks::{check_healthy, check_quiet, held, owned};
use cluster::{Cluster, DEAD_AFTER, lacking};

use super::random::config;

/// Maximum cluster size, small enough to enumerate all replica sets.
const NODES_MAX: usize = 9;

#[derive(Clone, Debug)]
enum Event {
    Join(Locality),
    Create {
        partitions: u32,
        replicas: u32,
    },
    Drop(usize),
    State(u64, MemberState),
    Alive(u64, bool),
    /// Sets a node's disk usage in percent, or frees the disk if it was already full.
    Full(u64, u64),
    /// Advances time until the nodes that are down count as lost.
    Wait,
}

fn localities() -> impl Strategy<Value = Locality> {
    let tiers = vec((0..4_u8).prop_map(|value| format!("v{value}")), 0..3);
    tiers.prop_map(|values| ["region", "zone"].map(str::to_owned).into_iter().zip(values).collect())
}

fn events() -> impl Strategy<Value = Event> {
    let node = || 1..=NODES_MAX as u64;
    prop_oneof![
        6 => localities().prop_map(Event::Join),
        3 => (1..7_u32, 1..6_u32)
            .prop_map(|(partitions, replicas)| Event::Create { partitions, replicas }),
        1 => any::<usize>().prop_map(Event::Drop),
        2 => node().prop_map(|node| Event::State(node, MemberState::Draining)),
        2 => node().prop_map(|node| Event::State(node, MemberState::Leaving)),
        2 => node().prop_map(|node| Event::State(node, MemberState::Active)),
        4 => node().prop_map(|node| Event::Alive(node, false)),
        3 => node().prop_map(|node| Event::Alive(node, true)),
        2 => (node(), prop_oneof![Just(85), Just(94), Just(95), Just(100)])
            .prop_map(|(node, used)| Event::Full(node, used)),
        1 => Just(Event::Wait),
    ]
}

fn apply_event(cluster: &mut Cluster, event: &Event) {
    let exists = |node: &u64| cluster.meta.member(NodeId(*node)).is_some();
    match event {
        Event::Join(locality) => {
            if cluster.meta.members().len() < NODES_MAX {
                cluster.join(locality.clone());
            }
        }
        Event::Create { partitions, replicas } => cluster.create(*partitions, *replicas),
        Event::Drop(place) => {
            let count = cluster.meta.streams().len().max(1);
            let name = cluster.meta.streams().keys().nth(place % count).cloned();
            if let Some(name) = name {
                cluster.apply(&MetaCommand::DropStream { name, if_exists: false });
            }
        }
        Event::State(node, state) => {
            cluster.set_state(*node, *state);
        }
        Event::Alive(node, alive) => {
            cluster.set_alive(*node, *alive);
        }
        Event::Full(node, used) => {
            if exists(node) && cluster.full.remove(&NodeId(*node)).is_none() {
                cluster.full.insert(NodeId(*node), *used);
            }
        }
        Event::Wait => cluster.now = Time(cluster.now.0 + DEAD_AFTER.as_micros() as i64),
    }
}

fn goals() -> impl Strategy<Value = Survive> {
    prop_oneof![Just(Survive::Node), Just(Survive::Zone), Just(Survive::Region)]
}

/// Makes all members alive and frees their disks. Draining members become active.
fn heal(cluster: &mut Cluster) {
    cluster.full.clear();
    let nodes: Vec<u64> = cluster.meta.members().keys().map(|node| node.0).collect();
    for node in nodes {
        cluster.set_alive(node, true);
        if cluster.member(NodeId(node)).state == MemberState::Draining {
            cluster.set_state(node, MemberState::Active);
        }
    }
}

/// Checks that the passage of time alone triggers no moves.
fn check_converged(cluster: &mut Cluster) {
    for hours in [0, 1, 10_000] {
        cluster.now = Time(cluster.now.0 + hours * 3_600_000_000);
        assert_eq!(cluster.plan(), []);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..config() })]

    #[test]
    fn a_cluster_converges_after_any_history(
        history in vec((events(), 0..6_usize, 1..3_u32), 0..40),
    ) {
        let mut cluster = Cluster::new();
        for (event, rounds, length) in history {
            apply_event(&mut cluster, &event);
            for _ in 0..rounds {
                cluster.round(length);
            }
        }
        cluster.settle();
        check_quiet(&cluster);
        // Nodes that stay down are eventually lost, and their replicas are rebuilt if possible.
        apply_event(&mut cluster, &Event::Wait);
        cluster.settle();
        check_quiet(&cluster);
        check_converged(&mut cluster);
        heal(&mut cluster);
        cluster.settle();
        check_healthy(&cluster);
        check_converged(&mut cluster);
    }

    #[test]
    fn a_healthy_cluster_converges_after_every_change(
        places in vec(localities(), 1..6),
        streams in vec((1..9_u32, 1..6_u32), 0..4),
        changes in vec((0..5_u8, 1..=8_u64, localities()), 0..6),
    ) {
        let mut cluster = Cluster::of(&places);
        for (partitions, replicas) in streams {
            cluster.create(partitions, replicas);
        }
        cluster.settle();
        check_healthy(&cluster);
        for (change, node, locality) in changes {
            match change {
                0 | 1 => apply_event(&mut cluster, &Event::Join(locality)),
                2 => apply_event(&mut cluster, &Event::State(node, MemberState::Leaving)),
                3 => {
                    apply_event(&mut cluster, &Event::State(node, MemberState::Draining));
                    cluster.settle();
                    check_quiet(&cluster);
                    apply_event(&mut cluster, &Event::State(node, MemberState::Active));
                }
                _ => {
                    apply_event(&mut cluster, &Event::Alive(node, false));
                    apply_event(&mut cluster, &Event::Wait);
                    cluster.settle();
                    check_quiet(&cluster);
                    heal(&mut cluster);
                }
            }
            cluster.settle();
            check_healthy(&cluster);
            check_converged(&mut cluster);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..config() })]

    /// No move takes a group out of its second site, and every group ends up in two sites if there
    /// are two. A stream whose goal cannot be met is rejected.
    #[test]
    fn groups_with_a_survival_goal_span_two_sites(
        places in vec(localities(), 1..7),
        streams in vec((1..4_u32, 1..6_u32, goals()), 1..4),
        history in vec((events(), 0..6_usize, 1..3_u32), 0..30),
    ) {
        let mut cluster = Cluster::of(&places);
        for (partitions, replicas, survive) in streams {
            let created = cluster.create_surviving(partitions, replicas, survive);
            if let MetaOutcome::StreamCreated(stream) = created {
                for &group in &stream.groups {
                    let placement = cluster.meta.placement(group).expect("it was just created");
                    assert_eq!(lacking(&cluster, group, &placement.replicas), 0, "{placement:?}");
                }
            } else {
                assert_matches!(created, MetaOutcome::GoalUnsatisfiable { .. });
                assert_ne!(survive, Survive::Node);
            }
        }
        for (event, rounds, length) in history {
            apply_event(&mut cluster, &event);
            for _ in 0..rounds {
                cluster.round(length);
            }
        }
        // A leaving node cannot finish if it is the only one in its site.
        let members = cluster.meta.members().values();
        let leaving = members.filter(|member| member.state == MemberState::Leaving);
        for node in leaving.map(|member| member.node.0).collect::<Vec<_>>() {
            cluster.set_state(node, MemberState::Active);
        }
        heal(&mut cluster);
        cluster.settle();
        check_healthy(&cluster);
        check_converged(&mut cluster);
    }
}

#[test]
fn the_only_node_of_a_site_leaves_once_another_joins() {
    let zone = |name: &str| vec![("zone".to_owned(), name.to_owned())];
    let mut cluster = Cluster::of(&[zone("a"), zone("a"), zone("b")]);
    assert_matches!(cluster.create_surviving(2, 3, Survive::Zone), MetaOutcome::StreamCreated(_));
    cluster.join(zone("a"));
    cluster.settle();
    cluster.set_state(3, MemberState::Leaving);
    cluster.settle();
    assert_eq!(held(&cluster, &nodes(3..=3)), [(NodeId(3), 2)].into(), "no other node is in b");
    cluster.join(zone("b"));
    cluster.settle();
    assert_eq!(cluster.member(NodeId(3)).state, MemberState::Removed);
    check_healthy(&cluster);
}

/// Two replicas share a region and are the only ones that declare a zone. The only other node with
/// a zone shares a region with a third replica, so no single move widens the spread.
#[test]
fn two_replicas_go_at_once_where_one_alone_cannot() {
    let at = |values: &[&str]| -> Locality {
        let values = values.iter().map(|&value| value.to_owned());
        ["region", "zone"].map(str::to_owned).into_iter().zip(values).collect()
    };
    let mut cluster = Cluster::of(&[at(&["b"]), at(&[]), at(&["c", "a"]), at(&["c", "b"])]);
    assert_matches!(cluster.create_surviving(3, 4, Survive::Zone), MetaOutcome::StreamCreated(_));
    cluster.create(3, 1);
    cluster.join(at(&["a"]));
    for _ in 0..3 {
        cluster.round(1);
    }
    cluster.join(at(&["a", "a"]));
    cluster.join(at(&[]));
    cluster.settle();
    check_healthy(&cluster);
    check_converged(&mut cluster);
}

/// The replicas of a stream with a locality stay within it, despite lost nodes and spare capacity
/// outside.
#[test]
fn replicas_stay_within_their_locality() {
    let at = |cloud: &str, zone: &str| -> Locality {
        [("cloud", cloud), ("zone", zone)].map(|(key, value)| (key.into(), value.into())).into()
    };
    let cloud = |name: &str| vec![("cloud".to_owned(), name.to_owned())];
    let places = [at("b", "a"), at("a", "a"), at("a", "b"), at("a", "c"), at("b", "b")];
    let mut cluster = Cluster::of(&places);
    let refused = cluster.create_within(1, 3, Survive::Node, cloud("c"));
    assert_matches!(refused, MetaOutcome::GoalUnsatisfiable { .. });
    let refused = cluster.create_within(1, 3, Survive::Zone, cloud("b"));
    assert_matches!(refused, MetaOutcome::GoalUnsatisfiable { .. }, "two nodes: {refused:?}");
    let created = cluster.create_within(2, 3, Survive::Zone, cloud("a"));
    let MetaOutcome::StreamCreated(stream) = created else { panic!("{created:?}") };
    cluster.create(3, 3);
    cluster.settle();
    let check = |cluster: &Cluster, expected: &[u64]| {
        for group in &stream.groups {
            let replicas = &cluster.meta.placement(*group).expect("checked above").replicas;
            assert_eq!(replicas.iter().map(|node| node.0).collect::<Vec<_>>(), expected);
        }
    };
    check(&cluster, &[2, 3, 4]);
    cluster.set_alive(2, false);
    apply_event(&mut cluster, &Event::Wait);
    cluster.settle();
    check(&cluster, &[2, 3, 4]);
    cluster.join(at("a", "a"));
    cluster.settle();
    check(&cluster, &[3, 4, 6]);
    check_converged(&mut cluster);
}

/// A node that moves out of a locality keeps its replicas until a node inside can take them.
#[test]
fn a_replica_outside_its_locality_is_replaced() {
    let cloud = |name: &str| vec![("cloud".to_owned(), name.to_owned())];
    let mut cluster = Cluster::of(&[cloud("a"), cloud("a"), cloud("a")]);
    let created = cluster.create_within(1, 3, Survive::Node, cloud("a"));
    let MetaOutcome::StreamCreated(stream) = created else { panic!("{created:?}") };
    cluster.set_locality(cloud("b"));
    cluster.settle();
    let held = |cluster: &Cluster| cluster.meta.placement(stream.groups[0]).cloned();
    assert_eq!(held(&cluster).map(|it| it.replicas), Some(nodes(1..=3)));
    cluster.join(cloud("a"));
    cluster.settle();
    assert_eq!(held(&cluster).map(|it| it.replicas), Some(nodes(2..=4)));
    check_converged(&mut cluster);
}

fn nodes(ids: std::ops::RangeInclusive<u64>) -> Vec<NodeId> {
    ids.map(NodeId).collect()
}

/// Two nodes join a single node that has data, then one is drained and removed.
#[test]
fn two_nodes_join_one_and_one_leaves_again() {
    for partitions in 1..=20_u32 {
        let mut cluster = Cluster::new();
        cluster.create(partitions, 3);
        cluster.join(Locality::new());
        cluster.round(1);
        cluster.join(Locality::new());
        let rounds = cluster.settle();
        check_healthy(&cluster);
        let third = partitions as usize / 3;
        for (node, count) in owned(&cluster, &nodes(1..=3)) {
            assert!((third..=third + 1).contains(&count), "{node} owns {count} of {partitions}");
        }
        assert!(held(&cluster, &nodes(1..=3)).values().all(|&held| held == partitions as usize));
        // Each group moves once, sequentially, because every move targets both new nodes. The slack
        // covers moves to the second node before the third joined.
        let groups = partitions as usize + 1;
        assert!(cluster.moves <= groups + 2, "{} moves for {groups} groups", cluster.moves);
        assert!(rounds <= 2 * groups + 2, "{rounds} rounds for {groups} groups");

        cluster.set_state(3, MemberState::Draining);
        cluster.round(1);
        cluster.settle();
        assert_eq!(owned(&cluster, &nodes(3..=3)), [(NodeId(3), 0)].into());
        assert_eq!(held(&cluster, &nodes(3..=3)), [(NodeId(3), partitions as usize)].into());
        cluster.set_state(3, MemberState::Leaving);
        cluster.settle();
        assert_eq!(cluster.member(NodeId(3)).state, MemberState::Removed);
        check_healthy(&cluster);
    }
}

/// A fourth node gets its share in the minimum number of moves.
#[test]
fn a_node_that_joins_gets_its_share_and_no_more_is_moved() {
    for partitions in 1..=20_u32 {
        let mut cluster = Cluster::of(&vec![Locality::new(); 3]);
        cluster.create(partitions, 3);
        cluster.settle();
        let before = cluster.moves;
        cluster.join(Locality::new());
        cluster.settle();
        check_healthy(&cluster);
        let share = partitions as usize * 3 / 4;
        let held = held(&cluster, &nodes(4..=4))[&NodeId(4)];
        assert!((share..=share + 1).contains(&held), "{held} of {partitions}");
        assert_eq!(cluster.moves - before, held, "of {partitions}");
    }
}

#[test]
fn a_dead_node_is_replaced_late_and_only_where_there_is_another() {
    for (count, is_replaced) in [(3, false), (4, true)] {
        let mut cluster = Cluster::of(&vec![Locality::new(); count]);
        cluster.create(6, 3);
        cluster.settle();
        cluster.set_alive(2, false);
        let before = cluster.moves;
        for _ in 1..DEAD_AFTER.as_secs() {
            cluster.round(1);
            assert_eq!(cluster.moves, before, "it may come back");
            assert_eq!(owned(&cluster, &nodes(2..=2)), [(NodeId(2), 0)].into());
        }
        apply_event(&mut cluster, &Event::Wait);
        cluster.settle();
        let held = held(&cluster, &nodes(2..=2))[&NodeId(2)];
        assert_eq!(held == 0, is_replaced, "with {count} nodes it holds {held}");
        cluster.set_alive(2, true);
        cluster.settle();
        check_healthy(&cluster);
    }
}

#[test]
fn a_new_stream_leaves_a_disk_that_runs_out_where_there_is_another() {
    for (count, used, is_left) in [(4, 95, true), (4, 94, false), (3, 100, false)] {
        let mut cluster = Cluster::of(&vec![Locality::new(); count]);
        cluster.settle();
        cluster.full.insert(NodeId(2), used);
        cluster.create(4, 3);
        cluster.settle();
        check_quiet(&cluster);
        let held = held(&cluster, &nodes(2..=2))[&NodeId(2)];
        assert_eq!(held == 0, is_left, "one of {count} nodes, {used} % full, holds {held}");
    }
}

/// A leaving node and an overfull node compete for the only free node.
#[test]
fn a_leaving_node_is_replaced_before_an_overfull_one() {
    let mut cluster = Cluster::of(&vec![Locality::new(); 3]);
    cluster.create(2, 3);
    cluster.settle();
    cluster.full.insert(NodeId(3), 100);
    cluster.join(Locality::new());
    cluster.set_state(1, MemberState::Leaving);
    cluster.settle();
    assert_eq!(cluster.member(NodeId(1)).state, MemberState::Removed);
    assert_eq!(held(&cluster, &nodes(2..=4)).into_values().collect::<Vec<_>>(), [2, 2, 2]);
    assert_eq!(cluster.moves, 1 + 3, "each group goes once");
}
