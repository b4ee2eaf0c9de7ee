//! The node's Prometheus metrics. All names, labels and help texts are defined in this module.

mod actors;
mod replication;
mod transactions;

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

pub use self::actors::{Activity, ActorKind, ActorRegistry};
pub use self::replication::ReplicationMetrics;
pub use self::transactions::TransactionMetrics;

/// The Prometheus alerting rules for these metrics.
pub const ALERTS: &str = include_str!("../../../../../deploy/monitoring/alerts.yaml");

/// Labels for the outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OutcomeLabels {
    /// `ok` or `error`.
    pub outcome: &'static str,
}

/// The labels of a source.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SourceLabels {
    /// The name.
    pub name: String,
}

/// The labels of a source or sink.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct LinkLabels {
    /// `source` or `sink`.
    pub kind: &'static str,
    /// The name.
    pub name: String,
    /// The state, as in `system.sources`.
    pub state: &'static str,
}

/// Labels for the state of a cluster member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
pub struct MemberLabels {
    /// The state, as in `system.nodes`.
    pub state: String,
    /// `true` or `false`.
    pub alive: &'static str,
}

/// Labels that identify a certificate file.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct FileLabels {
    /// The file name.
    pub file: String,
}

/// Labels that identify a listener.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ListenerLabels {
    /// `client`, `peer`, `http` or `pg`.
    pub door: &'static str,
}

/// Labels for connections that a listener refused or closed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RejectionLabels {
    /// The listener, as in [`ListenerLabels`].
    pub door: &'static str,
    /// `full`, `gave_way`, `handshake`, `slow` or `stalled`.
    pub reason: &'static str,
}

/// The metrics of a node. The store keeps its own counters, which are copied at scrape time.
pub struct Metrics {
    registry: Registry,
    appends: Family<OutcomeLabels, Counter>,
    /// The two series of `appends`, cached because a lookup costs as much as ten increments.
    appends_by_ok: [Counter; 2],
    append_seconds: Histogram,
    events_received: Counter,
    bytes_received: Counter,
    events_applied: Counter,
    queries: Family<OutcomeLabels, Counter>,
    query_seconds: Histogram,
    point_statements: Counter,
    seals_failed: Counter,
    events_folded: Counter,
    audit_lost: Counter,
    /// Shared with [`crate::trace::export::SpanQueue::dropped`].
    spans_dropped: Counter,
    gauges: Gauges,
    actors: ActorRegistry,
}

/// Gauges that are set from other components just before a scrape.
#[derive(Debug, Default)]
pub struct Gauges {
    /// Seconds until each certificate expires, by file.
    pub certificate_seconds_left: Family<FileLabels, Gauge>,
    /// Open connections, by listener.
    pub connections: Family<ListenerLabels, Gauge>,
    /// Connections that the node refused or closed since it started.
    pub connections_rejected: Family<RejectionLabels, Gauge>,
    /// Streams served.
    pub streams: Gauge,
    /// Bytes of events not sealed yet.
    pub tail_bytes: Gauge,
    /// Resident memory.
    pub memory_bytes: Gauge,
    /// Bytes of the data directory.
    pub disk_bytes: Gauge,
    /// Group commits.
    pub log_syncs: Gauge,
    /// Total duration of group commits.
    pub log_sync_seconds: Gauge<f64, AtomicU64>,
    /// Segments sealed since the node started.
    pub segments_cut: Gauge,
    /// Segment merges since the node started.
    pub segments_merged: Gauge,
    /// Events that were sealed without being encoded again.
    pub events_sealed_by_copy: Gauge,
    /// 1 while `/readyz` succeeds.
    pub ready: Gauge,
    /// Members of the cluster.
    pub nodes: Family<MemberLabels, Gauge>,
    /// The lag of each source and sink, on the node that runs them.
    pub link_lag_seconds: Family<LinkLabels, Gauge>,
    /// The log that PostgreSQL keeps for each source, on the leader of the meta group.
    pub source_retained_wal_bytes: Family<SourceLabels, Gauge>,
    /// Bytes read from tiered storage since the start.
    pub tier_read_bytes: Gauge,
    /// Bytes written to tiered storage since the start.
    pub tier_written_bytes: Gauge,
    /// Bytes of local segments that are not in tiered storage yet.
    pub tier_waiting_bytes: Gauge,
    /// 1 while segments cannot be moved to tiered storage.
    pub tier_failing: Gauge,
    /// Files of this node's replicas that tiered storage has lost.
    pub tier_lost_files: Gauge,
    /// Partitions that would become unavailable if one more node failed.
    pub partitions_at_risk: Gauge,
    /// Replicas on this node that are damaged.
    pub partitions_damaged: Gauge,
    /// Bytes that the scrub has verified.
    pub scrubbed_bytes: Gauge,
    /// Synced writes that were missing from the log at the last start.
    pub log_writes_lost: Gauge,
    /// Partitions with no known owner.
    pub partitions_without_owner: Gauge,
    /// Partitions whose replicas are being moved.
    pub moves: Gauge,
    /// The largest replica lag, in entries, among the partitions that this node owns.
    pub replica_lag_entries: Gauge,
    /// Hibernating replicas.
    pub replicas_hibernating: Gauge,
    /// The largest lag, in events, of any view partition, dataflow or table.
    pub view_lag_events: Gauge,
    /// The longest time for which a dataflow or table has been behind its streams.
    pub dataflow_lag_seconds: Gauge,
    /// Views and tables that are parked in at least one partition or shard on this node.
    pub views_parked: Gauge,
    /// The rows of tables that this node stores.
    pub table_rows: Gauge,
    /// Their size with that of their indexes, before compression.
    pub table_bytes: Gauge,
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new(Counter::default(), ReplicationMetrics::default())
    }
}

impl Metrics {
    /// Registers all metrics. The arguments are shared with the trace exporter and the replicas;
    /// everything else starts at zero.
    pub fn new(spans_dropped: Counter, replication: ReplicationMetrics) -> Metrics {
        let appends = Family::<OutcomeLabels, Counter>::default();
        let appends_by_ok = [false, true].map(|ok| appends.get_or_create(&outcome(ok)).clone());
        let mut metrics = Metrics {
            registry: Registry::with_prefix("alluvium"),
            appends,
            appends_by_ok,
            append_seconds: latencies(),
            events_received: Counter::default(),
            bytes_received: Counter::default(),
            events_applied: Counter::default(),
            queries: Family::default(),
            query_seconds: latencies(),
            point_statements: Counter::default(),
            seals_failed: Counter::default(),
            events_folded: Counter::default(),

            audit_lost: Counter::default(),
            spans_dropped,
            gauges: Gauges::default(),
            actors: ActorRegistry::default(),
        };
        metrics.register();
        replication.register(&mut metrics.registry);
        metrics
    }

    fn register(&mut self) {
        let registry = &mut self.registry;
        registry.register("appends", "Completed appends, by outcome", self.appends.clone());
        let append_seconds = self.append_seconds.clone();
        registry.register_with_unit(
            "append_latency",
            "Time from the arrival of a batch to its response",
            Unit::Seconds,
            append_seconds,
        );
        registry.register(
            "events_received",
            "Events received from clients",
            self.events_received.clone(),
        );
        registry.register_with_unit(
            "received",
            "Size of received events, as Arrow",
            Unit::Bytes,
            self.bytes_received.clone(),
        );
        registry.register(
            "events_applied",
            "Events appended to the event log",
            self.events_applied.clone(),
        );
        registry.register("queries", "Completed statements, by outcome", self.queries.clone());
        registry.register(
            "point_statements",
            "Statements that a point plan has completed",
            self.point_statements.clone(),
        );
        let query_seconds = self.query_seconds.clone();
        registry.register_with_unit(
            "query_latency",
            "Time from the arrival of a statement to its last row",
            Unit::Seconds,
            query_seconds,
        );
        registry.register(
            "seals_failed",
            "Tails that could not be sealed",
            self.seals_failed.clone(),
        );
        let folded = self.events_folded.clone();
        registry.register(
            "view_events",
            "Events processed by views, counted once per view",
            folded,
        );
        let damaged = self.gauges.partitions_damaged.clone();
        registry.register("partitions_damaged", "Replicas on this node that are damaged", damaged);
        let scrubbed = self.gauges.scrubbed_bytes.clone();
        registry.register("scrubbed_bytes", "Bytes that the scrub has verified", scrubbed);
        let lost = self.gauges.log_writes_lost.clone();
        registry.register("log_writes_lost", "Synced writes missing at the last start", lost);
        let lost = self.audit_lost.clone();
        registry.register("audit_events_lost", "Audit events that were not stored", lost);
        let dropped = self.spans_dropped.clone();
        registry.register("trace_spans_dropped", "Spans that were not exported", dropped);
        self.register_gauges();
        self.register_health_gauges();
    }

    fn register_gauges(&mut self) {
        let (registry, gauges) = (&mut self.registry, &self.gauges);
        registry.register("streams", "Streams served", gauges.streams.clone());
        registry.register_with_unit(
            "tail",
            "Size of unsealed events",
            Unit::Bytes,
            gauges.tail_bytes.clone(),
        );
        registry.register_with_unit(
            "memory",
            "Resident memory",
            Unit::Bytes,
            gauges.memory_bytes.clone(),
        );
        registry.register_with_unit(
            "disk",
            "Size of the data directory",
            Unit::Bytes,
            gauges.disk_bytes.clone(),
        );
        registry.register(
            "log_syncs",
            "Group commits since the node started",
            gauges.log_syncs.clone(),
        );
        let seconds = gauges.log_sync_seconds.clone();
        registry.register_with_unit(
            "log_sync",
            "Total time spent in group commits",
            Unit::Seconds,
            seconds,
        );
        registry.register(
            "segments_cut",
            "Segments sealed since the node started",
            gauges.segments_cut.clone(),
        );
        registry.register(
            "segments_merged",
            "Segment merges since the node started",
            gauges.segments_merged.clone(),
        );
        registry.register(
            "events_sealed_by_copy",
            "Events of large loads that were sealed without being encoded again",
            gauges.events_sealed_by_copy.clone(),
        );
    }

    fn register_health_gauges(&mut self) {
        let (registry, gauges) = (&mut self.registry, &self.gauges);
        let left = gauges.certificate_seconds_left.clone();
        let help = "Time until a certificate expires";
        registry.register_with_unit("certificate_left", help, Unit::Seconds, left);
        registry.register(
            "connections",
            "Open connections, by listener",
            gauges.connections.clone(),
        );
        let help = "Connections that the node refused or closed, by listener and reason";
        registry.register("connections_turned_away", help, gauges.connections_rejected.clone());
        registry.register("ready", "1 while /readyz succeeds", gauges.ready.clone());
        registry.register("nodes", "Members of the cluster", gauges.nodes.clone());
        register_foreign(registry, gauges);
        let at_risk = gauges.partitions_at_risk.clone();
        let help = "Partitions that would become unavailable if one more node failed";
        registry.register("partitions_at_risk", help, at_risk);
        let ownerless = gauges.partitions_without_owner.clone();
        let help = "Partitions with no known owner";
        registry.register("partitions_without_owner", help, ownerless);
        let help = "Partitions whose replicas are being moved";
        registry.register("moves", help, gauges.moves.clone());
        let help = "Largest replica lag in entries, among the partitions that this node owns";
        registry.register("replica_lag_entries", help, gauges.replica_lag_entries.clone());
        let help = "Idle replicas on this node that receive no ticks";
        registry.register("replicas_hibernating", help, gauges.replicas_hibernating.clone());
        let help = "Longest time for which a dataflow or table has been behind its streams";
        registry.register("dataflow_lag_seconds", help, gauges.dataflow_lag_seconds.clone());
        let help = "Largest lag of a view partition, dataflow or table, in events";
        registry.register("view_lag_events", help, gauges.view_lag_events.clone());
        let help = "Views and tables parked on this node";
        registry.register("views_parked", help, gauges.views_parked.clone());
        registry.register("table_rows", "Rows of tables on this node", gauges.table_rows.clone());
        let help = "Size of the rows of tables on this node, before compression";
        registry.register("table_bytes", help, gauges.table_bytes.clone());
    }

    /// Sets the seconds until each certificate expires, by file.
    pub fn certificates(&self, seconds_left: &[(String, i64)]) {
        let family = &self.gauges.certificate_seconds_left;
        family.clear();
        for (file, seconds) in seconds_left {
            family.get_or_create(&FileLabels { file: file.clone() }).set(*seconds);
        }
    }

    /// Sets a listener's count of open connections, and of refused ones by reason.
    pub fn set_connections(
        &self,
        listener: &'static str,
        open: usize,
        refused: impl IntoIterator<Item = (&'static str, u64)>,
    ) {
        let signed = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let labels = ListenerLabels { door: listener };
        self.gauges.connections.get_or_create(&labels).set(signed(open as u64));
        for (reason, count) in refused {
            let labels = RejectionLabels { door: listener, reason };
            self.gauges.connections_rejected.get_or_create(&labels).set(signed(count));
        }
    }

    /// Returns the gauges that are set just before a scrape.
    pub fn gauges(&self) -> &Gauges {
        &self.gauges
    }

    /// Returns the registry of actors.
    pub fn actors(&self) -> &ActorRegistry {
        &self.actors
    }

    /// Records a received batch.
    pub fn append_received(&self, event_count: u64, byte_count: u64) {
        self.events_received.inc_by(event_count);
        self.bytes_received.inc_by(byte_count);
    }

    /// Records events appended to a partition's event log.
    pub fn append_applied(&self, event_count: u64) {
        self.events_applied.inc_by(event_count);
    }

    /// Returns the number of events applied since the node started. A change shows that events are
    /// being ingested.
    pub fn events_applied(&self) -> u64 {
        self.events_applied.get()
    }

    /// Records events folded into one view.
    pub fn view_folded(&self, event_count: u64) {
        self.events_folded.inc_by(event_count);
    }

    /// Records the outcome and latency of an append.
    pub fn append_completed(&self, ok: bool, took: Duration) {
        self.appends_by_ok[usize::from(ok)].inc();
        self.append_seconds.observe(took.as_secs_f64());
    }

    /// Records the outcome and latency of a statement.
    pub fn query_completed(&self, ok: bool, took: Duration) {
        self.queries.get_or_create(&outcome(ok)).inc();
        self.query_seconds.observe(took.as_secs_f64());
    }

    /// Records a statement that a point plan has completed.
    pub fn point_statement_completed(&self) {
        self.point_statements.inc();
    }

    /// Records a failure to seal a tail.
    pub fn seal_failed(&self) {
        self.seals_failed.inc();
    }

    /// Records audit events that reached the log but not the `audit` stream.
    pub fn audit_lost(&self, event_count: u64) {
        self.audit_lost.inc_by(event_count);
    }

    /// Returns all metrics in the Prometheus text format.
    pub fn encode(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)
            .expect("writing to a string cannot fail");
        text
    }
}

/// Returns a histogram from 0.1 ms, a single append on a fast disk, to about 3 s, beyond which
/// something is wrong.
fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(0.000_1, 2.0, 16))
}

fn outcome(ok: bool) -> OutcomeLabels {
    OutcomeLabels { outcome: if ok { "ok" } else { "error" } }
}

fn register_foreign(registry: &mut Registry, gauges: &Gauges) {
    let help = "Time for which a source or sink has been behind";
    registry.register_with_unit("link_lag", help, Unit::Seconds, gauges.link_lag_seconds.clone());
    let help = "Log that PostgreSQL keeps for a source";
    registry.register_with_unit(
        "source_retained_wal",
        help,
        Unit::Bytes,
        gauges.source_retained_wal_bytes.clone(),
    );
    for (name, help, gauge) in [
        ("tier_read", "Data read from tiered storage", &gauges.tier_read_bytes),
        ("tier_written", "Data written to tiered storage", &gauges.tier_written_bytes),
        ("tier_waiting", "Segments that are not in tiered storage yet", &gauges.tier_waiting_bytes),
    ] {
        registry.register_with_unit(name, help, Unit::Bytes, gauge.clone());
    }
    let help = "1 while segments cannot be moved to tiered storage";
    registry.register("tier_failing", help, gauges.tier_failing.clone());
    let help = "Files of this node's replicas that are missing or damaged in tiered storage";
    registry.register("tier_lost_files", help, gauges.tier_lost_files.clone());
}
