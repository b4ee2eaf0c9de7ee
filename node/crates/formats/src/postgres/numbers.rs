//! Encodes numbers, dates and times for the PostgreSQL wire protocol.

use std::fmt::{LowerExp, Write};

use arrow::array::{Array, AsArray};
use arrow::datatypes::{
    DataType, DurationMicrosecondType, DurationMillisecondType, DurationNanosecondType,
    DurationSecondType, Time32MillisecondType, Time32SecondType, Time64MicrosecondType,
    Time64NanosecondType, TimeUnit, TimestampMicrosecondType, TimestampMillisecondType,
    TimestampNanosecondType, TimestampSecondType,
};
use bytes::{BufMut, BytesMut};

use crate::calendar::Date;

const MICROS_PER_SECOND: i64 = 1_000_000;
const MICROS_PER_DAY: i64 = 86_400 * MICROS_PER_SECOND;

/// Returns a time of day in microseconds, or `None` if the array has another type.
pub fn time(array: &dyn Array, row: usize) -> Option<i64> {
    match array.data_type() {
        DataType::Time32(TimeUnit::Second) => {
            Some(i64::from(array.as_primitive::<Time32SecondType>().value(row)) * MICROS_PER_SECOND)
        }
        DataType::Time32(_) => {
            Some(i64::from(array.as_primitive::<Time32MillisecondType>().value(row)) * 1_000)
        }
        DataType::Time64(TimeUnit::Nanosecond) => {
            Some(array.as_primitive::<Time64NanosecondType>().value(row) / 1_000)
        }
        DataType::Time64(_) => Some(array.as_primitive::<Time64MicrosecondType>().value(row)),
        _ => None,
    }
}

/// Returns a timestamp in microseconds since 1970, or `None` on overflow or another array type.
pub fn timestamp(array: &dyn Array, row: usize) -> Option<i64> {
    let DataType::Timestamp(unit, _) = array.data_type() else {
        return None;
    };
    match unit {
        TimeUnit::Second => {
            array.as_primitive::<TimestampSecondType>().value(row).checked_mul(MICROS_PER_SECOND)
        }
        TimeUnit::Millisecond => {
            array.as_primitive::<TimestampMillisecondType>().value(row).checked_mul(1_000)
        }
        TimeUnit::Microsecond => Some(array.as_primitive::<TimestampMicrosecondType>().value(row)),
        TimeUnit::Nanosecond => {
            Some(array.as_primitive::<TimestampNanosecondType>().value(row).div_euclid(1_000))
        }
    }
}

/// Splits a duration into days and microseconds, as PostgreSQL does for timestamp differences.
pub fn difference(array: &dyn Array, row: usize) -> Option<(i32, i64)> {
    let DataType::Duration(unit) = array.data_type() else {
        return None;
    };
    let micros = match unit {
        TimeUnit::Second => {
            array.as_primitive::<DurationSecondType>().value(row).checked_mul(MICROS_PER_SECOND)?
        }
        TimeUnit::Millisecond => {
            array.as_primitive::<DurationMillisecondType>().value(row).checked_mul(1_000)?
        }
        TimeUnit::Microsecond => array.as_primitive::<DurationMicrosecondType>().value(row),
        TimeUnit::Nanosecond => array.as_primitive::<DurationNanosecondType>().value(row) / 1_000,
    };
    Some((i32::try_from(micros / MICROS_PER_DAY).ok()?, micros % MICROS_PER_DAY))
}

/// Writes the shortest digits that round-trip, with an exponent where PostgreSQL uses one.
pub fn put_float(out: &mut BytesMut, value: f64, shown: impl std::fmt::Display + LowerExp) {
    // Writing to a growable buffer cannot fail.
    let _ = if value.is_nan() {
        out.write_str("NaN")
    } else if value.is_infinite() {
        out.write_str(if value < 0.0 { "-Infinity" } else { "Infinity" })
    } else if value != 0.0 && !(1e-4..1e15).contains(&value.abs()) {
        let text = format!("{shown:e}");
        let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let (sign, exponent) = match exponent.strip_prefix('-') {
            Some(exponent) => ('-', exponent),
            None => ('+', exponent),
        };
        write!(out, "{digits}e{sign}{exponent:0>2}")
    } else {
        write!(out, "{shown}")
    };
}

/// Writes days since 1970-01-01 as `YYYY-MM-DD`. A value that begins so must end in [`put_era`].
pub fn put_date(out: &mut BytesMut, days: i64) {
    let date = Date::from_days(days);
    let year = if date.year < 1 { 1 - date.year } else { date.year };
    let _ = write!(out, "{}", Date { year, ..date });
}

/// Writes ` BC` if the day is before the year 1.
pub fn put_era(out: &mut BytesMut, days: i64) {
    if days < (Date { year: 1, month: 1, day: 1 }).to_days() {
        out.put_slice(b" BC");
    }
}

/// Writes a time of day without trailing fractional zeros, such as `14:05:09.5`.
pub fn put_clock(out: &mut BytesMut, micros: i64) {
    let seconds = micros / MICROS_PER_SECOND;
    let (hour, minute, second) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
    let _ = write!(out, "{hour:02}:{minute:02}:{second:02}");
    let fraction = micros % MICROS_PER_SECOND;
    if fraction != 0 {
        let digits = format!("{fraction:06}");
        let _ = write!(out, ".{}", digits.trim_end_matches('0'));
    }
}

/// Writes microseconds since 1970 as a date and a time.
pub fn put_timestamp(out: &mut BytesMut, micros: i64) {
    put_date(out, micros.div_euclid(MICROS_PER_DAY));
    out.put_u8(b' ');
    put_clock(out, micros.rem_euclid(MICROS_PER_DAY));
}

/// Writes an interval, such as `1 year 2 mons 3 days 04:05:06`.
pub fn put_interval(out: &mut BytesMut, months: i32, days: i32, micros: i64) {
    let mut parts = Vec::new();
    // The field after a negative one shows its sign even if it is positive.
    let mut plus = "";
    let plural = |count: i32| if count == 1 { "" } else { "s" };
    for (count, name) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if count != 0 {
            let sign = if 0 < count { plus } else { "" };
            parts.push(format!("{sign}{count} {name}{}", plural(count)));
            plus = if count < 0 { "+" } else { "" };
        }
    }
    let mut clock = BytesMut::new();
    if micros != 0 || parts.is_empty() {
        clock.put_slice(if micros < 0 { "-" } else { plus }.as_bytes());
        put_clock(&mut clock, micros.checked_abs().unwrap_or(i64::MAX));
        parts.push(String::from_utf8_lossy(&clock).into_owned());
    }
    out.put_slice(parts.join(" ").as_bytes());
}

/// Writes a decimal string in the binary NUMERIC format, which uses base-10000 digits.
pub fn put_numeric(out: &mut BytesMut, digits: &str) {
    let (is_negative, digits) = match digits.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, digits),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let whole = whole.trim_start_matches('0');
    let lead = (4 - whole.len() % 4) % 4;
    let mut text = "0".repeat(lead) + whole + fraction;
    text.push_str(&"0".repeat((4 - text.len() % 4) % 4));
    let groups: Vec<i16> = text
        .as_bytes()
        .as_chunks::<4>()
        .0
        .iter()
        .map(|group| group.iter().fold(0, |sum, digit| sum * 10 + i16::from(digit - b'0')))
        .collect();
    let short = |length: usize| i16::try_from(length).unwrap_or(i16::MAX);
    let mut weight = short(whole.len().div_ceil(4)) - 1;
    let leading = groups.iter().take_while(|group| **group == 0).count();
    weight -= short(leading);
    let groups = &groups[leading..];
    let trailing = groups.iter().rev().take_while(|group| **group == 0).count();
    let groups = &groups[..groups.len() - trailing];
    out.put_i16(short(groups.len()));
    out.put_i16(if groups.is_empty() { 0 } else { weight });
    out.put_u16(if is_negative { 0x4000 } else { 0 });
    out.put_i16(short(fraction.len()));
    groups.iter().for_each(|group| out.put_i16(*group));
}

#[cfg(test)]
mod tests {
    use alluvium_core::schema::ColumnType;
    use arrow::array::{DurationMillisecondArray, DurationSecondArray};

    use super::*;
    use crate::postgres::binary::text_of;

    fn written(write: impl FnOnce(&mut BytesMut)) -> String {
        let mut out = BytesMut::new();
        write(&mut out);
        String::from_utf8(out.to_vec()).unwrap()
    }

    #[test]
    fn floats_are_written_as_postgres_does() {
        let cases = [
            (0.0, "0"),
            (-2.5, "-2.5"),
            (1e20, "1e+20"),
            (1.5e-7, "1.5e-07"),
            (123_456_789.0, "123456789"),
            (f64::NEG_INFINITY, "-Infinity"),
        ];
        for (value, wanted) in cases {
            assert_eq!(written(|out| put_float(out, value, value)), wanted);
        }
    }

    #[test]
    fn times_are_written() {
        assert_eq!(written(|out| put_timestamp(out, -1)), "1969-12-31 23:59:59.999999");
        assert_eq!(written(|out| put_timestamp(out, 951_782_400_500_000)), "2000-02-29 00:00:00.5");
        assert_eq!(
            written(|out| put_interval(out, 14, 1, -60_000_000)),
            "1 year 2 mons 1 day -00:01:00"
        );
        assert_eq!(written(|out| put_interval(out, 0, 0, 0)), "00:00:00");
        assert_eq!(written(|out| put_interval(out, 0, -1, 60_000_000)), "-1 days +00:01:00");
    }

    #[test]
    fn differences_are_days_and_a_time() {
        let hours = |hours: i64| hours * 3_600_000;
        let millis = DurationMillisecondArray::from(vec![hours(50), hours(-25), 1_500]);
        let found = [0, 1, 2].map(|row| difference(&millis, row).unwrap());
        assert_eq!(found, [(2, 7_200_000_000), (-1, -3_600_000_000), (0, 1_500_000)]);
        let seconds = DurationSecondArray::from(vec![i64::MAX]);
        assert_eq!(difference(&seconds, 0), None);
    }

    #[test]
    fn numbers_in_binary_are_read_back() {
        let numeric = ColumnType::Numeric { precision: 38, scale: 10 };
        for digits in ["0", "-1", "35.95", "10000", "123456789.000001", "0.00000001", "-0.50"] {
            let mut out = BytesMut::new();
            put_numeric(&mut out, digits);
            assert_eq!(text_of(&numeric, &out).as_deref(), Ok(digits));
        }
    }
}
