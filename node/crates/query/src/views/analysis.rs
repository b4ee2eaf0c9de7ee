//! Decides how a query can be maintained.
//!
//! A fold maintains the single aggregate that reads a stream through only filters and projections,
//! and the operators above it run at read time. Any other query over events needs a dataflow.

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::{Distinct, LogicalPlan, TableScan};

use crate::views::placeholder::stream_of;

/// The way in which a query reads events.
pub(crate) enum Shape {
    /// It reads no stream itself.
    NoEvents,
    /// It reads them only through this [`LogicalPlan::Aggregate`] or equivalent `DISTINCT`.
    Fold(Box<LogicalPlan>),
    /// It reads them in any other way.
    General,
}

/// Classifies an analyzed plan.
pub(crate) fn shape(plan: &LogicalPlan) -> Result<Shape, SqlError> {
    let (mut parts, mut reads_events) = (Vec::<LogicalPlan>::new(), false);
    plan.visit_all(|node| {
        let input = match node {
            LogicalPlan::Aggregate(aggregate) => Some(&aggregate.input),
            LogicalPlan::Distinct(Distinct::All(input)) => Some(input),
            _ => None,
        };
        if input.is_some_and(|input| scan_below(input).is_some()) {
            // A part that occurs several times, such as a CTE, is maintained once.
            if !parts.contains(node) {
                parts.push(node.clone());
            }
            return Ok(TreeNodeRecursion::Jump);
        }
        reads_events |= matches!(node, LogicalPlan::TableScan(scan) if stream_of(scan).is_some());
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(match (parts.pop(), parts.is_empty() && !reads_events) {
        (None, true) => Shape::NoEvents,
        (Some(only), true) => Shape::Fold(Box::new(only)),
        (_, false) => Shape::General,
    })
}

/// Returns the stream scan at the bottom of a chain of filters and projections.
pub(crate) fn scan_below(mut plan: &LogicalPlan) -> Option<&TableScan> {
    loop {
        plan = match plan {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => &sort.input,
            LogicalPlan::TableScan(scan) => {
                // A fold cannot retract the rows of a table.
                return stream_of(scan).filter(|it| !it.definition.schema.is_table()).map(|_| scan);
            }
            _ => return None,
        };
    }
}

/// Replaces each occurrence of `part` with `groups`.
pub(crate) fn replace(
    plan: LogicalPlan,
    part: &LogicalPlan,
    groups: &LogicalPlan,
) -> Result<LogicalPlan, SqlError> {
    let replaced = plan.rewrite_all_down(|node| {
        if node == *part {
            return Ok(Transformed::new(groups.clone(), true, TreeNodeRecursion::Jump));
        }
        Ok(Transformed::no(node))
    })?;
    Ok(replaced.data)
}
