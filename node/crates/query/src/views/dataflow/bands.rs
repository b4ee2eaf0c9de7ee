//! Finds the two comparisons that make a join a band join.
//!
//! Any two terms `l₁ ≤ r₁` and `r₂ ≤ l₂`, with each `l` from the left input and each `r` from the
//! right one, say that the span from `l₁` to `l₂` overlaps that from `r₂` to `r₁`. This covers a
//! value `BETWEEN` two others, two times within an interval, and two periods that overlap.

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use alluvium_views::dataflow::{Band, BandLimit};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    Between, BinaryExpr, Expr, ExprSchemable, Join, LogicalPlan, Operator,
};

use super::ages::ComparedAge;
use super::builder::Builder;
use super::clock::ViewClock;
use super::lags::is_time;

/// A term that is true only if `lesser ≤ greater`, or if an operand is null that may be.
#[derive(Clone)]
struct Inequality<'a> {
    lesser: Operand<'a>,
    greater: Operand<'a>,
}

#[derive(Clone, Copy)]
struct Operand<'a> {
    expr: &'a Expr,
    /// True if the term can be true where this operand is null.
    may_be_null: bool,
}

impl Builder<'_> {
    /// Returns the band of each input, if the condition of a join gives them one.
    pub fn bands(&mut self, join: &Join) -> Result<Option<[Band; 2]>, SqlError> {
        let left = join.left.schema();
        let right = join.right.schema();
        let Some((up, down)) = overlap(join) else { return Ok(None) };
        let left = self.band(up.lesser, down.greater, left)?;
        Ok(Some([left, self.band(down.lesser, up.greater, right)?]))
    }

    fn band(
        &mut self,
        low: Operand<'_>,
        high: Operand<'_>,
        columns: &DFSchema,
    ) -> Result<Band, SqlError> {
        let mut limit = |operand: Operand<'_>| {
            let value = self.compile(operand.expr, columns)?;
            Ok::<_, SqlError>(BandLimit { value, null_is_open: operand.may_be_null })
        };
        Ok(Band { low: limit(low)?, high: limit(high)? })
    }
}

/// Gives a band to the joins that limit a difference of times, by adding the terms that this
/// implies: `c.at - v.at < length` implies `c.at <= v.at + length`.
pub(super) fn add_implied(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let plan = plan.transform_up(|node| {
        let LogicalPlan::Join(join) = &node else { return Ok(Transformed::no(node)) };
        let terms = join.filter.iter().flat_map(split_conjunction);
        let terms = terms.filter(|term| !ViewClock::is_in(term)).filter_map(comparison);
        let implied = terms.flat_map(|term| term.implied(state));

        // The implications fail for times of day, which wrap around.
        let is_timestamp = |time: &Expr| {
            let inputs = [&join.left, &join.right];
            inputs.iter().any(|input| time.get_type(input.schema()).is_ok_and(|it| is_time(&it)))
        };
        let implied =
            implied.filter(|(lesser, greater)| is_timestamp(lesser) && is_timestamp(greater));
        let implied = implied.map(|(lesser, greater)| lesser.lt_eq(greater));
        let filter = conjunction(join.filter.iter().cloned().chain(implied));
        let banded = Join { filter, ..join.clone() };
        if overlap(join).is_some() || overlap(&banded).is_none() {
            return Ok(Transformed::no(node));
        }
        Ok(Transformed::yes(LogicalPlan::Join(banded)))
    })?;
    Ok(plan.data)
}

/// Returns the term that leads from the left input up to the right one, and that which leads back.
fn overlap(join: &Join) -> Option<(Inequality<'_>, Inequality<'_>)> {
    let left = join.left.schema();
    let right = join.right.schema();
    let terms = join.filter.iter().flat_map(split_conjunction);
    let all = Vec::from_iter(terms.flat_map(inequalities));

    // Take the first two of opposite directions. Two of different types would be unrelated.
    let mut pairs = all.iter().flat_map(|up| all.iter().map(move |down| (up, down)));
    let (up, down) = pairs.find(|(up, down)| {
        let data_type = up.type_between(left, right);
        data_type.is_some() && data_type == down.type_between(right, left)
    })?;
    Some((up.clone(), down.clone()))
}

/// Returns the low and the high end of each input's span.
pub(super) fn spans(join: &Join) -> Option<[[&Expr; 2]; 2]> {
    let (up, down) = overlap(join)?;
    Some([[up.lesser.expr, down.greater.expr], [down.lesser.expr, up.greater.expr]])
}

/// Returns the low and the high end of each input's span, if no null can leave one open.
pub(super) fn closed_spans(join: &Join) -> Option<[[&Expr; 2]; 2]> {
    let (up, down) = overlap(join)?;
    let spans = [[up.lesser, down.greater], [down.lesser, up.greater]];
    let is_closed = spans.iter().flatten().all(|end| !end.may_be_null);
    is_closed.then(|| spans.map(|span| span.map(|end| end.expr)))
}

impl<'a> Inequality<'a> {
    fn new(lesser: &'a Expr, greater: &'a Expr) -> Inequality<'a> {
        let operand = |expr| Operand { expr, may_be_null: false };
        Inequality { lesser: operand(lesser), greater: operand(greater) }
    }

    /// Returns pairs of a lesser and a greater time, if an operand is a difference of times.
    fn implied(&self, state: &SessionState) -> Vec<(Expr, Expr)> {
        let (lesser, is_absolute) = match self.lesser.expr {
            Expr::ScalarFunction(call) if call.name() == "abs" => (&call.args[0], true),
            other => (other, false),
        };
        let mut pairs = Vec::new();
        if let Some(age) = ComparedAge::of(lesser, self.greater.expr, state) {
            pairs.push((age.later.clone(), age.earlier.clone() + age.length.clone()));
            if is_absolute {
                pairs.push((age.earlier.clone() - age.length, age.later.clone()));
            }
        } else if let Some(age) = ComparedAge::of(self.greater.expr, self.lesser.expr, state) {
            pairs.push((age.earlier.clone() + age.length, age.later.clone()));
        }
        pairs
    }

    /// Returns the type of the operands, if each reads its own input and a band supports it.
    fn type_between(&self, lesser: &DFSchema, greater: &DFSchema) -> Option<DataType> {
        let type_in = |operand: Operand<'_>, columns: &DFSchema| {
            let read = operand.expr.column_refs();
            let is_own = !read.is_empty() && read.iter().all(|column| columns.has_column(column));
            operand.expr.get_type(columns).ok().filter(|found| is_own && Band::supports(found))
        };
        type_in(self.lesser, lesser)
            .filter(|found| Some(found) == type_in(self.greater, greater).as_ref())
    }
}

/// Returns the inequalities that a term implies.
fn inequalities(term: &Expr) -> Vec<Inequality<'_>> {
    match term {
        Expr::Between(Between { expr, negated: false, low, high }) => {
            vec![Inequality::new(low, expr), Inequality::new(expr, high)]
        }
        // A period that has not ended: `until IS NULL OR at < until`.
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            Vec::from_iter(or_null(left, right).or_else(|| or_null(right, left)))
        }
        // The opposite of a comparison, or a null on either side. `ASOF JOIN` is planned with it.
        Expr::IsNotTrue(term) => Vec::from_iter(comparison(term).map(|opposite| Inequality {
            lesser: Operand { may_be_null: true, ..opposite.greater },
            greater: Operand { may_be_null: true, ..opposite.lesser },
        })),
        _ => Vec::from_iter(comparison(term)),
    }
}

fn comparison(term: &Expr) -> Option<Inequality<'_>> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = term else { return None };
    match op {
        Operator::Lt | Operator::LtEq => Some(Inequality::new(left, right)),
        Operator::Gt | Operator::GtEq => Some(Inequality::new(right, left)),
        _ => None,
    }
}

/// Returns the inequality of `test OR term`, if `test` asks whether one of its operands is null.
/// Where that is so, the other operand may be null too.
fn or_null<'a>(test: &Expr, term: &'a Expr) -> Option<Inequality<'a>> {
    let Expr::IsNull(tested) = test else { return None };
    let Inequality { lesser, greater } = comparison(term)?;
    [lesser.expr, greater.expr].contains(&tested.as_ref()).then_some(Inequality {
        lesser: Operand { may_be_null: true, ..lesser },
        greater: Operand { may_be_null: true, ..greater },
    })
}
