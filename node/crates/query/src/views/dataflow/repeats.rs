//! Recognizes a query that drops the repeats of a key within an interval, so that a horizon can
//! forget the key.
//!
//! ```sql
//! SELECT id, at FROM (SELECT *, lag(at) OVER (PARTITION BY id ORDER BY at) AS previous FROM s) x
//! WHERE previous IS NULL OR previous < at - INTERVAL '1 hour'
//! ```
//!
//! The filter passes a row whose previous one is older than the *gap*, as it does a row without a
//! previous one. If nothing else reads `previous`, a row can therefore be freed after the gap.

use alluvium_sql::error::SqlError;
use datafusion::common::DFSchema;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, LogicalPlan, Operator, Projection, lit};

use super::ages::{age, length_of};
use super::builder::{Builder, Edge, column_of};
use super::lags::{micros_of, shift_of};
use super::windows::{function_of, window_below};

/// The time of a row and that of the previous row of its key, among the columns of a filter.
#[derive(Clone, Copy)]
struct Times<'a> {
    columns: &'a DFSchema,
    own: usize,
    previous: usize,
}

impl Builder<'_> {
    /// Lowers the input of a projection.
    pub fn projected_input(&mut self, projection: &Projection) -> Result<Edge, SqlError> {
        let found = self.bounds.delays.and_then(|_| repeats(projection));
        let Some((times, gap)) = found else { return self.lower(&projection.input) };

        // Another reader of the window might show the previous time, so it needs its own.
        let passed = self.lower_node(&projection.input)?;
        let window = self.behind_maps(passed.node);
        self.bounds.forget_after(window, gap);

        // Whether that time is null now depends on the steps, so no state may have it.
        self.hide(&passed, times.columns, times.previous)
    }
}

/// Returns the times and the gap, if a projection reads a filter that drops repeats.
fn repeats(projection: &Projection) -> Option<(Times<'_>, i64)> {
    let LogicalPlan::Filter(filter) = projection.input.as_ref() else { return None };
    let columns: &DFSchema = filter.input.schema();

    // The window has only the `lag` of the time by which it ascends.
    let window = window_below(filter)?;
    let [call] = window.window_expr.as_slice() else { return None };
    let call = function_of(call).filter(|call| call.fun.name() == "lag")?;
    let [argument] = call.params.args.as_slice() else { return None };
    let order = call.params.order_by.first().filter(|order| order.asc)?;
    let own = column_of(&order.expr, columns)?;
    if column_of(argument, columns) != Some(own) {
        return None;
    }
    let previous = columns.maybe_index_of_column(&window.schema.columns().pop()?)?;
    let times = Times { columns, own, previous };

    // Only one term of the filter reads the previous time.
    let terms = split_conjunction(&filter.predicate);
    let all = terms.iter().copied().chain(&projection.expr);
    if all.filter(|expr| times.reads_previous(expr)).count() != 1 {
        return None;
    }
    let gap = terms.iter().find_map(|term| times.gap_of(term))?;

    // A row without a time would pass only once its previous row is freed.
    let rejects_nulls = terms.iter().any(|term| times.rejects_nulls(term));
    (rejects_nulls || !columns.field(own).is_nullable()).then_some((times, gap.max(0)))
}

impl Times<'_> {
    fn is(self, expr: &Expr, column: usize) -> bool {
        column_of(expr, self.columns) == Some(column)
    }

    fn reads_previous(self, expr: &Expr) -> bool {
        let mut read = expr.column_refs().into_iter();
        read.any(|column| self.columns.maybe_index_of_column(column) == Some(self.previous))
    }

    fn rejects_nulls(self, term: &Expr) -> bool {
        matches!(term, Expr::IsNotNull(tested) if self.is(tested, self.own))
    }

    /// Returns the gap of `previous IS NULL OR comparison`, in microseconds.
    fn gap_of(self, term: &Expr) -> Option<i64> {
        let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) = term else {
            return None;
        };
        let is_test = |expr: &Expr| matches!(expr, Expr::IsNull(it) if self.is(it, self.previous));
        let (test, comparison) = if is_test(left) { (left, right) } else { (right, left) };
        match comparison.as_ref() {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_test(test) => match op {
                Operator::Lt | Operator::LtEq => self.gap_between(left, right),
                Operator::Gt | Operator::GtEq => self.gap_between(right, left),
                _ => None,
            },
            _ => None,
        }
    }

    /// Returns a distance of the two times beyond which `lesser < greater`.
    fn gap_between(self, lesser: &Expr, greater: &Expr) -> Option<i64> {
        // length < own − previous
        if let Some(length) = lesser.as_literal() {
            let BinaryExpr { left, op, right } = age(greater)?;
            let is_distance =
                *op == Operator::Minus && self.is(left, self.own) && self.is(right, self.previous);
            return micros_of(&lit(length_of(length)?)).filter(|_| is_distance);
        }

        // previous + a < own + b
        let lesser = shift_of(lesser, self.columns).filter(|it| it.column == self.previous)?;
        let greater = shift_of(greater, self.columns).filter(|it| it.column == self.own)?;
        lesser.most.checked_sub(greater.least)
    }
}
