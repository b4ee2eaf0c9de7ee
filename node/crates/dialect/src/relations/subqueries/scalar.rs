//! Correlated scalar subqueries, which become left joins.

use std::sync::Arc;

use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::tree::Tree;
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::common::utils::take_function_args;
use datafusion::functions::expr_fn::coalesce;
use datafusion::functions_aggregate::expr_fn::{count, first_value};
use datafusion::logical_expr::{
    Aggregate, ColumnarValue, Expr, JoinType, LogicalPlan, LogicalPlanBuilder, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
};

use super::bind::{self, bind};
use super::domain::{self, Bound, Domain};
use super::matches::{self, Matches};
use super::plans::{self, Outer, refusal};
use super::references::has_subquery;

/// Joins a subquery to the outer rows and returns its value.
pub(super) fn value(query: &LogicalPlan, outer: &mut Outer<'_>) -> Result<Expr> {
    let rows = outer.rows.clone();
    let domain = Domain::of(query, &rows, outer.names)?;
    if let LogicalPlan::Projection(projection) = query
        && let [expr] = projection.expr.as_slice()
        && !has_subquery(expr)?
    {
        let expr = expr.clone().unalias();
        match projection.input.as_ref() {
            LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => {
                return of_aggregate(expr, aggregate, &domain, outer);
            }
            input if domain::is_one_empty_row(input) => return over_outer(expr, &[]),
            _ => {}
        }
    }
    let bound = bind(query, &domain)?;
    if has_at_most_one_row(query) {
        return only(joined(bound, plans::outputs(query), &domain, outer)?);
    }
    let calls = [first_value(only(plans::outputs(query))?, Vec::new()), count(lit(1_i64))];
    let groups =
        LogicalPlanBuilder::from(bound.plan).aggregate(plans::exprs(&bound.keys), calls)?;
    let plan = groups.build()?;
    let values = plans::outputs(&plan).split_off(bound.keys.len());
    Ok(only_row().call(joined(Bound { plan, ..bound }, values, &domain, outer)?))
}

/// Returns an expression over aggregates without `GROUP BY`, which has a value even for no rows.
fn of_aggregate(
    expr: Expr,
    aggregate: &Aggregate,
    domain: &Domain<'_>,
    outer: &mut Outer<'_>,
) -> Result<Expr> {
    let groups = bind::grouped(aggregate, domain)?;
    if !expr.contains_outer() && is_null_without_rows(&expr, aggregate)? {
        // A plain column lets the optimizer make an inner join of the left join.
        return only(joined(groups, vec![expr], domain, outer)?);
    }
    let columns = aggregate.schema.columns();
    let values = joined(groups, plans::exprs(&columns), domain, outer)?;
    let mut replacements = Vec::new();
    for (column, value) in columns.into_iter().zip(values) {
        let zero = bind::zero_of(aggregate, &column)?;
        let value = zero.map_or(value.clone(), |zero| coalesce(vec![value, zero]));
        replacements.push((Expr::Column(column), value));
    }
    over_outer(expr, &replacements)
}

/// Returns true for arithmetic on an aggregate that is null for no rows.
fn is_null_without_rows(expr: &Expr, aggregate: &Aggregate) -> Result<bool> {
    let mut left = vec![expr];
    while let Some(expr) = left.pop() {
        match expr {
            Expr::Column(column) if bind::zero_of(aggregate, column)?.is_none() => return Ok(true),
            Expr::Cast(cast) => left.push(&cast.expr),
            Expr::BinaryExpr(binary) if binary.op.is_numerical_operators() => {
                left.extend([&*binary.left, &*binary.right]);
            }
            _ => {}
        }
    }
    Ok(false)
}

/// Rewrites an expression of the subquery for the outer query.
fn over_outer(expr: Expr, replacements: &[(Expr, Expr)]) -> Result<Expr> {
    let rewritten = expr.transform_up(|part| {
        Ok(Transformed::yes(match part {
            Expr::OuterReferenceColumn(_, column) => Expr::Column(column),
            part => match replacements.iter().find(|(inner, _)| *inner == part) {
                Some((_, value)) => value.clone(),
                None => part,
            },
        }))
    })?;
    Ok(rewritten.data)
}

/// Joins rows that are unique in their keys, and returns the joined `values`.
fn joined(
    bound: Bound,
    values: Vec<Expr>,
    domain: &Domain<'_>,
    outer: &mut Outer<'_>,
) -> Result<Vec<Expr>> {
    let Matches { table, conditions, values } = Matches::of_bound(bound, values, domain)?;
    outer.join(table, JoinType::Left, conditions)?;
    Ok(values)
}

fn only(mut values: Vec<Expr>) -> Result<Expr> {
    values.pop().ok_or_else(|| refusal("a scalar subquery without a column"))
}

fn has_at_most_one_row(mut query: &LogicalPlan) -> bool {
    loop {
        query = match query {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::Limit(limit) => return matches::fetched(limit) == Some(1),
            LogicalPlan::Aggregate(aggregate) => return aggregate.group_expr.is_empty(),
            _ => return false,
        };
    }
}

/// Returns the function `only_row(value, count)`, which is `value` and fails if `count` exceeds 1.
pub fn only_row() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(OnlyRow(Signature::any(2, Volatility::Immutable))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct OnlyRow(Signature);

impl ScalarUDFImpl for OnlyRow {
    fn name(&self) -> &str {
        "only_row"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let [value, _] = take_function_args(self.name(), types)?;
        Ok(value.clone())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [value, counts] = take_function_args(self.name(), args.args)?;
        let counts = counts.cast_to(&DataType::Int64, None)?.into_array(args.number_rows)?;
        if arrow::compute::max(counts.as_primitive::<Int64Type>()) > Some(1) {
            let reason = "more than one row returned by a subquery used as an expression";
            return Err(SqlError::invalid(reason)
                .with_state(SqlState::CardinalityViolation)
                .into());
        }
        Ok(value)
    }
}
