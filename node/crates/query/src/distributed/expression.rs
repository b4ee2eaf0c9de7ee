//! The encoding of physical expressions in plan fragments.
//!
//! An expression is encoded as its [`ExprKind`], followed by its arguments. Only expressions that
//! decode to exactly the original are encoded. Operators with other expressions run locally.

use std::sync::Arc;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_formats::wire;
use arrow::array::RecordBatch;
use arrow::datatypes::{FieldRef, Schema};
use bytes::Bytes;
use datafusion::common::ScalarValue;
use datafusion::common::config::ConfigOptions;
use datafusion::common::format::DEFAULT_CAST_OPTIONS;
use datafusion::logical_expr::{Operator, ScalarUDF};
use datafusion::physical_expr::expressions::{
    BinaryExpr, CaseExpr, CastExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, LikeExpr,
    Literal, NegativeExpr, NotExpr, TryCastExpr,
};
use datafusion::physical_expr::{PhysicalExpr, ScalarFunctionExpr};

use super::Functions;
use crate::dialect::uuid;
use crate::error::SqlError;

pub(crate) type Expression = Arc<dyn PhysicalExpr>;

/// Maximum depth of an encoded expression, far above that of hand-written queries.
const DEPTH_MAX: usize = 128;

/// Operators are encoded by their index here, so new ones must be appended.
const OPERATORS: [Operator; 25] = [
    Operator::Eq,
    Operator::NotEq,
    Operator::Lt,
    Operator::LtEq,
    Operator::Gt,
    Operator::GtEq,
    Operator::Plus,
    Operator::Minus,
    Operator::Multiply,
    Operator::Divide,
    Operator::Modulo,
    Operator::And,
    Operator::Or,
    Operator::IsDistinctFrom,
    Operator::IsNotDistinctFrom,
    Operator::RegexMatch,
    Operator::RegexIMatch,
    Operator::RegexNotMatch,
    Operator::RegexNotIMatch,
    Operator::BitwiseAnd,
    Operator::BitwiseOr,
    Operator::BitwiseXor,
    Operator::BitwiseShiftRight,
    Operator::BitwiseShiftLeft,
    Operator::StringConcat,
];

/// The operation of an expression, without its arguments.
enum ExprKind {
    /// A column, by index.
    Column(usize),
    Value(ScalarValue),
    Cast(FieldRef, CastTarget),
    TryCast(FieldRef),
    Binary(Operator),
    Not,
    Negative,
    IsNull,
    IsNotNull,
    Like {
        negated: bool,
        any_case: bool,
    },
    In {
        negated: bool,
    },
    Case {
        has_base: bool,
        has_else: bool,
    },
    Call(Arc<ScalarUDF>),
}

/// The part of the target field that a cast specifies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CastTarget {
    Type,
    Field,
}

/// The context needed to decode expressions.
#[derive(Clone, Copy)]
pub(crate) struct DecodeContext<'a> {
    pub(crate) functions: &'a Functions,
    pub(crate) config: &'a Arc<ConfigOptions>,
    /// The schema of the input rows.
    pub(crate) schema: &'a Schema,
}

/// Encodes an expression. Returns `None` if it is not supported, in which case the caller must
/// discard the partial output.
pub(crate) fn write(expr: &Expression, functions: &Functions, to: &mut Writer) -> Option<()> {
    write_at(0, expr, functions, to)
}

fn write_at(depth: usize, expr: &Expression, functions: &Functions, to: &mut Writer) -> Option<()> {
    if DEPTH_MAX <= depth {
        return None;
    }
    let args = write_kind(expr, functions, to)?;
    to.count(args.len());
    args.into_iter().try_for_each(|arg| write_at(depth + 1, arg, functions, to))
}

/// Encodes the operation of an expression and returns its arguments.
fn write_kind<'a>(
    expr: &'a Expression,
    functions: &Functions,
    to: &mut Writer,
) -> Option<Vec<&'a Expression>> {
    if let Some(column) = expr.downcast_ref::<Column>() {
        to.u8(0);
        to.u32(u32::try_from(column.index()).ok()?);
        return Some(Vec::new());
    }
    if let Some(literal) = expr.downcast_ref::<Literal>() {
        // The encoding has no room for the mark of a UUID.
        if uuid::is_marked(&*literal.return_field(&Schema::empty()).ok()?) {
            return None;
        }
        to.u8(1);
        let column = ("value", literal.value().to_array().ok()?, true);
        let row = RecordBatch::try_from_iter_with_nullable([column]).ok()?;
        to.bytes(&wire::encode_batch(&row));
        return Some(Vec::new());
    }
    if let Some(cast) = expr.downcast_ref::<CastExpr>() {
        to.u8(2);
        write_field(cast.target_field(), to);
        to.flag(cast.has_explicit_metadata());
        let is_plain = *cast.cast_options() == DEFAULT_CAST_OPTIONS;
        return is_plain.then(|| vec![cast.expr()]);
    }
    if let Some(cast) = expr.downcast_ref::<TryCastExpr>() {
        to.u8(3);
        write_field(cast.target_field(), to);
        return cast.target_metadata().is_none().then(|| vec![cast.expr()]);
    }
    if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
        let index = OPERATORS.iter().position(|operator| operator == binary.op())?;
        to.u8(4);
        to.u8(u8::try_from(index).ok()?);
        return Some(vec![binary.left(), binary.right()]);
    }
    if let Some(like) = expr.downcast_ref::<LikeExpr>() {
        to.u8(9);
        to.flag(like.negated());
        to.flag(like.case_insensitive());
        return Some(vec![like.expr(), like.pattern()]);
    }
    if let Some(within) = expr.downcast_ref::<InListExpr>() {
        to.u8(10);
        to.flag(within.negated());
        return Some([within.expr()].into_iter().chain(within.list()).collect());
    }
    if let Some(case) = expr.downcast_ref::<CaseExpr>() {
        to.u8(11);
        to.flag(case.expr().is_some());
        to.flag(case.else_expr().is_some());
        let pairs = case.when_then_expr().iter().flat_map(|(when, then)| [when, then]);
        return Some(case.expr().into_iter().chain(pairs).chain(case.else_expr()).collect());
    }
    if let Some(call) = expr.downcast_ref::<ScalarFunctionExpr>() {
        to.u8(12);
        to.text(functions.scalar_name(call.fun())?);
        return Some(call.args().iter().collect());
    }
    let (kind, arg) = of_one(expr)?;
    to.u8(kind);
    Some(vec![arg])
}

/// Returns the tag and argument of a unary expression that has no other attributes.
fn of_one(expr: &Expression) -> Option<(u8, &Expression)> {
    if let Some(not) = expr.downcast_ref::<NotExpr>() {
        return Some((5, not.arg()));
    }
    if let Some(negative) = expr.downcast_ref::<NegativeExpr>() {
        return Some((6, negative.arg()));
    }
    if let Some(is_null) = expr.downcast_ref::<IsNullExpr>() {
        return Some((7, is_null.arg()));
    }
    expr.downcast_ref::<IsNotNullExpr>().map(|is_not_null| (8, is_not_null.arg()))
}

fn write_field(field: &FieldRef, to: &mut Writer) {
    to.bytes(&wire::encode_schema(&Arc::new(Schema::new(vec![Arc::clone(field)]))));
}

/// Decodes an expression over rows of the context's schema.
pub(crate) fn read(
    from: &mut Reader<'_>,
    context: DecodeContext<'_>,
) -> Result<Expression, SqlError> {
    read_at(0, from, context)
}

fn read_at(
    depth: usize,
    from: &mut Reader<'_>,
    context: DecodeContext<'_>,
) -> Result<Expression, SqlError> {
    if DEPTH_MAX <= depth {
        return Err(Malformed::inconsistent("an expression is too deep").into());
    }
    let kind = read_kind(from, context)?;
    let mut args = Vec::new();
    for _ in 0..from.count(5)? {
        args.push(read_at(depth + 1, from, context)?);
    }
    build(kind, args, context)
}

fn read_kind(from: &mut Reader<'_>, context: DecodeContext<'_>) -> Result<ExprKind, SqlError> {
    let at = from.position();
    let unknown = |what, found: u8| Malformed::Unknown { what, found: u64::from(found), at };
    Ok(match from.u8()? {
        0 => ExprKind::Column(from.u32()? as usize),
        1 => ExprKind::Value(read_value(from.bytes()?)?),
        2 => {
            let field = read_field(from.bytes()?)?;
            ExprKind::Cast(field, if from.flag()? { CastTarget::Field } else { CastTarget::Type })
        }
        3 => ExprKind::TryCast(read_field(from.bytes()?)?),
        4 => {
            let found = from.u8()?;
            let operator = OPERATORS.get(usize::from(found));
            ExprKind::Binary(*operator.ok_or_else(|| unknown("operator", found))?)
        }
        5 => ExprKind::Not,
        6 => ExprKind::Negative,
        7 => ExprKind::IsNull,
        8 => ExprKind::IsNotNull,
        9 => ExprKind::Like { negated: from.flag()?, any_case: from.flag()? },
        10 => ExprKind::In { negated: from.flag()? },
        11 => ExprKind::Case { has_base: from.flag()?, has_else: from.flag()? },
        12 => {
            let name = from.text()?;
            let function = context.functions.scalar(name);
            ExprKind::Call(function.ok_or_else(|| unknown_function(name))?)
        }
        found => return Err(unknown("expression", found).into()),
    })
}

fn read_value(bytes: &[u8]) -> Result<ScalarValue, SqlError> {
    let (_, batches) = decode(bytes)?;
    let row = batches.first().filter(|row| row.num_rows() == 1 && row.num_columns() == 1);
    let row =
        row.ok_or_else(|| Malformed::inconsistent("a literal does not hold exactly one value"))?;
    Ok(ScalarValue::try_from_array(row.column(0), 0)?)
}

fn read_field(bytes: &[u8]) -> Result<FieldRef, SqlError> {
    let (schema, _) = decode(bytes)?;
    let field = schema.fields().first().map(Arc::clone);
    Ok(field.ok_or_else(|| Malformed::inconsistent("a type is missing"))?)
}

pub(crate) fn decode(bytes: &[u8]) -> Result<(Arc<Schema>, Vec<RecordBatch>), SqlError> {
    let decoded = wire::decode_batches(Bytes::copy_from_slice(bytes));
    decoded.map_err(|error| SqlError::internal(error.to_string()))
}

fn build(
    kind: ExprKind,
    args: Vec<Expression>,
    context: DecodeContext<'_>,
) -> Result<Expression, SqlError> {
    Ok(match kind {
        ExprKind::Column(index) => {
            let field = context.schema.fields().get(index);
            let field = field.ok_or_else(|| Malformed::inconsistent("a column is missing"))?;
            Arc::new(Column::new(field.name(), index))
        }
        ExprKind::Value(value) => Arc::new(Literal::new(value)),
        ExprKind::Cast(field, CastTarget::Type) => {
            let [arg] = exactly(args)?;
            Arc::new(CastExpr::new(arg, field.data_type().clone(), None))
        }
        ExprKind::Cast(field, CastTarget::Field) => {
            let [arg] = exactly(args)?;
            Arc::new(CastExpr::new_with_target_field(arg, field, None))
        }
        ExprKind::TryCast(field) => {
            let [arg] = exactly(args)?;
            Arc::new(TryCastExpr::new(arg, field.data_type().clone()))
        }
        ExprKind::Binary(operator) => {
            let [left, right] = exactly(args)?;
            Arc::new(BinaryExpr::new(left, operator, right))
        }
        ExprKind::Not => Arc::new(NotExpr::new(one(args)?)),
        ExprKind::Negative => Arc::new(NegativeExpr::new(one(args)?)),
        ExprKind::IsNull => Arc::new(IsNullExpr::new(one(args)?)),
        ExprKind::IsNotNull => Arc::new(IsNotNullExpr::new(one(args)?)),
        ExprKind::Like { negated, any_case } => {
            let [arg, pattern] = exactly(args)?;
            Arc::new(LikeExpr::new(negated, any_case, arg, pattern))
        }
        ExprKind::In { negated } => {
            let mut args = args.into_iter();
            let arg = args.next().ok_or_else(missing)?;
            Arc::new(InListExpr::try_new(arg, args.collect(), negated, context.schema)?)
        }
        ExprKind::Case { has_base, has_else } => case(args, has_base, has_else)?,
        ExprKind::Call(function) => {
            let config = Arc::clone(context.config);
            Arc::new(ScalarFunctionExpr::try_new(function, args, context.schema, config)?)
        }
    })
}

fn case(mut args: Vec<Expression>, has_base: bool, has_else: bool) -> Result<Expression, SqlError> {
    let otherwise = if has_else { Some(args.pop().ok_or_else(missing)?) } else { None };
    let mut args = args.into_iter();
    let base = if has_base { Some(args.next().ok_or_else(missing)?) } else { None };
    let mut pairs = Vec::new();
    while let Some(when) = args.next() {
        pairs.push((when, args.next().ok_or_else(missing)?));
    }
    Ok(Arc::new(CaseExpr::try_new(base, pairs, otherwise)?))
}

fn one(args: Vec<Expression>) -> Result<Expression, SqlError> {
    let [arg] = exactly(args)?;
    Ok(arg)
}

fn exactly<const N: usize>(args: Vec<Expression>) -> Result<[Expression; N], SqlError> {
    <[Expression; N]>::try_from(args).map_err(|_| missing().into())
}

/// Returns the error for a function that this version does not have.
pub(crate) fn unknown_function(name: &str) -> SqlError {
    SqlError::internal(format!("a plan fragment uses the unknown function {name}"))
}

fn missing() -> Malformed {
    Malformed::inconsistent("an expression has the wrong number of arguments")
}
