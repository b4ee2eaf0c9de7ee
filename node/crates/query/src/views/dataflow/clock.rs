//! `now()` and its relatives inside a dataflow.
//!
//! A query replaces them by the time of its statement while it is optimized. A dataflow's plan
//! outlives that, so it has calls that the optimizer leaves alone. [`super::timers`] evaluates
//! them.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use alluvium_core::time::Time;
use alluvium_functions::time::clock::Clock;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, Volatility,
};
use parking_lot::Mutex;

/// The time of a copy, once a statement has locked that.
pub(crate) type SharedTime = Arc<Mutex<Option<Time>>>;

/// A function like [`Clock`] that returns the time of a view.
#[derive(Debug)]
pub(super) struct ViewClock {
    name: String,
    /// The type of the result.
    pub result: DataType,
    /// An audit or `AS OF` sets it, to run the query at a chosen time.
    time: SharedTime,
    signature: Signature,
}

/// Returns true if an expression is a call of `now()` or a relative, as a query has it.
pub(crate) fn is_query_clock(expr: &Expr) -> bool {
    let Expr::ScalarFunction(call) = expr else { return false };
    call.func.inner().downcast_ref::<Clock>().is_some()
}

/// Returns true if a query reads the time anywhere.
pub(crate) fn is_read_by(query: &LogicalPlan) -> Result<bool> {
    let mut is_read = false;
    query.visit_all(|node| {
        node.visit_expressions(|expr| {
            is_read |= expr.exists(|part| Ok(is_query_clock(part)))?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(is_read)
}

/// Makes a query read `time` instead of that of a statement. The names of its columns stay.
pub(super) fn bind(query: LogicalPlan, time: &SharedTime) -> Result<LogicalPlan> {
    let replace = |expr: Expr| {
        let Expr::ScalarFunction(call) = &expr else { return Ok(Transformed::no(expr)) };
        let Some(clock) = call.func.inner().downcast_ref::<Clock>() else {
            return Ok(Transformed::no(expr));
        };
        let function = ViewClock::function(call.name(), clock.result.clone(), time);
        Ok(Transformed::yes(function.call(Vec::new())))
    };
    let bound =
        query.rewrite_all_up(|node| node.rewrite_expressions(|expr| expr.transform_up(replace)));
    Ok(bound?.data)
}

impl ViewClock {
    /// Returns the clock with this name, which reads `time`.
    pub fn function(name: &str, result: DataType, time: &SharedTime) -> ScalarUDF {
        let signature = Signature::nullary(Volatility::Volatile);
        let time = Arc::clone(time);
        ScalarUDF::from(ViewClock { name: name.to_owned(), result, time, signature })
    }

    /// Returns the clock that an expression calls, if it is such a call.
    pub fn of(expr: &Expr) -> Option<&ViewClock> {
        let Expr::ScalarFunction(call) = expr else { return None };
        call.func.inner().downcast_ref()
    }

    /// Returns true if any part of an expression calls a clock.
    pub fn is_in(expr: &Expr) -> bool {
        expr.exists(|part| Ok(ViewClock::of(part).is_some())).unwrap_or(true)
    }
}

impl PartialEq for ViewClock {
    fn eq(&self, other: &ViewClock) -> bool {
        self.name == other.name && Arc::ptr_eq(&self.time, &other.time)
    }
}

impl Eq for ViewClock {}

impl Hash for ViewClock {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ScalarUDFImpl for ViewClock {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(&self.name, self.result.clone(), false)))
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // A copy has no time if the optimizer has found that its result does not depend on that.
        let time = self.time.lock().unwrap_or_default();
        let time = ScalarValue::TimestampMicrosecond(Some(time.0), None);
        Ok(ColumnarValue::Scalar(time.cast_to(&self.result)?))
    }
}

/// Returns the error for a use of the time that no operator maintains.
pub(super) fn refusal() -> SqlError {
    SqlError::unsupported(
        "now() is maintained only in a comparison that has the time on one side and columns on the \
         other, such as at > now() - INTERVAL '1 hour' or at + timeout < now(), and in an outer \
         join those of one table: compute other values from the time when you read the view",
    )
}
