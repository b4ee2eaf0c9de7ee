//! Tests single rows of plain values against the caller's row policies.
//!
//! Invariant: a test has the verdict of the planner, or none. It reports no errors, so a statement
//! without a verdict must take the general path.

use std::sync::Arc;

use alluvium_core::meta::access::RowsVisible;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Stream;
use alluvium_dialect::SessionFunctions;
use alluvium_formats::value::Value;
use alluvium_sql::settings::SessionSettings;
use arrow::datatypes::SchemaRef;

use super::Execution;
use crate::computed::row_expression::RowExpression;
use crate::context::Context;
use crate::context::row_policy::filter::own_columns;
use crate::context::row_policy::verdicts::{Epoch, VerdictCache};

/// What the policies of one relation demand of a row, in any session of one role.
#[derive(Debug, Default)]
pub(crate) struct Policy {
    /// `None` if no policy restricts the role.
    test: Option<Test>,
    /// A row of nulls. It is tested in place of a missing row, to find the errors of the session.
    nulls: Vec<Value>,
}

#[derive(Debug)]
enum Test {
    /// A condition on the row, the session and the clock.
    Row(Box<RowExpression>),
    /// A condition with subqueries of tables.
    Cached(Box<VerdictCache>),
    /// A condition that needs a query each time.
    Planned,
}

/// The session for which a row is tested.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    caller: &'a Caller,
    settings: &'a SessionSettings,
}

impl<'a> From<&'a Context> for Reader<'a> {
    fn from(context: &'a Context) -> Reader<'a> {
        Reader { caller: &context.caller, settings: &context.settings }
    }
}

impl<'a> From<Execution<'a>> for Reader<'a> {
    fn from(execution: Execution<'a>) -> Reader<'a> {
        Reader { caller: execution.caller, settings: execution.settings }
    }
}

/// How far a statement can go for a verdict.
#[derive(Clone, Copy)]
pub(crate) enum Tester<'a> {
    /// It cannot wait.
    Immediate(Reader<'a>),
    /// It can run a query, and has taken the epoch before it read its rows.
    Waiting(&'a Context, Epoch),
}

impl Reader<'_> {
    /// Returns true if the session asks for an error instead of fewer rows.
    fn refuses_policies(self) -> bool {
        self.settings.session.values().known("row_security") == "off"
    }

    /// Returns the functions as [`Context::for_policies`] has them.
    fn functions(self) -> SessionFunctions {
        let settings = SessionSettings::of_request(self.settings.session.values().clone());
        SessionFunctions { caller: self.caller.clone(), settings: Arc::new(settings) }
    }
}

impl Policy {
    /// Compiles a condition on the own columns of a stream or table.
    pub fn of_stream(context: &Context, stream: &Arc<Stream>, allowed: &RowsVisible) -> Policy {
        let origins = Vec::from_iter(stream.definition.schema.is_table().then(|| stream.clone()));
        let name = &stream.definition.name;
        Policy::of_columns(context, name, &own_columns(stream), &origins, allowed)
    }

    /// Compiles a condition on those columns of a relation that its rows will have. `origins` are
    /// the streams and tables from which those are read.
    pub fn of_columns(
        context: &Context,
        relation: &str,
        columns: &SchemaRef,
        origins: &[Arc<Stream>],
        allowed: &RowsVisible,
    ) -> Policy {
        if *allowed == RowsVisible::All {
            return Policy::default();
        }
        let cached = || {
            let condition = context.condition(relation, allowed).ok()?;
            VerdictCache::new(context, condition, columns, origins).map(Box::new)
        };
        let test = match context.row_condition(relation, columns, allowed) {
            Some(condition) => Test::Row(Box::new(condition)),
            None => cached().map_or(Test::Planned, Test::Cached),
        };
        Policy { test: Some(test), nulls: vec![Value::Null; columns.fields().len()] }
    }

    pub fn is_unrestricted(&self) -> bool {
        self.test.is_none()
    }

    /// Returns true if [`Policy::try_test`] can have a verdict.
    pub fn is_immediate(&self) -> bool {
        matches!(self.test, None | Some(Test::Row(_)))
    }

    /// Returns true if no test can have a verdict.
    pub fn is_planned(&self) -> bool {
        matches!(self.test, Some(Test::Planned))
    }

    /// Returns true if there is a row and it passes. Has no verdict if that needs a wait.
    pub fn try_test(&self, reader: Reader<'_>, row: Option<&[Value]>) -> Option<bool> {
        let Some(test) = &self.test else { return Some(row.is_some()) };
        let Test::Row(condition) = test else { return None };
        if reader.refuses_policies() {
            return None;
        }
        match condition.evaluate(row.unwrap_or(&self.nulls), &|| reader.functions())? {
            Value::Boolean(passes) => Some(passes && row.is_some()),
            Value::Null => Some(false),
            _ => None,
        }
    }

    /// Returns the epoch that [`Policy::test_since`] needs. Call this before the row is read.
    pub fn epoch(&self) -> Epoch {
        match &self.test {
            Some(Test::Cached(cache)) => cache.epoch(),
            _ => Epoch::default(),
        }
    }

    /// Like [`Policy::try_test`], for a row that was read after `epoch` was taken.
    pub async fn test_since(
        &self,
        context: &Context,
        epoch: Epoch,
        row: Option<&[Value]>,
    ) -> Option<bool> {
        if self.is_immediate() {
            return self.try_test(context.into(), row);
        }
        let verdicts = self.test_each(Tester::Waiting(context, epoch), row.as_slice()).await?;
        Some(verdicts == [true])
    }

    /// Returns the verdict on each of some rows, unless one has none.
    pub async fn test_each(&self, tester: Tester<'_>, rows: &[&[Value]]) -> Option<Vec<bool>> {
        let reader = match tester {
            Tester::Immediate(reader) => reader,
            Tester::Waiting(context, _) => context.into(),
        };
        let nulls = [self.nulls.as_slice()];
        let tested = if rows.is_empty() { &nulls[..] } else { rows };
        let mut verdicts = match (&self.test, tester) {
            (Some(Test::Cached(cache)), Tester::Waiting(context, epoch))
                if !reader.refuses_policies() =>
            {
                Box::pin(cache.test(context, epoch, tested)).await?
            }
            _ => {
                tested.iter().map(|row| self.try_test(reader, Some(row))).collect::<Option<_>>()?
            }
        };
        verdicts.truncate(rows.len());
        Some(verdicts)
    }

    /// Like [`Policy::try_test`], for a row that cannot change because it is new or locked.
    pub async fn test(&self, context: &Context, row: Option<&[Value]>) -> Option<bool> {
        self.test_since(context, self.epoch(), row).await
    }
}
