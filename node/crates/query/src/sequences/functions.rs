//! `nextval`, `currval`, `lastval`, `setval` and `pg_get_serial_sequence`.
//!
//! Expressions are evaluated synchronously, in `VALUES`, in a `CASE` and in a row decoder alike. A
//! call that needs the meta group therefore hands its worker's tasks to another thread and waits.

use std::hash::{Hash, Hasher};
use std::pin::pin;
use std::sync::{Arc, LazyLock};

use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::tree::Tree;
use arrow::array::{Array, ArrayRef, AsArray, Int64Array, StringArray};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};
use futures::FutureExt;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::SessionSequences;

/// The only one of the functions that a default can call.
pub(crate) const NEXTVAL: &str = "nextval";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Kind {
    Next,
    Current,
    Last,
    Set,
    SerialSequence,
}

#[derive(Debug)]
struct Function {
    kind: Kind,
    /// `None` in a default that is only being checked. The result is then null.
    session: Option<Arc<SessionSequences>>,
}

/// Adds the functions to the state of one statement.
pub(crate) fn register(state: &mut SessionState, session: &Arc<SessionSequences>) -> Result<()> {
    let kinds = [Kind::Next, Kind::Current, Kind::Last, Kind::Set, Kind::SerialSequence];
    kinds
        .into_iter()
        .try_for_each(|kind| state.register_udf(function(kind, Some(session))).map(drop))
}

/// Adds `nextval` to the state that plans defaults for all sessions.
pub(crate) fn register_unbound(state: &mut SessionState) -> Result<()> {
    state.register_udf(function(Kind::Next, None)).map(drop)
}

/// Binds the calls in a default to a session.
pub(crate) fn bind(expr: Expr, session: &Arc<SessionSequences>) -> Result<Expr> {
    let bound = expr.transform_up(|part| match part {
        Expr::ScalarFunction(call) if call.name() == NEXTVAL => {
            Ok(Transformed::yes(function(Kind::Next, Some(session)).call(call.args)))
        }
        other => Ok(Transformed::no(other)),
    });
    Ok(bound?.data)
}

fn function(kind: Kind, session: Option<&Arc<SessionSequences>>) -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(Function { kind, session: session.cloned() }))
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        match self.kind {
            Kind::Next => NEXTVAL,
            Kind::Current => "currval",
            Kind::Last => "lastval",
            Kind::Set => "setval",
            Kind::SerialSequence => "pg_get_serial_sequence",
        }
    }

    fn signature(&self) -> &Signature {
        static NULLARY: LazyLock<Signature> =
            LazyLock::new(|| Signature::nullary(Volatility::Volatile));
        static VOLATILE: LazyLock<Signature> =
            LazyLock::new(|| Signature::user_defined(Volatility::Volatile));
        static STABLE: LazyLock<Signature> =
            LazyLock::new(|| Signature::user_defined(Volatility::Stable));
        match self.kind {
            Kind::Last => &NULLARY,
            Kind::Next | Kind::Current | Kind::Set => &VOLATILE,
            Kind::SerialSequence => &STABLE,
        }
    }

    fn coerce_types(&self, given: &[DataType]) -> Result<Vec<DataType>> {
        match (self.kind, given.len()) {
            (Kind::Next | Kind::Current, 1) | (Kind::Set, 2 | 3) => {
                Ok([DataType::Utf8, DataType::Int64, DataType::Boolean][..given.len()].to_vec())
            }
            (Kind::SerialSequence, 2) => Ok(vec![DataType::Utf8; 2]),
            (_, count) => {
                let reason = format!("function {} does not take {count} arguments", self.name());
                Err(SqlError::invalid(reason).with_state(SqlState::UndefinedFunction).into())
            }
        }
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(if self.kind == Kind::SerialSequence { DataType::Utf8 } else { DataType::Int64 })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let count = call.number_rows;
        let Some(session) = &self.session else {
            return Ok(ColumnarValue::Array(Arc::new(Int64Array::new_null(count))));
        };
        let arguments = call.args.iter().map(|argument| argument.to_array(count));
        let arguments = arguments.collect::<Result<Vec<_>>>()?;
        let values = wait_for(evaluate(self.kind, session, &arguments, count));
        let values = values.inspect_err(|error| *session.failure.lock() = Some(error.clone()))?;
        Ok(ColumnarValue::Array(values))
    }
}

async fn evaluate(
    kind: Kind,
    session: &SessionSequences,
    arguments: &[ArrayRef],
    count: usize,
) -> Result<ArrayRef, SqlError> {
    let text = |place: usize, row: usize| arguments[place].as_string::<i32>().value(row);
    let is_null = |row: usize| arguments.iter().any(|values| values.is_null(row));
    if kind == Kind::SerialSequence {
        let names = (0..count).map(|row| {
            if is_null(row) {
                Ok(None)
            } else {
                session.serial_sequence(text(0, row), text(1, row))
            }
        });
        return Ok(Arc::new(names.collect::<Result<StringArray, _>>()?));
    }
    let mut values = Vec::with_capacity(count);
    while values.len() < count {
        let row = values.len();
        if is_null(row) {
            values.push(None);
        } else if kind == Kind::Next {
            // Successive rows with the same sequence share one draw.
            let name = text(0, row);
            let run =
                (row..count).take_while(|row| !is_null(*row) && text(0, *row) == name).count();
            values.extend(session.next_values(name, run, None).await?.into_iter().map(Some));
        } else if kind == Kind::Set {
            let value = arguments[1].as_primitive::<Int64Type>().value(row);
            let is_called = arguments.get(2).is_none_or(|flags| flags.as_boolean().value(row));
            values.push(Some(session.set_value(text(0, row), value, is_called).await?));
        } else {
            let name = (kind == Kind::Current).then(|| text(0, row));
            values.push(Some(session.current_value(name).await?));
        }
    }
    Ok(Arc::new(Int64Array::from(values)))
}

fn wait_for<T>(future: impl Future<Output = Result<T, SqlError>>) -> Result<T, SqlError> {
    // With a budget, the future could defer its wake-up to the worker that it is about to leave.
    let mut future = pin!(tokio::task::unconstrained(future));
    if let Some(outcome) = future.as_mut().now_or_never() {
        return outcome;
    }
    match Handle::try_current() {
        Ok(runtime) if runtime.runtime_flavor() == RuntimeFlavor::MultiThread => {
            tokio::task::block_in_place(|| runtime.block_on(future))
        }
        Ok(_) | Err(_) => Err(SqlError::internal("this thread cannot wait for a sequence")),
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Function) -> bool {
        self.kind == other.kind
            && self.session.as_ref().map(Arc::as_ptr) == other.session.as_ref().map(Arc::as_ptr)
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.kind.hash(state);
    }
}
