//! The settings that change how values are written as text, and the formats that they select.

use std::fmt::{Display, LowerExp, Write};

use alluvium_formats::calendar::MICROS_PER_DAY;
use alluvium_formats::postgres::numbers;
use alluvium_formats::rows::{DateOrder, ValueStyle};
use alluvium_formats::zone::{Zone, offset_text};
use alluvium_query::settings::SettingValues;
use bytes::{BufMut, BytesMut};

/// A session's choice of text formats.
#[derive(Clone, Copy, Debug)]
pub struct Style {
    /// The zone in which `TIMESTAMPTZ` values are written.
    pub zone: Zone,
    has_day_first_dates: bool,
    has_iso_intervals: bool,
    extra_float_digits: i32,
}

impl Style {
    pub fn of(values: &SettingValues) -> Style {
        Style {
            zone: Zone::parse(values.known("TimeZone")).unwrap_or(Zone::UTC),
            has_day_first_dates: values.known("DateStyle").ends_with("DMY"),
            has_iso_intervals: values.known("IntervalStyle") == "iso_8601",
            extra_float_digits: values.known("extra_float_digits").parse().unwrap_or(1),
        }
    }

    /// Returns the style in which `COPY` reads values. `MDY` is the default of `DateStyle` and says
    /// nothing about the data, so it does not settle the order of dates.
    pub fn of_input(&self) -> ValueStyle {
        let date_order = self.has_day_first_dates.then_some(DateOrder::DayFirst);
        ValueStyle { zone: self.zone, date_order, ..ValueStyle::STANDARD }
    }

    /// Writes an instant as a local time and its offset.
    pub fn put_timestamptz(&self, out: &mut BytesMut, micros: i64) {
        numbers::put_timestamp(out, self.zone.to_local(micros));
        match self.zone.offset_seconds(micros) {
            0 => out.put_slice(b"+00"),
            east => out.put_slice(offset_text(east).as_bytes()),
        }
        numbers::put_era(out, self.zone.to_local(micros).div_euclid(MICROS_PER_DAY));
    }

    /// Writes a float whose type holds `digits` decimal digits exactly.
    pub fn put_float<F>(&self, out: &mut BytesMut, value: F, digits: u32)
    where
        F: Copy + Into<f64> + Display + LowerExp,
    {
        if 0 < self.extra_float_digits {
            return numbers::put_float(out, value.into(), value);
        }
        let decimals = digits.saturating_add_signed(self.extra_float_digits - 1) as usize;
        // Rounding the largest values up would make them infinite.
        let rounded = format!("{value:.decimals$e}").parse().ok().filter(|it: &f64| it.is_finite());
        let rounded = rounded.unwrap_or(value.into());
        numbers::put_float(out, rounded, rounded);
    }

    pub fn put_interval(&self, out: &mut BytesMut, months: i32, days: i32, micros: i64) {
        if self.has_iso_intervals {
            out.put_slice(iso_interval(months, days, micros).as_bytes());
        } else {
            numbers::put_interval(out, months, days, micros);
        }
    }
}

/// Formats an interval with the designators of ISO 8601, such as `P1Y2M3DT4H5M6.5S`.
fn iso_interval(months: i32, days: i32, micros: i64) -> String {
    let designated = |parts: &[(i64, char)]| {
        let parts = parts.iter().filter(|(count, _)| *count != 0);
        parts.map(|(count, unit)| format!("{count}{unit}")).collect::<String>()
    };
    let (months, minutes) = (i64::from(months), micros / 60_000_000);
    let date = designated(&[(months / 12, 'Y'), (months % 12, 'M'), (days.into(), 'D')]);
    let mut time = designated(&[(minutes / 60, 'H'), (minutes % 60, 'M')]);
    let rest = (micros % 60_000_000).unsigned_abs();
    if rest != 0 || (date.is_empty() && time.is_empty()) {
        let sign = if micros < 0 { "-" } else { "" };
        let fraction = format!(".{:06}", rest % 1_000_000);
        let fraction = fraction.trim_end_matches(['0', '.']);
        // Writing to a string cannot fail.
        let _ = write!(time, "{sign}{}{fraction}S", rest / 1_000_000);
    }
    if time.is_empty() { format!("P{date}") } else { format!("P{date}T{time}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(name: &str, value: &str, write: impl FnOnce(Style, &mut BytesMut)) -> BytesMut {
        let (mut values, mut out) = (SettingValues::default(), BytesMut::new());
        values.set(name, value).unwrap();
        write(Style::of(&values), &mut out);
        out
    }

    #[test]
    fn instants_are_written_in_the_zone() {
        let text = written("TimeZone", "Asia/Kolkata", |style, out| style.put_timestamptz(out, 0));
        assert_eq!(text, "1970-01-01 05:30:00+05:30");
    }

    #[test]
    fn floats_are_rounded_without_extra_digits() {
        let sum = |style: Style, out: &mut BytesMut| style.put_float(out, 0.1 + 0.2, f64::DIGITS);
        assert_eq!(written("extra_float_digits", "3", sum), "0.30000000000000004");
        assert_eq!(written("extra_float_digits", "0", sum), "0.3");
    }

    #[test]
    fn iso_intervals_have_a_sign_on_each_part() {
        assert_eq!(iso_interval(14, 3, 14_706_500_000), "P1Y2M3DT4H5M6.5S");
        assert_eq!(iso_interval(-1, 0, -60_000_001), "P-1MT-1M-0.000001S");
        assert_eq!([iso_interval(0, 1, 0), iso_interval(0, 0, 0)], ["P1D", "PT0S"]);
    }
}
