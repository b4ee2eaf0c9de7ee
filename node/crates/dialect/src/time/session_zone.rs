//! Makes the session's zone an argument of the calls and operators that depend on it.

use alluvium_formats::zone::Zone;
use alluvium_functions::scalar::function::Function;
use alluvium_functions::scalar::types::Type;
use alluvium_functions::time::clock::{self, Clock};
use alluvium_functions::time::functions::{ADD, DIFFERENCE_INTERVAL, TIMEZONE};
use alluvium_sql::error::SqlError;
use alluvium_sql::settings::SessionSettings;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Operator, cast, lit};

/// The session of the statement that is being resolved.
pub(super) struct Session<'a> {
    state: &'a SessionState,
    pub(super) zone: Zone,
}

impl Session<'_> {
    /// Returns the session of the statement that `state` plans.
    pub(super) fn of(state: &SessionState) -> Result<Session<'_>> {
        let zone = Zone::parse(&SessionSettings::of(state).time_zone);
        Ok(Session { state, zone: zone.map_err(|unknown| SqlError::invalid(unknown.to_string()))? })
    }

    /// Returns a call of a registered function.
    pub(super) fn call(&self, name: &str, args: Vec<Expr>) -> Result<Expr> {
        Ok(self.state.udf(name)?.call(args))
    }

    /// Returns the zone as an argument.
    pub(super) fn zone_argument(&self) -> Expr {
        lit(self.zone.argument())
    }

    /// Converts an instant to the local time of the session, or a local time to an instant.
    pub(super) fn at_zone(&self, time: Expr) -> Result<Expr> {
        self.call(TIMEZONE.name(), vec![self.zone_argument(), time])
    }

    /// Returns the statement's time as a local time.
    pub(super) fn local_now(&self) -> Result<Expr> {
        self.at_zone(self.call(clock::NOW, Vec::new())?)
    }

    /// Rewrites one expression, whose types have been coerced.
    pub(super) fn bind(&self, expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        match expr {
            Expr::ScalarFunction(call) => self.bind_call(call, schema),
            Expr::BinaryExpr(sum @ BinaryExpr { op: Operator::Plus | Operator::Minus, .. })
                if !self.zone.is_utc() =>
            {
                self.bind_sum(sum, schema)
            }
            other => Ok(Transformed::no(other)),
        }
    }

    fn bind_call(&self, mut call: ScalarFunction, schema: &DFSchema) -> Result<Transformed<Expr>> {
        if let Some(clock) = call.func.inner().downcast_ref::<Clock>()
            && call.name() != clock::NOW
            && !self.zone.is_utc()
        {
            return Ok(Transformed::yes(cast(self.local_now()?, clock.result.clone())));
        }
        let function = call.func.inner().downcast_ref::<Function>();
        let Some(function) = function.filter(|function| function.is_overloaded()) else {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        };
        let types: Vec<DataType> =
            call.args.iter().map(|arg| arg.get_type(schema)).collect::<Result<_>>()?;
        function.check_constants(&call.args, &types)?;
        let name = function.resolved_name(&call.args, &types);
        if function.lacks_zone(&types) && !self.zone.is_utc() {
            call.args.push(self.zone_argument());
        } else if name == call.name() {
            return Ok(Transformed::no(Expr::ScalarFunction(call)));
        }
        self.call(name, call.args).map(Transformed::yes)
    }

    /// Adds days and months to a `TIMESTAMPTZ` in local time.
    fn bind_sum(&self, sum: BinaryExpr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let type_of =
            |operand: &Expr| Ok::<_, DataFusionError>(Type::of(&operand.get_type(schema)?));
        let (time, step, step_type) = match type_of(&sum.right)? {
            Some(right) if right.is_interval() && type_of(&sum.left)? == Some(Type::Instant) => {
                (&sum.left, &sum.right, right)
            }
            Some(Type::Instant) => match type_of(&sum.left)? {
                Some(left) if left.is_interval() => (&sum.right, &sum.left, left),
                _ => return Ok(Transformed::no(Expr::BinaryExpr(sum))),
            },
            _ => return Ok(Transformed::no(Expr::BinaryExpr(sum))),
        };
        if let Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(step)), _) = **step
            && (step.months, step.days) == (0, 0)
        {
            return Ok(Transformed::no(Expr::BinaryExpr(sum)));
        }
        let mut step = Expr::clone(step);
        if step_type == Type::Difference {
            step = self.call(DIFFERENCE_INTERVAL.name(), vec![step])?;
        }
        let step = if sum.op == Operator::Minus { -step } else { step };
        let result = time.get_type(schema)?;
        let added = self.call(ADD.name(), vec![Expr::clone(time), step, self.zone_argument()])?;
        added.cast_to(&result, schema).map(Transformed::yes)
    }
}
