//! Plans the operators whose meaning depends on the types of their operands.

use alluvium_functions::scalar::parameters::element_of;
use alluvium_functions::text::{arrays, patterns, strings};
use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr,
};
use datafusion::logical_expr::{Expr, ExprSchemable, GetFieldAccess, cast, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator;

use super::json;
use super::json::literal_text;
use crate::bytea::operands;

/// The planner. It must precede DataFusion's own.
#[derive(Debug)]
pub(super) struct Operators;

impl ExprPlanner for Operators {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        use BinaryOperator as Op;
        let RawBinaryExpr { op, mut left, mut right } = expr;
        if json::is_operator(&op, &left, &right, schema) {
            return json::plan_operator(&op, left, right, schema).map(PlannerResult::Planned);
        }
        if matches!(op, Op::Eq | Op::NotEq | Op::Lt | Op::LtEq | Op::Gt | Op::GtEq) {
            json::compare(&mut [&mut left, &mut right], schema);
        }
        type_literal(&op, &mut left, &right, schema);
        type_literal(&op, &mut right, &left, schema);
        Ok(PlannerResult::Planned(match op {
            Op::AtArrow => arrays::CONTAINS.call(vec![left, right]),
            Op::ArrowAt => arrays::CONTAINS.call(vec![right, left]),
            Op::PGOverlap => arrays::OVERLAPS.call(vec![left, right]),
            Op::PGStartsWith => strings::HAS_PREFIX.call(vec![left, right]),
            op => return Ok(PlannerResult::Original(RawBinaryExpr { op, left, right })),
        }))
    }

    fn plan_field_access(
        &self,
        access: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let step = match &access.field_access {
            _ if !json::is_json(&access.expr, schema) => None,
            GetFieldAccess::NamedStructField { name } => Some(lit(name.clone())),
            GetFieldAccess::ListIndex { key } => Some(Expr::clone(key)),
            GetFieldAccess::ListRange { .. } => None,
        };
        let Some(step) = step else { return Ok(PlannerResult::Original(access)) };
        Ok(PlannerResult::Planned(json::plan_subscript(access.expr, step)))
    }

    fn plan_array_literal(
        &self,
        mut items: Vec<Expr>,
        schema: &DFSchema,
    ) -> Result<PlannerResult<Vec<Expr>>> {
        operands::unify(&mut items, schema)?;
        Ok(PlannerResult::Original(items))
    }

    fn plan_substring(&self, args: Vec<Expr>) -> Result<PlannerResult<Vec<Expr>>> {
        // The types are not known here, so `corrections` turns calls with positions into `substr`.
        if args.get(1).and_then(Expr::as_literal).is_some_and(|it| it.data_type().is_numeric()) {
            return Ok(PlannerResult::Original(args));
        }
        Ok(PlannerResult::Planned(patterns::SUBSTRING.call(args)))
    }
}

/// Gives an untyped literal the type of the other operand, where DataFusion would take it for text
/// or for an element.
fn type_literal(op: &BinaryOperator, literal: &mut Expr, other: &Expr, schema: &DFSchema) {
    use BinaryOperator as Op;
    let text = literal_text(literal);
    let is_null = literal.as_literal() == Some(&ScalarValue::Null);
    let is_concat = *op == BinaryOperator::StringConcat;
    if text.is_none() && !(is_null && is_concat) {
        return;
    }
    let Ok(wanted) = other.get_type(schema) else { return };
    let fits = match wanted {
        DataType::Boolean => !is_concat,
        _ if wanted.is_binary() => is_concat && text.is_some_and(|text| text.starts_with("\\x")),
        _ if wanted.is_integer() || wanted.is_floating() => {
            matches!(op, Op::Plus | Op::Minus | Op::Multiply | Op::Divide | Op::Modulo)
        }
        _ => {
            element_of(&wanted).is_some() && text.is_none_or(|it| it.trim_start().starts_with('{'))
        }
    };
    if fits {
        *literal = cast(std::mem::take(literal), wanted);
    }
}
