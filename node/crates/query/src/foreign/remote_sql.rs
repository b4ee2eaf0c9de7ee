//! Writes expressions as SQL for PostgreSQL.
//!
//! Only forms that give the same result on both sides are written. Everything else yields `None`,
//! and is computed here.

use alluvium_connectors::postgres::{literal, texts, type_name};
use alluvium_core::schema::ColumnType;
use alluvium_formats::columns::column_type_of;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::{AggregateFunction, Between, InList, Like};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, Operator};

use super::order_functions;
use ColumnType::{BigInt, Boolean, Double, Integer, Numeric, Real, SmallInt, Text};

/// An expression on the server.
#[derive(Clone, Debug)]
pub(super) struct Sql {
    pub(super) text: String,
    pub(super) of: ColumnType,
}

/// Returns the expression for the column of a name.
pub(super) type Columns<'a> = &'a dyn Fn(&str) -> Option<Sql>;

/// Writes a condition, a value or an aggregate.
pub(super) fn write(expr: &Expr, columns: Columns<'_>) -> Option<Sql> {
    let text = |expr: &Expr| Some(write(expr, columns)?.text);
    let compared = |expr: &Expr| comparable(expr, columns);
    let not = |is_negated: bool| if is_negated { "NOT " } else { "" };
    let condition = match expr {
        Expr::Alias(alias) => return write(&alias.expr, columns),
        Expr::Column(column) => return columns(&column.name),
        Expr::Literal(value, _) => return constant(value),
        Expr::Cast(cast) => return widened(cast, columns),
        Expr::AggregateFunction(call) => return aggregate(call, columns),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            binary(compared(left)?, *op, compared(right)?)?
        }
        Expr::ScalarFunction(call) => order_functions::remote_condition(call)?,
        Expr::Not(inner) => format!("NOT {}", text(inner)?),
        Expr::IsNull(inner) => format!("{} IS NULL", compared(inner)?.text),
        Expr::IsNotNull(inner) => format!("{} IS NOT NULL", compared(inner)?.text),
        Expr::IsTrue(inner) => format!("{} IS TRUE", text(inner)?),
        Expr::IsFalse(inner) => format!("{} IS FALSE", text(inner)?),
        Expr::IsNotTrue(inner) => format!("{} IS NOT TRUE", text(inner)?),
        Expr::IsNotFalse(inner) => format!("{} IS NOT FALSE", text(inner)?),
        Expr::Between(Between { expr, negated, low, high }) => {
            let low = binary(compared(expr)?, Operator::GtEq, compared(low)?)?;
            format!(
                "{}({low} AND {})",
                not(*negated),
                binary(compared(expr)?, Operator::LtEq, compared(high)?)?
            )
        }
        Expr::InList(InList { expr, list, negated }) if !list.is_empty() => {
            let value = compared(expr)?;
            let items = list.iter().map(|item| Some(like(compared(item)?, &value.of)?.text));
            let items = items.collect::<Option<Vec<_>>>()?.join(", ");
            format!("{} {}IN ({items})", value.text, not(*negated))
        }
        Expr::Like(Like {
            negated,
            expr,
            pattern,
            escape_char: None | Some('\\'),
            case_insensitive: false,
        }) => {
            let (value, pattern) = (write(expr, columns)?, pattern.as_literal()?.try_as_str()??);
            let is_plain = value.of == Text && !pattern.contains(['\\', '\0']);
            is_plain
                .then(|| format!("{} {}LIKE {}", value.text, not(*negated), literal(pattern)))?
        }
        _ => return None,
    };
    Some(Sql { text: format!("({condition})"), of: Boolean })
}

/// Writes a value of a type whose equality is the same on both sides.
pub(super) fn comparable(expr: &Expr, columns: Columns<'_>) -> Option<Sql> {
    use ColumnType::{Interval, Json, List, Struct};
    write(expr, columns).filter(|sql| !matches!(sql.of, Interval | Json | List(_) | Struct(_)))
}

fn binary(left: Sql, op: Operator, right: Sql) -> Option<String> {
    let (right, left) = match like(right.clone(), &left.of) {
        Some(right) => (right, left),
        None => (right.clone(), like(left, &right.of)?),
    };
    let (is_text, left, right) = (left.of == Text, left.text, right.text);
    match op {
        // The order of text here is that of its UTF-8 bytes, whatever the server's collation is.
        Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq if is_text => {
            Some(format!("convert_to({left}, 'UTF8') {op} convert_to({right}, 'UTF8')"))
        }
        Operator::Lt
        | Operator::LtEq
        | Operator::Gt
        | Operator::GtEq
        | Operator::Eq
        | Operator::NotEq
        | Operator::IsDistinctFrom
        | Operator::IsNotDistinctFrom
        | Operator::And
        | Operator::Or => Some(format!("{left} {op} {right}")),
        _ => None,
    }
}

/// Returns a value that can be compared with one of the type `other`. A UUID is text in a plan.
fn like(value: Sql, other: &ColumnType) -> Option<Sql> {
    let is_whole = |of: &ColumnType| matches!(of, SmallInt | Integer | BigInt | Numeric { .. });
    let is_canonical = |it: u8| matches!(it, b'0'..=b'9' | b'a'..=b'f');
    let groups = value.text.trim_matches('\'').split('-');
    let is_uuid = value.text.starts_with('\'')
        && groups
            .map(|it| it.bytes().all(is_canonical).then_some(it.len()))
            .eq([8, 4, 4, 4, 12].map(Some));
    let fits = value.of == *other
        || is_whole(&value.of) && is_whole(other)
        || *other == ColumnType::Uuid && is_uuid;
    fits.then_some(value)
}

fn constant(value: &ScalarValue) -> Option<Sql> {
    let of = column_type_of(&value.data_type()).filter(|_| !value.data_type().is_nested())?;
    let text = texts(&value.to_array().ok()?).ok()?.pop()?;
    // PostgreSQL would round nanoseconds, has no NUL in text, and writes other years differently.
    let is_unwritable = |text: &String| match of {
        ColumnType::Date | ColumnType::Time | ColumnType::Timestamp | ColumnType::TimestampTz => {
            let fraction = text.split('.').nth(1).unwrap_or_default();
            6 < fraction.bytes().take_while(u8::is_ascii_digit).count()
                || text.starts_with(['-', '+'])
                || text.starts_with("0000")
        }
        _ => text.contains('\0'),
    };
    let text = match (text, &of) {
        (Some(text), _) if is_unwritable(&text) => return None,
        (None, _) => format!("NULL::{}", type_name(&of)),
        (Some(text), Text) => literal(&text),
        (Some(text), Boolean | SmallInt | Integer | BigInt | Numeric { .. })
            if !text.starts_with('-') =>
        {
            text
        }
        (Some(text), _) => format!("{}::{}", literal(&text), type_name(&of)),
    };
    Some(Sql { text, of })
}

/// Writes a cast that changes no value. The server needs none to compare or add such numbers.
fn widened(cast: &Cast, columns: Columns<'_>) -> Option<Sql> {
    let (value, of) = (write(&cast.expr, columns)?, column_type_of(cast.field.data_type())?);
    let digits = |of: &ColumnType| match *of {
        SmallInt => Some((5, 0)),
        Integer => Some((10, 0)),
        BigInt => Some((19, 0)),
        Numeric { precision, scale } => Some((precision.saturating_sub(scale), scale)),
        _ => None,
    };
    if (&value.of, &of) == (&Real, &Double) {
        return Some(Sql { text: format!("{}::{}", value.text, type_name(&of)), of });
    }
    let (from, to) = (digits(&value.of)?, digits(&of)?);
    let is_wider = from.0 <= to.0 && from.1 <= to.1;
    let is_whole_again = matches!(value.of, Numeric { .. }) && !matches!(of, Numeric { .. });
    (is_wider && !is_whole_again).then_some(Sql { of, ..value })
}

/// Sums of floats depend on the order of the rows, and an average on the rounding.
fn aggregate(call: &AggregateFunction, columns: Columns<'_>) -> Option<Sql> {
    use ColumnType::{Date, Time, Timestamp, TimestampTz};
    let ([argument], []) = (call.params.args.as_slice(), call.params.order_by.as_slice()) else {
        return None;
    };
    let (name, argument) = (call.func.name(), comparable(argument, columns)?);
    let of = match (name, &argument.of) {
        ("count", _) => BigInt,
        ("sum" | "min" | "max", SmallInt | Integer | BigInt | Numeric { .. })
        | ("min" | "max", Date | Time | Timestamp | TimestampTz) => argument.of,
        _ => return None,
    };
    let distinct = if call.params.distinct { "DISTINCT " } else { "" };
    let mut text = format!("{name}({distinct}{})", argument.text);
    if let Some(filter) = &call.params.filter {
        text += &format!(" FILTER (WHERE {})", write(filter, columns)?.text);
    }
    Some(Sql { text, of })
}
