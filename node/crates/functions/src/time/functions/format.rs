//! `to_char`, `to_timestamp` and `to_date`.

use alluvium_formats::calendar::MICROS_PER_SECOND;
use alluvium_formats::zone::Zone;
use arrow::datatypes::{
    DataType, Date32Type, Float64Type, Int64Type, IntervalMonthDayNanoType, Time64MicrosecondType,
};
use datafusion::logical_expr::Expr;

use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Computed, zone_of};
use crate::scalar::definition::{Definition, Revision};
use crate::scalar::overload::Overload;
use crate::scalar::types::Type::{Date, Double, Exact, Instant, Interval, Local, Text, Time};
use crate::time::civil;
use crate::time::pattern::{NumberPattern, Pattern, Value, strftime};

/// The functions of this module.
pub(super) const FUNCTIONS: &[&Definition] = &[&TO_CHAR, &TO_TIMESTAMP, &TO_DATE];

static TO_CHAR: Definition = Definition {
    aliases: &["date_format"],
    revision: Some(Revision { name: "to_char_by_pattern", applies: has_postgres_pattern }),
    ..Definition::overloaded(
        Declaration::public(
            Subject::TIME,
            "to_char",
            "(value, pattern) → text",
            "Writes a time, interval or number by a [pattern](EXPRESSIONS.md#formatting).",
        ),
        &[
            Overload::new(&[Instant, Text], Text, write_instants).in_session_zone(),
            Overload::new(&[Local, Text], Text, write_locals),
            Overload::new(&[Date, Text], Text, write_dates).in_session_zone(),
            Overload::new(&[Time, Text], Text, write_times),
            Overload::new(&[Interval, Text], Text, write_intervals),
            Overload::new(&[Exact, Text], Text, write_exact),
            Overload::new(&[Double, Text], Text, write_doubles),
        ],
    )
};

static TO_TIMESTAMP: Definition = Definition {
    revision: Some(Revision { name: "to_timestamptz", applies: |_, _| true }),
    ..Definition::overloaded(
        Declaration::public(
            Subject::TIME,
            "to_timestamp",
            "(value [, pattern]) → timestamptz",
            "Reads an instant from text, or from seconds since 1970.",
        ),
        &[
            Overload::new(&[Exact], Instant, from_exact),
            // Text without a pattern is cast.
            Overload::new(&[Instant], Instant, |call| call.map_times(|row| Ok(call.times(0)(row)))),
            Overload::new(&[Double], Instant, from_doubles),
            Overload::new(&[Text, Text], Instant, read_instants).in_session_zone(),
        ],
    )
};

static TO_DATE: Definition = Definition {
    revision: Some(Revision { name: "to_date_by_pattern", applies: has_postgres_pattern }),
    ..Definition::overloaded(
        Declaration::public(Subject::TIME, "to_date", "(text [, pattern]) → date", "Reads a date."),
        &[Overload::new(&[Text, Text], Date, read_dates)],
    )
};

fn has_postgres_pattern(args: &[Expr], _: &[DataType]) -> bool {
    let is_strftime = |arg: &Expr| Some(strftime::is_pattern(arg.as_literal()?.try_as_str()??));
    args.get(1).is_some_and(|pattern| is_strftime(pattern) != Some(true))
}

fn write(call: &Call, values: impl Fn(usize) -> Computed<Value>) -> Computed {
    let patterns = call.parsed(1, |text| Ok(Pattern::parse(text)))?;
    call.map_texts(|row, text| patterns.at(row).write(values(row)?, text))
}

fn write_instants(call: &Call) -> Computed {
    let (times, zones) = (call.times(0), call.zones(2)?);
    write(call, |row| Ok(Value::Instant(times(row), *zones.at(row))))
}

fn write_locals(call: &Call) -> Computed {
    let times = call.times(0);
    write(call, |row| Ok(Value::Local(times(row))))
}

fn write_dates(call: &Call) -> Computed {
    let (days, zones) = (call.values::<Date32Type>(0), call.zones(2)?);
    write(call, |row| {
        let zone = *zones.at(row);
        Ok(Value::Instant(zone.to_utc(civil::join(days(row).into(), 0)?), zone))
    })
}

fn write_times(call: &Call) -> Computed {
    let times = call.values::<Time64MicrosecondType>(0);
    write(call, |row| Ok(Value::Interval(civil::interval(0, 0, i128::from(times(row)) * 1_000)?)))
}

fn write_intervals(call: &Call) -> Computed {
    let intervals = call.values::<IntervalMonthDayNanoType>(0);
    write(call, |row| Ok(Value::Interval(intervals(row))))
}

fn write_exact(call: &Call) -> Computed {
    let (numbers, patterns) = (call.texts(0)?, call.parsed(1, NumberPattern::parse)?);
    call.map_texts(|row, text| {
        patterns.at(row).write_exact(numbers.at(row), text);
        Ok(())
    })
}

fn write_doubles(call: &Call) -> Computed {
    let (numbers, patterns) =
        (call.values::<Float64Type>(0), call.parsed(1, NumberPattern::parse)?);
    call.map_texts(|row, text| {
        patterns.at(row).write_double(numbers(row), text);
        Ok(())
    })
}

fn from_exact(call: &Call) -> Computed {
    let micros = |number: &str| {
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let fraction =
            civil::fraction_micros(fraction)? * if whole.starts_with('-') { -1 } else { 1 };
        whole.parse::<i64>().ok()?.checked_mul(MICROS_PER_SECOND)?.checked_add(fraction)
    };
    if *call.data_type(0) == DataType::Int64 {
        let seconds = call.values::<Int64Type>(0);
        return call
            .map_times(|row| civil::join(0, seconds(row).saturating_mul(MICROS_PER_SECOND)));
    }
    let numbers = call.texts(0)?;
    call.map_times(|row| civil::join(0, micros(numbers.at(row)).unwrap_or(i64::MAX)))
}

fn from_doubles(call: &Call) -> Computed {
    let numbers = call.values::<Float64Type>(0);
    call.map_times(|row| {
        let seconds = if numbers(row).is_finite() { numbers(row) } else { f64::MAX };
        let whole = (seconds as i64).saturating_mul(MICROS_PER_SECOND);
        civil::join(0, whole.saturating_add((seconds.fract() * 1e6).round_ties_even() as i64))
    })
}

/// Returns a reader of the first argument by the pattern in the second.
/// It gives a local time and the zone that the text names.
fn read(call: &Call) -> Computed<impl Fn(usize) -> Computed<(i64, Option<Zone>)>> {
    let (texts, patterns) = (call.texts(0)?, call.parsed(1, |text| Ok(Pattern::parse(text)))?);
    Ok(move |row| patterns.at(row).read(texts.at(row)))
}

fn read_instants(call: &Call) -> Computed {
    let read = read(call)?;

    // A third argument is either the zone or a pattern to try next.
    let third = (call.count() == 3).then(|| {
        call.parsed(2, |text| {
            if strftime::is_pattern(text) {
                Ok((Some(Pattern::parse(text)), Zone::UTC))
            } else {
                Ok((None, zone_of(text)?))
            }
        })
    });
    let (third, texts) = (third.transpose()?, call.texts(0)?);
    call.map_times(|row| {
        let (next, zone) = third.as_ref().map_or(&(None, Zone::UTC), |third| third.at(row));
        let (local, named) =
            read(row).or_else(|error| next.as_ref().ok_or(error)?.read(texts.at(row)))?;
        Ok(named.unwrap_or(*zone).to_utc(local))
    })
}

fn read_dates(call: &Call) -> Computed {
    let read = read(call)?;
    call.map::<Date32Type>(|row| {
        civil::split(read(row)?.0).0.try_into().map_err(|_| civil::out_of_range("date"))
    })
}
