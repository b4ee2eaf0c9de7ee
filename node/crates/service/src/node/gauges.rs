//! Gauges that are sampled when the metrics are scraped.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_base::metrics::{ActorKind, LinkLabels, MemberLabels};
use alluvium_core::ids::GroupId;

use super::Node;

impl Node {
    /// Returns the resident memory of this process.
    pub fn memory_bytes(&self) -> u64 {
        alluvium_base::process::resident_bytes()
    }

    /// Samples the gauges and returns all metrics in the Prometheus text format.
    pub fn metrics_text(&self) -> String {
        let gauges = self.metrics.gauges();
        let store = self.store.metrics();
        self.metrics.certificates(&self.tls.seconds_left());
        for (listener, connections) in self.tls.listeners() {
            self.metrics.set_connections(listener, connections.held(), connections.rejections());
        }
        gauges.streams.set(signed(self.streams.all().len() as u64));
        gauges.tail_bytes.set(signed(store.tail_bytes.get()));
        gauges.memory_bytes.set(signed(self.memory_bytes()));
        gauges.disk_bytes.set(signed(self.store.disk_bytes()));
        gauges.log_syncs.set(signed(store.sync_micros.count()));
        gauges.log_sync_seconds.set(store.sync_micros.sum() as f64 / 1e6);
        gauges.segments_cut.set(signed(store.segments_sealed.get()));
        gauges.events_sealed_by_copy.set(signed(store.events_copied.get()));
        gauges.segments_merged.set(signed(store.merges.get()));
        gauges.ready.set(i64::from(self.readiness().is_ok()));
        gauges.partitions_at_risk.set(signed(self.cluster.partitions_at_risk()));
        let damaged = self.cluster.damaged_on(self.cluster.me());
        gauges
            .partitions_damaged
            .set(signed(damaged.iter().filter(|group| **group != GroupId::META).count() as u64));
        gauges.scrubbed_bytes.set(signed(store.scrubbed_bytes.get()));
        gauges.log_writes_lost.set(signed(self.store.lost_writes()));
        gauges.partitions_without_owner.set(signed(self.cluster.partitions_without_owner()));
        let lag_max = |kind| signed(self.metrics.actors().lag_max(kind));
        gauges.replica_lag_entries.set(lag_max(ActorKind::Partition));
        gauges.replicas_hibernating.set(signed(self.metrics.actors().hibernating() as u64));
        self.sample_views();
        let known = self.cluster.known();
        let moving = known.placements.values().filter(|placement| !placement.is_settled());
        gauges.moves.set(signed(moving.count() as u64));
        let mut counts: BTreeMap<MemberLabels, i64> = BTreeMap::new();
        for member in known.members.values().filter(|member| member.is_member()) {
            let alive = if member.alive { "true" } else { "false" };
            let labels = MemberLabels { state: member.state.to_string(), alive };
            *counts.entry(labels).or_default() += 1;
        }
        // Remove label combinations that no member has any longer.
        gauges.nodes.clear();
        for (labels, count) in &counts {
            gauges.nodes.get_or_create(labels).set(*count);
        }
        self.sample_links();
        self.cluster.metrics().clock_offset_seconds.set(self.cluster.clock().offset_seconds());
        if let Some(tier) = &self.tier {
            gauges.tier_read_bytes.set(signed(tier.read_bytes.load(Ordering::Relaxed)));
            gauges.tier_written_bytes.set(signed(tier.written_bytes.load(Ordering::Relaxed)));
        }
        self.metrics.encode()
    }

    /// Samples the folds, the dataflows and the tables.
    fn sample_views(&self) {
        let gauges = self.metrics.gauges();
        let mut lag_events = self.metrics.actors().lag_max(ActorKind::View);
        let mut parked = self.views.generations().iter().filter(|view| view.is_parked()).count();
        let mut delay = Duration::ZERO;
        let dataflows = self.dataflow_health();
        gauges.table_rows.set(dataflows.iter().map(|dataflow| dataflow.table_rows).sum());
        gauges.table_bytes.set(signed(dataflows.iter().map(|dataflow| dataflow.table_bytes).sum()));
        for dataflow in dataflows {
            lag_events = lag_events.max(dataflow.lag_events);
            parked += usize::from(dataflow.is_parked);
            delay = delay.max(dataflow.delay);
        }
        gauges.view_lag_events.set(signed(lag_events));
        gauges.views_parked.set(signed(parked as u64));
        gauges.dataflow_lag_seconds.set(signed(delay.as_secs()));
    }

    fn sample_links(&self) {
        let (gauge, known) = (&self.metrics.gauges().link_lag_seconds, self.cluster.known());
        gauge.clear();
        let links = known.foreign.values().filter(|object| object.definition.link().is_some());
        let me = Some(self.cluster.me());
        for object in links.filter(|object| self.cluster.link_runner(object) == me) {
            let (kind, name) = (object.definition.kind().name(), object.name.clone());
            let lag = object.status.lag(clock::now()).as_secs().cast_signed();
            gauge.get_or_create(&LinkLabels { kind, name, state: object.state() }).set(lag);
        }
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
