//! The ranges from which the cluster scenario draws its configuration.
//!
//! Long timeouts are scaled down. A node counts as silent after 2 to 4 seconds instead of 10, and
//! as dead after 2 to 15 seconds instead of 5 minutes.

use std::time::Duration;

use alluvium_core::replica::ReplicaConfig;

use crate::harness::zones::draw_zone_count;
use crate::harness::{Config, MILLI, Rng, SECOND, to_index};

/// The parameters that only the cluster scenario has. Times are in microseconds, and an interval of
/// 0 disables the fault.
#[derive(Clone, Debug, Default)]
pub struct ClusterConfig {
    /// Initial number of nodes.
    pub node_count: u64,
    /// Number of partitions of each stream.
    pub streams: Vec<u32>,
    /// Mean interval between isolations of an owner.
    pub isolate_every: u64,
    /// Mean interval between partial disconnections of the meta leader.
    pub meta_cut_off_every: u64,
    /// Mean interval between operator commands.
    pub administer_every: u64,
    /// Mean interval between damages to the segments of a replica.
    pub damage_every: u64,
    /// Mean interval between corruptions of a node's log.
    pub corrupt_every: u64,
    /// Time without a heartbeat after which a node is marked as not alive.
    pub silent_after: u64,
    /// Time after which the replicas of a member that is not alive are rebuilt on other nodes.
    pub dead_after: Duration,
    /// Idle ticks after which a partition hibernates.
    pub idle_ticks_max: u32,
}

/// Draws the configuration of a run.
pub fn draw(seed: u64, rng: &mut Rng) -> (Config, ClusterConfig) {
    let (mut common, mut cluster) = (Config::default(), ClusterConfig::default());

    // Optional faults.
    common.loss = rng.maybe(1, 60);
    common.duplication = rng.maybe(1, 60);
    common.jitter = rng.maybe(MILLI, 60 * MILLI);
    common.split_every = rng.maybe(3 * SECOND, 12 * SECOND);
    cluster.isolate_every = rng.maybe(4 * SECOND, 15 * SECOND);
    cluster.meta_cut_off_every = rng.maybe(4 * SECOND, 12 * SECOND);
    common.crash_every = rng.maybe(2 * SECOND, 12 * SECOND);
    common.crash_at_write = rng.maybe(300, 3_000);
    common.crash_at_vote = common.crash_at_write;
    common.crash_at_checkpoint = rng.maybe(10, 60);
    common.pause_every = rng.maybe(3 * SECOND, 12 * SECOND);
    common.slow_sync = rng.maybe(1, 20);
    common.skew = rng.maybe(MILLI, 2 * SECOND);
    common.drift = rng.maybe(1, 80);
    common.client_loss = rng.maybe(1, 60);
    common.reopen_every = rng.maybe(4 * SECOND, 15 * SECOND);
    common.lose_every = rng.maybe(5 * SECOND, 20 * SECOND);
    common.full_every = rng.maybe(4 * SECOND, 20 * SECOND);
    common.fetch_loss = rng.maybe(50, 400);
    cluster.administer_every = rng.maybe(3 * SECOND, 12 * SECOND);

    // Size of the run, and durations and variants of the faults.
    common.faults_end = rng.between(25 * SECOND, 60 * SECOND);
    cluster.node_count = rng.between(3, 6);
    cluster.streams = rng.pick(&[vec![2], vec![3], vec![1, 1], vec![1, 2], vec![2, 2]]).clone();
    common.delay = rng.between(MILLI / 5, 15 * MILLI);
    common.split_length = rng.between(SECOND / 2, 6 * SECOND);
    common.one_way = rng.coin();
    common.crash_all = rng.coin();
    common.restart_after = rng.between(10 * MILLI, 5 * SECOND);
    common.pause_length = rng.between(100 * MILLI, 5 * SECOND);
    common.sync = rng.between(MILLI / 10, 8 * MILLI);
    common.checkpoint_every = rng.between(SECOND, 6 * SECOND);
    common.fetch = rng.between(MILLI, 2 * SECOND);
    common.retained_bytes = *rng.pick(&[0, 2_000, 20_000, 1 << 24]);
    common.lying_disk = common.lose_every != 0 && rng.coin();
    common.full_length = rng.between(SECOND / 5, 4 * SECOND);
    common.full_stalls = rng.coin();
    cluster.silent_after = rng.between(2 * SECOND, 4 * SECOND);
    cluster.dead_after = Duration::from_micros(rng.between(2 * SECOND, 15 * SECOND));
    cluster.idle_ticks_max = idle_ticks_max(seed);
    let mut rot = Rng::new(seed ^ u64::from_be_bytes(*b"bitrot.."));
    cluster.damage_every = rot.maybe(3 * SECOND, 12 * SECOND);
    cluster.corrupt_every = rot.maybe(8 * SECOND, 25 * SECOND);
    common.zone_count = draw_zone_count(seed);
    if common.zone_count != 0 {
        let mut rng = Rng::new(seed ^ u64::from_be_bytes(*b"zonelost"));
        common.zone_outage_every = rng.between(5 * SECOND, 20 * SECOND);
    }

    // Load.
    common.producer_count = rng.between(1, 3);
    common.window = to_index(rng.between(1, 4));
    common.produce_every = rng.between(60 * MILLI, 400 * MILLI);
    common.linger = rng.between(0, 3 * MILLI);
    common.read_every = rng.between(50 * MILLI, 300 * MILLI);
    (common, cluster)
}

/// Returns the idle ticks before hibernation. The load has only short gaps, so two runs in three
/// hibernate much sooner than a real node does.
fn idle_ticks_max(seed: u64) -> u32 {
    match seed % 3 {
        0 => ReplicaConfig::IDLE_TICKS_MAX,
        1 => 1,
        _ => 2,
    }
}
