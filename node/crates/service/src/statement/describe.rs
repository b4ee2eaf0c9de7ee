//! Describes the parameters and result columns of a statement without running it.
//!
//! Planning can be as expensive as execution. It therefore runs on the query runtime, needs a
//! permit, and ends on a timeout, on `KILL QUERY` or when the client disconnects. A cached
//! description is returned immediately.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::schema::ColumnType;
use alluvium_query::{SqlError, StatementDescription};
use tokio::sync::oneshot;

use super::registry::StatementPermit;
use super::{StatementError, StatementRequest, StatementService};

impl StatementService {
    /// Returns the types of a statement's parameters, for a client that sends `count` values.
    pub async fn parameter_types(
        self: &Arc<Self>,
        asked: &StatementRequest,
        count: usize,
    ) -> Result<Vec<ColumnType>, StatementError> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let types = self.describe(asked.clone(), Vec::new()).await?.parameters;
        if types.len() != count {
            let reason = format!("{count} values for {} parameters", types.len());
            return Err(SqlError::invalid(reason).into());
        }
        Ok(types)
    }

    /// Plans a statement. `known` holds the parameter types that the client declared.
    pub async fn describe(
        self: &Arc<Self>,
        asked: StatementRequest,
        known: Vec<Option<ColumnType>>,
    ) -> Result<StatementDescription, StatementError> {
        if let Some(described) = self.engine_for(&asked).described(&asked.sql, &known) {
            return Ok(described);
        }
        let place = self.admit(&asked.sql, asked.protocol, &asked.requester)?;
        let (mut reply, described) = oneshot::channel();
        let service = self.clone();
        self.runtime.spawn(async move {
            let engine = service.engine_for(&asked);
            let work = with_deadline(&place, asked.timeout, engine.describe(&asked.sql, &known));
            let ended = tokio::select! {
                biased;
                // The client disconnected.
                () = reply.closed() => return,
                ended = work => ended,
            };
            // Release the permit first, because the client may send its next statement at once.
            drop(place);
            if let Err(StatementError::Sql(refused)) = &ended {
                service.guard.audit().statement(
                    &asked.requester,
                    asked.protocol,
                    &asked.sql,
                    Err(refused),
                );
            }
            // The client may have disconnected.
            let _ = reply.send(ended);
        });
        described.await.unwrap_or(Err(StatementError::Cancelled))
    }
}

async fn with_deadline<T>(
    place: &StatementPermit,
    timeout: Option<Duration>,
    work: impl Future<Output = Result<T, SqlError>>,
) -> Result<T, StatementError> {
    let timeout = place.timeout(timeout);
    tokio::select! {
        biased;
        () = place.stopped() => Err(StatementError::Cancelled),
        ended = tokio::time::timeout(timeout, work) => match ended {
            Ok(ended) => ended.map_err(StatementError::from),
            Err(_) => Err(StatementError::Deadline { after: timeout }),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use alluvium_core::meta::access::caller::Caller;

    use super::*;
    use crate::client::{ClientContext, Protocol};
    use crate::statement::registry::StatementRegistry;

    #[tokio::test]
    async fn planning_times_out_and_can_be_cancelled() {
        let statements: Arc<StatementRegistry> = Arc::default();
        let requester = ClientContext::new(Caller::Unrestricted, None);
        let place = statements.admit("SELECT 1", Protocol::Postgres, &requester, None).unwrap();
        assert_eq!(with_deadline(&place, None, async { Ok(7) }).await.unwrap(), 7);
        let endless = std::future::pending::<Result<(), SqlError>>;
        let late = with_deadline(&place, Some(Duration::ZERO), endless()).await;
        assert_matches!(late, Err(StatementError::Deadline { .. }));
        assert!(statements.stop(statements.running()[0].0, None));
        let stopped = with_deadline(&place, None, endless()).await;
        assert_matches!(stopped, Err(StatementError::Cancelled));
    }
}
