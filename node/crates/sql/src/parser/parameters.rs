//! Binding of the parameters `$1`, `$2`, … of a statement.
//!
//! Each value is substituted as a literal before parsing. A prepared statement is therefore planned
//! exactly like one with inline values, with the same pruning and key lookups. A value always
//! becomes a single literal, whatever it contains.

use alluvium_core::schema::ColumnType;
use alluvium_formats::rows::{self, BadArray};
use alluvium_formats::sql::dialect::Sql;
use datafusion::sql::sqlparser::ast::{Expr, Ident, SelectItem, SetExpr, Statement};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan, Tokenizer};

use crate::error::{SqlError, SqlState};

/// Maximum number of parameters, which is the limit of the PostgreSQL protocol.
pub const PARAMETERS_MAX: usize = 65_535;

/// The value of one parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    /// The type of the value.
    pub column_type: ColumnType,
    /// The value in PostgreSQL's text format, or `None` for null.
    pub text: Option<String>,
}

/// The substitution for a statement's parameters.
#[derive(Clone, Copy, Debug)]
pub enum Placeholders<'a> {
    /// Keep the placeholders so that the planner infers their types. Known types become casts.
    Typed(&'a [Option<ColumnType>]),
    /// Substitute these values.
    Values(&'a [Parameter]),
}

impl Placeholders<'_> {
    /// No parameters.
    pub const NONE: Placeholders<'static> = Placeholders::Values(&[]);

    /// Substitutes the parameters in a token list.
    pub fn put_into(self, tokens: Vec<TokenWithSpan>) -> Result<Vec<TokenWithSpan>, SqlError> {
        if !tokens.iter().any(|token| index(&token.token).is_some()) {
            return Ok(tokens);
        }
        let mut put = Vec::with_capacity(tokens.len());
        for token in tokens {
            let Some(index) = index(&token.token) else {
                put.push(token);
                continue;
            };
            let text =
                if ends_with_fetch(&put) { self.row_count(index?)? } else { self.text(index?)? };
            let literal = Tokenizer::new(&Sql, &text).tokenize();
            let literal = literal.map_err(|error| SqlError::syntax(error.message))?;
            let literal = literal.into_iter().filter(|part| !matches!(part, Token::Whitespace(_)));
            put.extend(literal.map(|part| TokenWithSpan::new(part, token.span)));
        }
        Ok(put)
    }

    /// Returns the SQL text for the count of `FETCH FIRST`, where the parser accepts no cast.
    fn row_count(self, index: usize) -> Result<String, SqlError> {
        match self {
            Placeholders::Typed(_) => Ok(format!("${}", index + 1)),
            Placeholders::Values(values) => match values.get(index).map(|it| it.text.as_deref()) {
                Some(Some(text)) => {
                    text.trim().parse::<u64>().map(|it| it.to_string()).map_err(|_| {
                        SqlError::invalid(format!(
                            "FETCH FIRST takes a number of rows, not \"{text}\""
                        ))
                    })
                }
                Some(None) => Ok("NULL".into()),
                None => self.text(index),
            },
        }
    }

    /// Returns the SQL text for the parameter with this zero-based index.
    fn text(self, index: usize) -> Result<String, SqlError> {
        match self {
            Placeholders::Typed(types) => Ok(match types.get(index) {
                Some(Some(known)) => format!("CAST(${} AS {known})", index + 1),
                Some(None) | None => format!("${}", index + 1),
            }),
            Placeholders::Values(values) => match values.get(index) {
                Some(value) => literal(&value.column_type, value.text.as_deref()),
                None => Err(SqlError::invalid(format!("no value was given for ${}", index + 1))),
            },
        }
    }
}

/// Returns true if the tokens end with `FETCH FIRST` or `FETCH NEXT`.
fn ends_with_fetch(tokens: &[TokenWithSpan]) -> bool {
    let keyword = |token: &TokenWithSpan| match &token.token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    };
    let last = tokens.last_chunk::<2>().map(|pair| pair.each_ref().map(keyword));
    matches!(last, Some([Keyword::FETCH, Keyword::FIRST | Keyword::NEXT]))
}

/// Gives unique aliases to bare values in the select list. Two parameters may have the same value,
/// and DataFusion rejects duplicate column names.
pub(crate) fn name_values(statement: &mut Statement) {
    let Statement::Query(query) = statement else {
        return;
    };
    let SetExpr::Select(select) = query.body.as_mut() else {
        return;
    };
    for (index, item) in select.projection.iter_mut().enumerate() {
        if let SelectItem::UnnamedExpr(expr) = item
            && is_value(expr)
        {
            let name = match index {
                0 => "?column?".into(),
                _ => format!("?column?{}", index + 1),
            };
            let alias = Ident::with_quote('"', name);
            *item = SelectItem::ExprWithAlias { expr: expr.clone(), alias };
        }
    }
}

fn is_value(expr: &Expr) -> bool {
    match expr {
        Expr::Value(_) => true,
        Expr::Cast { expr, .. } | Expr::Nested(expr) => is_value(expr),
        _ => false,
    }
}

/// Returns the number of parameters, which is the highest number that the tokens use.
pub(crate) fn count(tokens: &[TokenWithSpan]) -> Result<usize, SqlError> {
    let mut count = 0;
    for index in tokens.iter().filter_map(|token| index(&token.token)) {
        count = count.max(index? + 1);
    }
    Ok(count)
}

/// Returns the zero-based parameter index if the token is a placeholder.
fn index(token: &Token) -> Option<Result<usize, SqlError>> {
    let Token::Placeholder(text) = token else {
        return None;
    };
    let number = text.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok());
    Some(match number {
        Some(number @ 1..=PARAMETERS_MAX) => Ok(number - 1),
        Some(_) | None => Err(SqlError::syntax(format!(
            "\"{text}\" is not a valid parameter: use $1 to ${PARAMETERS_MAX}"
        ))),
    })
}

fn literal(column_type: &ColumnType, text: Option<&str>) -> Result<String, SqlError> {
    let Some(text) = text else {
        return Ok(format!("CAST(NULL AS {column_type})"));
    };
    let text = match column_type {
        ColumnType::Text | ColumnType::Json | ColumnType::Jsonb => return Ok(quoted(text)),
        // DataFusion's cast would return the bytes of the text instead of decoding the hex digits.
        ColumnType::Bytes => return bytes(text),
        ColumnType::List(item) => return list(item, text),
        ColumnType::Struct(_) => {
            return Err(SqlError::unsupported("a parameter cannot be a struct"));
        }
        ColumnType::Boolean
        | ColumnType::SmallInt
        | ColumnType::Integer
        | ColumnType::BigInt
        | ColumnType::Real
        | ColumnType::Double
        | ColumnType::Numeric { .. }
        | ColumnType::Date
        | ColumnType::Time
        | ColumnType::Timestamp
        | ColumnType::TimestampTz
        | ColumnType::Uuid
        | ColumnType::Interval => text.trim(),
    };
    if let ColumnType::Numeric { .. } = column_type {
        let text = without_exponent(text)?;
        return Ok(format!("CAST({} AS {})", quoted(&text), numeric_of(&text)));
    }
    Ok(format!("CAST({} AS {column_type})", quoted(text)))
}

/// Returns the text as a string literal.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Writes a number such as `1.5E-7` with its digits alone. Other text is returned as it is.
pub fn without_exponent(text: &str) -> Result<String, SqlError> {
    let Some((number, Ok(exponent))) =
        text.split_once(['e', 'E']).map(|(number, exponent)| (number, exponent.parse::<i16>()))
    else {
        return Ok(text.to_owned());
    };
    let unsigned = number.trim_start_matches(['+', '-']);
    let sign = &number[..number.len() - unsigned.len()];
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let digits = format!("{whole}{fraction}");
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return Ok(text.to_owned());
    }
    let shift = usize::from(exponent.unsigned_abs());
    if 38 < shift {
        return Err(SqlError::invalid(format!("{text} is out of range: NUMERIC has 38 digits"))
            .with_state(SqlState::NumericOutOfRange));
    }
    let padded = format!("{0}{digits}{0}", "0".repeat(shift));
    let point = if exponent < 0 { whole.len() } else { whole.len() + 2 * shift };
    let end = point.max(shift + digits.len());
    let (whole, fraction) = (padded[..point].trim_start_matches('0'), &padded[point..end]);
    let point = if fraction.is_empty() { "" } else { "." };
    Ok(format!("{sign}{whole:0>1}{point}{fraction}"))
}

/// Returns the narrowest NUMERIC that holds the number as written. Clients send no precision.
///
/// A number of more than 38 digits, as a driver makes of a float, loses places after the point.
pub fn numeric_of(text: &str) -> ColumnType {
    common_numeric([text])
}

/// Like [`numeric_of`], for the one type of several numbers.
fn common_numeric<'a>(numbers: impl IntoIterator<Item = &'a str>) -> ColumnType {
    let digits = |part: &str| part.bytes().filter(u8::is_ascii_digit).count();
    // The most digits before the point, with and without leading zeros, and after it.
    let mut written = 0;
    let mut needed = 0;
    let mut places = 0;
    for text in numbers {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        written = written.max(digits(whole));
        needed = needed.max(digits(whole.trim_start_matches(['-', '+', '0'])));
        places = places.max(digits(fraction));
    }
    // Rounding may carry into one more digit.
    let scale = if needed + places <= 38 { places } else { 37_usize.saturating_sub(needed) };
    let precision = (written + places).clamp(1, 38);
    let small = |number: usize| u8::try_from(number).expect("at most 38");
    ColumnType::Numeric { precision: small(precision), scale: small(scale) }
}

fn bytes(text: &str) -> Result<String, SqlError> {
    if !text.contains('\\') {
        let hex: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
        return Ok(format!("X'{hex}'"));
    }
    let hex = text.strip_prefix("\\x").unwrap_or_default();
    let is_hex = hex.bytes().all(|digit| digit.is_ascii_hexdigit()) && hex.len().is_multiple_of(2);
    if !text.starts_with("\\x") || !is_hex {
        return Err(SqlError::invalid("a BYTEA parameter must be \\x followed by hex digits"));
    }
    Ok(format!("X'{hex}'"))
}

fn list(item: &ColumnType, text: &str) -> Result<String, SqlError> {
    let values = array_items(text)?;
    if let ColumnType::Numeric { .. } = item {
        return numeric_list(&values);
    }
    let items = values.iter().map(|value| literal(item, value.as_deref()));
    let items = items.collect::<Result<Vec<String>, SqlError>>()?;
    Ok(format!("CAST(ARRAY[{}] AS {item}[])", items.join(", ")))
}

/// Casts each number to the type of the array. DataFusion would choose the largest of their
/// scales, which may leave no room for the largest number.
fn numeric_list(values: &[Option<String>]) -> Result<String, SqlError> {
    let plain = |text: &str| without_exponent(text.trim());
    let numbers = values.iter().map(|value| value.as_deref().map(plain).transpose());
    let numbers = numbers.collect::<Result<Vec<Option<String>>, SqlError>>()?;
    let item = common_numeric(numbers.iter().flatten().map(String::as_str));
    let items = Vec::from_iter(numbers.iter().map(|number| {
        format!("CAST({} AS {item})", number.as_deref().map_or_else(|| "NULL".into(), quoted))
    }));
    Ok(format!("CAST(ARRAY[{}] AS {item}[])", items.join(", ")))
}

/// Parses the elements of an array literal such as `{1,2,NULL,"a b"}`.
pub fn array_items(text: &str) -> Result<Vec<Option<String>>, SqlError> {
    rows::array_items(text).map_err(|bad| match bad {
        BadArray::Malformed => SqlError::invalid(format!("{bad}, or use ARRAY[…]")),
        BadArray::Nested | BadArray::Bounds => SqlError::unsupported(bad.to_string()),
    })
}
