//! Replication metrics, summed over all groups on this node.

use std::sync::atomic::AtomicU64;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

use super::{TransactionMetrics, latencies};

/// Counters that the replicas update. Clones share the same values.
#[derive(Clone, Debug)]
pub struct ReplicationMetrics {
    /// Elections won by replicas on this node.
    pub elections_won: Counter,
    /// Seconds from proposing events until they are committed and applied on this node.
    pub commit_seconds: Histogram,
    /// The metrics of commits across groups.
    pub transactions: TransactionMetrics,
    /// Bytes of segments that lagging replicas have fetched.
    pub snapshot_bytes: Counter,
    /// Peer messages that were dropped because their link's queue was full.
    pub messages_dropped: Counter,
    /// Damaged segments that were rewritten from another replica.
    pub segments_repaired: Counter,
    /// Seconds by which this node's clock is ahead of the cluster's time.
    pub clock_offset_seconds: Gauge<f64, AtomicU64>,
}

impl Default for ReplicationMetrics {
    fn default() -> ReplicationMetrics {
        ReplicationMetrics {
            elections_won: Counter::default(),
            commit_seconds: latencies(),
            transactions: TransactionMetrics::default(),
            snapshot_bytes: Counter::default(),
            messages_dropped: Counter::default(),
            segments_repaired: Counter::default(),
            clock_offset_seconds: Gauge::default(),
        }
    }
}

impl ReplicationMetrics {
    pub(super) fn register(self, registry: &mut Registry) {
        let help = "Elections won by replicas on this node";
        registry.register("elections_won", help, self.elections_won);
        let help = "Time from proposing an entry until it is committed and applied";
        registry.register_with_unit("commit_latency", help, Unit::Seconds, self.commit_seconds);
        self.transactions.register(registry);
        let help = "Size of the segments fetched from other nodes";
        registry.register_with_unit("snapshot", help, Unit::Bytes, self.snapshot_bytes);
        let help = "Messages to other nodes dropped because the queue was full";
        registry.register("peer_messages_dropped", help, self.messages_dropped);
        let help = "Damaged segments rewritten from another replica";
        registry.register("segments_repaired", help, self.segments_repaired);
        let help = "Time by which this node's clock is ahead of the cluster's time";
        registry.register_with_unit("clock_offset", help, Unit::Seconds, self.clock_offset_seconds);
    }
}
