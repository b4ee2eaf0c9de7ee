//! `date_trunc`, `date_bin` and `tumble`: the start of the period that contains a time.
//!
//! In a zone, periods follow the local clock. A day then lasts 23 or 25 hours when the clocks
//! change, and an hour that occurs twice is two periods.

use alluvium_formats::calendar::{Date, MICROS_PER_DAY, MICROS_PER_SECOND};
use alluvium_formats::zone::Zone;
use alluvium_sql::error::SqlError;
use arrow::array::ArrayRef;
use arrow::datatypes::{
    IntervalMonthDayNano, IntervalMonthDayNanoType, Time64MicrosecondType, TimestampMicrosecondType,
};

use super::unit::Unit;
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Computed};
use crate::scalar::definition::Definition;
use crate::scalar::overload::Overload;
use crate::scalar::types::Type::{Instant, Interval, Local, Text, Time};
use crate::time::civil::{self, NANOS_PER_MICRO};

/// The functions of this module.
pub(super) const FUNCTIONS: &[&Definition] = &[&DATE_TRUNC, &DATE_BIN, &TUMBLE];

static DATE_TRUNC: Definition = Definition {
    aliases: &["datetrunc"],
    ordered_by: Some(1),
    ..Definition::overloaded(
        Declaration::public(
            Subject::TIME,
            "date_trunc",
            "(unit, time [, zone])",
            "The start of the hour, day or other unit that holds the time.",
        ),
        &[
            Overload::new(&[Text, Local], Local, truncate_timestamps),
            Overload::new(&[Text, Instant], Instant, truncate_timestamps).in_session_zone(),
            Overload::new(&[Text, Time], Time, truncate_times),
            Overload::new(&[Text, Interval], Interval, truncate_intervals),
        ],
    )
};

static DATE_BIN: Definition = Definition {
    ordered_by: Some(1),
    ..Definition::overloaded(
        Declaration::public(
            Subject::TIME,
            "date_bin",
            "(size, time [, origin] [, zone])",
            "The start of the period that holds the time, counted from the origin.",
        ),
        &[
            Overload::new(&[Interval, Local], Local, date_bin),
            Overload::new(&[Interval, Instant], Instant, date_bin),
            Overload::new(&[Interval, Local, Local], Local, date_bin),
            Overload::new(&[Interval, Instant, Instant], Instant, date_bin),
            // In a zone, the origin is a local time.
            Overload::new(&[Interval, Instant, Local, Text], Instant, date_bin),
        ],
    )
};

static TUMBLE: Definition = Definition {
    ordered_by: Some(0),
    ..Definition::overloaded(
        Declaration::public(
            Subject::TIME,
            "tumble",
            "(time, size [, zone])",
            "The start of the fixed window that holds the time.",
        ),
        &[
            Overload::new(&[Local, Interval], Local, tumble),
            Overload::new(&[Instant, Interval], Instant, tumble).in_named_zone(),
        ],
    )
};

fn truncate_timestamps(call: &Call) -> Computed {
    let applies = |unit: Unit| {
        unit.micros().or(unit.months()).is_some() || matches!(unit, Unit::Day | Unit::Week)
    };
    let units = call.parsed(0, Unit::parser(Local, applies))?;
    let size_of = |unit: Unit| if unit == Unit::Day { Some(MICROS_PER_DAY) } else { unit.micros() };
    if call.count() == 2
        && let Some(size) = units.constant().copied().and_then(size_of)
        && let Some(starts) = call.map_all_times(1, |times| bin_starts(times, size, 0))
    {
        return Ok(starts);
    }
    let (times, zones) = (call.times(1), call.zones(2)?);
    let mut last = LastBin::default();
    call.map_times(|row| {
        let (unit, time, zone) = (*units.at(row), times(row), zones.at(row));
        match size_of(unit) {
            Some(size) if call.count() == 2 => last.start(time, size, 0),
            Some(size) if size < MICROS_PER_DAY => {
                Ok(time.saturating_sub(zone.to_local(time).rem_euclid(size)))
            }
            _ => {
                Ok(zone
                    .to_utc(civil::join(first_day(unit, civil::split(zone.to_local(time)).0), 0)?))
            }
        }
    })
}

/// Returns the first day of the period that contains `day`.
fn first_day(unit: Unit, day: i64) -> i64 {
    let Some(length) = unit.months() else {
        return if unit == Unit::Week { day - civil::iso_weekday(day) + 1 } else { day };
    };
    let Date { year, month, .. } = Date::from_days(day);
    let first_year = i64::from(matches!(unit, Unit::Century | Unit::Millennium));
    let months = (year - first_year) * 12 + month - 1;
    civil::first_day(first_year, months - months.rem_euclid(length) + 1)
}

fn truncate_times(call: &Call) -> Computed {
    let units = call.parsed(0, Unit::parser(Time, |unit| unit.micros().is_some()))?;
    let times = call.values::<Time64MicrosecondType>(1);
    call.map::<Time64MicrosecondType>(|row| {
        Ok(times(row) - times(row) % units.at(row).micros().unwrap_or(1))
    })
}

fn truncate_intervals(call: &Call) -> Computed {
    let applies = |unit: Unit| unit.micros().or(unit.months()).is_some() || unit == Unit::Day;
    let units = call.parsed(0, Unit::parser(Interval, applies))?;
    let intervals = call.values::<IntervalMonthDayNanoType>(1);
    call.map::<IntervalMonthDayNanoType>(|row| {
        let IntervalMonthDayNano { months, days, nanoseconds } = intervals(row);
        let (months, unit) = (i64::from(months), units.at(row));
        if let Some(length) = unit.months() {
            return civil::interval((months - months % length).into(), 0, 0);
        }
        let rest = unit.micros().map_or(nanoseconds, |it| nanoseconds % (it * NANOS_PER_MICRO));
        civil::interval(months.into(), days.into(), (nanoseconds - rest).into())
    })
}

fn date_bin(call: &Call) -> Computed {
    let origin = match call.count() {
        2 => Some(0),
        3 => call.constant::<TimestampMicrosecondType>(2),
        _ => None,
    };
    if let Some(starts) = origin.and_then(|origin| fixed_bins(call, [1, 0], origin)) {
        return Ok(starts);
    }
    let origins = (2 < call.count()).then(|| call.times(2));
    bins(call, [1, 0, 3], |row| origins.as_ref().map_or(0, |origins| origins(row)))
}

fn tumble(call: &Call) -> Computed {
    if call.count() == 2
        && let Some(starts) = fixed_bins(call, [0, 1], 0)
    {
        return Ok(starts);
    }
    bins(call, [0, 1, 2], |_| 0)
}

/// Like [`bins`] without a zone, if the stride is a constant length and [`bin_starts`] applies.
fn fixed_bins(call: &Call, [time, stride]: [usize; 2], origin: i64) -> Option<ArrayRef> {
    let stride = Stride::of(call.constant::<IntervalMonthDayNanoType>(stride)?);
    let Ok(Stride::Micros(size)) = stride else { return None };
    call.map_all_times(time, |times| bin_starts(times, size, origin))
}

/// Returns the start of each time's bin, unless one is out of range or they span over 142 years.
///
/// The CPU divides floats several at a time, and integers only singly. The floor of a quotient of
/// floats is exact for whole numbers below 2^52.
fn bin_starts(times: &[i64], size: i64, origin: i64) -> Option<Vec<i64>> {
    /// The sum of this and a smaller whole number has that number in its low bits.
    const LIMIT: f64 = (1_u64 << 52) as f64;

    // Count from the start of the earliest bin.
    let (min, max) =
        (times.iter().copied().reduce(i64::min)?, times.iter().copied().reduce(i64::max)?);
    let first = min.checked_sub(min.checked_sub(origin)?.rem_euclid(size))?;
    if LIMIT as u64 <= max.abs_diff(first) || max.checked_sub(origin).is_none() {
        return None;
    }

    // AVX2 cannot convert between 64-bit integers and floats, so the conversions go by the bits.
    let size = size as f64;
    let start = |time: &i64| {
        let since = f64::from_bits(LIMIT.to_bits() | time.wrapping_sub(first).cast_unsigned());
        let whole_bins = ((since - LIMIT) / size).floor() * size;
        first.wrapping_add(((whole_bins + LIMIT).to_bits() ^ LIMIT.to_bits()).cast_signed())
    };
    Some(times.iter().map(start).collect())
}

/// Bins the argument `time` by the argument `stride`, in the zone of the argument `zone`, if any.
fn bins(call: &Call, [time, stride, zone]: [usize; 3], origins: impl Fn(usize) -> i64) -> Computed {
    let (times, strides) = (call.times(time), call.values::<IntervalMonthDayNanoType>(stride));
    let (zones, has_zone) = (call.zones(zone)?, zone < call.count());
    let mut known = None;
    let mut last = LastBin::default();
    call.map_times(|row| {
        let stride = match known {
            Some((interval, stride)) if interval == strides(row) => stride,
            _ => known.insert((strides(row), Stride::of(strides(row))?)).1,
        };
        let local = if has_zone { zones.at(row).to_local(times(row)) } else { times(row) };
        let start = match stride {
            Stride::Micros(size) => last.start(local, size, origins(row))?,
            Stride::Months(months) => month_bin(local, months, origins(row))?,
        };
        Ok(if has_zone { instant_of(start, stride, times(row), *zones.at(row)) } else { start })
    })
}

#[derive(Clone, Copy)]
enum Stride {
    Micros(i64),
    Months(i64),
}

impl Stride {
    fn of(interval: IntervalMonthDayNano) -> Computed<Stride> {
        let nanos = civil::length(interval);
        let micros = i64::try_from(nanos / 1_000).ok().filter(|it| 0 < *it && nanos % 1_000 == 0);
        match (interval.months, interval.days, interval.nanoseconds, micros) {
            (0, _, _, Some(micros)) => Ok(Stride::Micros(micros)),
            (months @ 1.., 0, 0, _) => Ok(Stride::Months(months.into())),
            _ => Err(SqlError::invalid(
                "the size of a bin must be a positive number of months or of microseconds, such \
                 as INTERVAL '5 minutes'",
            )),
        }
    }
}

/// The bin of the previous row. Events arrive almost in time order, so most fall into the same bin
/// as their predecessor and need no division.
#[derive(Default)]
struct LastBin {
    start: i64,
    size: i64,
    origin: i64,
}

impl LastBin {
    #[inline]
    fn start(&mut self, time: i64, size: i64, origin: i64) -> Computed<i64> {
        let is_within = self.start <= time && time.abs_diff(self.start) < size.unsigned_abs();
        if !is_within || (size, origin) != (self.size, self.origin) {
            let since = time.checked_sub(origin).map(|since| since.rem_euclid(size));
            let start = since.and_then(|since| time.checked_sub(since));
            *self = LastBin {
                start: start.ok_or_else(|| civil::out_of_range("timestamp"))?,
                size,
                origin,
            };
        }
        Ok(self.start)
    }
}

fn month_bin(time: i64, months: i64, origin: i64) -> Computed<i64> {
    let [to, from] = [time, origin].map(|time| Date::from_days(civil::split(time).0));
    let since = (to.year - from.year) * 12 + to.month - from.month;
    let since = since - since.rem_euclid(months);
    match civil::add_months(origin, since)? {
        start if start <= time => Ok(start),
        _ => civil::add_months(origin, since - months),
    }
}

/// Returns the instant at which the bin of `time` began, given the local time of its start.
fn instant_of(start: i64, stride: Stride, time: i64, zone: Zone) -> i64 {
    let offset = zone.offset_seconds(time);
    let under = |offset: i32| start.saturating_sub(i64::from(offset) * MICROS_PER_SECOND);
    let is_valid = |offset: &i32| zone.offset_seconds(under(*offset)) == *offset;
    // Where the start occurs twice, a short bin begins again and a day goes on.
    let preferred = match stride {
        Stride::Micros(..MICROS_PER_DAY) => offset,
        _ => zone.offset_seconds(start.saturating_sub(MICROS_PER_DAY)),
    };
    let instant = Some(preferred).filter(is_valid).map_or_else(|| zone.to_utc(start), under);
    if instant <= time { instant } else { under(offset) }
}
