//! `extract` and `date_part`.
//!
//! A field that is always whole is an integer. Seconds, milliseconds, the epoch and the Julian day
//! have fractions and are `DOUBLE PRECISION`.

use alluvium_formats::calendar::{Date, MICROS_PER_DAY, MICROS_PER_SECOND, SECONDS_PER_DAY};
use arrow::datatypes::{
    DataType, Date32Type, Float64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    Time64MicrosecondType,
};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Expr;

use super::unit::Unit;
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Computed};
use crate::scalar::definition::{Definition, Revision};
use crate::scalar::overload::{Overload, Returns};
use crate::scalar::types::Type::{self, Instant, Interval, Local, Text, Time};
use crate::time::civil::{self, DAYS_PER_MONTH, MICROS_PER_HOUR, MICROS_PER_MINUTE};

/// The functions of this module.
pub(super) const FUNCTIONS: &[&Definition] = &[&DATE_PART];

const FIELD: Returns = Returns::Chosen(field_type);

static DATE_PART: Definition = Definition {
    aliases: &["datepart"],
    revision: Some(Revision { name: "exact_date_part", applies: is_revised }),
    ..Definition::overloaded(
        Declaration::public(
            Subject::TIME,
            "date_part",
            "(field, time)",
            "A field such as `year` or `epoch`, like `extract(field FROM time)`.",
        ),
        &[
            Overload::returning(&[Text, Local], FIELD, of_locals),
            Overload::returning(&[Text, Instant], FIELD, of_instants).in_session_zone(),
            Overload::returning(&[Text, Type::Date], FIELD, of_dates),
            Overload::returning(&[Text, Time], FIELD, of_times),
            Overload::returning(&[Text, Interval], FIELD, of_intervals),
        ],
    )
};

fn field_type(name: Option<&ScalarValue>) -> Computed<DataType> {
    let Some(name) = name.and_then(|name| name.try_as_str().flatten()) else {
        return Ok(DataType::Float64);
    };
    Ok(match Unit::parse(name)? {
        Unit::Second | Unit::Millisecond | Unit::Epoch | Unit::Julian => DataType::Float64,
        Unit::Nanosecond => DataType::Int64,
        _ => DataType::Int32,
    })
}

fn is_revised(args: &[Expr], types: &[DataType]) -> bool {
    let name = args.first().and_then(|name| name.as_literal()?.try_as_str()?);
    matches!(name.map(Unit::parse), Some(Ok(Unit::Second | Unit::Millisecond)))
        || types.iter().filter_map(Type::of).any(Type::is_interval)
}

fn is_of_clock(unit: Unit) -> bool {
    unit.micros().is_some() || matches!(unit, Unit::Nanosecond | Unit::Epoch)
}

fn is_of_zone(unit: Unit) -> bool {
    matches!(unit, Unit::Offset | Unit::OffsetHour | Unit::OffsetMinute)
}

fn of_locals(call: &Call) -> Computed {
    let units = call.parsed(0, Unit::parser(Local, |unit| !is_of_zone(unit)))?;
    let times = call.times(1);
    call.map::<Float64Type>(|row| Ok(of_local(*units.at(row), times(row))))
}

fn of_instants(call: &Call) -> Computed {
    let (units, times, zones) = (call.parsed(0, Unit::parse)?, call.times(1), call.zones(2)?);
    call.map::<Float64Type>(|row| {
        let (time, zone) = (times(row), zones.at(row));
        Ok(match *units.at(row) {
            Unit::Epoch => of_local(Unit::Epoch, time),
            Unit::Offset => zone.offset_seconds(time).into(),
            Unit::OffsetHour => (zone.offset_seconds(time) / 3_600).into(),
            Unit::OffsetMinute => (zone.offset_seconds(time) / 60 % 60).into(),
            unit => of_local(unit, zone.to_local(time)),
        })
    })
}

fn of_dates(call: &Call) -> Computed {
    let units = call.parsed(0, Unit::parser(Type::Date, |unit| !is_of_zone(unit)))?;
    let days = call.values::<Date32Type>(1);
    call.map::<Float64Type>(|row| {
        Ok(match *units.at(row) {
            Unit::Epoch => (i64::from(days(row)) * SECONDS_PER_DAY) as f64,
            unit if is_of_clock(unit) => 0.0,
            unit => of_day(unit, days(row).into()) as f64,
        })
    })
}

fn of_times(call: &Call) -> Computed {
    let units = call.parsed(0, Unit::parser(Time, is_of_clock))?;
    let times = call.values::<Time64MicrosecondType>(1);
    call.map::<Float64Type>(|row| Ok(of_clock(*units.at(row), times(row))))
}

fn of_intervals(call: &Call) -> Computed {
    let applies = |unit: Unit| {
        is_of_clock(unit) || unit.months().is_some() || matches!(unit, Unit::Day | Unit::Week)
    };
    let units = call.parsed(0, Unit::parser(Interval, applies))?;
    let intervals = call.values::<IntervalMonthDayNanoType>(1);
    call.map::<Float64Type>(|row| Ok(of_interval(*units.at(row), intervals(row))))
}

fn of_local(unit: Unit, local: i64) -> f64 {
    let (day, time) = civil::split(local);
    match unit {
        Unit::Epoch => of_clock(unit, local),
        Unit::Julian => of_day(unit, day) as f64 + time as f64 / MICROS_PER_DAY as f64,
        _ if is_of_clock(unit) => of_clock(unit, time),
        _ => of_day(unit, day) as f64,
    }
}

fn of_clock(unit: Unit, micros: i64) -> f64 {
    let in_minute = (micros % MICROS_PER_MINUTE) as f64;
    match unit {
        Unit::Nanosecond => in_minute * 1e3,
        Unit::Microsecond => in_minute,
        Unit::Millisecond => in_minute / 1e3,
        Unit::Second => in_minute / 1e6,
        Unit::Minute => (micros / MICROS_PER_MINUTE % 60) as f64,
        Unit::Hour => (micros / MICROS_PER_HOUR) as f64,
        // Far from 1970, a float holds the seconds exactly but not the microseconds.
        _ if micros % MICROS_PER_SECOND == 0 => (micros / MICROS_PER_SECOND) as f64,
        _ => micros as f64 / 1e6,
    }
}

fn of_day(unit: Unit, day: i64) -> i64 {
    let date = || Date::from_days(day);
    match unit {
        Unit::Day => date().day,
        Unit::Week => civil::iso_week(day).1,
        Unit::Month => date().month,
        Unit::Quarter => (date().month + 2) / 3,
        Unit::Year => civil::period(date().year, 1),
        Unit::Decade => date().year.div_euclid(10),
        Unit::Century => civil::period(date().year, 100),
        Unit::Millennium => civil::period(date().year, 1_000),
        Unit::DayOfWeek => civil::iso_weekday(day) % 7,
        Unit::IsoDayOfWeek => civil::iso_weekday(day),
        Unit::DayOfYear => civil::day_of_year(day),
        Unit::IsoYear => civil::period(civil::iso_week(day).0, 1),
        _ => day + civil::JULIAN_EPOCH,
    }
}

fn of_interval(unit: Unit, interval: IntervalMonthDayNano) -> f64 {
    let (months, days) = (i64::from(interval.months), i64::from(interval.days));
    match (unit, unit.months()) {
        (Unit::Epoch, _) => {
            // A year has 365.25 days here.
            let quarter_days = months / 12 * 1_461 + (months % 12 * DAYS_PER_MONTH + days) * 4;
            let micros = i128::from(quarter_days) * i128::from(MICROS_PER_DAY / 4);
            (micros + i128::from(interval.nanoseconds / 1_000)) as f64 / 1e6
        }
        (Unit::Day, _) => days as f64,
        (Unit::Week, _) => (days / 7) as f64,
        (Unit::Month, _) => (months % 12) as f64,
        (Unit::Quarter, _) => (months % 12 / 3 + 1) as f64,
        (_, Some(length)) => (months / length) as f64,
        (_, None) => of_clock(unit, interval.nanoseconds / 1_000),
    }
}
