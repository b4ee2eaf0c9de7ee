//! Answers a prepared read that needs no wait, and therefore no task, timer or cancellation.

use std::panic::{AssertUnwindSafe, catch_unwind};

use alluvium_base::clock::Stopwatch;
use alluvium_query::host::Freshness;
use alluvium_query::{Execution, QueryResult};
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

        // A panic must not end the session.
        let result =
            catch_unwind(AssertUnwindSafe(|| self.engine.try_read(prepared, execution))).ok()??;
        self.guard.audit().statement(
            &request.requester,
            request.protocol,
            &request.sql,
            Ok(result.tag),
        );
        let delivered = deliver(request, permit, result);
        self.metrics.query_completed(delivered.is_ok(), watch.elapsed());
        Some(delivered)
    }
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
        batches,
    })
}
