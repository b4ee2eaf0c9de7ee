//! The result types of operations on numbers.
//!
//! PostgreSQL's NUMERIC has a scale for each value, and ours has one for each column. Sums,
//! differences and remainders keep every decimal place. Quotients, and products whose digits may
//! exceed 38, are rounded.

use arrow::datatypes::DataType;
use datafusion::logical_expr::Operator;
use datafusion::logical_expr::binary::binary_numeric_coercion;

/// Maximum number of digits of a NUMERIC.
pub const DIGITS_MAX: u8 = 38;

/// The decimal places that a rounded result keeps at least. They leave room for every BIGINT.
pub const PLACES_MIN: u8 = 18;

/// The decimal places of a quotient if there is room for them.
const QUOTIENT_PLACES: u8 = 20;

/// The digits of an exact type before and after the decimal point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digits {
    /// The digits before the decimal point.
    pub whole: u8,
    /// The digits after the decimal point.
    pub places: u8,
}

impl Digits {
    /// Returns `None` unless the type is an integer or a NUMERIC of at most 38 digits.
    pub fn of(data_type: &DataType) -> Option<Digits> {
        let whole = match *data_type {
            DataType::Int8 | DataType::UInt8 => 3,
            DataType::Int16 | DataType::UInt16 => 5,
            DataType::Int32 | DataType::UInt32 => 10,
            DataType::Int64 | DataType::UInt64 => 20,
            DataType::Decimal128(precision, scale) => {
                let places = u8::try_from(scale).ok()?;
                return Some(Digits { whole: precision.checked_sub(places)?, places });
            }
            _ => return None,
        };
        Some(Digits { whole, places: 0 })
    }

    /// Returns the NUMERIC with these places and as many of the whole digits as fit.
    pub fn data_type(self) -> DataType {
        let precision = (self.whole + self.places).clamp(1, DIGITS_MAX);
        DataType::Decimal128(precision, self.places.cast_signed())
    }

    fn union(self, other: Digits) -> Digits {
        Digits { whole: self.whole.max(other.whole), places: self.places.max(other.places) }
    }

    fn product(self, other: Digits) -> Digits {
        let whole = self.whole + other.whole + 1;
        let room = DIGITS_MAX.saturating_sub(whole).max(PLACES_MIN);
        let places = (self.places + other.places).min(room).max(self.union(other).places);
        Digits { whole, places }
    }

    /// Returns the digits of a quotient by a number with `divisor_places` decimal places.
    pub(super) fn quotient(self, divisor_places: u8) -> Digits {
        let whole = self.whole + divisor_places;
        let room = DIGITS_MAX.saturating_sub(whole).clamp(PLACES_MIN, QUOTIENT_PLACES);
        Digits { whole, places: room.max(self.places) }
    }
}

/// Returns true for the types that this module computes with.
pub(super) fn is_number(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Float32 | DataType::Float64) || Digits::of(data_type).is_some()
}

/// Returns the type of `left op right`, or `None` if it is not arithmetic on numbers.
pub(super) fn arithmetic(left: &DataType, op: Operator, right: &DataType) -> Option<DataType> {
    let (left, right) = match (left, right) {
        (DataType::Null, known) | (known, DataType::Null) => (known, known),
        known => known,
    };
    if !op.is_numerical_operators() || !is_number(left) || !is_number(right) {
        return None;
    }
    let (Some(one), Some(two)) = (Digits::of(left), Digits::of(right)) else {
        return Some(if left == right { left.clone() } else { DataType::Float64 });
    };
    if left.is_integer() && right.is_integer() {
        let narrowest = [DataType::Int16, DataType::Int32].into_iter().find(|signed| {
            [left, right]
                .iter()
                .all(|it| binary_numeric_coercion(signed, it).as_ref() == Some(signed))
        });
        return Some(narrowest.unwrap_or(DataType::Int64));
    }
    let both = one.union(two);
    let digits = match op {
        Operator::Multiply => one.product(two),
        Operator::Divide => one.quotient(two.places),
        Operator::Modulo => Digits { whole: one.whole.min(two.whole), ..both },
        _ => Digits { whole: both.whole + 1, ..both },
    };
    Some(digits.data_type())
}

/// Returns the type of a result that has one of these types, as in `CASE` and `UNION`. Returns
/// `None` unless all are numbers or null.
pub fn common(types: &[DataType]) -> Option<DataType> {
    let mut known = types.iter().filter(|data_type| !data_type.is_null());
    if !known.clone().all(is_number) {
        return None;
    }
    let floats = [DataType::Float64, DataType::Float32];
    floats.into_iter().find(|float| types.contains(float)).or_else(|| {
        let first = known.next()?.clone();
        known.try_fold(first, |common, next| binary_numeric_coercion(&common, next))
    })
}

/// Returns the type in which values of these types are compared. It holds every exact value.
pub fn compared(types: &[DataType]) -> Option<DataType> {
    let common = common(types)?;
    if common.is_floating() {
        let is_uniform = types.iter().all(|it| it.is_null() || *it == common);
        return Some(if is_uniform { common } else { DataType::Float64 });
    }
    let Digits { whole, places } = types.iter().filter_map(Digits::of).reduce(Digits::union)?;
    let is_wide = DIGITS_MAX < whole + places;
    Some(if is_wide { DataType::Decimal256(whole + places, places.cast_signed()) } else { common })
}
