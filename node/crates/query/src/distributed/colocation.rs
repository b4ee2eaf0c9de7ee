//! Keeps joins and aggregates off the network if their rows are already in the right task.
//!
//! A stream's partition key decides the partition of an event, and the routing decides the task of
//! a partition. An exchange on that key is therefore needed only between the cores of a node. So is
//! a join on the keys of two streams whose partitions have the same tasks.
//!
//! Invariant: both inputs of a join are divided among the tasks in the same way, either by their
//! partitions or by the library's shuffle.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::common::{JoinType, Result};
use datafusion::physical_plan::Partitioning;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;

use super::Plan;
use super::codec::Expression;
use super::local::{hidden, hide};
use super::scan::RangeScanExec;
use crate::lineage::{index, key_columns, origins};

/// Describes rows each of which is in the task that reads the partition of its key.
#[derive(Clone, Debug)]
pub(super) struct Placement {
    /// The task of each partition.
    pub(super) tasks: Vec<usize>,
    /// For each column of the partition key, the output columns that have its value.
    pub(super) key: Vec<BTreeSet<usize>>,
}

/// A rewritten plan.
struct Placed {
    plan: Plan,
    placement: Option<Placement>,
    /// True if the plan's topmost stage has a hidden operator.
    has_hidden: bool,
}

/// Hides the exchanges and joins that need no network. `stays` tells whether an operator must run
/// on the coordinator.
pub(super) fn colocate(plan: &Plan, stays: &dyn Fn(&Plan) -> bool) -> Result<Plan> {
    Ok(place(plan, stays)?.plan)
}

fn place(plan: &Plan, stays: &dyn Fn(&Plan) -> bool) -> Result<Placed> {
    if let Some(scan) = plan.downcast_ref::<RangeScanExec>() {
        return Ok(Placed { placement: scan.placement(), ..Placed::unchanged(plan) });
    }
    let join = plan.downcast_ref::<HashJoinExec>().filter(|it| !it.null_aware && !stays(plan));
    if let Some(join) = join {
        return place_join(plan, join, stays);
    }
    let inputs = plan.children().into_iter().map(|input| place(input, stays));
    let inputs: Vec<Placed> = inputs.collect::<Result<_>>()?;
    if let Some(keys) = hash_keys(plan) {
        let columns = BTreeSet::from_iter(keys.iter().filter_map(index));
        let is_covered = |it: &Placement| it.key.iter().all(|part| !part.is_disjoint(&columns));
        let is_local = inputs[0].placement.as_ref().is_some_and(is_covered);
        let placed = Placed::over(plan, inputs)?;
        return Ok(if is_local { placed.hidden() } else { placed.across_network() });
    }
    if plan.is::<CoalescePartitionsExec>() || plan.is::<SortPreservingMergeExec>() {
        return Ok(Placed::over(plan, inputs)?.across_network());
    }
    // Without their exchanges, the scans would share a stage that may have a single task.
    if 1 < inputs.len() || stays(plan) {
        let inputs = inputs.into_iter().zip(plan.children()).map(|(it, was)| it.shuffled(was));
        return Ok(Placed::over(plan, inputs.collect())?.across_network());
    }
    Placed::over(plan, inputs)
}

fn place_join(plan: &Plan, join: &HashJoinExec, stays: &dyn Fn(&Plan) -> bool) -> Result<Placed> {
    let is_collected = *join.partition_mode() == PartitionMode::CollectLeft;
    let collector = join.left().downcast_ref::<CoalescePartitionsExec>();
    let collector = collector.filter(|_| is_collected && join.left().fetch().is_none());
    let left = place(collector.map_or(join.left(), CoalescePartitionsExec::input), stays)?;
    let right = place(join.right(), stays)?;
    let is_local = left.placement.as_ref().zip(right.placement.as_ref()).is_some_and(|(l, r)| {
        let are_equated = |(one, other): (&BTreeSet<usize>, &BTreeSet<usize>)| {
            key_columns(join).any(|(left, right)| one.contains(&left) && other.contains(&right))
        };
        l.tasks == r.tasks
            && l.key.len() == r.key.len()
            && l.key.iter().zip(&r.key).all(are_equated)
    });
    let left = match collector {
        Some(_) if is_local => Placed::over(join.left(), vec![left])?.hidden(),
        Some(_) => Placed::over(join.left(), vec![left])?,
        None => left,
    };
    if is_local {
        return Ok(Placed::over(plan, vec![left, right])?.hidden());
    }
    if !is_collected {
        return Placed::over(plan, vec![left.shuffled(join.left()), right.shuffled(join.right())]);
    }
    // The library broadcasts the left input, or shuffles both if the join reports on its rows.
    let placed = Placed::over(plan, vec![left.across_network(), right])?;
    use JoinType::{Inner, Right, RightAnti, RightMark, RightSemi};
    let is_broadcast =
        matches!(join.join_type(), Inner | Right | RightSemi | RightAnti | RightMark);
    Ok(Placed { placement: placed.placement.filter(|_| is_broadcast), ..placed })
}

/// Returns the keys of a hash exchange.
fn hash_keys(plan: &Plan) -> Option<&[Expression]> {
    match plan.downcast_ref::<RepartitionExec>()?.partitioning() {
        Partitioning::Hash(keys, _) => Some(keys),
        _ => None,
    }
}

impl Placed {
    fn unchanged(plan: &Plan) -> Placed {
        Placed { plan: Arc::clone(plan), placement: None, has_hidden: false }
    }

    /// Returns `plan` over new inputs, whose placements must agree, as if no row changed its task.
    fn over(plan: &Plan, inputs: Vec<Placed>) -> Result<Placed> {
        let holders = |part: usize| {
            let holds = |(input, column): (usize, usize)| {
                inputs[input].placement.as_ref().is_some_and(|it| it.key[part].contains(&column))
            };
            let columns = 0..plan.schema().fields().len();
            columns.filter(|column| origins(plan, *column).into_iter().any(holds)).collect()
        };
        let placement = inputs.iter().find_map(|input| input.placement.as_ref()).map(|it| {
            Placement { tasks: it.tasks.clone(), key: (0..it.key.len()).map(holders).collect() }
        });
        let has_hidden = inputs.iter().any(|input| input.has_hidden);
        let inputs = inputs.into_iter().map(|input| input.plan).collect();
        let plan = replace_children_if_necessary(Arc::clone(plan), inputs)?;
        Ok(Placed { plan, placement, has_hidden })
    }

    fn hidden(self) -> Placed {
        Placed { plan: hide(self.plan), has_hidden: true, ..self }
    }

    fn across_network(self) -> Placed {
        Placed::unchanged(&self.plan)
    }

    /// Returns a plan whose hash partitioning, if it has one, spans all tasks.
    fn shuffled(self, original: &Plan) -> Placed {
        let exchange = hidden(&self.plan).filter(|it| hash_keys(it).is_some());
        match exchange {
            Some(exchange) => Placed::unchanged(&exchange),
            None if self.has_hidden => Placed::unchanged(original),
            None => self.across_network(),
        }
    }
}
