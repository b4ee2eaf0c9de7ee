//! The cluster's clock: the majority's time, closed times and the ceiling.

use std::time::Duration;

use alluvium_core::cluster_clock::{CEILING_LEAD, ClusterClock};
use alluvium_core::ids::NodeId;
use alluvium_core::time::Time;

const START: Duration = Duration::ZERO;

/// Gives a clock the readings of the first members of a cluster.
fn sampled(mut clock: ClusterClock, members: u64, walls: &[i64]) -> ClusterClock {
    clock.set_members((1..=members).map(NodeId));
    for (node, wall) in (1..).zip(walls) {
        clock.sample(NodeId(node), Time(*wall), START);
    }
    clock
}

#[test]
fn the_physical_time_is_the_one_that_a_majority_has_reached() {
    let physical =
        |members, walls| sampled(ClusterClock::default(), members, walls).physical(START);
    assert_eq!(physical(1, &[50]), Some(Time(50)));
    assert_eq!(physical(2, &[50, 9_000]), Some(Time(50)));
    assert_eq!(physical(3, &[9_000]), None);
    assert_eq!(physical(3, &[9_000, 50]), Some(Time(50)));
    assert_eq!(physical(3, &[9_000, 50, 60]), Some(Time(60)));
    assert_eq!(physical(3, &[1, 50, 60]), Some(Time(50)));
    assert_eq!(physical(1, &[50, 9_000, 9_000]), Some(Time(50)), "only members count");
}

#[test]
fn the_time_passes_closed_times_and_never_goes_back() {
    let mut clock = sampled(ClusterClock::default(), 1, &[50]);
    let later = Duration::from_micros(10);
    assert_eq!(clock.now(later), Time(60));
    clock.sample(NodeId(1), Time(5), later);
    assert_eq!(clock.now(later), Time(60));
    clock.close(Time(70));
    assert_eq!(clock.now(later), Time(71));
}

#[test]
fn constant_reads_wait_for_one_ceiling_and_an_idle_node_syncs_none() {
    let mut clock = sampled(ClusterClock::default(), 1, &[1]);
    let mut waits = 0;
    let mut syncs = 0;
    for elapsed in (0..10_000).map(Duration::from_millis) {
        let now = clock.now(elapsed);
        clock.close(now);
        waits += u32::from(!clock.is_durable(now));
        if let Some(ceiling) = clock.next_ceiling(elapsed) {
            clock.ceiling_synced(ceiling);
            syncs += 1;
        }
    }
    assert_eq!((waits, syncs), (1, 20));
    assert_eq!(clock.next_ceiling(Duration::from_secs(3_600)), None);
}

#[test]
fn quick_restarts_do_not_add_up_their_leads() {
    let mut ceiling = Time(0);
    for _ in 0..50 {
        let mut clock = sampled(ClusterClock::restart(ceiling), 1, &[0]);
        let now = clock.now(START);
        assert!(ceiling < now);
        clock.close(now);
        ceiling = clock.next_ceiling(START).unwrap();
    }
    assert!(ceiling < Time(0).after(2 * CEILING_LEAD), "{ceiling}");
}
