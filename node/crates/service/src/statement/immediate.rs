//! Answers a prepared read that needs no wait, and therefore no task, timer or cancellation.

use std::panic::{AssertUnwindSafe, catch_unwind};

use alluvium_base::clock::Stopwatch;
use alluvium_formats::value::row_bytes;
use alluvium_query::host::Freshness;
use alluvium_query::{CommandTag, Execution, QueryResult, ValueRows};
use arrow::datatypes::SchemaRef;
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;

use super::registry::StatementPermit;
use super::{
    RunningStatement, StatementError, StatementRequest, StatementService, cast_to_described,
    described_schema,
};

impl StatementService {
    /// Returns the whole result of an admitted statement, or `None` if it has to be started.
    pub(super) fn try_read(
        &self,
        request: &StatementRequest,
        permit: &StatementPermit,
    ) -> Option<Result<RunningStatement, StatementError>> {
        let prepared = request.prepared.as_ref()?;
        let is_linearizable = matches!(request.freshness, Freshness::Linearizable);
        if request.transaction.is_some() || request.exact_schema || !is_linearizable {
            return None;
        }
        let watch = Stopwatch::start();
        let execution = Execution {
            sql: &request.sql,
            parameters: &request.parameters,
            caller: &request.requester.caller,
            settings: &request.requester.settings,
        };

        let read = || {
            if let Some((told, rows_max)) = request.told.as_ref().zip(request.value_rows_max)
                && let Some(rows) = self.engine.try_read_values(prepared, execution, told, rows_max)
            {
                return Some(deliver_values(told, permit, rows));
            }
            Some(deliver(request, permit, self.engine.try_read(prepared, execution)?))
        };

        // A panic must not end the session.
        let delivered = catch_unwind(AssertUnwindSafe(read)).ok()??;
        let StatementRequest { requester, protocol, sql, .. } = request;
        self.guard.audit().statement(requester, *protocol, sql, Ok(CommandTag::Select));
        self.metrics.query_completed(delivered.is_ok(), watch.elapsed());
        Some(delivered)
    }
}

fn deliver_values(
    schema: &SchemaRef,
    permit: &StatementPermit,
    ValueRows { rows, notices }: ValueRows,
) -> Result<RunningStatement, StatementError> {
    rows.iter().try_for_each(|row| permit.count(1, row_bytes(row)))?;
    let schema = SchemaRef::clone(schema);
    let (_, batches) = mpsc::channel(1);
    Ok(RunningStatement {
        schema,
        as_of: Vec::new(),
        tag: CommandTag::Select,
        notices,
        values: rows,
        batches,
    })
}

fn deliver(
    request: &StatementRequest,
    permit: &StatementPermit,
    mut result: QueryResult,
) -> Result<RunningStatement, StatementError> {
    let schema = described_schema(&result.schema, request)?;
    let (sender, batches) = mpsc::channel(1);
    if let Some(row) = result.batches.next().now_or_never().expect("the row is computed") {
        let row = cast_to_described(row?, &schema)?;
        permit.give(&row)?;
        sender.try_send(Ok(row)).expect("the channel is empty");
    }
    Ok(RunningStatement {
        schema,
        as_of: result.as_of,
        tag: result.tag,
        notices: result.notices,
        values: Vec::new(),
        batches,
    })
}
