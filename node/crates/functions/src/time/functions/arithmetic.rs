//! Arithmetic on intervals, and between them and timestamps.

use alluvium_formats::calendar::Date;
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Decimal256Type, Float64Type, Int64Type,
    IntervalMonthDayNano, IntervalMonthDayNanoType, Time64MicrosecondType, i256,
};
use arrow::error::ArrowError;
use datafusion::common::DataFusionError;

use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Computed};
use crate::scalar::definition::{Definition, Shown};
use crate::scalar::overload::{Overload, Returns};
use crate::scalar::types::Type::{self, Double, Instant, Integer, Interval, Local, Text, Time};
use crate::time::civil::{self, DAYS_PER_MONTH, NANOS_PER_DAY, NANOS_PER_MICRO};

/// The functions of this module.
pub(super) const FUNCTIONS: &[&Definition] = &[
    &ADD,
    &DATE_PLUS,
    &DATE_MINUS,
    &MULTIPLY,
    &DIVIDE,
    &AGE,
    &JUSTIFY_DAYS,
    &JUSTIFY_HOURS,
    &JUSTIFY_INTERVAL,
    &RANK,
    &FROM_RANK,
    &ADDEND,
    &FROM_TOTAL,
];

/// `timestamptz + interval` in a zone.
pub static ADD: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "date_add",
        "(time, interval [, zone]) → timestamptz",
        "Adds an interval, with the days and months of the zone.",
    ),
    &[Overload::new(&[Instant, Interval], Instant, add).in_session_zone()],
);

/// `date + time` and `date + integer`.
pub static DATE_PLUS: Definition = Definition {
    shown: Shown::Infix("+"),
    ..Definition::overloaded(
        Declaration::internal("date_plus"),
        &[
            Overload::new(&[Type::Date, Time], Local, |call| on_day(call, 0, 1)),
            Overload::new(&[Time, Type::Date], Local, |call| on_day(call, 1, 0)),
            Overload::new(&[Type::Date, Integer], Type::Date, |call| {
                move_days(call, 0, 1, i64::checked_add)
            }),
            Overload::new(&[Integer, Type::Date], Type::Date, |call| {
                move_days(call, 1, 0, i64::checked_add)
            }),
        ],
    )
};

/// `date - integer`, and `date - date` in conditions.
pub static DATE_MINUS: Definition = Definition {
    shown: Shown::Infix("-"),
    ..Definition::overloaded(
        Declaration::internal("date_minus"),
        &[
            Overload::new(&[Type::Date, Integer], Type::Date, |call| {
                move_days(call, 0, 1, i64::checked_sub)
            }),
            Overload::new(&[Type::Date, Type::Date], Integer, days_between),
        ],
    )
};

/// `interval * number`.
pub static MULTIPLY: Definition = Definition {
    shown: Shown::Infix("*"),
    ..Definition::overloaded(
        Declaration::internal("interval_mul"),
        &[Overload::new(&[Interval, Double], Interval, |call| scale(call, |part, by| part * by))],
    )
};

/// `interval / number`.
pub static DIVIDE: Definition = Definition {
    shown: Shown::Infix("/"),
    ..Definition::overloaded(
        Declaration::internal("interval_div"),
        &[Overload::new(&[Interval, Double], Interval, divide)],
    )
};

static AGE: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "age",
        "(later, earlier) → interval",
        "The difference in years, months, days and time.",
    ),
    &[
        Overload::new(&[Local, Local], Interval, ages),
        Overload::new(&[Instant, Instant], Interval, ages).in_session_zone(),
    ],
);

static JUSTIFY_DAYS: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "justify_days",
        "(interval) → interval",
        "Turns each 30 days into a month.",
    ),
    &[Overload::new(&[Interval], Interval, |call| each(call, justify_days))],
);

static JUSTIFY_HOURS: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "justify_hours",
        "(interval) → interval",
        "Turns each 24 hours into a day.",
    ),
    &[Overload::new(&[Interval], Interval, |call| each(call, justify_hours))],
);

/// Gives intervals of equal length the same fields, whose order is that of the lengths.
pub static JUSTIFY_INTERVAL: Definition = Definition::overloaded(
    Declaration::public(
        Subject::TIME,
        "justify_interval",
        "(interval) → interval",
        "Carries hours into days and days into months, and gives all one sign.",
    ),
    &[Overload::new(&[Interval], Interval, |call| each(call, justify))],
);

/// Encodes an interval as text that sorts by length first.
pub static RANK: Definition = Definition::overloaded(
    Declaration::internal("interval_rank"),
    &[Overload::new(&[Interval], Text, ranks)],
);

/// The inverse of [`RANK`].
pub static FROM_RANK: Definition = Definition::overloaded(
    Declaration::internal("interval_of_rank"),
    &[Overload::new(&[Text], Interval, from_ranks)],
);

/// Packs the fields of an interval into one number, with room for each field of a sum.
pub static ADDEND: Definition = Definition::overloaded(
    Declaration::internal("interval_addend"),
    &[Overload::returning(
        &[Interval],
        Returns::Chosen(|_| Ok(Decimal256Type::DATA_TYPE)),
        addends,
    )],
);

/// Unpacks a sum of [`ADDEND`]s.
pub static FROM_TOTAL: Definition = Definition::overloaded(
    Declaration::internal("interval_of_total"),
    &[Overload::new(&[Type::Exact], Interval, from_totals)],
);

/// The bits of the nanoseconds and of the days in an [`ADDEND`]: enough for 2^40 intervals.
const NANO_BITS: u8 = 104;
const DAY_BITS: u8 = 72;

fn add(call: &Call) -> Computed {
    let (times, steps) = (call.times(0), call.values::<IntervalMonthDayNanoType>(1));
    let zones = call.zones(2)?;
    call.map_times(|row| civil::add(times(row), steps(row), *zones.at(row)))
}

fn move_days(
    call: &Call,
    date: usize,
    count: usize,
    apply: fn(i64, i64) -> Option<i64>,
) -> Computed {
    let (days, counts) = (call.values::<Date32Type>(date), call.values::<Int64Type>(count));
    call.map::<Date32Type>(|row| {
        let day = apply(days(row).into(), counts(row)).and_then(civil::checked_day);
        day.and_then(|day| day.try_into().ok()).ok_or_else(|| civil::out_of_range("date"))
    })
}

fn days_between(call: &Call) -> Computed {
    let [ends, starts] = [0, 1].map(|index| call.values::<Date32Type>(index));
    call.map::<Int64Type>(|row| Ok(i64::from(ends(row)) - i64::from(starts(row))))
}

fn on_day(call: &Call, date: usize, time: usize) -> Computed {
    let (days, times) =
        (call.values::<Date32Type>(date), call.values::<Time64MicrosecondType>(time));
    call.map_times(|row| civil::join(days(row).into(), times(row)))
}

fn divide(call: &Call) -> Computed {
    let divisors = call.values::<Float64Type>(1);
    if call.valid_rows().flatten().any(|row| divisors(row) == 0.0) {
        return Err(DataFusionError::from(ArrowError::DivideByZero).into());
    }
    scale(call, |part, by| part / by)
}

/// Scales each field. Fractions of months pass on to the days, and those of days to the time.
fn scale(call: &Call, apply: fn(f64, f64) -> f64) -> Computed {
    let intervals = call.values::<IntervalMonthDayNanoType>(0);
    let numbers = call.values::<Float64Type>(1);
    let to_millionths = |value: f64| (value * 1e6).round_ties_even() / 1e6;
    call.map::<IntervalMonthDayNanoType>(|row| {
        let (interval, by) = (intervals(row), numbers(row));
        let (months, days) = (apply(interval.months.into(), by), apply(interval.days.into(), by));
        let more_days = to_millionths(months.fract() * DAYS_PER_MONTH as f64);
        let seconds = to_millionths((days.fract() + more_days.fract()) * 86_400.0);
        let days = days.trunc() + more_days.trunc() + (seconds / 86_400.0).trunc();
        let micros = apply((interval.nanoseconds / NANOS_PER_MICRO) as f64, by);
        let nanos = (micros + seconds % 86_400.0 * 1e6).round_ties_even();
        if !(months + days + nanos).is_finite() {
            return Err(civil::out_of_range("interval"));
        }
        civil::interval(months as i128, days as i128, (nanos as i128).saturating_mul(1_000))
    })
}

fn ages(call: &Call) -> Computed {
    let (ends, starts, zones) = (call.times(0), call.times(1), call.zones(2)?);
    call.map::<IntervalMonthDayNanoType>(|row| {
        let sign = if ends(row) < starts(row) { -1 } else { 1 };
        let in_order = [ends(row).min(starts(row)), ends(row).max(starts(row))];
        let [(from, from_time), (to, to_time)] = in_order.map(|time| {
            let (day, time) = civil::split(zones.at(row).to_local(time));
            (Date::from_days(day), time)
        });
        let (borrowed, micros) = civil::split(to_time - from_time);
        let mut months = (to.year - from.year) * 12 + to.month - from.month;
        let mut days = to.day - from.day + borrowed;
        while days < 0 {
            days += civil::month_length(from.year, from.month);
            months -= 1;
        }
        let [months, days, nanos] = [months, days, micros * NANOS_PER_MICRO].map(i128::from);
        civil::interval(sign * months, sign * days, sign * nanos)
    })
}

fn each(
    call: &Call,
    apply: fn(IntervalMonthDayNano) -> Computed<IntervalMonthDayNano>,
) -> Computed {
    let intervals = call.values::<IntervalMonthDayNanoType>(0);
    call.map::<IntervalMonthDayNanoType>(|row| apply(intervals(row)))
}

fn justify_days(interval: IntervalMonthDayNano) -> Computed<IntervalMonthDayNano> {
    let month = i128::from(DAYS_PER_MONTH);
    let days = i128::from(interval.months) * month + i128::from(interval.days);
    civil::interval(days / month, days % month, interval.nanoseconds.into())
}

fn justify_hours(interval: IntervalMonthDayNano) -> Computed<IntervalMonthDayNano> {
    let (day, nanos) =
        (i128::from(NANOS_PER_DAY), civil::length(IntervalMonthDayNano { months: 0, ..interval }));
    civil::interval(interval.months.into(), nanos / day, nanos % day)
}

fn justify(interval: IntervalMonthDayNano) -> Computed<IntervalMonthDayNano> {
    let (month, day) = (i128::from(DAYS_PER_MONTH), i128::from(NANOS_PER_DAY));
    let nanos = civil::length(interval);
    civil::interval(nanos / day / month, nanos / day % month, nanos % day)
}

/// Writes the length, months and days in hexadecimal, each with its sign bit flipped.
fn ranks(call: &Call) -> Computed {
    let intervals = call.values::<IntervalMonthDayNanoType>(0);
    call.map_texts(|row, text| {
        let interval = intervals(row);
        let length = civil::length(interval) ^ i128::MIN;
        let (months, days) = (interval.months ^ i32::MIN, interval.days ^ i32::MIN);
        text.push_str(&format!("{length:032x}{months:08x}{days:08x}"));
        Ok(())
    })
}

fn from_ranks(call: &Call) -> Computed {
    let decode = |rank: &str| {
        let length = u128::from_str_radix(rank.get(..32)?, 16).ok()?.cast_signed() ^ i128::MIN;
        let field = |at: usize| {
            Some(u32::from_str_radix(rank.get(at..at + 8)?, 16).ok()?.cast_signed() ^ i32::MIN)
        };
        let (months, days) = (field(32)?, field(40)?);
        let nanos =
            length.checked_sub(civil::length(IntervalMonthDayNano::new(months, days, 0)))?;
        Some(IntervalMonthDayNano::new(months, days, nanos.try_into().ok()?))
    };
    let ranks = call.texts(0)?;
    call.map::<IntervalMonthDayNanoType>(|row| {
        decode(ranks.at(row)).ok_or_else(|| civil::out_of_range("interval"))
    })
}

fn addends(call: &Call) -> Computed {
    let intervals = call.values::<IntervalMonthDayNanoType>(0);
    call.map::<Decimal256Type>(|row| {
        let IntervalMonthDayNano { months, days, nanoseconds } = intervals(row);
        let calendar = (i128::from(months) << DAY_BITS) + i128::from(days);
        Ok((i256::from_i128(calendar) << NANO_BITS)
            .wrapping_add(i256::from_i128(nanoseconds.into())))
    })
}

/// Hours beyond the 292 years that the time of an interval holds become days.
fn from_totals(call: &Call) -> Computed {
    if !matches!(call.data_type(0), DataType::Decimal256(..)) {
        return Err(civil::out_of_range("interval"));
    }
    let totals = call.values::<Decimal256Type>(0);
    let split = |packed: i256, bits: u8| {
        let low = packed.as_i128() << (128 - bits) >> (128 - bits);
        (packed.wrapping_sub(i256::from_i128(low)) >> bits, low)
    };
    call.map::<IntervalMonthDayNanoType>(|row| {
        let (calendar, nanos) = split(totals(row), NANO_BITS);
        let (months, days) = split(calendar, DAY_BITS);
        let (months, day) = (months.as_i128(), i128::from(NANOS_PER_DAY));
        civil::interval(months, days, nanos)
            .or_else(|_| civil::interval(months, days + nanos / day, nanos % day))
    })
}
