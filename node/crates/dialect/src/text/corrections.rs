//! Replaces the planned calls, operators and casts whose results differ from PostgreSQL's.
//!
//! Where the arguments show that DataFusion's result is right, the expression stays as it is. Its
//! optimizations then still apply, and a stored view that uses it keeps its plan.

use alluvium_functions::scalar::function::{self, Stage};
use alluvium_functions::scalar::parameters::element_of;
use alluvium_functions::text::{arrays, output, patterns, strings};
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::{ScalarFunction, Sort};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Between, BinaryExpr, Case, Cast, Distinct, Expr, ExprSchemable, LogicalPlan, Operator, TryCast,
    cast, lit,
};

use super::json::literal_text;
use super::{equal_keys, json, json_arrays, json_recursion};

/// Changes an expression in place, and returns true if it did.
type Correction = fn(&mut Expr, &DFSchema, &SessionState) -> Result<bool>;

/// Makes the corrections that must tell a written cast from an implied one, or that change a type.
pub(super) fn before_coercion(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    // The working table of a recursive query has its types already.
    let mut is_recursive = false;
    plan.visit_all(|node| {
        is_recursive |= matches!(node, LogicalPlan::RecursiveQuery(_));
        Ok(TreeNodeRecursion::Continue)
    })?;
    let mut is_changed = false;
    let plan = plan.rewrite_all_up(|plan| {
        let mut plan = correct(plan, state, |expr, schema, state| {
            Ok(equal_keys::in_expr(expr, schema)
                | array_literals(expr, schema)?
                | as_written(expr, schema, state)?)
        })?;
        if let LogicalPlan::Sort(sort) = &mut plan.data {
            plan.transformed |= sort_json(&mut sort.expr, sort.input.schema());
        } else if let LogicalPlan::RecursiveQuery(query) = &mut plan.data {
            plan.transformed |= json_recursion::align(query)?;
        } else if is_changed && let LogicalPlan::Union(union) = &mut plan.data {
            json::keep_jsonb_in_union(union)?;
        } else if !is_recursive && let LogicalPlan::Projection(list) = &mut plan.data {
            plan.transformed |= json::keep_jsonb(&mut list.expr, list.input.schema());
        } else if !is_recursive && let LogicalPlan::Distinct(Distinct::On(list)) = &mut plan.data {
            plan.transformed |= json::keep_jsonb(&mut list.select_expr, list.input.schema());
        }
        is_changed |= plan.transformed;
        if is_changed {
            plan = plan.map_data(LogicalPlan::recompute_schema)?;
        }
        let arrays = json_arrays::find(&plan.data);
        let plan = plan
            .transform_data(|node| equal_keys::in_node(node, state))?
            .transform_data(|node| json_arrays::mark(node, &arrays))?;
        is_changed |= plan.transformed;
        Ok(plan)
    });
    Ok(plan?.data)
}

/// Makes the corrections that need the final types.
pub(super) fn after_coercion(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    Ok(plan.rewrite_all_up(|plan| correct(plan, state, as_coerced))?.data)
}

/// Applies a correction to every expression of one node, and keeps the names of its columns.
fn correct(
    plan: LogicalPlan,
    state: &SessionState,
    correction: Correction,
) -> Result<Transformed<LogicalPlan>> {
    let schema = merge_schema(&plan.inputs());
    let names = NamePreserver::new(&plan);
    let named = |expr: Expr| {
        let name = names.save(&expr);
        let corrected = expr.transform_up(|mut expr| {
            let is_changed = correction(&mut expr, &schema, state)?;
            Ok(Transformed::new_transformed(expr, is_changed))
        })?;
        Ok(if corrected.transformed {
            corrected.update_data(|it| name.restore(it))
        } else {
            corrected
        })
    };
    plan.rewrite_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(named),
        _ => named(expr),
    })
}

fn as_written(expr: &mut Expr, schema: &DFSchema, state: &SessionState) -> Result<bool> {
    let replacement = match expr {
        Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) => {
            return Ok(written_cast(expr, field.data_type(), schema));
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::IsDistinctFrom | Operator::IsNotDistinctFrom => {
                return Ok(json::compare(&mut [left, right], schema));
            }
            _ => regex_operator(left, *op, right),
        },
        Expr::Between(Between { expr, low, high, .. }) => {
            return Ok(json::compare(&mut [expr, low, high], schema));
        }
        Expr::InList(test) if json::is_json(&test.expr, schema) => {
            let mut operands: Vec<_> = test.list.iter_mut().chain([&mut *test.expr]).collect();
            return Ok(json::compare(&mut operands, schema));
        }
        Expr::SimilarTo(test) => {
            let args = vec![std::mem::take(&mut *test.expr), std::mem::take(&mut *test.pattern)];
            let is_match = patterns::IS_MATCH.call(args);
            Some(if test.negated { !is_match } else { is_match })
        }
        Expr::Case(Case { expr: Some(operand), when_then_expr, .. }) => {
            let whens = when_then_expr.iter_mut().map(|(when, _)| when);
            let mut operands: Vec<_> = whens.chain([operand]).map(|it| &mut **it).collect();
            return Ok(json::compare(&mut operands, schema));
        }
        Expr::AggregateFunction(call) => {
            json::check_aggregate(call.func.name(), &call.params.args, schema)?;
            return Ok(sort_json(&mut call.params.order_by, schema));
        }
        Expr::WindowFunction(call) => return Ok(sort_json(&mut call.params.order_by, schema)),
        Expr::ScalarFunction(call) => {
            if written_arguments(call, schema) {
                return Ok(true);
            }
            written_call(call, schema, state)?
        }
        _ => None,
    };
    Ok(replacement.map(|replacement| *expr = replacement).is_some())
}

/// Reads the text literals that are alternatives to an array, as in `coalesce(tags, '{}')`.
fn array_literals(expr: &mut Expr, schema: &DFSchema) -> Result<bool> {
    let values: Vec<&mut Expr> = match expr {
        Expr::ScalarFunction(call) if ["coalesce", "greatest", "least"].contains(&call.name()) => {
            call.args.iter_mut().collect()
        }
        Expr::Case(case) => {
            let results = case.when_then_expr.iter_mut().map(|(_, then)| then);
            results.chain(&mut case.else_expr).map(AsMut::as_mut).collect()
        }
        _ => return Ok(false),
    };
    let mut types = values.iter().filter_map(|value| value.get_type(schema).ok());
    let Some(array) = types.find(|found| matches!(found, DataType::List(_))) else {
        return Ok(false);
    };
    let mut is_changed = false;
    for text in values.into_iter().filter(|value| has_type(value, schema, DataType::is_string)) {
        if literal_text(text).is_none() {
            let error = SqlError::invalid(
                "an array and TEXT cannot be matched: cast one to the type of the other",
            );
            return Err(error.with_state(SqlState::DatatypeMismatch).into());
        }
        *text = cast(std::mem::take(text), array.clone());
        is_changed = true;
    }
    Ok(is_changed)
}

fn has_type(expr: &Expr, schema: &DFSchema, test: impl Fn(&DataType) -> bool) -> bool {
    expr.get_type(schema).is_ok_and(|found| test(&found))
}

fn sort_json(keys: &mut [Sort], schema: &DFSchema) -> bool {
    let changed = keys.iter_mut().map(|key| json::compare(&mut [&mut key.expr], schema));
    changed.filter(|is_changed| *is_changed).count() != 0
}

fn written_cast(operand: &mut Expr, target: &DataType, schema: &DFSchema) -> bool {
    if json::cast(operand, target, schema) {
        return true;
    }
    if target.is_string() && has_type(operand, schema, DataType::is_binary) {
        output::AS_TEXT.wrap(operand);
        return true;
    }
    // Literals are parsed when the plan is analyzed.
    let is_parsed = element_of(target).is_some()
        && !matches!(operand.as_literal(), Some(ScalarValue::Utf8(_)))
        && has_type(operand, schema, DataType::is_string);
    if is_parsed {
        output::AS_ARRAY.wrap(operand);
    }
    is_parsed
}

fn regex_operator(text: &mut Expr, op: Operator, pattern: &mut Expr) -> Option<Expr> {
    let (flags, is_negated) = match op {
        Operator::RegexMatch => ("", false),
        Operator::RegexIMatch => ("i", false),
        Operator::RegexNotMatch => ("", true),
        Operator::RegexNotIMatch => ("i", true),
        _ => return None,
    };
    if literal_text(pattern).is_some_and(patterns::is_portable) {
        return None;
    }
    let args = vec![std::mem::take(text), std::mem::take(pattern), lit(flags)];
    let is_match = patterns::IS_MATCH.call(args);
    Some(if is_negated { !is_match } else { is_match })
}

/// Converts the arguments that a function would convert to other text than PostgreSQL.
fn written_arguments(call: &mut ScalarFunction, schema: &DFSchema) -> bool {
    let is_special = |found: &DataType| *found == DataType::Boolean || found.is_binary();
    match (call.func.name(), call.args.as_mut_slice()) {
        ("concat" | "concat_ws", args) => {
            // Bytes alone are joined as bytes.
            let is_bytes = args.iter().all(|arg| has_type(arg, schema, DataType::is_binary));
            // A boolean stays `true`, as programs expect of this function. PostgreSQL writes `t`.
            let special = args
                .iter_mut()
                .filter(|arg| !is_bytes && has_type(arg, schema, DataType::is_binary));
            special.map(|arg| output::AS_TEXT.wrap(arg)).count() != 0
        }
        ("array_to_string", [list, ..]) => {
            let is_converted = has_type(list, schema, |found| {
                element_of(found).is_some_and(|it| is_special(it) || it.is_floating())
            });
            is_converted.then(|| output::AS_TEXTS.wrap(list)).is_some()
        }
        ("array_append", [list, _]) | ("array_prepend", [_, list])
            if has_type(list, schema, |found| matches!(found, DataType::List(_))) =>
        {
            arrays::COMPACTED.wrap(list);
            true
        }
        ("decode", [text, format])
            if literal_text(format) == Some("base64")
                && has_type(text, schema, DataType::is_string) =>
        {
            strings::BASE64_JOINED.wrap(text);
            true
        }
        (name, args) => json::embed(name, args, schema),
    }
}

fn written_call(
    call: &mut ScalarFunction,
    schema: &DFSchema,
    state: &SessionState,
) -> Result<Option<Expr>> {
    let function = match (call.func.name(), call.args.as_slice()) {
        ("array_remove" | "array_replace", _) => arrays::SUBSTITUTE,
        (name, [_, bounds @ ..])
            if name == patterns::SUBSTRING.name()
                && bounds.iter().all(|it| has_type(it, schema, DataType::is_integer)) =>
        {
            return Ok(Some(state.udf("substr")?.call(std::mem::take(&mut call.args))));
        }
        ("array_dims", _) => arrays::BOUNDS,
        ("array_ndims", [list]) => {
            return Ok(Some(cast(arrays::DIMENSIONS.call(vec![list.clone()]), DataType::UInt64)));
        }
        ("array_length", [_, _]) => {
            let length = call.func.call(std::mem::take(&mut call.args));
            return Ok(Some(state.udf("nullif")?.call(vec![length, lit(0_u64)])));
        }
        ("character_length", [bytes]) if has_type(bytes, schema, DataType::is_binary) => {
            strings::BYTE_COUNT
        }
        ("split_part", [_, delimiter, position]) if !splits_alike(delimiter, position) => {
            strings::SPLIT_PART
        }
        ("encode", [bytes, format]) if literal_text(format) == Some("base64") => {
            let padded = call.func.call(vec![bytes.clone(), lit("base64pad")]);
            return Ok(Some(strings::BASE64_LINES.call(vec![padded])));
        }
        ("to_hex", [number]) if has_type(number, schema, |it| *it == DataType::Int32) => {
            let bits = cast(number.clone(), DataType::Int64) & lit(i64::from(u32::MAX));
            return Ok(Some(call.func.call(vec![bits])));
        }
        _ => return Ok(None),
    };
    Ok(Some(function.call(std::mem::take(&mut call.args))))
}

/// Returns true if `split_part` searches from the left, or its delimiter cannot overlap itself.
fn splits_alike(delimiter: &Expr, position: &Expr) -> bool {
    let is_distinct =
        |text: &str| text.chars().next().is_none_or(|it| text.matches(it).count() == 1);
    matches!(
        position.as_literal(),
        Some(ScalarValue::Int64(Some(1..)) | ScalarValue::Int32(Some(1..)))
    ) || literal_text(delimiter).is_some_and(is_distinct)
}

fn as_coerced(expr: &mut Expr, schema: &DFSchema, _: &SessionState) -> Result<bool> {
    if let Expr::ScalarFunction(call) = expr {
        return Ok(function::resolve(call));
    }
    let (Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field })) = expr else {
        return Ok(false);
    };
    let differs = |found: &DataType| {
        found.is_floating()
            || std::iter::successors(element_of(found), |it| element_of(it))
                .any(|element| !element.is_nested())
    };
    let is_converted = field.data_type().is_string() && has_type(expr, schema, differs);
    if is_converted {
        **expr = output::AS_TEXT.function(Stage::Resolved).call(vec![std::mem::take(expr)]);
    }
    Ok(is_converted)
}
