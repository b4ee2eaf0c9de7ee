//! Derives what the horizon frees in an `ASOF JOIN` that looks ahead, with `<=` or `<`.
//!
//! A window gives each right row the time of the one before it, and a band join pairs it with the
//! left rows in between.
//!
//! - A right row is freed once no left row can come at or before its time.
//! - A left row is freed once neither input can change at or before the time of its match. Until it
//!   has one, any later right row may become that, so it stays.

use alluvium_dataflow::bound::StateBound;
use alluvium_dialect::relations::AS_OF_NEXT;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::dataflow::End;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan};

use super::bands::spans;
use super::bounds::JoinSide;
use super::builder::{Builder, Edge, column_of};
use super::lags::{is_time, lag_of};

/// Sorts the right rows without a time to the late end of their window, so that it can be trimmed.
/// They match nothing, and the other rows get the same values.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let rewritten = plan.rewrite_all_up(|mut node| {
        if let LogicalPlan::Window(window) = &mut node
            && let [Expr::Alias(alias)] = window.window_expr.as_mut_slice()
            && alias.name == AS_OF_NEXT
            && let Expr::WindowFunction(call) = alias.expr.as_mut()
            && let Some(time) = call.params.order_by.first_mut()
            && !time.asc
        {
            time.nulls_first = true;
            return Ok(Transformed::yes(node));
        }
        Ok(Transformed::no(node))
    })?;
    Ok(rewritten.data)
}

impl Builder<'_> {
    /// Refines the bounds of a band join, if it is such an `ASOF JOIN` on times with a lag.
    pub fn bound_as_of_ahead(
        &mut self,
        output: &Edge,
        join: &Join,
        sides: &[JoinSide<'_>; 2],
    ) -> Result<(), SqlError> {
        let [left, right] = sides;
        let Some((left_time, column)) = times_of(join) else { return Ok(()) };
        let left_lag = lag_of(left_time, left.columns, &self.bounds.nodes[left.edge.node].lags);
        let right_lag = self.bounds.nodes[right.edge.node].lags[column];
        let Some((left_lag, right_lag)) = left_lag.zip(right_lag) else { return Ok(()) };

        // A time among the keys may free the rows already.
        let node = output.node;
        if self.bounds.lifetimes.iter().any(|lifetime| lifetime.node == node) {
            return Ok(());
        }
        let end = End::Span { side: 1 };
        self.bounds.free(node, right.edge, right.key_columns.clone(), end, (left_lag, None))?;

        // The window keeps the last row of each key.
        let window = self.behind_maps(right.edge.node);
        let state = &mut self.bounds.nodes[window].state;
        if matches!(*state, Some(StateBound::Horizon | StateBound::Keys)) {
            *state = Some(StateBound::AsOfKeys);
        }

        // The pairs tell which left rows to free, unless they lack a computed key.
        let width = left.columns.fields().len();
        if left.key_columns.iter().all(|key| *key < width) {
            let end = End::Match(width + column);
            let lag = left_lag.max(right_lag);
            self.bounds.free(node, output, left.key_columns.clone(), end, (lag, None))?;

            // An inner join has a filter, and a left row whose match it rejects is in no pair.
            if join.join_type == JoinType::Left {
                self.bounds.mark(node, StateBound::NextMatch);
            }
        }
        Ok(())
    }
}

/// Returns the left time and the column of the right one, if a join is an `ASOF JOIN` that looks
/// ahead.
fn times_of(join: &Join) -> Option<(&Expr, usize)> {
    let [[low, high], [previous, time]] = spans(join)?;
    let columns = join.right.schema();
    let previous = column_of(previous, columns)?;
    let time = column_of(time, columns)?;
    let is_as_of = matches!(join.join_type, JoinType::Left | JoinType::Inner)
        && columns.field(previous).name() == AS_OF_NEXT
        && is_time(columns.field(time).data_type())
        && low == high;
    is_as_of.then_some((low, time))
}
