//! Functions that build times from numbers, and series of times.

use std::sync::Arc;

use alluvium_formats::calendar::MICROS_PER_DAY;
use alluvium_sql::error::{SqlError, SqlState};
use arrow::array::{ListBuilder, TimestampMicrosecondBuilder};
use arrow::datatypes::{
    DataType, Date32Type, Float64Type, Int64Type, IntervalMonthDayNanoType, Time64MicrosecondType,
};

use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Computed};
use crate::scalar::definition::Definition;
use crate::scalar::overload::{Overload, Returns};
use crate::scalar::types::Type::{self, Date, Double, Instant, Integer, Interval, Local, Time};
use crate::time::civil::{self, MICROS_PER_HOUR, MICROS_PER_MINUTE};

/// Maximum size of the series of one batch.
const SERIES_BYTES_MAX: usize = 64 << 20;

/// The functions of this module.
pub(super) const FUNCTIONS: &[&Definition] = &[
    &MAKE_DATE,
    &MAKE_TIME,
    &MAKE_TIMESTAMP,
    &MAKE_TIMESTAMPTZ,
    &MAKE_INTERVAL,
    &SERIES,
    &IS_FINITE,
];

const DATE_AND_TIME: &[Type] = &[Integer, Integer, Integer, Integer, Integer, Double];

static MAKE_DATE: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "make_date",
        "(year, month, day) → date",
        "The date with these fields.",
    ),
    &[Overload::new(&[Integer, Integer, Integer], Date, make_dates)],
);

static MAKE_TIME: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "make_time",
        "(hour, minute, second) → time",
        "The time of day with these fields.",
    ),
    &[Overload::new(&[Integer, Integer, Double], Time, make_times)],
);

static MAKE_TIMESTAMP: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "make_timestamp",
        "(year, month, day, hour, minute, second) → timestamp",
        "The local time with these fields.",
    ),
    &[Overload::new(DATE_AND_TIME, Local, make_timestamps)],
);

static MAKE_TIMESTAMPTZ: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "make_timestamptz",
        "(year, month, day, hour, minute, second [, zone]) → timestamptz",
        "The instant that has these fields in the zone.",
    ),
    &[Overload::new(DATE_AND_TIME, Instant, make_timestamps).in_session_zone()],
);

/// A rewrite in `alluvium-dialect` puts named and missing arguments in their places.
static MAKE_INTERVAL: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "make_interval",
        "(years, months, weeks, days, hours, mins, secs) → interval",
        "The sum of the parts, which may be named or left out.",
    ),
    &[Overload::new(
        &[Integer, Integer, Integer, Integer, Integer, Integer, Double],
        Interval,
        make_intervals,
    )],
);

/// Returns a list of times. Series of numbers remain with DataFusion's function.
pub static SERIES: Definition = Definition::overloaded(
    Declaration::public(
        Subject::ARRAYS,
        "generate_series",
        "(start, stop [, step]) → setof value",
        "One row for each integer or time from `start` up to and including `stop`.",
    ),
    &[
        Overload::returning(
            &[Local, Local, Interval],
            Returns::Chosen(|_| Ok(list_of(Local))),
            series,
        ),
        Overload::returning(
            &[Instant, Instant, Interval],
            Returns::Chosen(|_| Ok(list_of(Instant))),
            series,
        )
        .in_session_zone(),
    ],
);

/// No date, timestamp or interval here is infinite.
static IS_FINITE: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "isfinite",
        "(time) → boolean",
        "True, since no date, timestamp or interval is infinite.",
    ),
    &[
        Overload::returning(&[Instant], Returns::Chosen(|_| Ok(DataType::Boolean)), always),
        Overload::returning(&[Interval], Returns::Chosen(|_| Ok(DataType::Boolean)), always),
    ],
);

fn always(call: &Call) -> Computed {
    call.map::<Int64Type>(|_| Ok(1))
}

/// Returns a reader of the date in the first three arguments. Negative years are BC.
fn days(call: &Call) -> impl Fn(usize) -> Computed<i64> {
    let [years, months, days] = [0, 1, 2].map(|index| call.values::<Int64Type>(index));
    move |row| {
        let (year, month, day) = (years(row), months(row), days(row));
        let found = civil::day_of(year + i64::from(year < 0), month, day).filter(|_| year != 0);
        found.ok_or_else(|| {
            SqlError::invalid(format!("date field value out of range: {year}-{month:02}-{day:02}"))
                .with_state(SqlState::DatetimeOverflow)
        })
    }
}

/// Returns a reader of the time in the three arguments from `first` on.
fn times(call: &Call, first: usize) -> impl Fn(usize) -> Computed<i64> {
    let [hours, minutes] = [first, first + 1].map(|index| call.values::<Int64Type>(index));
    let seconds = call.values::<Float64Type>(first + 2);
    move |row| {
        let (hour, minute, second) = (hours(row), minutes(row), seconds(row));
        let time = civil::time_of(hour, minute, (second * 1e6).round_ties_even() as i64);
        time.filter(|_| second.is_finite()).ok_or_else(|| {
            SqlError::invalid(format!("time field value out of range: {hour}:{minute:02}:{second}"))
                .with_state(SqlState::DatetimeOverflow)
        })
    }
}

fn make_dates(call: &Call) -> Computed {
    let days = days(call);
    call.map::<Date32Type>(|row| days(row)?.try_into().map_err(|_| civil::out_of_range("date")))
}

fn make_times(call: &Call) -> Computed {
    let times = times(call, 0);
    call.map::<Time64MicrosecondType>(|row| match times(row)? {
        MICROS_PER_DAY => Err(civil::out_of_range("time")),
        time => Ok(time),
    })
}

fn make_timestamps(call: &Call) -> Computed {
    let (days, times, zones) = (days(call), times(call, 3), call.zones(6)?);
    call.map_times(|row| Ok(zones.at(row).to_utc(civil::join(days(row)?, times(row)?)?)))
}

fn make_intervals(call: &Call) -> Computed {
    let wholes = [0, 1, 2, 3, 4, 5].map(|index| call.values::<Int64Type>(index));
    let seconds = call.values::<Float64Type>(6);
    call.map::<IntervalMonthDayNanoType>(|row| {
        let [years, months, weeks, days, hours, minutes] =
            wholes.each_ref().map(|it| i128::from(it(row)));
        if !seconds(row).is_finite() {
            return Err(civil::out_of_range("interval"));
        }
        let micros = hours * i128::from(MICROS_PER_HOUR)
            + minutes * i128::from(MICROS_PER_MINUTE)
            + i128::from((seconds(row) * 1e6).round_ties_even() as i64);
        civil::interval(years * 12 + months, weeks * 7 + days, micros * 1_000)
    })
}

fn list_of(item: Type) -> DataType {
    DataType::new_list(item.arrow(), true)
}

fn series(call: &Call) -> Computed {
    let (starts, ends, zones) = (call.times(0), call.times(1), call.zones(3)?);
    let steps = call.values::<IntervalMonthDayNanoType>(2);
    let items = TimestampMicrosecondBuilder::new().with_data_type(call.data_type(0).clone());
    let mut lists = ListBuilder::new(items);
    for row in call.valid_rows() {
        if let Some(row) = row {
            let step = civil::length(steps(row)) / 1_000;
            let beyond = step.cmp(&0);
            if beyond.is_eq() {
                return Err(SqlError::invalid("the step of generate_series must not be zero"));
            }
            check_size((i128::from(ends(row)) - i128::from(starts(row))) / step)?;
            let mut time = starts(row);
            while time.cmp(&ends(row)) != beyond {
                // This also ends a series that never advances, such as one by `1 mon -29 days`.
                check_size(lists.values().values_slice().len() as i128)?;
                lists.values().append_value(time);
                time = civil::add(time, steps(row), *zones.at(row))?;
            }
        }
        lists.append(row.is_some());
    }
    Ok(Arc::new(lists.finish()))
}

fn check_size(times: i128) -> Computed<()> {
    let bytes = (times + 1) * size_of::<i64>() as i128;
    if bytes <= SERIES_BYTES_MAX as i128 {
        return Ok(());
    }
    Err(SqlError::invalid(format!(
        "generate_series would return {bytes} bytes for one batch of rows; the limit is \
             {SERIES_BYTES_MAX}: choose a longer step"
    )))
}
