//! Reads the rows that events replace from the copy of their table, without a lock on that copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::stream::{Frontier, Stream};
use alluvium_views::dataflow::{Operator, Progress, Replaced, StepError, StorageError, Upsert};

use crate::copies::DataflowCopy;
use crate::pins::PartitionPin;
use crate::plan::DataflowPlan;

/// A node that makes rows of the events of a table.
#[derive(Clone)]
pub(crate) struct TableNode {
    pub node: u16,
    pub scan: usize,
    pub table: Arc<Stream>,
}

/// The copy of a table from which a node borrows.
#[derive(Clone)]
pub(crate) struct Lender {
    pub to: TableNode,
    pub plan: Arc<DataflowPlan>,
    pub copy: Arc<DataflowCopy>,
    pub clear_count: u64,
}

impl DataflowPlan {
    pub(crate) fn table_nodes(&self) -> impl Iterator<Item = TableNode> {
        let nodes = &self.graph.nodes;
        (0..).zip(nodes).filter_map(|(id, node)| {
            let Operator::Upsert(_) = node.operator else { return None };
            let Operator::Source(scan) = nodes[node.inputs[0]].operator else { return None };
            let table = Arc::clone(&self.streams[self.scans[scan].stream]);
            Some(TableNode { node: id, scan, table })
        })
    }

    pub(crate) fn upsert_at(&self, node: u16) -> &Upsert {
        match &self.graph.nodes[usize::from(node)].operator {
            Operator::Upsert(upsert) => upsert,
            _ => unreachable!("a table's node has this operator"),
        }
    }
}

/// Returns true if a table with this progress has the rows that the events of `pins` replace.
pub(crate) fn has_replaced(table: &Progress, pins: &[PartitionPin]) -> bool {
    let Some(Frontier(from)) = &table.links.replaced_from else { return false };
    // A partition that is omitted was added since, and has all its replaced rows.
    let is_kept = |pin: &PartitionPin| from.get(&pin.partition).is_none_or(|it| *it <= pin.start);
    pins.iter().all(|pin| pin.end <= pin.start || is_kept(pin))
}

/// Reads the rows that the events of a step of `plan` replace. Blocks.
pub(crate) fn borrow(
    plan: &DataflowPlan,
    requests: &[(Lender, Vec<PartitionPin>)],
    bytes_max: usize,
) -> Result<BTreeMap<u16, Replaced>, StepError> {
    let mut replaced = BTreeMap::new();
    for (lender, pins) in requests {
        let gone = || StorageError("its table has just been built again; try again".into());
        let table = lender.plan.upsert_at(lender.plan.table_nodes().next().ok_or_else(gone)?.node);
        let ranges = pins.iter().filter(|pin| pin.start < pin.end);
        let ranges = Vec::from_iter(ranges.map(|pin| (pin.partition, pin.start..pin.end)));
        let own = plan.upsert_at(lender.to.node);
        let rows = own.borrow(table, &*lender.copy.store, &ranges, bytes_max)?;

        // The table is not locked. Its status changes before it deletes anything.
        let status = lender.copy.status.lock();
        if status.clear_count != lender.clear_count || !has_replaced(&status.progress, pins) {
            return Err(gone().into());
        }
        replaced.insert(lender.to.node, rows);
    }
    Ok(replaced)
}
