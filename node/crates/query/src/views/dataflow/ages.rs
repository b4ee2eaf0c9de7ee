//! Recognizes comparisons of the difference of two times with a length. Timers and bands need each
//! time on its own side.

use alluvium_functions::time::functions::{
    ADD, DATE_MINUS, DIFFERENCE_INTERVAL, INTERVAL_LENGTH, JUSTIFY_INTERVAL, MULTIPLY,
};
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::common::ScalarValue;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, cast, lit};

/// The days of a month, where intervals are compared.
const MONTH_DAYS: i32 = 30;

/// The most seconds that a double tells to the microsecond.
const SECONDS_MAX: f64 = 4e9;

/// The operands of a comparison of `later − earlier` with `length`.
pub(super) struct ComparedAge<'a> {
    pub later: &'a Expr,
    pub earlier: &'a Expr,
    /// It has no months, so it can be added to either time.
    pub length: Expr,
}

impl<'a> ComparedAge<'a> {
    /// Recognizes the two sides of such a comparison, in days, intervals or seconds.
    pub fn of(
        difference: &'a Expr,
        length: &Expr,
        state: &SessionState,
    ) -> Option<ComparedAge<'a>> {
        if let Expr::ScalarFunction(call) = difference
            && let [later, earlier] = call.args.as_slice()
            && call.name() == DATE_MINUS.name()
        {
            let days = length.as_literal().filter(|days| days.data_type().is_integer())?;
            let days = i32::try_from(days.cast_to(&DataType::Int32).ok()?).ok()?;
            let length = lit(ScalarValue::new_interval_mdn(0, days, 0));
            return Some(ComparedAge { later, earlier, length });
        }
        let (difference, length) = match (epoch_of(difference), length) {
            (Some(interval), Expr::Literal(seconds, _)) => (interval, lit(whole_seconds(seconds)?)),
            (Some(interval), seconds) => {
                let second = lit(ScalarValue::new_interval_mdn(0, 0, 1_000_000_000));
                let factors = vec![second, cast(seconds.clone(), DataType::Float64)];
                (interval, state.udf(MULTIPLY.name()).ok()?.call(factors))
            }
            (None, Expr::Literal(length, _)) => (difference, lit(length_of(length)?)),
            (None, Expr::ScalarFunction(call)) if call.name() == JUSTIFY_INTERVAL.name() => {
                (difference, state.udf(INTERVAL_LENGTH.name()).ok()?.call(call.args.clone()))
            }
            (None, _) => return None,
        };
        let BinaryExpr { left, op: Operator::Minus, right } = age(difference)? else { return None };
        Some(ComparedAge { later: left, earlier: right, length })
    }
}

/// Returns the operation below the conversions with which a difference is compared as an interval.
pub(super) fn age(expr: &Expr) -> Option<&BinaryExpr> {
    let conversions = [JUSTIFY_INTERVAL.name(), DIFFERENCE_INTERVAL.name()];
    match expr {
        Expr::ScalarFunction(call) if conversions.contains(&call.name()) => {
            age(call.args.first()?)
        }
        Expr::Cast(cast) if matches!(cast.field.data_type(), DataType::Interval(_)) => {
            age(&cast.expr)
        }
        Expr::BinaryExpr(operation) => Some(operation),
        _ => None,
    }
}

/// Returns an interval or a difference of timestamps as a value that has no months.
pub(super) fn length_of(value: &ScalarValue) -> Option<ScalarValue> {
    match value {
        ScalarValue::IntervalMonthDayNano(Some(interval)) => {
            let days = interval.months.checked_mul(MONTH_DAYS)?.checked_add(interval.days)?;
            let length = IntervalMonthDayNano::new(0, days, interval.nanoseconds);
            Some(ScalarValue::IntervalMonthDayNano(Some(length)))
        }
        ScalarValue::DurationMicrosecond(Some(_)) => Some(value.clone()),
        _ => None,
    }
}

/// Takes apart the sum or difference of a time and a multiple of a fixed length. Returns both, and
/// true for a difference.
pub(super) fn fixed_sum(expr: &Expr) -> Option<(&Expr, &Expr, bool)> {
    let (sum, is_local): ((&Expr, &Expr, bool), bool) = match expr {
        Expr::BinaryExpr(BinaryExpr {
            left,
            op: op @ (Operator::Plus | Operator::Minus),
            right,
        }) => ((left, right, *op == Operator::Minus), false),
        Expr::ScalarFunction(call) if call.name() == ADD.name() => match call.args.get(1)? {
            Expr::Negative(length) => ((&call.args[0], length, true), true),
            length => ((&call.args[0], length, false), true),
        },
        _ => return None,
    };

    // Months have no fixed length, and neither have the days of a zone.
    let Expr::ScalarFunction(product) = sum.1 else { return None };
    let ScalarValue::IntervalMonthDayNano(Some(unit)) = product.args.first()?.as_literal()? else {
        return None;
    };
    let is_product = [MULTIPLY.name(), "interval_times"].contains(&product.name());
    (is_product && unit.months == 0 && (unit.days == 0 || !is_local)).then_some(sum)
}

/// Returns the operand of `extract(epoch FROM …)`.
fn epoch_of(expr: &Expr) -> Option<&Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let [unit, operand] = call.args.as_slice() else { return None };
    let is_epoch = unit.as_literal()?.try_as_str()??.eq_ignore_ascii_case("epoch");
    (is_epoch && matches!(call.name(), "date_part" | "exact_date_part")).then_some(operand)
}

fn whole_seconds(number: &ScalarValue) -> Option<ScalarValue> {
    let seconds = f64::try_from(number.cast_to(&DataType::Float64).ok()?).ok()?;
    let is_exact = seconds.fract() == 0.0 && seconds.abs() < SECONDS_MAX;
    is_exact.then(|| ScalarValue::new_interval_mdn(0, 0, seconds as i64 * 1_000_000_000))
}
