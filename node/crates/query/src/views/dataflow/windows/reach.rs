//! Finds how far window functions read from a row.
//!
//! A function has a reach only if its value depends on nothing but the rows within it, bit for bit.
//! `frames` sees to that for aggregates. It excludes a frame whose bounds do not ascend with the
//! sort key, since DataFusion seeks each from the last.

use alluvium_views::dataflow::{Extent, Reach};
use arrow::datatypes::{DataType, IntervalMonthDayNano, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::{
    Expr, ExprSchemable, WindowFrameBound, WindowFrameUnits, WindowFunctionDefinition,
};

use super::function_of;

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

pub(super) fn of_call(call: &WindowFunction, columns: &DFSchema) -> Option<Reach> {
    if let WindowFunctionDefinition::AggregateUDF(_) = call.fun {
        return of_frame(call, columns);
    }
    let (_value, parameters) = call.params.args.split_first()?;
    if !parameters.iter().all(|parameter| parameter.as_literal().is_some()) {
        return None;
    }
    match call.fun.name() {
        "lag" | "lead" => of_shift(call),
        "first_value" | "last_value" if passes_nulls(call) => of_fill(call, columns),
        "first_value" | "last_value" | "nth_value" => of_frame(call, columns),
        _ => None,
    }
}

/// Returns true if a call passes over any number of nulls to the nearest values. The rows of its
/// reach are those that have a value.
pub(super) fn passes_nulls(call: &WindowFunction) -> bool {
    let frame = &call.params.window_frame;
    call.params.null_treatment == Some(NullTreatment::IgnoreNulls)
        && match call.fun.name() {
            "lag" | "lead" => true,
            "first_value" => frame.end_bound.is_unbounded(),
            "last_value" => frame.start_bound.is_unbounded(),
            _ => false,
        }
}

/// Returns the reach of a call that fills gaps: up to the finite end of its frame, and one more.
fn of_fill(call: &WindowFunction, columns: &DFSchema) -> Option<Reach> {
    let frame = &call.params.window_frame;
    let looks_back = call.fun.name() == "last_value";
    let bound = if looks_back { &frame.end_bound } else { &frame.start_bound };

    // An extent cannot say "one row beyond a distance".
    if frame.units != WindowFrameUnits::Rows && *bound != WindowFrameBound::CurrentRow {
        return None;
    }
    let mut reach = of_bound(call, bound, columns)?;
    let open = if looks_back { &mut reach.before } else { &mut reach.after };
    open.rows += 1;
    Some(reach)
}

/// Returns the reach of `lag` or `lead`, which ignore their frame.
fn of_shift(call: &WindowFunction) -> Option<Reach> {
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
    let start = of_bound(call, &frame.start_bound, columns)?;
    Some(start.widest(of_bound(call, &frame.end_bound, columns)?))
}

/// Returns the reach that includes a row and one end of its frame.
fn of_bound(call: &WindowFunction, bound: &WindowFrameBound, columns: &DFSchema) -> Option<Reach> {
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
    Some(bounded)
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
            let is_float = keys[0].is_floating();
            Some(Extent { distance: Some(distance), is_float, ..Extent::default() })
        }
        WindowFrameUnits::Groups => {
            range_keys(call, columns).filter(|keys| !keys.is_empty())?;
            let groups = offset.map_or(Some(0), integer_of)?.try_into().ok()?;
            Some(Extent { groups, distance: Some(0), ..Extent::default() })
        }
    }
}

/// Returns the types of the sort keys, if the rows that are peers in a frame are stored as peers.
/// For floats, that holds once they are canonical.
pub(super) fn range_keys(call: &WindowFunction, columns: &DFSchema) -> Option<Vec<DataType>> {
    let keys = call.params.order_by.iter().map(|key| {
        let key_type = key.expr.get_type(columns).ok()?;
        let is_constant = key.expr.as_literal().is_some();
        (!is_constant && !key_type.is_nested()).then_some(key_type)
    });
    keys.collect()
}

/// Returns the most by which an offset moves a key, as an [`Extent::distance`].
fn distance_of(offset: &ScalarValue, key: &DataType) -> Option<u128> {
    let bits =
        |float: f64| (0.0..f64::INFINITY).contains(&float).then(|| float.abs().to_bits().into());
    match (offset, key) {
        (ScalarValue::Float32(Some(float)), DataType::Float32) => bits(f64::from(*float)),
        (ScalarValue::Float64(Some(float)), DataType::Float64) => bits(*float),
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
