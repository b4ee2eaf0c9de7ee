//! Runs statements in the engine and sends their rows.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_base::trace;
use alluvium_formats::sql::subscribe::Subscribe;
use alluvium_query::settings::SessionSettings;
use alluvium_query::{CommandTag, ROW_COUNT};
use alluvium_service::client::Protocol;
use alluvium_service::statement::{RunningStatement, StatementError, StatementRequest};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use tracing::Instrument;

use super::{Session, SessionError, fault, subscribe};
use crate::pgwire::message::Fault;
use crate::pgwire::values::Columns;

/// Returns true if a statement has changed something by the time that its result begins.
fn counts_as_write(tag: CommandTag) -> bool {
    !matches!(
        tag,
        CommandTag::Select
            | CommandTag::Subscribe
            | CommandTag::Explain
            | CommandTag::ExplainView
            | CommandTag::Show(_)
            | CommandTag::ShowCreate
            | CommandTag::Describe
            | CommandTag::AuditView
            | CommandTag::AuditSource
            | CommandTag::WaitForSource
            | CommandTag::KillTransaction
            | CommandTag::KillQuery
    )
}

/// A result that is being sent.
pub(super) struct OpenResult {
    sql: String,
    settings: Arc<SessionSettings>,
    running: RunningStatement,
    /// The unsent rows of the last batch.
    left: Option<RecordBatch>,
    /// The number of rows that have been taken.
    pub(super) row_count: u64,
    pub(super) has_failed: bool,
    has_committed: bool,
    /// The time for which the client has waited for rows, and the limit on it.
    pub(super) deadline: Option<(Stopwatch, Duration)>,
}

impl OpenResult {
    /// Returns the columns, or `None` if the result has only a command tag.
    pub(super) fn schema(&self) -> Option<SchemaRef> {
        let schema = &self.running.schema;
        let has_rows =
            schema.fields().iter().any(|field| !field.metadata().contains_key(ROW_COUNT));
        has_rows.then(|| schema.clone())
    }

    /// Returns the command tag, given the number of rows that were sent.
    pub(super) fn tag(&self, row_count: u64) -> String {
        match self.running.tag {
            CommandTag::Select => format!("SELECT {row_count}"),
            other => other.to_string(),
        }
    }
}

impl Session {
    /// Returns a request to run a statement under the session's current settings.
    pub(super) fn request(&self, sql: &str) -> StatementRequest {
        StatementRequest {
            timeout: self.settings.current.statement_timeout,
            ..StatementRequest::new(sql, Protocol::Postgres, self.requester())
        }
    }

    /// Starts a statement and returns once the columns of its result are known.
    pub(super) async fn open(
        &mut self,
        mut request: StatementRequest,
    ) -> Result<OpenResult, SessionError> {
        self.check_current_role().await?;
        self.resources.settle().await.map_err(|error| fault("", &error.into()))?;
        let sql = request.sql.clone();
        let settings = Arc::clone(&request.requester.settings);
        request.transaction = self.enter_statement();
        let is_alone = request.transaction.is_none();
        let running = self.start(request).await?;
        let mut running = running.map_err(|error| fault(&sql, &error))?;
        for notice in std::mem::take(&mut running.notices) {
            self.notify(&Fault::warning(notice));
        }
        let has_committed = is_alone && counts_as_write(running.tag);
        Ok(OpenResult {
            sql,
            settings,
            running,
            left: None,
            row_count: 0,
            has_failed: false,
            has_committed,
            deadline: None,
        })
    }

    /// Waits for a statement to begin its result. The outer error is that of the connection.
    async fn start(
        &mut self,
        request: StatementRequest,
    ) -> std::io::Result<Result<RunningStatement, StatementError>> {
        let subscription = Subscribe::parse(&request.sql);
        let is_subscription = subscription.is_some();
        let cancel = Arc::clone(&request.cancel);
        // The protocol cannot carry a client's trace context.
        let span = trace::call("PostgreSQL", || None);
        let node = &self.node;
        let mut started = pin!(
            async move {
                match subscription {
                    Some(statement) => Box::pin(subscribe::start(node, request, statement)).await,
                    None => node.statements.run(request).await,
                }
            }
            .instrument(span)
        );
        tokio::select! {
            biased;
            running = &mut started => return Ok(running),
            _ = self.cancelled.changed() => {}
            gone = self.wire.gone() => return Err(gone),
        }
        if is_subscription {
            return Ok(Err(StatementError::Cancelled));
        }
        // Only the statement knows whether it can still be undone.
        cancel.notify_one();
        let running = started.await;
        if running.is_ok() {
            // The request came too late for this statement, and applies to what follows it.
            self.cancelled.mark_changed();
        }
        Ok(running)
    }

    /// Takes up to `max` rows and returns their number. Writes them if `columns` are given.
    pub(super) async fn rows(
        &mut self,
        open: &mut OpenResult,
        columns: Option<&Columns>,
        max: u64,
    ) -> Result<u64, SessionError> {
        let first = open.row_count;
        for row in std::mem::take(&mut open.running.values) {
            if let Some(columns) = columns {
                columns.row_of_values(&row, &self.settings.current.style, &mut self.wire.out);
            }
            open.row_count += 1;
        }
        while let Some(batch) = self.next_rows(open, max - (open.row_count - first)).await? {
            let Some(columns) = columns else { continue };
            for row in 0..batch.num_rows() {
                columns.row(&batch, row, &self.settings.current.style, &mut self.wire.out);
                self.wire.flush_if_long().await?;
            }
        }
        Ok(open.row_count - first)
    }

    /// Takes a batch of at most `max` rows. If there is none, or if `max` is 0, applies the changes
    /// that the statement has requested with `set_config`.
    pub(super) async fn next_rows(
        &mut self,
        open: &mut OpenResult,
        max: u64,
    ) -> Result<Option<RecordBatch>, SessionError> {
        let batch = match open.left.take_if(|_| max != 0) {
            None if max != 0 => self.receive(open).await.inspect_err(|_| open.has_failed = true)?,
            left => left,
        };
        let Some(mut batch) = batch else {
            for change in open.settings.session.take_changes() {
                self.set(&change).await?;
            }
            return Ok(None);
        };
        if let Some(max) = usize::try_from(max).ok().filter(|max| *max < batch.num_rows()) {
            open.left = Some(batch.slice(max, batch.num_rows() - max));
            batch = batch.slice(0, max);
        }
        open.row_count += u64::try_from(batch.num_rows()).expect("a usize has at most 64 bits");
        Ok(Some(batch))
    }

    async fn receive(
        &mut self,
        open: &mut OpenResult,
    ) -> Result<Option<RecordBatch>, SessionError> {
        if open.running.tag == CommandTag::Subscribe && open.running.batches.is_empty() {
            // The next change may be far off.
            self.wire.flush().await?;
        }
        let deadline = open.deadline;
        let late = async {
            let Some((since, after)) = deadline else { return std::future::pending().await };
            tokio::time::sleep(after.saturating_sub(since.elapsed())).await;
            StatementError::Deadline { after }
        };
        // A write that has committed on its own can no longer be cancelled.
        let may_cancel = !open.has_committed;
        let next = tokio::select! {
            // With a slow client a batch is always ready, so check the reasons to stop first.
            biased;
            _ = self.cancelled.changed(), if may_cancel => Some(Err(StatementError::Cancelled)),
            late = late => Some(Err(late)),
            next = open.running.batches.recv() => next,
            gone = self.wire.gone() => return Err(gone.into()),
        };
        if matches!(next, Some(Err(_))) && self.transaction.has_savepoints() {
            // The statement must stop before a rollback. It holds a slot of the channel until then.
            open.running.batches.close();
            while open.running.batches.recv().await.is_some() {}
        }
        next.transpose().map_err(|error| fault(&open.sql, &error).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_as_is_a_write_although_its_tag_is_that_of_a_query() {
        assert!(counts_as_write(CommandTag::CreateAs(3)));
        assert!(!counts_as_write(CommandTag::Select));
    }
}
