//! Finds the narrowest type that holds every value of a column.

use alluvium_core::schema::ColumnType;

use crate::files::is_null_word;
use crate::rows::{TextKind, ValueStyle, json_parts, probe};

/// The most digits of a `NUMERIC`.
const NUMERIC_DIGITS_MAX: u8 = 38;

/// The most digits up to which a `DOUBLE PRECISION` holds every integer.
const DOUBLE_DIGITS_MAX: usize = 15;

/// What the values of one column have shown so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Evidence {
    /// The number of values that are not null.
    pub(super) value_count: u64,
    shape: Shape,
    /// True if a value was JSON other than a string, which a `TEXT` column does not take.
    has_bare_json: bool,
    /// The most digits before the decimal mark.
    whole_digits: usize,
    /// The most digits after the decimal mark.
    scale: usize,
    /// True if a number had an exponent, was not finite or came from a float column.
    has_float: bool,
}

#[derive(Clone, Debug, Default)]
enum Shape {
    /// All values were null.
    #[default]
    Unknown,
    Typed(ColumnType),
    /// JSON arrays, with the evidence of their items.
    List(Box<Evidence>),
    /// Only text or JSON holds all values.
    Mixed,
}

impl Evidence {
    /// Adds a cell of a CSV file. Returns true if it is a date or a timestamp.
    pub(super) fn add_cell(&mut self, cell: &str, style: &ValueStyle) -> bool {
        if matches!(self.shape, Shape::Mixed) || cell.trim().is_empty() || is_null_word(cell) {
            return false;
        }
        let kind = probe(cell, style);
        let is_date = has_date(&kind);
        self.add_kind(&kind);
        is_date
    }

    /// Adds a well-formed JSON value.
    pub(super) fn add_json(&mut self, value: &str) {
        match value.as_bytes().first() {
            None | Some(b'n') => {}
            Some(b'"') if matches!(self.shape, Shape::Mixed) => {}
            Some(b'"') => {
                self.add_kind(&string_kind(&json_parts::string(value).unwrap_or_default()));
            }
            Some(first) => {
                self.has_bare_json = true;
                match first {
                    b'{' => self.shape = Shape::Mixed,
                    b'[' => self.add_array(value),
                    _ => self.add_kind(&probe(value, &ValueStyle::default())),
                }
            }
        }
    }

    /// Adds a column whose type the file declares.
    pub(super) fn add_declared(&mut self, column_type: ColumnType) {
        self.has_float |= matches!(column_type, ColumnType::Real | ColumnType::Double);
        self.add_type(column_type);
    }

    /// Adds the evidence of the same column in other files.
    pub(super) fn merge(&mut self, other: Evidence) {
        self.value_count += other.value_count;
        self.has_bare_json |= other.has_bare_json;
        self.has_float |= other.has_float;
        self.add_digits(other.whole_digits, other.scale);
        match other.shape {
            Shape::Unknown => {}
            Shape::Typed(column_type) => self.add_type(column_type),
            shape if matches!(self.shape, Shape::Unknown) => self.shape = shape,
            Shape::List(_) | Shape::Mixed => self.shape = Shape::Mixed,
        }
    }

    /// Returns the type of the column.
    pub(super) fn column_type(&self) -> ColumnType {
        match &self.shape {
            Shape::Typed(ColumnType::Double) => self.exact_type().unwrap_or(ColumnType::Double),
            Shape::Typed(column_type) => column_type.clone(),
            Shape::List(items) => match (&items.shape, items.column_type()) {
                (Shape::Unknown | Shape::List(_), _) | (_, ColumnType::Json) => ColumnType::Json,
                (_, item) => ColumnType::List(Box::new(item)),
            },
            Shape::Mixed if self.has_bare_json => ColumnType::Json,
            Shape::Mixed | Shape::Unknown => ColumnType::Text,
        }
    }

    /// Returns a `NUMERIC` for numbers with fractions whose whole digits a float would round.
    fn exact_type(&self) -> Option<ColumnType> {
        let fits = self.whole_digits + self.scale <= NUMERIC_DIGITS_MAX.into();
        let scale = u8::try_from(self.scale).ok()?;
        (DOUBLE_DIGITS_MAX < self.whole_digits && fits && !self.has_float).then(|| numeric(scale))
    }

    fn add_array(&mut self, array: &str) {
        if matches!(self.shape, Shape::Unknown) {
            self.shape = Shape::List(Box::default());
        }
        let Shape::List(items) = &mut self.shape else {
            self.shape = Shape::Mixed;
            return;
        };
        let values = json_parts::items(array).unwrap_or_default();
        if values.iter().any(|value| value.starts_with(['[', '{'])) {
            self.shape = Shape::Mixed;
            return;
        }
        values.into_iter().for_each(|value| items.add_json(value));
    }

    fn add_kind(&mut self, kind: &TextKind) {
        self.value_count += 1;
        let column_type = match *kind {
            TextKind::Boolean => ColumnType::Boolean,
            TextKind::Integer(value) => {
                let digits = value.unsigned_abs().checked_ilog10().unwrap_or(0) + 1;
                self.add_digits(digits as usize, 0);
                ColumnType::BigInt
            }
            TextKind::Decimal { whole_digits, scale } => {
                self.add_digits(whole_digits, scale);
                match scale {
                    0 if whole_digits <= NUMERIC_DIGITS_MAX.into() => numeric(0),
                    0 => return self.shape = Shape::Mixed,
                    _ => ColumnType::Double,
                }
            }
            TextKind::Float => {
                self.has_float = true;
                ColumnType::Double
            }
            TextKind::Date => ColumnType::Date,
            TextKind::Time => ColumnType::Time,
            TextKind::Timestamp => ColumnType::Timestamp,
            TextKind::TimestampTz => ColumnType::TimestampTz,
            TextKind::Uuid => ColumnType::Uuid,
            TextKind::Text => return self.shape = Shape::Mixed,
        };
        self.add_type(column_type);
    }

    fn add_digits(&mut self, whole_digits: usize, scale: usize) {
        self.whole_digits = self.whole_digits.max(whole_digits);
        self.scale = self.scale.max(scale);
    }

    fn add_type(&mut self, column_type: ColumnType) {
        self.shape = match &self.shape {
            Shape::Typed(known) if *known == column_type => return,
            Shape::Typed(known) => {
                common_type(known, &column_type).map_or(Shape::Mixed, Shape::Typed)
            }
            Shape::Unknown => Shape::Typed(column_type),
            Shape::List(_) | Shape::Mixed => Shape::Mixed,
        };
    }
}

/// Returns true if a date is written with its year first, so that it has one reading.
pub(super) fn is_year_first(date: &str) -> bool {
    date.trim_start().bytes().take_while(u8::is_ascii_digit).count() >= 4
}

fn has_date(kind: &TextKind) -> bool {
    matches!(kind, TextKind::Date | TextKind::Timestamp | TextKind::TimestampTz)
}

/// Returns the kind of a JSON string. Strings stand in for the types that JSON lacks, so a number
/// or a boolean in quotes is meant as text.
fn string_kind(text: &str) -> TextKind {
    let kind = probe(text, &ValueStyle::default());
    let is_typed =
        matches!(kind, TextKind::Time | TextKind::Uuid) || has_date(&kind) && is_year_first(text);
    if is_typed { kind } else { TextKind::Text }
}

fn numeric(scale: u8) -> ColumnType {
    ColumnType::Numeric { precision: NUMERIC_DIGITS_MAX, scale }
}

/// Returns a type for the values of two different types, unless only text holds them.
fn common_type(one: &ColumnType, other: &ColumnType) -> Option<ColumnType> {
    use ColumnType::{BigInt, Date, Double, Integer, Numeric, Real, SmallInt};
    use ColumnType::{Timestamp, TimestampTz};
    let widened = |from: &ColumnType, to: &ColumnType| match (from, to) {
        _ if from.widens_to(to) => Some(to.clone()),
        (Date, Timestamp) | (Date | Timestamp, TimestampTz) => Some(to.clone()),
        (SmallInt | Integer | BigInt | Numeric { .. }, Real | Double) => Some(Double),
        (SmallInt | Integer | BigInt, &Numeric { scale, .. }) => Some(numeric(scale)),
        (&Numeric { scale: less, .. }, &Numeric { scale, .. }) if less <= scale => {
            Some(numeric(scale))
        }
        _ => None,
    };
    widened(one, other).or_else(|| widened(other, one))
}
