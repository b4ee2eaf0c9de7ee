//! Converts text to UUID wherever it is compared or combined with one.
//!
//! A literal is replaced with its canonical text, so that pruning and key lookups see the usual
//! `column = literal`.

use std::sync::Arc;

use alluvium_functions::uuid::{self, Conversion};
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, JoinConstraint, Result, ScalarValue, plan_err};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Case, Cast, Expr, ExprSchemable as _, Join, LogicalPlan, LogicalPlanBuilder, Operator,
    Subquery, TryCast, Union, cast,
};

use super::is_marked;

/// Functions that return one of their arguments, or a list of them.
const CHOOSING: [&str; 9] = [
    "coalesce",
    "nullif",
    "nvl",
    "greatest",
    "least",
    "make_array",
    "array_append",
    "array_prepend",
    "array_concat",
];

/// Functions that compare their first two arguments, or the items of those that are lists.
const COMPARING: [&str; 8] = [
    "array_includes",
    "array_overlaps",
    "array_has",
    "array_has_all",
    "array_has_any",
    "array_position",
    "array_positions",
    "array_remove_all",
];

/// Applies the conversions to a plan. A plan without UUIDs is returned as it is.
pub(super) fn coerce(plan: LogicalPlan, _: &SessionState) -> Result<LogicalPlan> {
    if !mentions_uuid(&plan)? {
        return Ok(plan);
    }
    let coerced = plan.rewrite_all_up(|mut node| {
        if let LogicalPlan::Union(union) = node {
            return coerce_union(union).map(Transformed::yes);
        }
        let schema = merge_schema(&node.inputs());
        if let LogicalPlan::Join(join) = &mut node {
            coerce_join(join)?;
        }
        let names = NamePreserver::new(&node);
        let node = node.rewrite_expressions(|expr| {
            let name = names.save(&expr);
            let coerced =
                expr.transform_up(|expr| coerce_expr(expr, &schema).map(Transformed::yes));
            Ok(coerced?.update_data(|expr| name.restore(expr)))
        })?;
        mark_results(node.data.recompute_schema()?).map(Transformed::yes)
    })?;
    Ok(coerced.data)
}

fn mentions_uuid(plan: &LogicalPlan) -> Result<bool> {
    let makers = [Conversion::Parse.name(), Conversion::TryParse.name(), uuid::RANDOM];
    let is_maker = |expr: &Expr| {
        Ok(matches!(expr, Expr::ScalarFunction(call) if makers.contains(&call.name())))
    };
    let until = |found| if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue };
    let searched = plan.visit_all(|node| {
        if node.schema().fields().iter().any(|field| contains_uuid(field)) {
            return Ok(TreeNodeRecursion::Stop);
        }
        node.visit_expressions(|expr| expr.exists(is_maker).map(until))
    })?;
    Ok(searched == TreeNodeRecursion::Stop)
}

fn contains_uuid(field: &Field) -> bool {
    match field.data_type() {
        _ if is_marked(field) => true,
        DataType::List(item) => contains_uuid(item),
        DataType::Struct(fields) => fields.iter().any(|field| contains_uuid(field)),
        _ => false,
    }
}

fn is_uuid_list(field: &Field) -> bool {
    is_marked(field) && field.data_type().is_nested()
}

/// Tests the field of an expression. One without a type is left for DataFusion to report.
fn has(expr: &Expr, schema: &DFSchema, test: fn(&Field) -> bool) -> bool {
    // Operators never return a UUID, and typing each link of a long chain takes quadratic time.
    let is_operator = matches!(expr, Expr::BinaryExpr(_) | Expr::Literal(_, None));
    !is_operator && expr.to_field(schema).is_ok_and(|(_, field)| test(&field))
}

fn coerce_expr(mut expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let mut returns_uuid = false;
    match &mut expr {
        Expr::BinaryExpr(binary) if is_comparison(binary.op) => {
            compare(vec![&mut binary.left, &mut binary.right], schema)?;
        }
        Expr::Between(between) => {
            compare(vec![&mut between.expr, &mut between.low, &mut between.high], schema)?;
        }
        Expr::InList(list) => {
            compare(std::iter::once(&mut *list.expr).chain(&mut list.list).collect(), schema)?;
        }
        Expr::InSubquery(test) => compare_with_rows(&mut test.expr, &mut test.subquery, schema)?,
        Expr::SetComparison(test) => compare_with_rows(&mut test.expr, &mut test.subquery, schema)?,
        Expr::Case(case) => returns_uuid = coerce_case(case, schema)?,
        Expr::Cast(Cast { expr: value, .. }) | Expr::TryCast(TryCast { expr: value, .. })
            if has(value, schema, is_marked) =>
        {
            **value = Conversion::Print.call(std::mem::take(value));
        }
        Expr::ScalarFunction(call) if CHOOSING.contains(&call.name()) => {
            returns_uuid = unify(call.args.iter_mut().collect(), schema)?;
        }
        Expr::ScalarFunction(call) if COMPARING.contains(&call.name()) => {
            unify(call.args.iter_mut().take(2).collect(), schema)?;
        }
        Expr::ScalarFunction(call) if call.name() == "array_element" => {
            returns_uuid = call.args.first().is_some_and(|list| has(list, schema, is_uuid_list));
        }
        _ => {}
    }
    Ok(if returns_uuid { Conversion::Parse.call(expr) } else { expr })
}

fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// Returns true if the result is a UUID.
fn coerce_case(case: &mut Case, schema: &DFSchema) -> Result<bool> {
    let pairs = case.when_then_expr.iter_mut().map(|(when, then)| (&mut **when, &mut **then));
    let (mut whens, mut results): (Vec<_>, Vec<_>) = pairs.unzip();
    if let Some(subject) = &mut case.expr {
        whens.push(subject);
        compare(whens, schema)?;
    }
    results.extend(case.else_expr.as_deref_mut());
    unify(results, schema)
}

/// Like [`unify`], for values that all have the same type: next to a list, a literal is a list.
fn compare(mut values: Vec<&mut Expr>, schema: &DFSchema) -> Result<()> {
    if values.iter().any(|value| has(value, schema, is_uuid_list)) {
        for value in values.iter_mut().filter(|value| matches!(value, Expr::Literal(..))) {
            **value = cast(std::mem::take(value), DataType::new_list(DataType::Utf8, true));
        }
    }
    unify(values, schema).map(drop)
}

fn compare_with_rows(value: &mut Expr, rows: &mut Subquery, schema: &DFSchema) -> Result<()> {
    let [field] = &rows.subquery.schema().fields()[..] else { return Ok(()) };
    if is_marked(field) {
        convert(value, schema)?;
    } else if has(value, schema, is_marked) {
        rows.subquery = Arc::new(with_uuids(LogicalPlan::clone(&rows.subquery), &[true])?);
    }
    Ok(())
}

/// Converts all values if one of them is a UUID or a list of UUIDs, and returns true in that case.
fn unify(values: Vec<&mut Expr>, schema: &DFSchema) -> Result<bool> {
    if !values.iter().any(|value| has(value, schema, is_marked)) {
        return Ok(false);
    }
    values.into_iter().try_for_each(|value| convert(value, schema))?;
    Ok(true)
}

fn convert(value: &mut Expr, schema: &DFSchema) -> Result<()> {
    if let Some(text) = literal_text(value) {
        let canonical = text.map(uuid::parse).transpose()?.map(|uuid| uuid.to_string());
        *value = Expr::Literal(ScalarValue::Utf8(canonical), None);
    } else if !has(value, schema, is_marked) {
        *value = Conversion::Parse.call(std::mem::take(value));
    }
    Ok(())
}

/// Returns the value of a text literal, which may be cast to UUID.
fn literal_text(expr: &Expr) -> Option<Option<&str>> {
    match expr {
        Expr::Literal(value, _) => value.try_as_str(),
        Expr::ScalarFunction(call) if call.name() == Conversion::Parse.name() => {
            literal_text(call.args.first()?)
        }
        _ => None,
    }
}

/// Converts a column in every branch of a union if it is a UUID in one of them.
fn coerce_union(union: Union) -> Result<LogicalPlan> {
    let has_uuid = |index: usize| {
        let mut fields = union.inputs.iter().filter_map(|input| input.schema().fields().get(index));
        fields.any(|field| is_marked(field))
    };
    let wanted: Vec<bool> = (0..union.schema.fields().len()).map(has_uuid).collect();
    if !wanted.contains(&true) && !union.schema.fields().iter().any(|field| is_marked(field)) {
        return Ok(LogicalPlan::Union(union));
    }
    let mut inputs = Vec::with_capacity(union.inputs.len());
    for input in union.inputs {
        inputs.push(Arc::new(with_uuids(Arc::unwrap_or_clone(input), &wanted)?));
    }
    Union::try_new_with_loose_types(inputs).map(LogicalPlan::Union)
}

/// Converts the pairs of columns that `INTERSECT`, `EXCEPT` and `USING` compare.
fn coerce_join(join: &mut Join) -> Result<()> {
    let (left_schema, right_schema) = (join.left.schema(), join.right.schema());
    for (left, right) in &mut join.on {
        if has(left, left_schema, is_marked) == has(right, right_schema, is_marked) {
            continue;
        }
        if join.join_constraint == JoinConstraint::Using {
            return plan_err!(
                "USING cannot join a UUID with another type; use ON {left} = {right}"
            );
        }
        convert(left, left_schema)?;
        convert(right, right_schema)?;
    }
    Ok(())
}

/// Marks the UUIDs that `unnest` and aggregate functions return, which they leave unmarked.
fn mark_results(plan: LogicalPlan) -> Result<LogicalPlan> {
    let wanted: Vec<bool> = match &plan {
        LogicalPlan::Unnest(unnest) => {
            let source = |index: &usize| unnest.input.schema().field(*index);
            unnest.dependency_indices.iter().map(|index| is_marked(source(index))).collect()
        }
        LogicalPlan::Aggregate(aggregate) => {
            let calls = aggregate.aggr_expr.iter();
            let keys = std::iter::repeat_n(false, aggregate.schema.fields().len() - calls.len());
            keys.chain(calls.map(|call| keeps_uuids(call, aggregate.input.schema()))).collect()
        }
        _ => return Ok(plan),
    };
    with_uuids(plan, &wanted)
}

/// Returns true for an aggregate call that returns some of its UUIDs.
fn keeps_uuids(call: &Expr, schema: &DFSchema) -> bool {
    match call {
        Expr::Alias(alias) => keeps_uuids(&alias.expr, schema),
        Expr::AggregateFunction(call) => {
            let is_scalar = |field: &Field| is_marked(field) && !is_uuid_list(field);
            ["array_agg", "min", "max"].contains(&call.func.name())
                && call.params.args.first().is_some_and(|value| has(value, schema, is_scalar))
        }
        _ => false,
    }
}

/// Converts the `wanted` columns of a plan to UUIDs.
fn with_uuids(plan: LogicalPlan, wanted: &[bool]) -> Result<LogicalPlan> {
    let fields = || plan.schema().iter().zip(wanted);
    if fields().all(|((_, field), wanted)| !wanted || is_marked(field)) {
        return Ok(plan);
    }
    let columns = fields().map(|((table, field), wanted)| {
        let column = Expr::from((table, field));
        if !wanted || is_marked(field) {
            return column;
        }
        Conversion::Parse.call(column).alias_qualified(table.cloned(), field.name())
    });
    let columns: Vec<Expr> = columns.collect();
    LogicalPlanBuilder::from(plan).project(columns)?.build()
}
