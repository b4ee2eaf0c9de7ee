//! Casts times of different types that meet in one expression to their common type.
//!
//! DataFusion would choose nanoseconds, which end in the years 1677 and 2262, and would drop the
//! zone of a `TIMESTAMPTZ` that meets a date.

use std::sync::Arc;

use alluvium_functions::scalar::types::Type;
use arrow::datatypes::DataType::{self, Time64, Timestamp};
use arrow::datatypes::TimeUnit::{Microsecond, Nanosecond};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::{InList, InSubquery, SetComparison};
use datafusion::logical_expr::{
    Between, BinaryExpr, Case, Cast, Expr, ExprSchemable, Join, LogicalPlan, Operator, Projection,
    TryCast, Union, Values, cast,
};

/// Functions whose arguments all have one type. [`super::coalesce`] sees to three more.
const UNIFORM: [&str; 3] = ["nvl", "nullif", "make_array"];

/// Rewrites one expression.
pub(super) fn in_expr(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let changed = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => {
            unify(vec![left, right], schema)?
        }
        Expr::Between(Between { expr, low, high, .. }) => unify(vec![expr, low, high], schema)?,
        Expr::InList(InList { expr, list, .. }) => {
            unify([&mut **expr].into_iter().chain(list).collect(), schema)?
        }
        Expr::Case(Case { expr, when_then_expr, else_expr }) => {
            let pairs = when_then_expr.iter_mut().map(|(when, then)| (&mut **when, &mut **then));
            let (mut whens, mut results): (Vec<_>, Vec<_>) = pairs.unzip();
            results.extend(else_expr.as_deref_mut());
            let has_operand = expr.as_deref_mut().map(|operand| whens.push(operand)).is_some();
            (has_operand && unify(whens, schema)?) | unify(results, schema)?
        }
        Expr::ScalarFunction(call) if UNIFORM.contains(&call.name()) => {
            unify(call.args.iter_mut().collect(), schema)?
        }
        Expr::InSubquery(InSubquery { expr, subquery, .. })
        | Expr::SetComparison(SetComparison { expr, subquery, .. }) => {
            let inner =
                subquery.subquery.schema().fields().first().map(|it| it.data_type().clone());
            let common = common_type(expr.get_type(schema).into_iter().chain(inner));
            if let Some(common) = &common {
                **expr = std::mem::take(&mut **expr).cast_to(common, schema)?;
                cast_columns(&mut subquery.subquery, &[Some(common.clone())])?;
            }
            common.is_some()
        }
        Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) => {
            skip_nanos(expr, field.data_type(), schema)
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(expr, changed))
}

/// Rewrites the inputs of a union, and the keys of a join.
pub(super) fn in_node(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut changed = false;
    match &mut node {
        LogicalPlan::Union(union) => {
            let column = |index| {
                union
                    .inputs
                    .iter()
                    .map(move |input| input.schema().field(index).data_type().clone())
            };
            let types: Vec<_> =
                (0..union.schema.fields().len()).map(|index| common_type(column(index))).collect();
            if types.iter().any(Option::is_some) {
                union.inputs.iter_mut().try_for_each(|input| cast_columns(input, &types))?;
                *union = Union::try_new_with_loose_types(std::mem::take(&mut union.inputs))?;
                changed = true;
            }
        }
        LogicalPlan::Values(values) => changed = retype_times(values)?,
        LogicalPlan::Join(Join { left, right, on, .. }) => {
            for (left_key, right_key) in on {
                let sides = [(left_key, left.schema()), (right_key, right.schema())];
                let types = sides.iter().filter_map(|(key, schema)| key.get_type(schema).ok());
                let Some(common) = common_type(types) else { continue };
                for (key, schema) in sides {
                    *key = std::mem::take(key).cast_to(&common, schema)?;
                }
                changed = true;
            }
        }
        _ => {}
    }
    Ok(Transformed::new_transformed(node, changed))
}

/// Gives microseconds to the `TIME` columns of `VALUES`, which the planner types in nanoseconds.
/// Returns true if there are any.
fn retype_times(values: &mut Values) -> Result<bool> {
    let mut columns = Vec::new();
    let mut has_times = false;
    for (index, (qualifier, field)) in values.schema.iter().enumerate() {
        let mut field = field.as_ref().clone();
        if *field.data_type() == Time64(Nanosecond) {
            has_times = true;
            field.set_data_type(Time64(Microsecond));
            for cell in values.values.iter_mut().map(|row| &mut row[index]) {
                *cell = cast(std::mem::take(cell), Time64(Microsecond));
            }
        }
        columns.push((qualifier.cloned(), Arc::new(field)));
    }
    if has_times {
        let metadata = values.schema.metadata().clone();
        values.schema = Arc::new(DFSchema::new_with_metadata(columns, metadata)?);
    }
    Ok(has_times)
}

/// Casts the columns of a plan for which a type is given.
fn cast_columns(plan: &mut Arc<LogicalPlan>, types: &[Option<DataType>]) -> Result<()> {
    let mut columns = Vec::new();
    for (index, (qualifier, field)) in plan.schema().iter().enumerate() {
        let column = Expr::from((qualifier, field));
        columns.push(match types.get(index) {
            Some(Some(to)) if to != field.data_type() => {
                cast(column, to.clone()).alias_qualified(qualifier.cloned(), field.name())
            }
            _ => column,
        });
    }
    *plan = Arc::new(LogicalPlan::Projection(Projection::try_new(columns, Arc::clone(plan))?));
    Ok(())
}

/// Returns true for an operator that compares its operands.
pub(super) fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// Casts the operands to their common type, if they are times. Returns true if any changed.
fn unify(operands: Vec<&mut Expr>, schema: &DFSchema) -> Result<bool> {
    let types = operands.iter().map(|operand| operand.get_type(schema).unwrap_or(DataType::Null));
    let Some(common) = common_type(types) else { return Ok(false) };
    for operand in operands {
        *operand = std::mem::take(operand).cast_to(&common, schema)?;
    }
    Ok(true)
}

/// Returns the common type of times and texts, unless DataFusion finds it by itself.
pub(super) fn common_type(types: impl Iterator<Item = DataType>) -> Option<DataType> {
    let is_time_or_text =
        |found: &DataType| found.is_temporal() || Type::of(found) == Some(Type::Text);
    let types =
        types.filter(|found| !found.is_null()).map(|found| Some(found).filter(is_time_or_text));
    let types: Vec<DataType> = types.collect::<Option<_>>()?;
    if types.iter().all(|found| *found == types[0]) {
        return None;
    }
    let times: Vec<Type> =
        types.iter().filter_map(Type::of).filter(|it| *it != Type::Text).collect();
    let common = if times.iter().all(|time| time.has_date()) {
        [Type::Instant, Type::Local].into_iter().find(|time| times.contains(time))
    } else {
        times.iter().all(|time| time.is_interval()).then_some(Type::Interval)
    };
    common.map(Type::arrow)
}

/// Removes a cast to nanoseconds inside one to microseconds, unless it is the cast of a number.
fn skip_nanos(operand: &mut Expr, to: &DataType, schema: &DFSchema) -> bool {
    let (Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })) = operand
    else {
        return false;
    };
    let is_needless = matches!(
        (field.data_type(), to),
        (Timestamp(Nanosecond, inner), Timestamp(Microsecond, outer))
            if inner == outer
    ) && expr.get_type(schema).is_ok_and(|from| !from.is_numeric());
    if is_needless {
        *operand = std::mem::take(&mut **expr);
    }
    is_needless
}
