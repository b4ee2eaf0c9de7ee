//! Executes `INSERT … VALUES` with parameters without planning it again.
//!
//! Once such a statement has succeeded, it is cached as a template: the source of each value.
//!
//! Invariant: a template appends the rows that planning would. It reads only the plainest spelling
//! of each type, and leaves any other value to the planner.

use std::sync::Arc;

use alluvium_core::meta::access::{RowCommand, RowsVisible};
use alluvium_core::schema::ColumnType;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns;
use alluvium_formats::value::{Value, row_bytes};
use alluvium_sql::error::SqlError;
use alluvium_sql::names::folded_parts;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::settings::UTC;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use chrono::Datelike;
use chrono::{DateTime, NaiveDate, NaiveDateTime, Utc};
use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::{self, Expr, SetExpr};

use super::appends::Appends;
use super::insert_columns::Defaulted;
use super::point::rules::{RowRules, default_value};
use super::{Context, QueryResult, staging};
use crate::computed::plain::PlainDefault;
use crate::output;

/// An `INSERT` into a stream or table, for the parameter types that it was built with.
#[derive(Debug)]
pub(crate) struct InsertTemplate {
    pub(crate) stream: Arc<Stream>,
    pub(crate) defaulted: Defaulted,
    schema: SchemaRef,
    /// The type of each column of `schema`, and its cell in each row.
    columns: Vec<(ColumnType, Vec<Cell>)>,
    /// The defaults that the statement takes, if it has one row and they are all plain.
    defaults: Option<Vec<(usize, PlainDefault)>>,
    pub(crate) rules: RowRules,
    /// True if no policy restricts the caller's new rows.
    is_unrestricted: bool,
}

/// The source of a value.
#[derive(Debug)]
pub(crate) enum Cell {
    Constant(ScalarValue),
    /// The index of a parameter that has the type of its column, another integer type or
    /// precision, or text for a UUID or a date.
    Parameter(usize),
    Now,
}

impl Context {
    /// Returns the template for the rows that an `INSERT` proposes.
    pub(crate) fn insert_template(
        &self,
        stream: Arc<Stream>,
        insert: &mut ast::Insert,
        parameters: &[Parameter],
    ) -> Option<InsertTemplate> {
        let zone = &self.settings.time_zone;
        let own = stream.definition.schema.own_columns();
        let defaulted = Defaulted::rewrite(insert, own).ok()?;
        let flags = defaulted.flag_fields().map(|it| (it.name().clone(), ColumnType::Boolean));
        let all = own.iter().map(|it| (it.name.clone(), it.column_type.clone())).chain(flags);
        let rows = plain_values(insert.source.as_deref()?)?;
        let (mut fields, mut columns) = (Vec::new(), Vec::new());
        for (index, (name, column_type)) in all.enumerate() {
            let place = match insert.columns.as_slice() {
                [] => Some(index),
                named => named.iter().position(|it| folded_parts(it) == [name.as_str()]),
            };
            let cells = rows.iter().map(|row| match place {
                Some(place) => Cell::of(row.get(place)?, &column_type, parameters, zone),
                None => value(&column_type, None).map(Cell::Constant),
            });
            let cells = cells.collect::<Option<_>>()?;
            fields.push(Field::new(name, columns::log_type(&column_type), true));
            columns.push((column_type, cells));
        }
        let visible = self.rights().new_rows(&stream.definition.name, RowCommand::Insert);
        Some(InsertTemplate {
            defaults: self.plain_defaults(&stream, &defaulted).filter(|_| rows.len() == 1),
            rules: RowRules::new(self, &stream, &|_| true)?,
            is_unrestricted: visible == RowsVisible::All,
            schema: Arc::new(Schema::new(fields)),
            stream,
            defaulted,
            columns,
        })
    }

    /// Returns the defaults that a statement of one row takes, unless one is not plain.
    fn plain_defaults(
        &self,
        stream: &Arc<Stream>,
        defaulted: &Defaulted,
    ) -> Option<Vec<(usize, PlainDefault)>> {
        let schema = &stream.definition.schema;

        // A dead letter has the row as it was sent.
        if schema.input().dead_letters.is_some() {
            return None;
        }
        let computed = self.computed.get(&self.base, stream).ok()?;
        let omitted = defaulted.omitted().map(|index| (index, &schema.columns()[index]));
        omitted
            .filter(|(_, column)| column.default_text().is_some())
            .map(|(index, column)| Some((index, computed.plain_default(index, column)?)))
            .collect()
    }
}

/// Returns the rows of a query that is a `VALUES` list and nothing else.
pub(crate) fn plain_values(query: &ast::Query) -> Option<Vec<&[Expr]>> {
    let SetExpr::Values(values) = query.body.as_ref() else { return None };
    let is_plain = query.to_string() == values.to_string();
    is_plain.then(|| values.rows.iter().map(|row| row.content.as_slice()).collect())
}

impl InsertTemplate {
    /// Appends the rows to a stream. Returns `None` if the statement must be planned.
    pub(crate) async fn append(
        &self,
        context: &Context,
        parameters: &[Parameter],
    ) -> Result<Option<QueryResult>, SqlError> {
        let (rows, defaulted) = match self.row_with_defaults(context, parameters).await? {
            Some(mut row) => {
                if self.is_unrestricted
                    && self.rules.try_apply(&mut row)
                    && self.needs_no_warning(context, &row)?
                {
                    return self.append_row(context, row).await.map(Some);
                }
                (self.rules.batch(&row)?, &self.rules.generated)
            }
            None => {
                let Some(rows) = self.rows(parameters) else { return Ok(None) };
                (rows, &self.defaulted)
            }
        };
        let mut appends = Appends::new(context, &self.stream, defaulted.clone());
        Box::pin(appends.append_all(output::ready(vec![rows]))).await?;
        let (count, as_of, notices) = appends.finish();
        Ok(Some(QueryResult { notices, ..QueryResult::inserted(count, as_of) }))
    }

    /// Returns false if a transaction may have to warn that it cannot hold a row, or that the row
    /// has expired. Outside a transaction, the ack has the warnings.
    fn needs_no_warning(&self, context: &Context, row: &[Value]) -> Result<bool, SqlError> {
        let definition = &self.stream.definition;
        let may_expire = definition.event_time.is_some() && definition.retention.is_some();
        Ok(context.transaction.is_none()
            || !may_expire
                && row_bytes(row) <= staging::bytes_max(context)
                && staging::open(context)?.is_some())
    }

    /// Appends a row to which the stream's rules have been applied, or adds it to the transaction.
    async fn append_row(
        &self,
        context: &Context,
        row: Vec<Value>,
    ) -> Result<QueryResult, SqlError> {
        context.host.pace(&context.user(), row_bytes(&row)).await;
        let (frontier, notices) = if context.transaction.is_some() {
            staging::stage(context, &self.stream, &|buffer| buffer.add_event(row.clone()))?;
            (Frontier::default(), Vec::new())
        } else {
            staging::record_direct_write(context);
            context.host.append_row(&self.stream, row).await?
        };
        let as_of = vec![(self.stream.definition.name.clone(), frontier)];
        Ok(QueryResult { notices, ..QueryResult::inserted(1, as_of) })
    }

    /// Returns the only row of the statement with its defaults, unless one of them is not plain or
    /// a value is unusual.
    pub(crate) async fn row_with_defaults(
        &self,
        context: &Context,
        parameters: &[Parameter],
    ) -> Result<Option<Vec<Value>>, SqlError> {
        let Some(defaults) = &self.defaults else { return Ok(None) };
        let own = self.stream.definition.schema.own_columns();
        let now = Utc::now().timestamp_micros();
        let cells = self.columns[..own.len()].iter();
        let row =
            cells.map(|(column_type, cells)| cells[0].bind_value(column_type, parameters, now));
        let Some(mut row) = row.collect::<Option<Vec<_>>>() else { return Ok(None) };
        for (index, default) in defaults {
            let Some(value) = default_value(context, &own[*index], default, now).await? else {
                return Ok(None);
            };
            row[*index] = value;
        }
        Ok(Some(row))
    }

    pub(crate) fn has_one_row(&self) -> bool {
        self.columns.iter().all(|(_, cells)| cells.len() == 1)
    }

    /// Returns true if the statement draws from a sequence.
    pub(crate) fn draws(&self) -> bool {
        self.defaulted.draws(self.stream.definition.schema.columns())
    }

    pub(crate) fn rows(&self, parameters: &[Parameter]) -> Option<RecordBatch> {
        let now = Utc::now().timestamp_micros();
        let columns = self.columns.iter().map(|(column_type, cells)| {
            let values = cells.iter().map(|cell| cell.bind(column_type, parameters, now));
            ScalarValue::iter_to_array(values.collect::<Option<Vec<_>>>()?).ok()
        });
        RecordBatch::try_new(Arc::clone(&self.schema), columns.collect::<Option<_>>()?).ok()
    }
}

impl Cell {
    /// Returns the value, unless it is unusual. `now` is in microseconds.
    pub(crate) fn bind(
        &self,
        column_type: &ColumnType,
        parameters: &[Parameter],
        now: i64,
    ) -> Option<ScalarValue> {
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

    /// Like [`Cell::bind`].
    pub(crate) fn bind_value(
        &self,
        column_type: &ColumnType,
        parameters: &[Parameter],
        now: i64,
    ) -> Option<Value> {
        Some(match self.bind(column_type, parameters, now)? {
            ScalarValue::Boolean(Some(flag)) => Value::Boolean(flag),
            ScalarValue::Int16(Some(number)) => Value::SmallInt(number),
            ScalarValue::Int32(Some(number)) => Value::Integer(number),
            ScalarValue::Int64(Some(number)) => Value::BigInt(number),
            ScalarValue::Float32(Some(number)) => Value::Real(number),
            ScalarValue::Float64(Some(number)) => Value::Double(number),
            ScalarValue::Decimal128(Some(units), precision, scale) => {
                Value::Numeric(units, precision, scale)
            }
            ScalarValue::Utf8(Some(text)) => Value::Text(text),
            ScalarValue::Date32(Some(days)) => Value::Date(days),
            ScalarValue::TimestampMicrosecond(Some(micros), None) => Value::Timestamp(micros),
            ScalarValue::TimestampMicrosecond(Some(micros), Some(_)) => Value::TimestampTz(micros),
            other => other.is_null().then_some(Value::Null)?,
        })
    }

    /// Returns the value that a column must equal, unless it is null or unusual.
    pub(crate) fn bind_key(
        &self,
        column_type: &ColumnType,
        parameters: &[Parameter],
    ) -> Option<ArrayRef> {
        if matches!(self, Cell::Now) {
            return None;
        }
        self.bind(column_type, parameters, 0).filter(|value| !value.is_null())?.to_array().ok()
    }

    /// Like [`Cell::bind_key`].
    pub(crate) fn bind_key_value(
        &self,
        column_type: &ColumnType,
        parameters: &[Parameter],
    ) -> Option<Value> {
        if matches!(self, Cell::Now) {
            return None;
        }
        self.bind_value(column_type, parameters, 0).filter(|value| *value != Value::Null)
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
                let fits = given == column_type
                    || (is_integer(given) && is_integer(column_type))
                    || (is_numeric(given) && is_numeric(column_type))
                    || (*given == ColumnType::Text
                        && matches!(column_type, ColumnType::Uuid | ColumnType::Date));
                return fits.then_some(Cell::Parameter(index));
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

pub(crate) fn is_integer(column_type: &ColumnType) -> bool {
    matches!(column_type, ColumnType::SmallInt | ColumnType::Integer | ColumnType::BigInt)
}

fn is_numeric(column_type: &ColumnType) -> bool {
    matches!(column_type, ColumnType::Numeric { .. })
}

/// Reads a value in the form in which the log stores it, unless the text is unusual.
pub(crate) fn value(column_type: &ColumnType, text: Option<&str>) -> Option<ScalarValue> {
    let Some(text) = text else {
        return ScalarValue::try_from(columns::log_type(column_type)).ok();
    };
    Some(match column_type {
        ColumnType::Boolean => match text {
            "t" | "true" | "TRUE" => true.into(),
            "f" | "false" | "FALSE" => false.into(),
            _ => return None,
        },
        ColumnType::SmallInt => text.parse::<i16>().ok()?.into(),
        ColumnType::Integer => text.parse::<i32>().ok()?.into(),
        ColumnType::BigInt => text.parse::<i64>().ok()?.into(),
        ColumnType::Real => {
            text.parse().ok().filter(|it: &f32| it.is_normal() || text == "0")?.into()
        }
        ColumnType::Double => {
            text.parse().ok().filter(|it: &f64| it.is_normal() || text == "0")?.into()
        }
        ColumnType::Numeric { .. } => decimal(text, &columns::log_type(column_type))?,
        ColumnType::Text | ColumnType::Json | ColumnType::Jsonb => text.into(),
        ColumnType::Uuid => {
            has_shape(text, "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx").then_some(text)?.into()
        }
        ColumnType::Date => {
            let date: NaiveDate = has_shape(text, "0000-00-00").then_some(text)?.parse().ok()?;
            ScalarValue::Date32(Some((0 < date.year()).then_some(date)?.to_epoch_days()))
        }
        ColumnType::Timestamp | ColumnType::TimestampTz => {
            timestamp(column_type, microseconds(text, *column_type == ColumnType::TimestampTz)?)
        }
        ColumnType::Bytes
        | ColumnType::Time
        | ColumnType::Interval
        | ColumnType::List(_)
        | ColumnType::Struct(_) => return None,
    })
}

/// In `shape`, `0` stands for a decimal digit and `x` for a hexadecimal one in lower case.
fn has_shape(text: &str, shape: &str) -> bool {
    let fits = |(found, wanted): (u8, u8)| match wanted {
        b'0' => found.is_ascii_digit(),
        b'x' => matches!(found, b'0'..=b'9' | b'a'..=b'f'),
        _ => found == wanted,
    };
    text.len() == shape.len() && text.bytes().zip(shape.bytes()).all(fits)
}

/// Reads a number that needs no rounding.
fn decimal(text: &str, data_type: &DataType) -> Option<ScalarValue> {
    let &DataType::Decimal128(precision, scale) = data_type else { return None };
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let places = usize::try_from(scale).ok().filter(|places| fraction.len() <= *places)?;
    let has_digit = whole.ends_with(|it: char| it.is_ascii_digit());
    let units: i128 = format!("{whole}{fraction:0<places$}").parse().ok()?;
    (has_digit && units.unsigned_abs() < 10_u128.pow(precision.into()))
        .then_some(ScalarValue::Decimal128(Some(units), precision, scale))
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

fn timestamp(column_type: &ColumnType, microseconds: i64) -> ScalarValue {
    let zone = (*column_type == ColumnType::TimestampTz).then(|| UTC.into());
    ScalarValue::TimestampMicrosecond(Some(microseconds), zone)
}
