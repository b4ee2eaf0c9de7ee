//! Decides whether a statement runs on several nodes, before it is optimized.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::{Context, Pinned};
use crate::distributed::routing::{Choice, Coordinator, Readers};
use crate::host::PartitionPin;
use crate::scan::table::StreamTable;

/// The estimated rows up to which the smaller input of a join is copied to every node. Above it,
/// each node holds its share of the hash table.
const BROADCAST_ROWS_MAX: usize = 500_000;

impl Context {
    /// Returns the state that plans the statement for several nodes, or `None` if this node runs
    /// it.
    pub(crate) async fn distributed(
        &self,
        pinned: &Pinned,
        state: &SessionState,
        plan: &LogicalPlan,
    ) -> Result<Option<SessionState>, SqlError> {
        let choice = if self.settings.spread { Choice::LeastLoaded } else { Choice::Nearest };
        let is_worthwhile = |streams: &[&(Arc<Stream>, Vec<PartitionPin>)]| {
            let remote = streams.iter().flat_map(|(_, pins)| pins).filter(|it| it.remote.is_some());
            let events: u64 = remote.map(|pin| pin.end.since(pin.start)).sum();
            choice == Choice::LeastLoaded || self.pulled_events_max < events
        };
        let mut streams = Vec::from_iter(&pinned.pins);
        // Only this node has the uncommitted rows.
        let has_overlay = self.transaction.as_ref().is_some_and(|transaction| {
            streams.iter().any(|(stream, _)| transaction.touches(stream.id))
        });
        // Other nodes would read the pins, which are those of the present.
        if has_overlay || !pinned.past.is_empty() || !is_worthwhile(&streams) {
            return Ok(None);
        }
        let scanned = distributable_scans(plan)?;
        streams.retain(|(stream, pins)| {
            // Events that were fetched from a node of another version exist only in their pins.
            let is_reached =
                |pin: &PartitionPin| pin.remote.is_some() || self.host.holds(stream, pin.partition);
            scanned.contains(&stream.definition.name) && pins.iter().all(is_reached)
        });
        if !is_worthwhile(&streams) {
            return Ok(None);
        }
        let readers = streams.iter().flat_map(|(stream, pins)| self.readers(stream, pins));
        let readers = readers.collect();
        let coordinator = Coordinator {
            node: Arc::new(self.clone()),
            tasks: Arc::clone(&self.tasks),
            caller: self.user(),
            is_analyzed: matches!(plan, LogicalPlan::Analyze(_)),
        };
        let Some(routing) = coordinator.route(readers, choice).await else { return Ok(None) };
        let mut state = state.clone();
        state.config_mut().set_extension(Arc::new(routing));
        let options = state.config_mut().options_mut();
        // With one plan partition, DataFusion omits the exchanges at which stages are cut.
        options.execution.target_partitions = options.execution.target_partitions.max(2);
        let optimizer = &mut options.optimizer;
        optimizer.hash_join_single_partition_threshold_rows = BROADCAST_ROWS_MAX;
        // These share state between operators, which may be in different tasks.
        optimizer.enable_physical_uncorrelated_scalar_subquery = false;
        optimizer.enable_join_dynamic_filter_pushdown = false;
        optimizer.enable_topk_dynamic_filter_pushdown = false;
        Ok(Some(state))
    }

    pub(crate) fn readers(&self, stream: &Stream, pins: &[PartitionPin]) -> Vec<Readers> {
        let me = self.host.workers().me();
        let readers = pins.iter().map(|pin| {
            let mut nodes = Vec::from_iter(pin.remote.is_none().then_some(me));
            nodes.extend(self.host.other_replicas(stream, pin.partition));
            let events = pin.end.since(pin.start);
            Readers { stream: stream.id, partition: pin.partition, events, nodes }
        });
        readers.collect()
    }
}

/// Returns the names of the streams that a plan scans, or none if the plan must not be distributed.
fn distributable_scans(plan: &LogicalPlan) -> Result<BTreeSet<String>> {
    let mut scanned = BTreeSet::new();
    plan.visit_all(|node| {
        // A recursive query executes its operators repeatedly, and a task runs once.
        if matches!(node, LogicalPlan::RecursiveQuery(_)) || needs_subquery_operator(node)? {
            scanned.clear();
            return Ok(TreeNodeRecursion::Stop);
        }
        if let LogicalPlan::TableScan(scan) = node
            && let Ok(provider) = source_as_provider(&scan.source)
            && let Some(table) = provider.downcast_ref::<StreamTable>()
        {
            scanned.insert(table.name().to_owned());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(scanned)
}

/// Returns true if the node has a scalar subquery that cannot become a join. A join would not fail
/// on a second row, and DataFusion creates one only below a filter or a projection.
fn needs_subquery_operator(node: &LogicalPlan) -> Result<bool> {
    let can_join = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Projection(_));
    let is_needed = |expr: &Expr| match expr {
        Expr::ScalarSubquery(scalar) if scalar.outer_ref_columns.is_empty() => {
            !can_join || scalar.subquery.max_rows().is_none_or(|rows| 1 < rows)
        }
        _ => false,
    };
    let mut found = false;
    node.visit_expressions(|expr| {
        found |= expr.exists(|part| Ok(is_needed(part)))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(found)
}
