//! Rewrites the syntax that DataFusion would plan wrongly into calls, casts and plain literals.

use std::ops::ControlFlow;

use alluvium_formats::zone::Zone;
use alluvium_functions::scalar::types::Type;
use alluvium_functions::time::functions::{ROUND_SECONDS, TIMEZONE};
use alluvium_functions::time::input;
use alluvium_sql::error::SqlError;
use alluvium_sql::walk::Edit;
use arrow::datatypes::{FieldRef, IntervalMonthDayNano};
use datafusion::common::Result;
use datafusion::common::datatype::DataTypeExt;
use datafusion::logical_expr::planner::TypePlanner;
use datafusion::sql::sqlparser::ast::{
    self, ArrayElemTypeDef, CastKind, DataType, Expr, FunctionArg, FunctionArgExpr,
    FunctionArgumentList, FunctionArguments, Ident, ObjectName, TimezoneInfo, UnaryOperator, Value,
    VisitorMut,
};

/// The precisions of `TIMESTAMP` that DataFusion plans in microseconds and in nanoseconds.
const MICROS: u64 = 6;
const NANOS: u64 = 9;

/// The parameters of `make_interval`.
const INTERVAL_FIELDS: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];

/// Rewrites a statement.
pub(super) fn rewrite(statement: &mut ast::Statement) -> Result<()> {
    match statement.edit(&mut Rewriter) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error.into()),
    }
}

struct Rewriter;

impl VisitorMut for Rewriter {
    type Break = SqlError;

    /// DataFusion would negate only the first field of `- INTERVAL '1 day 2 hours'`.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        if let Expr::UnaryOp { op: UnaryOperator::Minus, expr: operand } = expr
            && let Some(text) = interval_text(operand)
            && let Some(negated) = input::interval(text).ok().and_then(|it| it.checked_neg())
        {
            *text = spelled(negated);
            *expr = take(operand);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        rewrite_expr(expr).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }
}

fn rewrite_expr(expr: &mut Expr) -> Result<(), SqlError> {
    match expr {
        Expr::AtTimeZone { timestamp, time_zone } => {
            *expr = call(TIMEZONE.name(), vec![take(time_zone), take(timestamp)]);
        }
        Expr::Extract { field, expr: operand, .. } => {
            *expr = call("date_part", vec![string(field.to_string()), take(operand)]);
        }
        Expr::Interval(_) => {
            if let Some(text) = interval_text(expr) {
                *text = spelled(input::interval(text)?);
            }
        }
        Expr::TypedString(ast::TypedString { data_type, .. }) => {
            let digits = in_micros(data_type);
            mark_time(data_type);
            round(expr, digits);
        }
        Expr::Cast { kind, expr: operand, data_type, .. } => {
            let digits = in_micros(data_type);
            // Stored views have the other kinds in nanoseconds, and are rebuilt if that changes.
            if matches!(kind, CastKind::Cast | CastKind::DoubleColon) {
                mark_time(data_type);
            }
            // Only a cast to nanoseconds reads an integer as seconds. Once the type of the operand
            // is known, `common_type` removes that cast if it is not needed.
            if let DataType::Timestamp(_, zone) = data_type
                && !matches!(&**operand, Expr::Value(it) if !matches!(it.value, Value::Number(..)))
            {
                **operand =
                    cast(kind.clone(), take(operand), DataType::Timestamp(Some(NANOS), *zone));
            }
            round(expr, digits);
        }
        Expr::Function(function) => {
            if let Some(replacement) = rewrite_call(function)? {
                *expr = replacement;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Gives the times in a type microsecond precision. Returns a timestamp's own precision.
fn in_micros(data_type: &mut DataType) -> Option<u64> {
    match data_type {
        DataType::Timestamp(digits, _) => return digits.replace(MICROS),
        DataType::Time(
            digits @ Some(MICROS..),
            TimezoneInfo::None | TimezoneInfo::WithoutTimeZone,
        ) => {
            *digits = None;
        }
        DataType::Array(
            ArrayElemTypeDef::SquareBracket(item, _) | ArrayElemTypeDef::AngleBracket(item),
        ) => {
            in_micros(item);
        }
        _ => {}
    }
    None
}

/// Leaves the type `TIME` to [`MicrosecondTimes`].
fn mark_time(data_type: &mut DataType) {
    if let DataType::Time(digits @ None, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) =
        data_type
    {
        *digits = Some(MICROS);
    }
}

/// Plans `TIME(6)`. DataFusion's `TIME` has nanoseconds, and cannot be compared with a column.
#[derive(Debug)]
pub struct MicrosecondTimes;

impl TypePlanner for MicrosecondTimes {
    fn plan_type_field(&self, sql_type: &DataType) -> Result<Option<FieldRef>> {
        let is_time = matches!(
            sql_type,
            DataType::Time(Some(MICROS), TimezoneInfo::None | TimezoneInfo::WithoutTimeZone)
        );
        Ok(is_time.then(|| Type::Time.arrow().into_nullable_field_ref()))
    }
}

fn round(expr: &mut Expr, digits: Option<u64>) {
    if let Some(digits @ ..MICROS) = digits {
        *expr = call(ROUND_SECONDS.name(), vec![take(expr), number(digits)]);
    }
}

/// Returns the text of an interval literal that names its own units.
fn interval_text(expr: &mut Expr) -> Option<&mut String> {
    let Expr::Interval(ast::Interval { value, leading_field: None, .. }) = expr else {
        return None;
    };
    match &mut **value {
        Expr::Value(ast::ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => {
            Some(text)
        }
        _ => None,
    }
}

/// Returns an interval in words that DataFusion reads exactly.
fn spelled(IntervalMonthDayNano { months, days, nanoseconds }: IntervalMonthDayNano) -> String {
    let (seconds, nanos) = (nanoseconds / 1_000_000_000, nanoseconds % 1_000_000_000);
    format!("{months} months {days} days {seconds} seconds {nanos} nanoseconds")
}

/// Completes the arguments of a call, or returns what takes its place.
fn rewrite_call(function: &mut ast::Function) -> Result<Option<Expr>, SqlError> {
    let ([name], FunctionArguments::List(list)) = (function.name.0.as_slice(), &mut function.args)
    else {
        return Ok(None);
    };
    let name = name.as_ident().map(alluvium_sql::names::folded).unwrap_or_default();
    match (name.as_str(), list.args.as_mut_slice()) {
        ("age", [_]) => list.args.insert(0, unnamed(call("current_date", Vec::new()))),
        ("date", [FunctionArg::Unnamed(FunctionArgExpr::Expr(operand))]) => {
            return Ok(Some(cast(CastKind::Cast, take(operand), DataType::Date)));
        }
        ("date_bin", [_, _, third]) if is_zone(third) => {
            list.args.insert(2, unnamed(string("1970-01-01".into())));
        }
        (
            "current_timestamp" | "localtimestamp",
            [FunctionArg::Unnamed(FunctionArgExpr::Expr(digits))],
        ) => {
            return Ok(Some(call(
                ROUND_SECONDS.name(),
                vec![call(&name, Vec::new()), take(digits)],
            )));
        }
        ("to_timestamp", [FunctionArg::Unnamed(FunctionArgExpr::Expr(seconds))])
            if is_quoted_number(seconds) =>
        {
            *seconds = cast(CastKind::Cast, take(seconds), DataType::DoublePrecision);
        }
        ("make_interval", _) => list.args = interval_arguments(std::mem::take(&mut list.args))?,
        _ => {}
    }
    Ok(None)
}

fn is_quoted_number(expr: &Expr) -> bool {
    let Expr::Value(value) = expr else { return false };
    matches!(&value.value, Value::SingleQuotedString(text) if text.parse::<f64>().is_ok())
}

fn is_zone(argument: &FunctionArg) -> bool {
    let FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Value(value))) = argument else {
        return false;
    };
    let Value::SingleQuotedString(text) = &value.value else { return false };
    // An origin has digits, so a name without any is meant as a zone even if it is unknown.
    let is_name = text.contains('/') && !text.contains(|letter: char| letter.is_ascii_digit());
    is_name || Zone::parse_argument(text).is_ok()
}

fn interval_arguments(given: Vec<FunctionArg>) -> Result<Vec<FunctionArg>, SqlError> {
    let mut all = vec![unnamed(number(0)); INTERVAL_FIELDS.len()];
    let named = |name: &Ident| {
        INTERVAL_FIELDS.iter().position(|it| *it == alluvium_sql::names::folded(name))
    };
    for (index, argument) in given.into_iter().enumerate() {
        let (index, value) = match argument {
            FunctionArg::Unnamed(value) => (Some(index), value),
            FunctionArg::Named { name, arg, .. }
            | FunctionArg::ExprNamed { name: Expr::Identifier(name), arg, .. } => {
                (named(&name), arg)
            }
            FunctionArg::ExprNamed { arg, .. } => (None, arg),
        };
        *index.and_then(|index| all.get_mut(index)).ok_or_else(|| {
            SqlError::invalid(format!("make_interval takes only {}", INTERVAL_FIELDS.join(", ")))
        })? = FunctionArg::Unnamed(value);
    }
    Ok(all)
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

fn string(text: String) -> Expr {
    Expr::value(Value::SingleQuotedString(text))
}

fn number(number: u64) -> Expr {
    Expr::value(Value::Number(number.to_string(), false))
}

fn unnamed(expr: Expr) -> FunctionArg {
    FunctionArg::Unnamed(FunctionArgExpr::Expr(expr))
}

fn cast(kind: CastKind, expr: Expr, data_type: DataType) -> Expr {
    Expr::Cast { kind, expr: Box::new(expr), data_type, array: false, format: None }
}

fn call(name: &str, args: Vec<Expr>) -> Expr {
    let args = args.into_iter().map(unnamed).collect();
    Expr::Function(ast::Function {
        name: ObjectName::from(vec![Ident::new(name)]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args,
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}
