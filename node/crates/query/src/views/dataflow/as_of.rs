//! Derives what the horizon frees in an `ASOF JOIN` that looks back in time.
//!
//! A window gives each right row the time of the next, and a band join pairs it with the left rows
//! in between. A new right row at `t` replaces the row before it by one that ends at `t`. That
//! retracts and inserts the pairs before `t`, with no other difference than the next time. So:
//!
//! - A left row is freed once no right row can come at or before its time.
//! - A right row is freed once no left row can come before its next time. The last has none.
//! - The next time is hidden after the join, because the pairs of freed rows keep an outdated one.

use alluvium_dataflow::bound::StateBound;
use alluvium_dialect::relations::AS_OF_NEXT;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::NodeId;
use datafusion::logical_expr::{Expr, Join, JoinType};

use super::bands::spans;
use super::bounds::JoinSide;
use super::builder::{Builder, Edge};
use super::lags::shift_of;

/// The parts of a join that was written as `ASOF JOIN`.
pub(super) struct AsOf<'a> {
    /// The time of a left row.
    pub time: &'a Expr,
    /// The time of the next right row.
    pub next: &'a Expr,
    /// The lag of the time of the right rows, before the window.
    pub lag: i64,
    /// The column of `next` in the right input.
    column: usize,
    window: NodeId,
}

impl Builder<'_> {
    /// Recognizes an `ASOF JOIN` whose right rows ascend by a time with a lag.
    pub fn as_of<'a>(&self, join: &'a Join, right: &Edge) -> Option<AsOf<'a>> {
        let [[low, high], [_, next]] = spans(join)?;
        let shift = shift_of(next, join.right.schema())?;
        let column = shift.column;
        // A filter on the right columns makes it an inner join.
        let is_as_of = matches!(join.join_type, JoinType::Left | JoinType::Inner)
            && join.right.schema().field(column).name() == AS_OF_NEXT
            && low == high;
        let window = self.behind_maps(right.node);
        let lag = self.bounds.nodes[window].order_lag?.checked_sub(shift.least)?;
        is_as_of.then_some(AsOf { time: low, next, lag, column, window })
    }

    /// Completes the bounds of the join whose result is `output`, and hides the next time.
    pub fn finish_as_of(
        &mut self,
        output: Edge,
        join: &Join,
        sides: &[JoinSide<'_>; 2],
        as_of: &AsOf<'_>,
    ) -> Result<Edge, SqlError> {
        // The last version of each key stays, in the window and in the join.
        for node in [as_of.window, output.node] {
            let state = &mut self.bounds.nodes[node].state;
            if matches!(*state, Some(StateBound::Horizon | StateBound::Keys)) {
                *state = Some(StateBound::AsOfKeys);
            }
        }

        // Record the keys of both sides. A computed one is not in the result.
        let mut first = 0;
        for side in sides {
            let width = side.columns.fields().len();
            let shown = side.key_columns.iter().filter(|column| **column < width);
            self.bounds.nodes[output.node].as_of_keys.extend(shown.map(|column| first + column));
            first += width;
        }

        if self.bounds.delays.is_none() {
            return Ok(output);
        }
        let column = sides[0].columns.fields().len() + as_of.column;
        self.hide(&output, &join.schema, column)
    }
}
