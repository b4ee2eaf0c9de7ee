//! The SQL types that overloads tell apart, and their implicit conversions.

use alluvium_sql::settings::UTC;
use arrow::datatypes::{DataType, IntervalUnit, TimeUnit};

/// An SQL type, whatever its Arrow representation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// `DATE`.
    Date,
    /// `TIME`.
    Time,
    /// `TIMESTAMP`: a local time.
    Local,
    /// `TIMESTAMPTZ`.
    Instant,
    /// `INTERVAL`.
    Interval,
    /// The difference of two timestamps, which users see as an interval.
    Difference,
    /// Any string type.
    Text,
    /// Any integer type.
    Integer,
    /// A number that may have a fraction.
    Double,
    /// An integer or a decimal, in the representation that it has.
    Exact,
}

impl Type {
    /// Returns the SQL type of an Arrow type, or `None` if no overload takes it.
    pub fn of(data_type: &DataType) -> Option<Type> {
        Some(match data_type {
            DataType::Date32 | DataType::Date64 => Type::Date,
            DataType::Time32(_) | DataType::Time64(_) => Type::Time,
            DataType::Timestamp(_, None) => Type::Local,
            DataType::Timestamp(_, Some(_)) => Type::Instant,
            DataType::Interval(_) => Type::Interval,
            DataType::Duration(_) => Type::Difference,
            DataType::Utf8 | DataType::Utf8View | DataType::LargeUtf8 => Type::Text,
            DataType::Dictionary(_, values) => return Type::of(values),
            other if other.is_integer() => Type::Integer,
            other if other.is_floating() => Type::Double,
            other if other.is_numeric() => Type::Exact,
            _ => return None,
        })
    }

    /// Returns the representation that overloads compute with.
    pub fn arrow(self) -> DataType {
        match self {
            Type::Date => DataType::Date32,
            Type::Time => DataType::Time64(TimeUnit::Microsecond),
            Type::Local => DataType::Timestamp(TimeUnit::Microsecond, None),
            Type::Instant => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
            Type::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
            Type::Difference => DataType::Duration(TimeUnit::Microsecond),
            Type::Text => DataType::Utf8,
            Type::Integer | Type::Exact => DataType::Int64,
            Type::Double => DataType::Float64,
        }
    }

    /// Returns the name in SQL.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Type::Date => "date",
            Type::Time => "time",
            Type::Local => "timestamp",
            Type::Instant => "timestamptz",
            Type::Interval | Type::Difference => "interval",
            Type::Text => "text",
            Type::Integer => "integer",
            Type::Double => "double precision",
            Type::Exact => "numeric",
        }
    }

    /// Returns true for a date or a timestamp of either kind.
    pub fn has_date(self) -> bool {
        matches!(self, Type::Date | Type::Local | Type::Instant)
    }

    /// Returns true for what users see as an interval.
    pub fn is_interval(self) -> bool {
        matches!(self, Type::Interval | Type::Difference)
    }

    /// Returns how far an argument is from this type, or `None` if it is not converted implicitly.
    pub(crate) fn distance_from(self, argument: &DataType) -> Option<u32> {
        if argument.is_null() {
            return Some(0);
        }
        match (Type::of(argument)?, self) {
            (from, to) if from == to => Some(0),
            (Type::Integer, Type::Exact) => Some(0),
            (Type::Difference, Type::Interval)
            | (Type::Date, Type::Local | Type::Instant)
            | (Type::Local, Type::Instant)
            | (Type::Integer | Type::Exact, Type::Double) => Some(1),
            (Type::Text, Type::Exact | Type::Difference) => None,
            (Type::Text, _) => Some(2),
            _ => None,
        }
    }

    /// Returns the type to which an argument is cast for a parameter of this type.
    pub(crate) fn coerced(self, argument: &DataType) -> DataType {
        let is_kept = matches!(self, Type::Text | Type::Exact)
            && !matches!(argument, DataType::Null | DataType::Dictionary(..));
        match argument {
            DataType::Dictionary(_, values) => self.coerced(values),
            _ if is_kept => argument.clone(),
            _ => self.arrow(),
        }
    }
}
