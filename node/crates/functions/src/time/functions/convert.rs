//! `AT TIME ZONE`, and the functions that take the place of casts.

use std::sync::Arc;

use alluvium_formats::calendar::MICROS_PER_DAY;
use alluvium_formats::zone::Zone;
use arrow::array::PrimitiveArray;
use arrow::datatypes::{
    ArrowPrimitiveType, Date32Type, DurationMicrosecondType, Int64Type, IntervalMonthDayNanoType,
    Time64MicrosecondType, TimestampMicrosecondType,
};
use chrono::SecondsFormat;

use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Computed};
use crate::scalar::definition::{Definition, Shown};
use crate::scalar::overload::{Overload, Returns};
use crate::scalar::types::Type::{
    self, Date, Difference, Instant, Integer, Interval, Local, Text, Time,
};
use crate::time::pattern::strftime;
use crate::time::{civil, input};

/// 2000-01-01, away from which PostgreSQL rounds half a unit.
const ROUNDING_ORIGIN: i64 = 10_957 * MICROS_PER_DAY;

/// Describes the cast from text to a type, and its variant for `TRY_CAST`.
macro_rules! parsers {
    ($name:literal, $to:expr, $arrow:ty, $parse:expr $(, $zone:ident)?) => {
        [
            Definition::overloaded(Declaration::internal($name), &[
                Overload::new(&[Text], $to, |call| parse::<$arrow>(call, $parse))$(.$zone())?
            ]),
            Definition::overloaded(Declaration::internal(concat!("try_", $name)), &[
                Overload::returning(&[Text], Returns::Maybe($to), |call| {
                    try_parse::<$arrow>(call, $parse)
                })$(.$zone())?
            ]),
        ]
    };
}

static DATES: [Definition; 2] = parsers!("date_in", Date, Date32Type, |text, _| input::date(text));
static TIMES: [Definition; 2] =
    parsers!("time_in", Time, Time64MicrosecondType, |text, _| input::time(text));
static LOCALS: [Definition; 2] =
    parsers!("timestamp_in", Local, TimestampMicrosecondType, |text, _| input::local(text));
static INSTANTS: [Definition; 2] =
    parsers!("timestamptz_in", Instant, TimestampMicrosecondType, input::instant, in_session_zone);
static INTERVALS: [Definition; 2] =
    parsers!("interval_in", Interval, IntervalMonthDayNanoType, |text, _| input::interval(text));

/// The functions of this module.
pub(super) const FUNCTIONS: &[&Definition] = &[
    &TIMEZONE,
    &INSTANT_TEXT,
    &DIFFERENCE_INTERVAL,
    &INTERVAL_LENGTH,
    &ROUND_SECONDS,
    &DATES[0],
    &DATES[1],
    &TIMES[0],
    &TIMES[1],
    &LOCALS[0],
    &LOCALS[1],
    &INSTANTS[0],
    &INSTANTS[1],
    &INTERVALS[0],
    &INTERVALS[1],
];

/// `timezone(zone, time)`, which is `time AT TIME ZONE zone`.
pub static TIMEZONE: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "timezone",
        "(zone, time)",
        "The local time of an instant, or the reverse, like `AT TIME ZONE`.",
    ),
    &[
        Overload::new(&[Text, Instant], Local, |call| in_named_zone(call, Zone::to_local)),
        Overload::new(&[Text, Local], Instant, |call| in_named_zone(call, Zone::to_utc)),
        Overload::new(&[Interval, Instant], Local, |call| at_offset(call, Zone::to_local)),
        Overload::new(&[Interval, Local], Instant, |call| at_offset(call, Zone::to_utc)),
    ],
);

/// The cast of a `TIMESTAMPTZ` to text in a zone.
pub static INSTANT_TEXT: Definition = Definition::overloaded(
    Declaration::internal("timestamptz_out"),
    &[Overload::new(&[Instant], Text, instant_texts).in_session_zone()],
);

/// The cast of a difference of timestamps to an interval of days and a time.
pub static DIFFERENCE_INTERVAL: Definition = Definition::overloaded(
    Declaration::internal("interval_of_difference"),
    &[Overload::new(&[Difference], Interval, intervals)],
);

/// The cast of an interval to a difference of the same length.
pub static INTERVAL_LENGTH: Definition = Definition::overloaded(
    Declaration::internal("interval_length"),
    &[Overload::new(&[Interval], Difference, lengths)],
);

/// Rounds a timestamp to a number of digits after the point, as `TIMESTAMP(p)` does.
pub static ROUND_SECONDS: Definition = Definition {
    shown: Shown::FirstArgument,
    ..Definition::overloaded(
        Declaration::internal("round_seconds"),
        &[
            Overload::new(&[Local, Integer], Local, round_seconds),
            Overload::new(&[Instant, Integer], Instant, round_seconds),
        ],
    )
};

/// Returns the function that casts text to a type. With `or_null`, it stands for `TRY_CAST`.
pub fn parser_of(to: Type, or_null: bool) -> Option<&'static Definition> {
    let both = match to {
        Date => &DATES,
        Time => &TIMES,
        Local => &LOCALS,
        Instant => &INSTANTS,
        Interval => &INTERVALS,
        _ => return None,
    };
    Some(&both[usize::from(or_null)])
}

type Parser<T> = fn(&str, Zone) -> Computed<<T as ArrowPrimitiveType>::Native>;

fn parse<T: ArrowPrimitiveType>(call: &Call, parser: Parser<T>) -> Computed {
    let (texts, zones) = (call.texts(0)?, call.zones(1)?);
    call.map::<T>(|row| parser(texts.at(row), *zones.at(row)))
}

fn try_parse<T: ArrowPrimitiveType>(call: &Call, parser: Parser<T>) -> Computed {
    let (texts, zones) = (call.texts(0)?, call.zones(1)?);
    let values = call.valid_rows().map(|row| parser(texts.at(row?), *zones.at(row?)).ok());
    Ok(Arc::new(values.collect::<PrimitiveArray<T>>()))
}

fn in_named_zone(call: &Call, convert: fn(&Zone, i64) -> i64) -> Computed {
    let (zones, times) = (call.zones(0)?, call.times(1));
    call.map_times(|row| Ok(convert(zones.at(row), times(row))))
}

fn at_offset(call: &Call, convert: fn(&Zone, i64) -> i64) -> Computed {
    let (offsets, times) = (call.values::<IntervalMonthDayNanoType>(0), call.times(1));
    call.map_times(|row| {
        let seconds = i64::try_from(civil::length(offsets(row)) / 1_000_000_000).ok();
        let zone =
            seconds.and_then(Zone::fixed).ok_or_else(|| civil::out_of_range("time zone offset"))?;
        Ok(convert(&zone, times(row)))
    })
}

fn instant_texts(call: &Call) -> Computed {
    let (times, zones) = (call.times(0), call.zones(1)?);
    call.map_texts(|row, text| {
        let time = strftime::in_zone(times(row), *zones.at(row))?;
        text.push_str(&time.to_rfc3339_opts(SecondsFormat::AutoSi, true));
        Ok(())
    })
}

fn intervals(call: &Call) -> Computed {
    let differences = call.values::<DurationMicrosecondType>(0);
    call.map::<IntervalMonthDayNanoType>(|row| {
        let (micros, day) = (i128::from(differences(row)), i128::from(MICROS_PER_DAY));
        civil::interval(0, micros / day, micros % day * 1_000)
    })
}

fn lengths(call: &Call) -> Computed {
    let intervals = call.values::<IntervalMonthDayNanoType>(0);
    call.map::<DurationMicrosecondType>(|row| {
        (civil::length(intervals(row)) / 1_000)
            .try_into()
            .map_err(|_| civil::out_of_range("interval"))
    })
}

fn round_seconds(call: &Call) -> Computed {
    let (times, digits) = (call.times(0), call.values::<Int64Type>(1));
    call.map_times(|row| {
        let unit = 10_i64.pow(6 - digits(row).clamp(0, 6) as u32);
        let half = if times(row) < ROUNDING_ORIGIN { (unit - 1) / 2 } else { unit / 2 };
        let time = civil::join(0, times(row))? + half;
        Ok(time - time.rem_euclid(unit))
    })
}
