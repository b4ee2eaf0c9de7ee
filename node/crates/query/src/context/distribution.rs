//! Decides whether a statement runs on several nodes, before it is optimized.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::{PartitionNumber, ViewId};
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::Planning;
use super::{Context, Pinned};
use crate::distributed::routing::source_of_rows;
use crate::distributed::routing::{Choice, Coordinator, Readers};
use crate::host::PartitionPin;
use crate::scan::table::StreamTable;
use crate::views::dataflow::read::table::RowsTable;

/// The estimated rows up to which the smaller input of a join is copied to every node. Above it,
/// each node holds its share of the hash table.
const BROADCAST_ROWS_MAX: usize = 500_000;

impl Context {
    /// Returns the state that plans the statement for several nodes, or `None` if this node runs
    /// it.
    pub(crate) async fn distributed(
        &self,
        pinned: &Pinned,
        planning: &Planning,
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
        let Planning { state, dataflows, .. } = planning;
        let scanned = distributable_scans(plan)?;
        let mut holders = Vec::new();
        let mut divided = Vec::from_iter(dataflows.iter().filter(|rows| {
            let is_placed = rows.plan.is_table || rows.plan.shards().is_some();
            let sources = rows
                .plan
                .streams
                .iter()
                .filter_map(|source| pinned.pins.iter().find(|it| it.0.id == source.id));
            is_placed
                && scanned.contains(&rows.view.definition.name)
                && !self.holds_whole(&rows.view)
                && (choice == Choice::LeastLoaded || !self.has_few_rows(rows))
                && is_worthwhile(&Vec::from_iter(sources))
        }));
        if !divided.is_empty() {
            let wide = wide_scans(&state.optimize(plan)?)?;
            divided.retain(|rows| wide.contains(&rows.view.id));
            holders.extend(divided.into_iter().flat_map(|rows| self.holders(rows, choice)));
        }
        streams.retain(|(stream, pins)| {
            // Events that were fetched from a node of another version exist only in their pins.
            let is_reached =
                |pin: &PartitionPin| pin.remote.is_some() || self.host.holds(stream, pin.partition);
            !stream.definition.schema.is_table()
                && scanned.contains(&stream.definition.name)
                && pins.iter().all(is_reached)
        });
        if holders.is_empty() && !is_worthwhile(&streams) {
            return Ok(None);
        }
        let readers = streams.iter().flat_map(|(stream, pins)| self.readers(stream, pins));
        let readers = readers.chain(holders).collect();
        let coordinator = Coordinator {
            node: Arc::new(self.clone()),
            tasks: Arc::clone(&self.tasks),
            caller: self.user(),
            is_analyzed: matches!(plan, LogicalPlan::Analyze(_)),
            silent: self.host.silent_peers(),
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

    /// Returns true if the shards of this node show that a view is small, whatever its streams are.
    fn has_few_rows(&self, rows: &RowsTable) -> bool {
        let Some((shards, dataflows)) = rows.plan.shards().zip(self.host.dataflows()) else {
            return false;
        };
        let built = dataflows.statuses(rows.view.id).into_iter().filter(|(_, it)| it.is_built);
        let most = built.map(|(_, status)| status.progress.rows.unsigned_abs()).max();
        most.is_some_and(|most| most.saturating_mul(shards.into()) < self.pulled_events_max)
    }

    /// Returns the nodes that could read each slice or shard, in the order in which they are asked
    /// for its snapshot.
    fn holders(&self, rows: &RowsTable, choice: Choice) -> Vec<Readers> {
        let me = self.host.workers().me();
        let count = if choice == Choice::Nearest { usize::MAX } else { 1 };
        let each = self.shards(&rows.view, &rows.plan).numbers().map(|shard| {
            let holders = self.host.shard_holders(&rows.view, shard).into_iter().take(count);
            let nodes = holders.map(|node| node.unwrap_or(me)).collect();
            Readers {
                stream: source_of_rows(rows.view.id),
                partition: PartitionNumber(shard),
                events: 0,
                nodes,
            }
        });
        each.collect()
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

/// Returns the tables and dataflows of which an optimized plan may read many rows.
fn wide_scans(plan: &LogicalPlan) -> Result<BTreeSet<ViewId>> {
    let mut wide = BTreeSet::new();
    plan.visit_all(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Ok(provider) = source_as_provider(&scan.source)
            && let Some(rows) = provider.downcast_ref::<RowsTable>()
            && scan.fetch.is_none()
            && rows.keys_in(&scan.filters).is_none()
        {
            wide.insert(rows.view.id);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(wide)
}

/// Returns the names of all that a plan scans, or none if the plan must not be distributed.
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
        {
            scanned.extend(provider.downcast_ref::<StreamTable>().map(|it| it.name().to_owned()));
            scanned.extend(
                provider.downcast_ref::<RowsTable>().map(|it| it.view.definition.name.clone()),
            );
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
