//! Event-time windows: `tumble(ts, size)`, `hop(ts, slide, size)` and `session(ts, gap)`.
//!
//! Each function denotes the start of a window that contains the timestamp. Only `tumble` can
//! compute it from the timestamp alone, so it is allowed in any expression. The others are allowed
//! only in `GROUP BY`.

use std::sync::Arc;

use alluvium_formats::zone::Zone;
use alluvium_sql::error::SqlError;
use alluvium_views::fold::{WindowKind, pane_length};
use arrow::datatypes::{DataType, IntervalMonthDayNanoType, IntervalUnit, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::declaration::{Declaration, Subject};

/// The functions that this module adds. [`crate::time::functions`] declares `tumble`.
pub(crate) const DECLARATIONS: &[Declaration] = &[
    Declaration::public(
        Subject::TIME,
        "hop",
        "(time, slide, size)",
        "In `GROUP BY`, the start of each overlapping window that holds the time.",
    ),
    Declaration::public(
        Subject::TIME,
        "session",
        "(time, gap)",
        "In `GROUP BY`, the start of a run of events that are less than `gap` apart.",
    ),
];

/// Maximum number of panes in a hopping window. Each read has to merge them.
const PANES_MAX: i64 = 10_000;
const DAY_MICROS: i64 = 86_400_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Tumble,
    Hop,
    Session,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Tumble => "tumble",
            Kind::Hop => "hop",
            Kind::Session => "session",
        }
    }

    fn usage(self) -> &'static str {
        match self {
            Kind::Tumble => "tumble(time, INTERVAL '1 minute')",
            Kind::Hop => "hop(time, INTERVAL '1 minute', INTERVAL '5 minutes')",
            Kind::Session => "session(time, INTERVAL '30 seconds')",
        }
    }

    fn argument_count(self) -> usize {
        match self {
            Kind::Tumble | Kind::Session => 2,
            Kind::Hop => 3,
        }
    }
}

/// Registers the functions. `date_bin` must already be registered.
pub fn register(state: &mut SessionState) -> Result<()> {
    let date_bin = state.udf("date_bin")?;
    for kind in [Kind::Tumble, Kind::Hop, Kind::Session] {
        let signature = Signature::user_defined(Volatility::Immutable);
        let function = TimeWindow { kind, signature, date_bin: Arc::clone(&date_bin) };
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(function)))?;
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeWindow {
    kind: Kind,
    signature: Signature,
    date_bin: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for TimeWindow {
    fn name(&self) -> &str {
        self.kind.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let wrong = || {
            let reason =
                format!("{} takes a time and intervals: {}", self.kind.name(), self.kind.usage());
            DataFusionError::Plan(reason)
        };
        if types.len() != self.kind.argument_count() {
            return Err(wrong());
        }
        let mut coerced = Vec::new();
        for (index, data_type) in types.iter().enumerate() {
            coerced.push(match (index, data_type) {
                (0, DataType::Timestamp(_, zone)) => {
                    DataType::Timestamp(TimeUnit::Microsecond, zone.clone())
                }
                (0, DataType::Date32) => DataType::Timestamp(TimeUnit::Microsecond, None),
                (1.., DataType::Interval(_)) => DataType::Interval(IntervalUnit::MonthDayNano),
                _ => return Err(wrong()),
            });
        }
        Ok(coerced)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        types.first().cloned().ok_or_else(|| DataFusionError::Plan(self.kind.usage().into()))
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match self.kind {
            Kind::Tumble => {
                // `date_bin` takes the arguments in the opposite order.
                args.args.swap(0, 1);
                args.arg_fields.swap(0, 1);
                self.date_bin.invoke_with_args(args)
            }
            Kind::Hop | Kind::Session => Err(SqlError::unsupported(format!(
                "{} assigns events to windows, so it is allowed only as a GROUP BY expression: \
                 GROUP BY {}",
                self.kind.name(),
                self.kind.usage()
            ))
            .into()),
        }
    }
}

/// An event-time window in a `GROUP BY`, and the expression that the fold groups by.
pub struct WindowKey {
    /// The kind of window.
    pub kind: WindowKind,
    /// The expression that the fold groups by.
    pub expr: Expr,
}

/// Recognizes a group expression as an event-time window. `event_time` is the name of the stream's
/// event-time column.
pub fn find(
    expr: &Expr,
    event_time: Option<&str>,
    date_bin: &Arc<ScalarUDF>,
) -> Result<Option<WindowKey>, SqlError> {
    let Expr::ScalarFunction(ScalarFunction { func, args }) = expr else {
        return Ok(None);
    };
    let is_event_time = |time: &Expr| match (time, event_time) {
        (Expr::Column(column), Some(event_time)) => column.name == event_time,
        _ => false,
    };
    let tumbling = |time: &Expr, size: Option<i64>, zone: Option<&Expr>| {
        let size = size.filter(|_| is_event_time(time))?;
        let kind = match zone {
            Some(zone) => WindowKind::Zoned { size: longest(size, zone)? },
            None => WindowKind::Tumble { size },
        };
        Some(WindowKey { kind, expr: expr.clone() })
    };
    let kind = match (func.name(), args.as_slice()) {
        ("date_bin", [_, _, origin, ..]) if origin.any_column_refs() => return Ok(None),
        ("tumble", [time, size, zone @ ..]) | ("date_bin", [size, time, _, zone @ ..]) => {
            return Ok(tumbling(time, length(size), zone.first()));
        }
        ("date_bin", [size, time]) => return Ok(tumbling(time, length(size), None)),
        ("date_trunc", [unit, time, zone @ ..]) => {
            return Ok(tumbling(time, unit_length(unit), zone.first()));
        }
        ("hop", [time, slide, size]) => {
            if !is_event_time(time) {
                return Err(not_event_time("hop", event_time));
            }
            hop(slide, size)?
        }
        ("session", [time, _]) => {
            if !is_event_time(time) {
                return Err(not_event_time("session", event_time));
            }
            kind(&ScalarFunction { func: Arc::clone(func), args: args.clone() })?
        }
        _ => return Ok(None),
    };
    let expr = match kind {
        WindowKind::Tumble { .. } | WindowKind::Zoned { .. } => expr.clone(),
        WindowKind::Hop { slide, size } => {
            let pane = ScalarValue::IntervalMonthDayNano(Some(
                IntervalMonthDayNanoType::make_value(0, 0, pane_length(slide, size) * 1_000),
            ));
            date_bin.call(vec![Expr::Literal(pane, None), args[0].clone()])
        }
        WindowKind::Session { .. } => args[0].clone(),
    };
    Ok(Some(WindowKey { kind, expr }))
}

/// If a call gives the start of the consecutive window that holds a time, returns that time and
/// how long the window can last, in microseconds.
#[must_use]
pub fn tumble_of(call: &ScalarFunction) -> Option<(&Expr, i64)> {
    let (time, size, zone) = match (call.name(), call.args.as_slice()) {
        ("date_bin", [_, _, origin, ..]) if origin.any_column_refs() => return None,
        ("tumble", [time, size, zone @ ..]) | ("date_bin", [size, time, _, zone @ ..]) => {
            (time, length(size)?, zone.first())
        }
        ("date_bin", [size, time]) => (time, length(size)?, None),
        ("date_trunc", [unit, time, zone @ ..]) => (time, unit_length(unit)?, zone.first()),
        _ => return None,
    };
    Some((time, zone.map_or(Some(size), |zone| longest(size, zone))?))
}

/// Returns how long a window of `size` can last in a constant zone: it grows when the clocks are
/// set back within it.
fn longest(size: i64, zone: &Expr) -> Option<i64> {
    let zone = Zone::parse_argument(zone.as_literal()?.try_as_str()??).ok()?;
    let offsets = zone.weekly_offsets();
    let setbacks = offsets.windows(2).map(|pair| pair[0] - pair[1]);
    // Short windows that fill the repeated time exactly occur twice instead of growing.
    let growth = setbacks.filter(|setback| DAY_MICROS <= size || setback % size != 0).max();
    size.checked_add(growth.unwrap_or(0).max(0))
}

/// Returns the window that a call of `hop` or `session` specifies.
pub fn kind(function: &ScalarFunction) -> Result<WindowKind, SqlError> {
    match (function.func.name(), function.args.as_slice()) {
        ("hop", [_, slide, size]) => hop(slide, size),
        ("session", [_, gap]) => {
            Ok(WindowKind::Session { gap: length(gap).ok_or_else(|| no_length("session"))? })
        }
        (name, _) => Err(SqlError::internal(format!("{name} is not a window function"))),
    }
}

fn hop(slide: &Expr, size: &Expr) -> Result<WindowKind, SqlError> {
    let slide = length(slide).ok_or_else(|| no_length("hop"))?;
    let size = length(size).ok_or_else(|| no_length("hop"))?;
    if size < slide {
        return Err(SqlError::invalid(
            "hop(time, slide, size) has a slide longer than its size: events between two windows \
             would be in none",
        ));
    }
    if PANES_MAX < size / pane_length(slide, size) {
        return Err(SqlError::invalid(format!(
            "hop(time, slide, size) would split each window into more than {PANES_MAX} panes: \
             choose a longer slide, and a size that is a multiple of it"
        )));
    }
    Ok(WindowKind::Hop { slide, size })
}

fn not_event_time(function: &str, event_time: Option<&str>) -> SqlError {
    SqlError::invalid(match event_time {
        Some(column) => format!(
            "{function} needs the stream's event time column \"{column}\" as its first argument"
        ),
        None => format!(
            "{function} needs an event time, but this stream has none: CREATE STREAM … WITH \
             (event_time = 'column')"
        ),
    })
}

fn no_length(function: &str) -> SqlError {
    SqlError::invalid(format!(
        "{function} takes constant intervals of at least a microsecond, such as INTERVAL '5 \
         minutes'; months and years are not supported"
    ))
}

/// Returns the length of a fixed-length interval in microseconds.
fn length(expr: &Expr) -> Option<i64> {
    let micros = match expr {
        Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(interval)), _) => {
            let nanos = interval.nanoseconds;
            if interval.months != 0 || nanos % 1_000 != 0 {
                return None;
            }
            i64::from(interval.days).checked_mul(DAY_MICROS)?.checked_add(nanos / 1_000)?
        }
        Expr::Literal(ScalarValue::IntervalDayTime(Some(interval)), _) => {
            let days = i64::from(interval.days).checked_mul(DAY_MICROS)?;
            days.checked_add(i64::from(interval.milliseconds) * 1_000)?
        }
        _ => return None,
    };
    (0 < micros).then_some(micros)
}

/// Returns the length of a fixed-length `date_trunc` unit in microseconds.
fn unit_length(unit: &Expr) -> Option<i64> {
    let unit = match unit {
        Expr::Literal(
            ScalarValue::Utf8(Some(text))
            | ScalarValue::Utf8View(Some(text))
            | ScalarValue::LargeUtf8(Some(text)),
            _,
        ) => text.to_lowercase(),
        _ => return None,
    };
    Some(match unit.as_str() {
        "second" => 1_000_000,
        "minute" => 60_000_000,
        "hour" => 3_600_000_000,
        "day" => DAY_MICROS,
        "week" => 7 * DAY_MICROS,
        _ => return None,
    })
}
