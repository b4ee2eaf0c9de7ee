//! Finds the *witnesses* of a join's input: the columns that have a value in every match.
//!
//! A null in one of them proves that a row of a full join is unmatched. An erasure needs that
//! proof before it deletes a final row.

use datafusion::common::{Column, NullEquality};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, Operator};

/// Returns the indexes of the witnesses in `input`, which is one of the inputs of `join`.
pub(super) fn witnesses(join: &Join, input: &LogicalPlan) -> Vec<usize> {
    // Collect the columns without which the condition cannot hold.
    let mut required = Vec::new();
    if join.null_equality == NullEquality::NullEqualsNothing {
        let keys = join.on.iter().flat_map(|(left, right)| [left, right]);
        required.extend(keys.flat_map(strict_columns));
    }
    for term in join.filter.iter().flat_map(split_conjunction) {
        required.extend(match term {
            Expr::IsNotNull(operand) => strict_columns(operand),
            Expr::Between(range) => strict_columns(&range.expr),
            other => strict_columns(other),
        });
    }

    let schema = input.schema();
    let required = Vec::from_iter(required.iter().flat_map(|it| schema.maybe_index_of_column(it)));
    let has_value = |index: usize| !schema.field(index).is_nullable() || required.contains(&index);
    let is_own = own_columns(input);
    (0..is_own.len()).filter(|it| is_own[*it] && has_value(*it)).collect()
}

/// Returns for each column whether it depends only on the events to which its row belongs. An
/// erasure can put a null into any other, even into `coalesce(lag(customer), 'none')`.
fn own_columns(plan: &LogicalPlan) -> Vec<bool> {
    let inputs = plan.inputs();
    let own = Vec::from_iter(inputs.iter().map(|input| own_columns(input)));
    let reads_own = |expr: &Expr| {
        let mut read = expr.column_refs().into_iter();
        read.all(|it| inputs[0].schema().maybe_index_of_column(it).is_some_and(|it| own[0][it]))
    };
    let width = plan.schema().fields().len();
    let mut columns = match plan {
        LogicalPlan::Projection(projection) => projection.expr.iter().map(reads_own).collect(),
        LogicalPlan::Aggregate(aggregate) => match aggregate.group_expr[..] {
            [Expr::GroupingSet(_)] => Vec::new(),
            _ => {
                let keys = aggregate.group_expr.iter().map(reads_own);
                keys.chain(aggregate.aggr_expr.iter().map(is_count)).collect()
            }
        },
        LogicalPlan::Window(_) => own[0].clone(),
        LogicalPlan::Join(join) => match join.join_type {
            JoinType::Inner => own.concat(),
            JoinType::Full => Vec::new(),
            JoinType::Right => [vec![false; own[0].len()], own[1].clone()].concat(),
            JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark => own[1].clone(),
            _ => own[0].clone(),
        },
        LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
            (0..width).map(|column| own.iter().all(|it| it.get(column) == Some(&true))).collect()
        }
        _ => vec![own.iter().flatten().all(|it| *it); width],
    };
    columns.resize(width, false);
    columns
}

/// Returns true for a call of `count`, whose result no erasure removes.
fn is_count(call: &Expr) -> bool {
    matches!(call.clone().unalias(), Expr::AggregateFunction(it) if it.func.name() == "count")
}

/// Returns columns of which each makes an expression null if it is null.
fn strict_columns(expr: &Expr) -> Vec<&Column> {
    use Operator::{Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Modulo, Multiply, NotEq, Plus};
    match expr {
        Expr::Column(column) => vec![column],
        Expr::Cast(cast) => strict_columns(&cast.expr),
        Expr::BinaryExpr(binary)
            if matches!(
                binary.op,
                Eq | NotEq | Lt | LtEq | Gt | GtEq | Plus | Minus | Multiply | Divide | Modulo
            ) =>
        {
            [strict_columns(&binary.left), strict_columns(&binary.right)].concat()
        }
        _ => Vec::new(),
    }
}
