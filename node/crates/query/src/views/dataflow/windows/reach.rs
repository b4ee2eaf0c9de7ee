//! Finds how far window functions read from a row.
//!
//! A function has a reach only if its value depends on nothing but the rows within it, bit for bit.
//! That excludes an accumulator that keeps a trace of the rows that have left its frame, and a
//! frame whose bounds do not ascend with the sort key, since DataFusion seeks each from the last.

use alluvium_views::dataflow::{Extent, Reach};
use arrow::datatypes::{DataType, IntervalMonthDayNano, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::{
    Expr, ExprSchemable, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition,
};

use super::function_of;

/// The beginnings of the names of the aggregates that are computed anew for each frame.
const RECOMPUTED: [&str; 7] = ["bit_and", "bit_or", "corr", "covar", "regr_", "stddev", "var"];

/// The names of the time zone in which all days have the same length.
const UTC: [&str; 2] = ["UTC", "+00:00"];

const DAY_NANOS: u128 = 86_400 * 1_000_000_000;
const MONTH_DAYS_MAX: u128 = 31;

/// Returns the widest reach of some functions, if all have one.
pub(crate) fn reach_of(exprs: &[Expr], columns: &DFSchema) -> Option<Reach> {
    exprs.iter().try_fold(Reach::default(), |reach, expr| {
        Some(reach.widest(of_call(function_of(expr)?, columns)?))
    })
}

/// Returns the number of digits before the point that an exact type can hold.
pub(super) fn whole_digits(data_type: &DataType) -> Option<i16> {
    match data_type {
        DataType::Int16 => Some(5),
        DataType::Int32 => Some(10),
        DataType::Int64 => Some(19),
        DataType::Decimal128(digits, places @ 0..) => Some(i16::from(*digits) - i16::from(*places)),
        _ => None,
    }
}

fn of_call(call: &WindowFunction, columns: &DFSchema) -> Option<Reach> {
    if let WindowFunctionDefinition::AggregateUDF(_) = call.fun {
        return slides_exactly(call, columns)?.then(|| of_frame(call, columns)).flatten();
    }
    let (_value, parameters) = call.params.args.split_first()?;
    if !parameters.iter().all(|parameter| parameter.as_literal().is_some()) {
        return None;
    }
    match call.fun.name() {
        "lag" | "lead" => of_shift(call),
        "first_value" | "last_value" | "nth_value" => of_frame(call, columns),
        _ => None,
    }
}

/// Returns true if an aggregate can be evaluated so that its value depends on its frame alone.
fn slides_exactly(call: &WindowFunction, columns: &DFSchema) -> Option<bool> {
    let input = call.params.args.first()?.get_type(columns).ok()?;
    let is_distinct = call.params.distinct;
    Some(match call.fun.name() {
        "count" | "min" | "max" => !input.is_nested(),
        "sum" | "avg" if input == DataType::Float64 => !is_distinct,
        "sum" => whole_digits(&input).is_some() && !is_distinct,
        // A mean cannot overflow if its type holds every value.
        "avg" => {
            let output = Expr::WindowFunction(Box::new(call.clone())).get_type(columns).ok()?;
            whole_digits(&input)? <= whole_digits(&output)? && !is_distinct
        }
        name => RECOMPUTED.iter().any(|family| name.starts_with(family)) && !is_distinct,
    })
}

/// Returns the reach of `lag` or `lead`, which ignore their frame.
fn of_shift(call: &WindowFunction) -> Option<Reach> {
    if call.params.null_treatment == Some(NullTreatment::IgnoreNulls) {
        return None;
    }
    let offset = match call.params.args.get(1) {
        Some(offset) => integer_of(offset.as_literal()?)?,
        None => 1,
    };

    // A negative offset reverses the direction.
    let extent = Extent { rows: offset.unsigned_abs(), ..Extent::default() };
    if (call.fun.name() == "lag") == (0 <= offset) {
        Some(Reach { before: extent, ..Reach::default() })
    } else {
        Some(Reach { after: extent, ..Reach::default() })
    }
}

/// Returns the reach that includes a row and its frame.
fn of_frame(call: &WindowFunction, columns: &DFSchema) -> Option<Reach> {
    let frame = &call.params.window_frame;
    let mut reach = Reach::default();
    for bound in [&frame.start_bound, &frame.end_bound] {
        let current = extent_of(call, None, columns)?;
        let mut bounded = Reach { before: current, after: current };
        match bound {
            WindowFrameBound::Preceding(offset) => {
                bounded.before = extent_of(call, Some(offset), columns)?;
            }
            WindowFrameBound::CurrentRow => {}
            WindowFrameBound::Following(offset) => {
                bounded.after = extent_of(call, Some(offset), columns)?;
                // Such a bound can stay where an earlier row has moved it; see `of_interval`.
                if matches!(offset, ScalarValue::IntervalMonthDayNano(Some(it)) if it.months != 0) {
                    bounded.before = bounded.after;
                }
            }
        }
        reach = reach.widest(bounded);
    }
    Some(reach)
}

/// Returns the extent up to a bound with this offset, or up to `CURRENT ROW`. The offset of
/// `UNBOUNDED` is null, and has none.
fn extent_of(
    call: &WindowFunction,
    offset: Option<&ScalarValue>,
    columns: &DFSchema,
) -> Option<Extent> {
    match call.params.window_frame.units {
        WindowFrameUnits::Rows => {
            let rows = offset.map_or(Some(0), integer_of)?;
            Some(Extent { rows: rows.try_into().ok()?, ..Extent::default() })
        }
        WindowFrameUnits::Range => {
            let keys = range_keys(call, columns)?;
            let distance = match (offset, keys.as_slice()) {
                (None, [_, ..]) => 0,
                (Some(offset), [key]) => distance_of(offset, key)?,
                _ => return None,
            };
            Some(Extent { distance: Some(distance), ..Extent::default() })
        }
        WindowFrameUnits::Groups => {
            range_keys(call, columns).filter(|keys| !keys.is_empty())?;
            let groups = offset.map_or(Some(0), integer_of)?.try_into().ok()?;
            Some(Extent { rows: 0, groups, distance: Some(0) })
        }
    }
}

/// Returns the types of the sort keys, if the rows that are peers in a frame are stored as peers.
pub(super) fn range_keys(call: &WindowFunction, columns: &DFSchema) -> Option<Vec<DataType>> {
    let keys = call.params.order_by.iter().map(|key| {
        let key_type = key.expr.get_type(columns).ok()?;
        let is_constant = key.expr.as_literal().is_some();
        (!is_constant && !key_type.is_floating() && !key_type.is_nested()).then_some(key_type)
    });
    keys.collect()
}

/// Returns the most by which an offset moves a key, in the unit of the key's integer.
fn distance_of(offset: &ScalarValue, key: &DataType) -> Option<u128> {
    match (offset, key) {
        (ScalarValue::IntervalMonthDayNano(Some(interval)), _) => of_interval(interval, key),
        (ScalarValue::Decimal128(Some(value), _, places), DataType::Decimal128(_, key_places))
            if places == key_places =>
        {
            u128::try_from(*value).ok()
        }
        _ if key.is_signed_integer() => u128::try_from(integer_of(offset)?).ok(),
        _ => None,
    }
}

/// Adding days where clocks change can reverse the order of two times, or fail. Adding months
/// reverses only times in the last days of one month, which are within each other's reach.
fn of_interval(interval: &IntervalMonthDayNano, key: &DataType) -> Option<u128> {
    let has_even_days =
        |zone: &str| (interval.months, interval.days) == (0, 0) || UTC.contains(&zone);
    let unit_nanos: u128 = match key {
        DataType::Date32 => DAY_NANOS,
        DataType::Timestamp(unit, zone) if zone.as_deref().is_none_or(has_even_days) => {
            match unit {
                TimeUnit::Second => 1_000_000_000,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond => 1_000,
                TimeUnit::Nanosecond => 1,
            }
        }
        _ => return None,
    };
    let months = u128::try_from(interval.months).ok()?;
    let days = MONTH_DAYS_MAX * months + u128::try_from(interval.days).ok()?;
    let nanos = u128::try_from(interval.nanoseconds).ok()?;
    Some((days * DAY_NANOS + nanos).div_ceil(unit_nanos))
}

pub(super) fn integer_of(value: &ScalarValue) -> Option<i64> {
    match value.cast_to(&DataType::Int64) {
        Ok(ScalarValue::Int64(integer)) if value.data_type().is_integer() => integer,
        _ => None,
    }
}
