//! The functions that take and free advisory locks.
//!
//! DataFusion calls an asynchronous function for a whole batch before it evaluates the expression
//! around it. A call that a condition should skip would take its lock anyway, so it is refused.

use std::ops::ControlFlow;
use std::sync::{Arc, LazyLock};

use alluvium_core::meta::sessions::AdvisoryLock;
use alluvium_sql::error::SqlError;
use alluvium_sql::settings::SessionSettings;
use alluvium_sql::settings::resources::{LockScope, LockWait};
use alluvium_sql::walk::Walk;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, StringArray};
use arrow::datatypes::{DataType, Int64Type};
use async_trait::async_trait;
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::async_udf::{AsyncScalarUDF, AsyncScalarUDFImpl};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast::{Expr, Select, Statement, Visitor};

const FUNCTIONS: [(&str, Action); 10] = [
    ("pg_advisory_lock", Action::Lock(LockScope::Session)),
    ("pg_advisory_lock_shared", Action::Lock(LockScope::Session)),
    ("pg_advisory_xact_lock", Action::Lock(LockScope::Transaction)),
    ("pg_advisory_xact_lock_shared", Action::Lock(LockScope::Transaction)),
    ("pg_try_advisory_lock", Action::Try(LockScope::Session)),
    ("pg_try_advisory_lock_shared", Action::Try(LockScope::Session)),
    ("pg_try_advisory_xact_lock", Action::Try(LockScope::Transaction)),
    ("pg_try_advisory_xact_lock_shared", Action::Try(LockScope::Transaction)),
    ("pg_advisory_unlock", Action::Unlock),
    ("pg_advisory_unlock_shared", Action::Unlock),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Lock(LockScope),
    Try(LockScope),
    Unlock,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct LockFunction {
    name: &'static str,
    action: Action,
    settings: Arc<SessionSettings>,
}

/// Adds the functions to the state of one statement.
pub(super) fn register(state: &mut SessionState, settings: &Arc<SessionSettings>) -> Result<()> {
    for (name, action) in FUNCTIONS {
        let function = Arc::new(LockFunction { name, action, settings: Arc::clone(settings) });
        state.register_udf(Arc::new(AsyncScalarUDF::new(function).into_scalar_udf()))?;
    }
    Ok(())
}

/// Refuses the calls that would run for more rows than in PostgreSQL.
pub(super) fn check(statement: &Statement) -> Result<()> {
    if find_call(statement).is_break() && statement.walk(&mut ConditionalCalls).is_break() {
        return Err(misplaced().into());
    }
    Ok(())
}

fn misplaced() -> SqlError {
    SqlError::unsupported(
        "an advisory lock cannot be taken or freed here: call the function in a select list, \
         outside the branches of CASE",
    )
}

fn find_call(tree: &impl Walk) -> ControlFlow<()> {
    tree.walk_exprs(|expr| {
        if let Expr::Function(call) = expr
            && let Some(called) = call.name.0.last().and_then(|part| part.as_ident())
            && FUNCTIONS.iter().any(|(name, _)| name.eq_ignore_ascii_case(&called.value))
        {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })
}

struct ConditionalCalls;

impl Visitor for ConditionalCalls {
    type Break = ();

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        find_call(&select.selection)
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        if let Expr::Case { conditions, else_result, .. } = expr {
            conditions.iter().skip(1).try_for_each(|branch| find_call(&branch.condition))?;
            conditions.iter().try_for_each(|branch| find_call(&branch.result))?;
            find_call(else_result)?;
        }
        ControlFlow::Continue(())
    }
}

impl ScalarUDFImpl for LockFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        static SIGNATURE: LazyLock<Signature> =
            LazyLock::new(|| Signature::variadic_any(Volatility::Volatile));
        &SIGNATURE
    }

    fn return_type(&self, given: &[DataType]) -> Result<DataType> {
        if !(1..=2).contains(&given.len()) {
            return Err(invalid_key().into());
        }
        Ok(if matches!(self.action, Action::Lock(_)) { DataType::Utf8 } else { DataType::Boolean })
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(misplaced().into())
    }
}

#[async_trait]
impl AsyncScalarUDFImpl for LockFunction {
    async fn invoke_async_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let session = self.settings.session.resources().ok_or_else(|| {
            SqlError::unsupported(
                "advisory locks need a session of the PostgreSQL protocol, and cannot be part of \
                 a view",
            )
        })?;
        let mut keys = Vec::new();
        for argument in &call.args {
            keys.push(argument.cast_to(&DataType::Int64, None)?.to_array(call.number_rows)?);
        }
        let wait = LockWait::UpTo(self.settings.lock_timeout);
        let mut outcomes = Vec::new();
        for row in 0..call.number_rows {
            let Some(lock) = self.lock_in(&keys, row)? else {
                outcomes.push(None);
                continue;
            };
            outcomes.push(Some(match self.action {
                Action::Lock(scope) => session.lock(lock, scope, wait).await?,
                Action::Try(scope) => session.lock(lock, scope, LockWait::Never).await?,
                Action::Unlock => session.unlock(lock),
            }));
        }
        Ok(ColumnarValue::Array(if matches!(self.action, Action::Lock(_)) {
            Arc::new(StringArray::from_iter(outcomes.iter().map(|outcome| outcome.map(|_| ""))))
        } else {
            Arc::new(BooleanArray::from(outcomes))
        }))
    }
}

impl LockFunction {
    /// Returns the lock that a row of arguments names, unless one of them is null.
    fn lock_in(&self, keys: &[ArrayRef], row: usize) -> Result<Option<AdvisoryLock>, SqlError> {
        if keys.iter().any(|key| key.is_null(row)) {
            return Ok(None);
        }
        let part = |index: usize| keys[index].as_primitive::<Int64Type>().value(row);
        let half = |index: usize| i32::try_from(part(index)).map_err(|_| invalid_key());
        let is_pair = keys.len() == 2;
        let key = if is_pair {
            (i64::from(half(0)?) << 32) | i64::from(half(1)?.cast_unsigned())
        } else {
            part(0)
        };
        Ok(Some(AdvisoryLock { key, is_pair, is_shared: self.name.ends_with("_shared") }))
    }
}

fn invalid_key() -> SqlError {
    SqlError::invalid("the key of an advisory lock is one BIGINT or two INTEGERs")
}
