//! Follows event times through expressions.
//!
//! A column has the *lag* `l` if no later change has a value before `horizon − l` in it. The
//! event time has the lag zero, and the start of its one-minute window just under a minute. The lag
//! of a list is that of its items. A null has no part in this.

use alluvium_formats::columns::UTC;
use alluvium_functions::hop_starts::hop_of;
use alluvium_functions::window::tumble_of;
use alluvium_views::dataflow::DAY_MICROS;
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator};

use super::calendar::{is_time_or_date, lengths_of, move_of, to_date};

/// The lag of each column of a node, in microseconds.
pub(super) type Lags = Vec<Option<i64>>;

/// An expression whose value lies from `column + least` to `column + most`.
#[derive(Clone, Copy)]
pub(super) struct Shift {
    pub column: usize,
    pub least: i64,
    pub most: i64,
}

/// Returns true for the type of event times.
pub(super) fn is_time(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(TimeUnit::Microsecond, _))
}

/// Returns the lag of an expression over columns with these lags.
pub(super) fn lag_of(expr: &Expr, columns: &DFSchema, lags: &[Option<i64>]) -> Option<i64> {
    let shift = shift_of(expr, columns)?;
    lags[shift.column]?.checked_sub(shift.least)
}

/// Returns how far an expression can be from a column, if it only moves or rounds one.
pub(super) fn shift_of(expr: &Expr, columns: &DFSchema) -> Option<Shift> {
    let (operand, least, most): (&Expr, i64, i64) = match expr {
        Expr::Column(column) => {
            let column = columns.maybe_index_of_column(column)?;
            return Some(Shift { column, least: 0, most: 0 });
        }
        Expr::Alias(alias) => (alias.expr.as_ref(), 0, 0),
        Expr::Cast(cast) if keeps_time(cast.field.data_type()) => (cast.expr.as_ref(), 0, 0),
        Expr::Cast(cast) if *cast.field.data_type() == DataType::Date32 => to_date(&cast.expr),
        // The sum of a date and an interval would be rounded.
        Expr::BinaryExpr(_) if expr.get_type(columns).ok()? == DataType::Date32 => return None,
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Plus, right }) => {
            let (time, length) =
                if left.as_literal().is_some() { (right, left) } else { (left, right) };
            let (least, most) = lengths_of(length)?;
            (time.as_ref(), least, most)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => {
            let (least, most) = lengths_of(right)?;
            (left.as_ref(), most.checked_neg()?, least.checked_neg()?)
        }
        // The table function `HOP` lists the starts of its windows in this way.
        Expr::ScalarFunction(call) if call.name() == "generate_series" => {
            let [first, last, step] = call.args.as_slice() else { return None };
            let first = shift_of(first, columns)?;
            let last = shift_of(last, columns)?;
            let ascends = first.column == last.column && 0 < micros_of(step)?;
            return ascends.then_some(Shift { most: last.most, ..first });
        }
        Expr::ScalarFunction(call) => match tumble_of(call).or_else(|| hop_of(call)) {
            Some((time, size)) => (time, 1 - size, 0),
            None => move_of(call, columns)?,
        },
        _ => return None,
    };
    let inner = shift_of(operand, columns)?;
    is_time_or_date(columns.field(inner.column).data_type()).then_some(Shift {
        column: inner.column,
        least: inner.least.checked_add(least)?,
        most: inner.most.checked_add(most)?,
    })
}

/// Returns true if a cast to this type leaves the microseconds of an event time as they are.
fn keeps_time(data_type: &DataType) -> bool {
    let DataType::Timestamp(TimeUnit::Microsecond, zone) = data_type else { return false };
    zone.as_deref().is_none_or(|zone| zone == UTC)
}

/// Returns the length of a constant interval without months. Days in a zone other than UTC are
/// added by a function, and so do not come here.
pub(super) fn micros_of(expr: &Expr) -> Option<i64> {
    match expr.as_literal()? {
        ScalarValue::IntervalMonthDayNano(Some(interval))
            if interval.months == 0 && interval.nanoseconds % 1_000 == 0 =>
        {
            let days = i64::from(interval.days).checked_mul(DAY_MICROS)?;
            days.checked_add(interval.nanoseconds / 1_000)
        }
        ScalarValue::DurationMicrosecond(micros) => *micros,
        _ => None,
    }
}
