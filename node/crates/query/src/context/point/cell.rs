//! Reads the constants and parameters of a point plan as values.
//!
//! Invariant: a value is the one that the planner would compute. Only the plainest spellings of
//! each type are read, and any other is left to the planner.

use alluvium_core::schema::ColumnType;
use alluvium_formats::rows;
use alluvium_formats::value::{LIST_ITEMS_MAX, Value};
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::settings::UTC;
use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime};
use datafusion::sql::sqlparser::ast::{self, Expr};

/// The source of a value.
#[derive(Debug)]
pub(crate) enum Cell {
    Constant(Value),
    /// The index of a parameter whose type [`fits`] its column.
    Parameter(usize),
    Now,
}

impl Cell {
    /// Returns the value, unless it is unusual. `now` is in microseconds.
    pub(crate) fn bind(
        &self,
        column_type: &ColumnType,
        parameters: &[Parameter],
        now: i64,
    ) -> Option<Value> {
        match self {
            Cell::Constant(constant) => Some(constant.clone()),
            Cell::Parameter(index) => {
                let Parameter { column_type: given, text } = &parameters[*index];
                // Text is planned as a literal without a type, but its null has one.
                let is_null_text = *given == ColumnType::Text && text.is_none();
                let is_valid = given == column_type
                    || !is_null_text && value(given, text.as_deref()).is_some();
                value(column_type, text.as_deref()).filter(|_| is_valid)
            }
            Cell::Now => Some(timestamp(column_type, now)),
        }
    }

    /// Returns the value that a column must equal, unless it is null or unusual.
    pub(crate) fn bind_key(
        &self,
        column_type: &ColumnType,
        parameters: &[Parameter],
    ) -> Option<Value> {
        // Equal documents can have different texts.
        if matches!(self, Cell::Now) || column_type.is_json() {
            return None;
        }
        self.bind(column_type, parameters, 0).filter(|value| *value != Value::Null)
    }

    /// Reads an expression in a session with this time zone.
    pub(crate) fn of(
        expr: &Expr,
        column_type: &ColumnType,
        parameters: &[Parameter],
        zone: &str,
    ) -> Option<Cell> {
        let Expr::Value(literal) = expr else {
            let is_now =
                ["now()", "current_timestamp"].contains(&&*expr.to_string().to_lowercase());
            let is_utc = *column_type == ColumnType::TimestampTz
                || (*column_type == ColumnType::Timestamp && zone == UTC);
            return (is_now && is_utc).then_some(Cell::Now);
        };
        let text = match (&literal.value, column_type) {
            (ast::Value::Placeholder(name), _) => {
                let index = name.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)?;
                let given = &parameters.get(index)?.column_type;
                return fits(given, column_type).then_some(Cell::Parameter(index));
            }
            (ast::Value::Null, _) => None,
            (ast::Value::Boolean(flag), ColumnType::Boolean) => Some(if *flag { "t" } else { "f" }),
            (ast::Value::SingleQuotedString(text), ColumnType::Text)
            | (
                ast::Value::Number(text, _),
                ColumnType::SmallInt | ColumnType::Integer | ColumnType::BigInt,
            ) => Some(text.as_str()),
            _ => return None,
        };
        value(column_type, text).map(Cell::Constant)
    }
}

/// Returns true if a parameter's text has the same meaning in its own type and in the column's.
fn fits(given: &ColumnType, column: &ColumnType) -> bool {
    use ColumnType::{
        Bytes, Date, Interval, Json, Jsonb, List, Numeric, Text, Time, Timestamp, TimestampTz, Uuid,
    };
    match (given, column) {
        (Numeric { .. }, Numeric { .. })
        | (Text, Uuid | Bytes | Date | Time | Timestamp | TimestampTz | Interval)
        | (Text | Json | Jsonb, Json | Jsonb) => true,
        (Text, List(item)) => **item == Text || is_integer(item),
        (List(given), List(item)) if **given != Text => fits(given, item),
        _ => given == column || is_integer(given) && is_integer(column),
    }
}

pub(crate) fn is_integer(column_type: &ColumnType) -> bool {
    matches!(column_type, ColumnType::SmallInt | ColumnType::Integer | ColumnType::BigInt)
}

/// Reads a value in the form in which the log stores it, unless the text is unusual.
pub(crate) fn value(column_type: &ColumnType, text: Option<&str>) -> Option<Value> {
    let Some(text) = text else { return Some(Value::Null) };
    let is_zero = matches!(text, "0" | "0.0");
    Some(match column_type {
        ColumnType::Boolean => match text {
            "t" | "true" | "TRUE" => Value::Boolean(true),
            "f" | "false" | "FALSE" => Value::Boolean(false),
            _ => return None,
        },
        ColumnType::SmallInt => Value::SmallInt(text.parse().ok()?),
        ColumnType::Integer => Value::Integer(text.parse().ok()?),
        ColumnType::BigInt => Value::BigInt(text.parse().ok()?),
        ColumnType::Real => {
            Value::Real(text.parse().ok().filter(|it: &f32| it.is_normal() || is_zero)?)
        }
        ColumnType::Double => {
            Value::Double(text.parse().ok().filter(|it: &f64| it.is_normal() || is_zero)?)
        }
        &ColumnType::Numeric { precision, scale } => decimal(text, precision, scale)?,
        ColumnType::Text | ColumnType::Json | ColumnType::Jsonb => Value::Text(text.into()),
        ColumnType::Uuid => {
            let is_canonical = has_shape(text, "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx");
            Value::Text(is_canonical.then_some(text)?.into())
        }
        ColumnType::Bytes => Value::Bytes(bytes(text)?),
        ColumnType::Date => {
            let date: NaiveDate = has_shape(text, "0000-00-00").then_some(text)?.parse().ok()?;
            Value::Date((0 < date.year()).then_some(date)?.to_epoch_days())
        }
        ColumnType::Time => Value::Time(microseconds(&format!("1970-01-01 {text}"), false)?),
        ColumnType::Timestamp | ColumnType::TimestampTz => {
            timestamp(column_type, microseconds(text, *column_type == ColumnType::TimestampTz)?)
        }
        ColumnType::Interval => {
            Value::Interval(rows::interval(text).filter(|it| it.nanoseconds % 1_000 == 0)?)
        }
        ColumnType::List(item) => Value::List(items(item, text)?),
        ColumnType::Struct(_) => return None,
    })
}

/// Reads text without escapes, or hexadecimal digits without spaces.
fn bytes(text: &str) -> Option<Vec<u8>> {
    if !text.contains('\\') {
        return Some(text.into());
    }
    alluvium_dialect::bytea::parse_hex(text).filter(|bytes| text.len() == 2 + 2 * bytes.len())
}

/// Reads a plain list. Only an intake checks the items of a list of JSON.
fn items(item: &ColumnType, text: &str) -> Option<Vec<Value>> {
    if item.is_json() || matches!(item, ColumnType::List(_) | ColumnType::Struct(_)) {
        return None;
    }
    let texts = rows::array_items(text).ok().filter(|texts| texts.len() <= LIST_ITEMS_MAX)?;
    texts.iter().map(|text| value(item, text.as_deref())).collect()
}

/// In `shape`, `0` stands for a decimal digit and `x` for a hexadecimal one in lower case.
fn has_shape(text: &str, shape: &str) -> bool {
    let is_like = |(found, wanted): (u8, u8)| match wanted {
        b'0' => found.is_ascii_digit(),
        b'x' => matches!(found, b'0'..=b'9' | b'a'..=b'f'),
        _ => found == wanted,
    };
    text.len() == shape.len() && text.bytes().zip(shape.bytes()).all(is_like)
}

/// Reads a number that needs no rounding.
fn decimal(text: &str, precision: u8, scale: u8) -> Option<Value> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let places = Some(usize::from(scale)).filter(|places| fraction.len() <= *places)?;
    let has_digit = whole.ends_with(|it: char| it.is_ascii_digit());
    let units: i128 = format!("{whole}{fraction:0<places$}").parse().ok()?;
    (has_digit && units.unsigned_abs() < 10_u128.pow(precision.into())).then_some(Value::Numeric(
        units,
        precision,
        scale.try_into().ok()?,
    ))
}

/// Reads a time that needs no rounding. It has an offset exactly if its type has a zone.
fn microseconds(text: &str, has_zone: bool) -> Option<i64> {
    let text = text.replacen('T', " ", 1);
    // Chrono would keep a leap second.
    if !has_shape(text.get(..19)?, "0000-00-00 00:00:00") || text[17..].starts_with('6') {
        return None;
    }
    let time = match has_zone {
        true => DateTime::parse_from_str(&text, "%F %T%.f%#z").ok()?.to_utc(),
        false => NaiveDateTime::parse_from_str(&text, "%F %T%.f").ok()?.and_utc(),
    };
    let nanoseconds = time.timestamp_nanos_opt()?;
    (nanoseconds % 1_000 == 0).then_some(nanoseconds / 1_000)
}

fn timestamp(column_type: &ColumnType, microseconds: i64) -> Value {
    match column_type {
        ColumnType::TimestampTz => Value::TimestampTz(microseconds),
        _ => Value::Timestamp(microseconds),
    }
}
