//! Multiset semantics for `EXCEPT ALL` and `INTERSECT ALL`.
//!
//! DataFusion plans them as joins that only test whether the other input contains the row. This
//! rewrite numbers equal rows in both inputs and adds the number to the join key. The third copy of
//! a row then matches only if the other input has three copies.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, NullEquality};
use datafusion::error::Result;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::binary::BinaryTypeCoercer;
use datafusion::logical_expr::{
    Distinct, Expr, ExprFunctionExt, ExprSchemable, Join, JoinType, LogicalPlan,
    LogicalPlanBuilder, Operator, cast, lit,
};

/// The names of the left and right row number columns, unless an input already uses them.
const COPY: &str = "_copy";
const OTHER_COPY: &str = "_other_copy";

/// Rewrites the `ALL` set operations of a plan.
pub fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let rewritten = plan.rewrite_all_up(|node| match node {
        LogicalPlan::Join(join) if is_set_operation(&join) => Ok(Transformed::yes(counted(join)?)),
        other => Ok(Transformed::no(other)),
    })?;
    Ok(rewritten.data)
}

/// Returns true for the join of an `ALL` set operation. Before optimization, only set operations
/// treat nulls as equal. Without `ALL`, the left input is distinct and an existence test suffices.
fn is_set_operation(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(join.left.as_ref(), LogicalPlan::Distinct(Distinct::All(_)))
}

fn counted(join: Join) -> Result<LogicalPlan> {
    let columns = join.left.schema().columns();
    let mut left_keys = Vec::with_capacity(join.on.len());
    let mut right_keys = Vec::with_capacity(join.on.len());
    for (left, right) in &join.on {
        // Number the rows in the comparison type, because distinct values can become equal when
        // cast.
        let left_type = left.get_type(join.left.schema())?;
        let right_type = right.get_type(join.right.schema())?;
        let types = BinaryTypeCoercer::new(&left_type, &Operator::Eq, &right_type);
        let (left_type, right_type) = types.get_input_types()?;
        left_keys.push(one_zero(left.clone().cast_to(&left_type, join.left.schema())?, &left_type));
        right_keys
            .push(one_zero(right.clone().cast_to(&right_type, join.right.schema())?, &right_type));
    }
    let (copy, other_copy) = (free_name(COPY, &join), free_name(OTHER_COPY, &join));
    let mut on = join.on;
    on.push((column(&copy), column(&other_copy)));
    let counted = Join::try_new(
        Arc::new(numbered(join.left, left_keys, &copy)?),
        Arc::new(numbered(join.right, right_keys, &other_copy)?),
        on,
        join.filter,
        join.join_type,
        join.join_constraint,
        join.null_equality,
        join.null_aware,
    )?;
    let columns = columns.into_iter().map(Expr::Column);
    LogicalPlanBuilder::from(LogicalPlan::Join(counted)).project(columns)?.build()
}

/// Turns -0 into 0, because a window tells them apart and a join does not.
fn one_zero(key: Expr, key_type: &DataType) -> Expr {
    if key_type.is_floating() { cast(key, DataType::Float64) + lit(0.0) } else { key }
}

/// Prefixes `name` with underscores until neither input has a column of that name.
fn free_name(name: &str, join: &Join) -> String {
    let sides = [join.left.schema(), join.right.schema()];
    let mut name = name.to_owned();
    while sides.iter().any(|side| side.has_column_with_unqualified_name(&name)) {
        name.insert(0, '_');
    }
    name
}

/// Adds a column that numbers each row among the rows equal to it.
fn numbered(side: Arc<LogicalPlan>, keys: Vec<Expr>, name: &str) -> Result<LogicalPlan> {
    let number = row_number().partition_by(keys).build()?.alias(name);
    LogicalPlanBuilder::from(side).window(vec![number])?.build()
}

fn column(name: &str) -> Expr {
    Expr::Column(Column::new_unqualified(name))
}
