//! Adapts literals to the type of their context where DataFusion's coercion would change the
//! result.
//!
//! - The parser reads `35.95` as a float. Compared with a NUMERIC column, both sides would become
//!   `NUMERIC(30, 15)` and the literal 35.950000000000003, so `price = 35.95` would match nothing.
//!   Next to a decimal, the literal becomes the exact decimal. Elsewhere it stays a float.
//! - `TIME '…'` is parsed in nanoseconds, which cannot be compared with the microseconds of a TIME
//!   column. It is converted to microseconds.
//! - The difference of two timestamps has no days or months, and DataFusion compares intervals by
//!   months first, then by days. `ended - began > INTERVAL '1 day'` would never be true. Next to
//!   such a difference, an interval is converted to hours as in PostgreSQL.
//! - In PostgreSQL, `'\x00ff'` is two bytes and `'{a,b}'` is a list of two strings wherever bytes
//!   or an array are expected. DataFusion would use the bytes of the text, and a list with that
//!   text as its only element.

use alluvium_sql::parser::parameters::array_items;
use arrow::datatypes::{DataType, IntervalMonthDayNano, TimeUnit};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::error::Result;
use datafusion::logical_expr::expr::{BinaryExpr, Case, Cast, InList};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::{Between, Expr, ExprSchemable, Operator};

const NANOS_PER_DAY: i64 = 86_400_000_000_000;

/// The literal rewrite. It is registered as a function rewrite so that it runs before type
/// coercion.
#[derive(Debug)]
pub struct Literals;

impl FunctionRewrite for Literals {
    fn name(&self) -> &str {
        "literals"
    }

    fn rewrite(
        &self,
        mut expr: Expr,
        schema: &DFSchema,
        _config: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let changed = match &mut expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => {
                fitting(left, schema)(right) || fitting(right, schema)(left)
            }
            Expr::Between(Between { expr, low, high, .. }) => {
                let fit = fitting(expr, schema);
                let low = fit(low);
                fit(high) || low
            }
            Expr::InList(InList { expr, list, .. }) => {
                let fit = fitting(expr, schema);
                list.iter_mut().map(fit).filter(|changed| *changed).count() != 0
            }
            Expr::Case(Case { expr: Some(expr), when_then_expr, .. }) => {
                let fit = fitting(expr, schema);
                let whens = when_then_expr.iter_mut();
                whens.fold(false, |changed, (when, _)| fit(when) || changed)
            }
            Expr::Cast(cast)
                if cast.field.data_type() == &DataType::Time64(TimeUnit::Nanosecond) =>
            {
                *cast = Cast::new(cast.expr.clone(), DataType::Time64(TimeUnit::Microsecond));
                true
            }
            Expr::Cast(cast) => match cast.field.data_type() {
                DataType::Binary | DataType::BinaryView => make_bytes(&mut cast.expr),
                DataType::List(_) => make_list(&mut cast.expr)?,
                _ => false,
            },
            _ => false,
        };
        Ok(if changed { Transformed::yes(expr) } else { Transformed::no(expr) })
    }
}

fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

/// Returns the function that adapts a literal to the type of `expr`. That function returns true if
/// it changed the literal.
fn fitting(expr: &Expr, schema: &DFSchema) -> fn(&mut Expr) -> bool {
    match expr.get_type(schema) {
        Ok(DataType::Decimal128(..)) => make_exact,
        Ok(DataType::Duration(_)) => make_hours,
        Ok(DataType::Binary | DataType::BinaryView) => make_bytes,
        // A column of an outer query is not in this schema. Its type is unknown, so change nothing.
        Ok(_) | Err(_) => leave,
    }
}

fn leave(_expr: &mut Expr) -> bool {
    false
}

/// Converts an interval literal to hours, with 24 hours per day and 30 days per month.
fn make_hours(expr: &mut Expr) -> bool {
    let Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) = expr else {
        return false;
    };
    if interval.months == 0 && interval.days == 0 {
        return false;
    }
    let days = 30 * i64::from(interval.months) + i64::from(interval.days);
    let hours = days.checked_mul(NANOS_PER_DAY);
    // An interval that overflows exceeds every difference, and also compares as greater
    // unconverted.
    let Some(nanoseconds) = hours.and_then(|hours| hours.checked_add(interval.nanoseconds)) else {
        return false;
    };
    *interval = IntervalMonthDayNano::new(0, 0, nanoseconds);
    true
}

/// Converts a `\x` hex literal to bytes. Other text is left to DataFusion.
fn make_bytes(expr: &mut Expr) -> bool {
    let Expr::Literal(ScalarValue::Utf8(Some(text)), _) = expr else {
        return false;
    };
    let Some(bytes) = bytes_of(text) else {
        return false;
    };
    *expr = Expr::Literal(ScalarValue::Binary(Some(bytes)), None);
    true
}

fn bytes_of(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix("\\x")?;
    let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !is_hex || !digits.len().is_multiple_of(2) {
        return None;
    }
    let pairs = (0..digits.len()).step_by(2).map(|at| &digits[at..at + 2]);
    pairs.map(|pair| u8::from_str_radix(pair, 16).ok()).collect()
}

/// Converts an array literal to a list of strings. The enclosing cast converts the elements.
fn make_list(expr: &mut Expr) -> Result<bool> {
    let Expr::Literal(ScalarValue::Utf8(Some(text)), _) = expr else {
        return Ok(false);
    };
    let items: Vec<ScalarValue> = array_items(text)?.into_iter().map(ScalarValue::Utf8).collect();
    let list = ScalarValue::new_list_nullable(&items, &DataType::Utf8);
    *expr = Expr::Literal(ScalarValue::List(list), None);
    Ok(true)
}

/// Converts a float literal to the decimal with the same digits.
pub(crate) fn make_exact(expr: &mut Expr) -> bool {
    let Expr::Literal(ScalarValue::Float64(Some(value)), _) = expr else {
        return false;
    };
    let Some(exact) = decimal_of(*value) else {
        return false;
    };
    *expr = Expr::Literal(exact, None);
    true
}

/// Returns the decimal with the shortest digits that parse back to `value`.
fn decimal_of(value: f64) -> Option<ScalarValue> {
    let text = value.is_finite().then(|| value.to_string())?;
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let unscaled: i128 = format!("{whole}{fraction}").parse().ok()?;
    let digits = unscaled.unsigned_abs().to_string().len().max(fraction.len());
    let precision = u8::try_from(digits).ok().filter(|precision| *precision <= 38)?;
    let scale = i8::try_from(fraction.len()).ok()?;
    Some(ScalarValue::Decimal128(Some(unscaled), precision, scale))
}
