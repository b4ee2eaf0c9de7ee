//! Operations on single decimals, which are integers with an implied number of decimal places.

use std::str::FromStr;

use alluvium_sql::error::{SqlError, SqlState};
use arrow::datatypes::i256;
use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive, Zero};
use datafusion::common::{DataFusionError, ScalarValue};

use super::types::{DIGITS_MAX, Digits};

/// Maximum length of a number in text. The time to read one grows with the square of its length.
const TEXT_BYTES_MAX: usize = 2_000;

/// Returns ten to a power of at most 76.
pub(super) fn power_of_ten(exponent: u8) -> i256 {
    i256::from_i128(10).wrapping_pow(exponent.into())
}

/// Divides by a number other than zero, and rounds half away from zero.
pub(super) fn divide(dividend: i256, divisor: i256) -> i256 {
    let quotient = match (dividend.to_i128(), divisor.to_i128()) {
        (Some(dividend), Some(divisor)) if divisor != -1 => i256::from_i128(dividend / divisor),
        _ => dividend.wrapping_div(divisor),
    };
    let rest = dividend.wrapping_sub(quotient.wrapping_mul(divisor)).wrapping_abs();
    if rest < divisor.wrapping_abs().wrapping_sub(rest) {
        return quotient;
    }
    quotient.wrapping_add(dividend.signum().wrapping_mul(divisor.signum()))
}

/// The range of a NUMERIC type.
#[derive(Clone, Copy, Debug)]
pub(super) struct Range {
    digits: Digits,
    end: u128,
}

impl Range {
    pub(super) fn of(digits: Digits) -> Range {
        Range { digits, end: 10_u128.pow((digits.whole + digits.places).into()) }
    }

    /// Returns the value if the type holds it.
    pub(super) fn narrow(self, value: i256) -> Option<i128> {
        value.to_i128().filter(|value| value.unsigned_abs() < self.end)
    }

    /// Rounds a number to the type. Returns `None` if it is too large.
    pub(super) fn round(self, number: &BigDecimal) -> Option<i128> {
        // Rescaling a number with a huge exponent would write out all of its digits.
        let whole = whole_digits(number);
        if number.is_zero() || whole < -i64::from(DIGITS_MAX) {
            return Some(0);
        }
        if i64::from(self.digits.whole) < whole {
            return None;
        }
        let rounded = number.with_scale_round(self.digits.places.into(), RoundingMode::HalfUp);
        self.narrow(i256::from_i128(rounded.into_bigint_and_exponent().0.to_i128()?))
    }

    /// Returns the error for a value outside the range.
    pub(super) fn exceeded(self) -> DataFusionError {
        let Digits { whole, places } = self.digits;
        let reason = format!(
            "numeric field overflow: NUMERIC({},{places}) holds {whole} digits before the decimal \
             point; cast to a type with more, or to DOUBLE PRECISION",
            whole + places
        );
        SqlError::invalid(reason).with_state(SqlState::NumericOutOfRange).into()
    }
}

/// Returns the position of the first digit, counted leftwards from the decimal point.
fn whole_digits(number: &BigDecimal) -> i64 {
    number.digits().cast_signed().saturating_sub(number.fractional_digit_count())
}

/// Reads a number with an optional sign, fraction and exponent.
pub fn parse(text: &str) -> Option<BigDecimal> {
    let text = text.trim_ascii();
    // The library would read a sign after the decimal point.
    let is_plausible = text.len() <= TEXT_BYTES_MAX && !text.contains(".-") && !text.contains(".+");
    is_plausible.then(|| BigDecimal::from_str(text).ok())?
}

/// Returns the number in the narrowest NUMERIC, or `None` if it has more than 38 digits.
pub fn exact(number: &BigDecimal) -> Option<ScalarValue> {
    let whole = u8::try_from(whole_digits(number).max(0)).ok()?;
    let places = u8::try_from(number.fractional_digit_count().max(0)).ok()?;
    let precision = whole.checked_add(places).filter(|digits| *digits <= DIGITS_MAX)?;
    let value = Range::of(Digits { whole, places }).round(number)?;
    Some(ScalarValue::Decimal128(Some(value), precision.max(1), places.cast_signed()))
}

/// Returns the nearest double.
pub(super) fn to_double(mut value: i128, mut places: u8) -> f64 {
    const EXACT_END: u128 = 1 << f64::MANTISSA_DIGITS;
    const EXACT_POWER_MAX: u8 = 22;
    while EXACT_END < value.unsigned_abs() && 0 < places && value % 10 == 0 {
        (value, places) = (value / 10, places - 1);
    }
    // A division of two exact doubles is rounded only once.
    if value.unsigned_abs() <= EXACT_END && places <= EXACT_POWER_MAX {
        return value as f64 / 10_u128.pow(places.into()) as f64;
    }
    format!("{value}e-{places}").parse().expect("the text is a number")
}
