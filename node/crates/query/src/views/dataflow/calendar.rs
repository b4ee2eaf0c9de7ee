//! Tells how far months, dates and time zones can move a time. All lengths are in microseconds.

use alluvium_formats::zone::Zone;
use alluvium_functions::time::functions::{ADD, DATE_MINUS, DATE_PLUS, TIMEZONE};
use alluvium_views::dataflow::{DAY_MICROS, Period};
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{Expr, ExprSchemable, lit};

use super::builder::column_of;
use super::lags::{is_time, micros_of};

/// An operand, and the least and the most that an operation adds to it.
pub(super) type Move<'a> = (&'a Expr, i64, i64);

/// Returns what a function of the calendar adds to its operand.
pub(super) fn move_of<'a>(call: &'a ScalarFunction, columns: &DFSchema) -> Option<Move<'a>> {
    let name = call.name();
    match call.args.as_slice() {
        [unit, time, zone @ ..] if name == "date_trunc" => {
            Some((time, 1 - period_named(unit)?.longest() - clock_change(zone)?, 0))
        }
        [time, size] if name == "tumble" => Some((time, 1 - period_lasting(size)?.longest(), 0)),
        [time, length, zone @ ..] if name == ADD.name() => {
            let (least, most) = lengths_of(length)?;
            let change = clock_change(zone)?;
            Some((time, least.checked_sub(change)?, most.checked_add(change)?))
        }
        [zone, time] if name == TIMEZONE.name() => {
            let (least, most) = offsets_of(zone)?;
            let DataType::Timestamp(_, zone) = time.get_type(columns).ok()? else { return None };
            Some(if zone.is_some() { (time, least, most) } else { (time, -most, -least) })
        }
        [date, Expr::Literal(days, _)] if [DATE_PLUS.name(), DATE_MINUS.name()].contains(&name) => {
            let days = days.data_type().is_integer().then(|| days.cast_to(&DataType::Int64))?;
            let day = if name == DATE_PLUS.name() { DAY_MICROS } else { -DAY_MICROS };
            let length = i64::try_from(days.ok()?).ok()?.checked_mul(day)?;
            Some((date, length, length))
        }
        _ => None,
    }
}

/// Returns what a cast to a date adds to a time. A date counts as its midnight in UTC.
pub(super) fn to_date(time: &Expr) -> Move<'_> {
    (time, if is_midnight(time, &[]) { 0 } else { 1 - DAY_MICROS }, 0)
}

/// Returns the least and the most that a constant interval adds to a time in UTC.
pub(super) fn lengths_of(length: &Expr) -> Option<(i64, i64)> {
    let Some(ScalarValue::IntervalMonthDayNano(Some(interval))) = length.as_literal() else {
        return micros_of(length).map(|micros| (micros, micros));
    };
    let fixed = IntervalMonthDayNano { months: 0, ..*interval };
    let fixed = micros_of(&lit(ScalarValue::IntervalMonthDayNano(Some(fixed))))?;
    let with_months =
        |days: i64| (days * DAY_MICROS).checked_mul(i64::from(interval.months))?.checked_add(fixed);
    let (one, other) = (with_months(28)?, with_months(31)?);
    Some((one.min(other), one.max(other)))
}

/// Returns the period whose start an expression is, given those of the columns.
pub(super) fn period_of(
    expr: &Expr,
    columns: &DFSchema,
    periods: &[Option<Period>],
) -> Option<Period> {
    match expr {
        Expr::Alias(alias) => period_of(&alias.expr, columns, periods),
        Expr::Cast(cast) => period_of(&cast.expr, columns, periods),
        Expr::ScalarFunction(call) if call.name() == TIMEZONE.name() => {
            period_of(call.args.last()?, columns, periods)
        }
        Expr::ScalarFunction(call) if call.name() == "date_trunc" => {
            period_named(call.args.first()?)
        }
        Expr::ScalarFunction(call) if call.name() == "tumble" => period_lasting(call.args.get(1)?),
        other => periods[column_of(other, columns)?],
    }
}

/// Returns true for the types that can be the window of a row.
pub(super) fn is_time_or_date(data_type: &DataType) -> bool {
    is_time(data_type) || *data_type == DataType::Date32
}

/// Returns true if a time is always the start of a day, in a zone or else in UTC.
fn is_midnight(time: &Expr, zone: &[Expr]) -> bool {
    let Expr::ScalarFunction(call) = time else { return false };
    match call.args.as_slice() {
        [unit, _, own @ ..] if call.name() == "date_trunc" => {
            let has_days = text_of(unit).is_some_and(|unit| matches!(unit, "day" | "week"));
            own.first().map(text_of) == zone.first().map(text_of)
                && (has_days || period_named(unit).is_some())
        }
        [own, time] if call.name() == TIMEZONE.name() && zone.is_empty() => {
            is_midnight(time, std::slice::from_ref(own))
        }
        _ => false,
    }
}

fn period_named(unit: &Expr) -> Option<Period> {
    match text_of(unit)?.to_lowercase().as_str() {
        "month" => Some(Period::Month),
        "quarter" => Some(Period::Quarter),
        "year" => Some(Period::Year),
        _ => None,
    }
}

fn period_lasting(size: &Expr) -> Option<Period> {
    let lasts = |period: &Period| {
        size.as_literal() == Some(&ScalarValue::new_interval_mdn(*period as i32, 0, 0))
    };
    [Period::Month, Period::Quarter, Period::Year].into_iter().find(lasts)
}

/// Returns the most by which the clocks change in the optional zone of a call.
fn clock_change(zone: &[Expr]) -> Option<i64> {
    let (least, most) = zone.first().map_or(Some((0, 0)), offsets_of)?;
    Some(most - least)
}

/// Returns the least and the greatest offset of a constant zone from UTC.
fn offsets_of(zone: &Expr) -> Option<(i64, i64)> {
    let zone = Zone::parse_argument(text_of(zone)?).ok()?;
    let offsets = zone.weekly_offsets();
    Some((*offsets.iter().min()?, *offsets.iter().max()?))
}

fn text_of(expr: &Expr) -> Option<&str> {
    expr.as_literal()?.try_as_str()?
}
