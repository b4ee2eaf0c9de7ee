//! `COPY … FROM STDIN`: bulk ingestion.
//!
//! The rows of a table, and all rows within a transaction, go to a [`Load`] and commit together.
//! A lone `COPY` into a stream appends each batch as it arrives.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::trace;
use alluvium_core::meta::access::Privilege;
use alluvium_core::stream::Stream;
use alluvium_query::{CopyBatch, CopyRows, ErrorKind, Load, SqlError, WriteProgress};
use alluvium_runtime::error::AppendError;
use alluvium_service::append::{BulkAppend, Input};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::statement::registry::StatementPermit;
use alluvium_service::statement::{StatementError, interruption};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tracing::Instrument;

use super::{Session, SessionError, fault};
use crate::pgwire::message::{Fault, Frontend};

/// The time for which a cancelled `COPY` waits for its batches in flight, in order to count them.
const CANCEL_GRACE: Duration = Duration::from_secs(5);

/// Lets a cancellation end the waits of a large load, which may last as long as a partition is
/// down.
struct Cancellation {
    requests: watch::Receiver<()>,
    is_requested: bool,
}

impl Cancellation {
    /// Returns the outcome of a step, unless that outlasts a cancellation by [`CANCEL_GRACE`].
    async fn allow<T>(
        &mut self,
        permit: &StatementPermit,
        step: impl Future<Output = T>,
    ) -> Option<T> {
        let mut step = pin!(step);
        if !self.is_requested {
            tokio::select! {
                biased;
                outcome = &mut step => return Some(outcome),
                () = permit.stopped() => {}
                _ = self.requests.changed() => {}
            }
            self.is_requested = true;
        }
        tokio::time::timeout(CANCEL_GRACE, step).await.ok()
    }
}

/// The state of a running `COPY`.
struct RunningCopy {
    stream: Arc<Stream>,
    permit: StatementPermit,
    load: Option<Load>,
    /// It takes the rows if there is no load.
    bulk: BulkAppend,
    cancellation: Cancellation,
    progress: Arc<WriteProgress>,
    /// The number of rows that the load has taken.
    loaded_count: u64,
    /// The warnings that have been sent, each of which is sent once.
    warnings: BTreeSet<String>,
}

impl RunningCopy {
    /// Returns the number of rows that remain if the statement fails now.
    fn appended_count(&self) -> u64 {
        self.load.as_ref().map_or(self.bulk.event_count(), Load::written)
    }

    /// Waits for the batches in flight.
    async fn settle(&mut self, sql: &str) -> Result<(), Fault> {
        let outcome = self.cancellation.allow(&self.permit, self.bulk.finish()).await;
        self.checked(outcome).map_err(|error| fault(sql, &self.failure(error.into())))
    }

    /// Appends a batch outside a transaction, or starts to.
    async fn append(&mut self, by: &ClientContext, input: Input) -> Result<(), StatementError> {
        let is_large = self.bulk.is_pipelined();
        let appended = self.bulk.append(by, &self.stream.definition.name, input);
        let outcome = if is_large {
            self.cancellation.allow(&self.permit, appended).await
        } else {
            Some(appended.await)
        };
        self.checked(outcome)?;
        if self.cancellation.is_requested { Err(StatementError::Cancelled) } else { Ok(()) }
    }

    /// Converts the outcome of a step of `bulk`, which is `None` if a cancellation has cut it
    /// short.
    fn checked(&mut self, outcome: Option<Result<(), AppendError>>) -> Result<(), SqlError> {
        match outcome {
            Some(outcome) => outcome.map_err(|error| self.bulk.sql_error(error)),
            None => Err(self.bulk.abandon(&StatementError::Cancelled)),
        }
    }

    /// Returns the error that ends the statement, once it is known which rows remain.
    async fn end(&mut self, sql: &str, error: StatementError) -> SessionError {
        let earlier = self.settle(sql).await.err();
        earlier.unwrap_or_else(|| fault(sql, &self.failure(error))).into()
    }

    /// Adds to an error which rows remain.
    fn failure(&self, error: StatementError) -> StatementError {
        match (error, self.appended_count()) {
            (error, 0) => error,
            (StatementError::Sql(error), count) => error.after_rows(count).into(),
            (error, count) => {
                SqlError::in_doubt(format!("{error}{}", appended_suffix(count))).into()
            }
        }
    }
}

impl Session {
    /// Takes rows until `CopyDone` and returns their number. If rows remain after a failure, the
    /// error reports their count.
    pub(super) async fn copy_in(&mut self, sql: &str) -> Result<u64, SessionError> {
        self.check_current_role().await?;
        let progress = Arc::new(WriteProgress::default());
        let engine = self.node.statements.engine_for(&self.request(sql));
        let engine = engine.within(self.enter_statement(), Arc::clone(&progress));
        let mut copy = engine.copy_in(sql);
        let failure = copy.as_ref().err().map(SqlError::kind);
        if matches!(failure, Some(ErrorKind::NotFound | ErrorKind::Denied)) {
            let caught_up = engine.host().catch_up().await.map_err(SqlError::from);
            copy = caught_up.and_then(|()| engine.copy_in(sql));
        }
        let copy = copy.map_err(|error| {
            self.node.guard.audit().statement(
                &self.requester(),
                Protocol::Postgres,
                sql,
                Err(&error),
            );
            fault(sql, &StatementError::from(error))
        })?;
        let permit = self.node.statements.admit(sql, Protocol::Postgres, &self.requester());
        let permit = permit.map_err(|error| fault(sql, &error))?;
        self.wire.out.copy_response(b'G', copy.column_count(), copy.is_binary());
        self.wire.flush().await?;
        let stream = copy.stream().clone();
        let rows = CopyRows::new(copy).in_style(self.settings.current.style.of_input());
        let load = engine.begin_load(&stream);
        let bulk = BulkAppend::new(Arc::clone(&self.node.appends), None);
        let mut copy = RunningCopy {
            stream,
            permit,
            load,
            bulk,
            cancellation: Cancellation { requests: self.cancelled.clone(), is_requested: false },
            progress,
            loaded_count: 0,
            warnings: BTreeSet::new(),
        };
        let received = self.receive_copy(sql, rows, &mut copy).await;
        let settled = copy.settle(sql).await;
        let warnings = copy.bulk.take_notices();
        self.warn_once(&mut copy, warnings);
        received?;
        settled?;
        if let Some(load) = &mut copy.load {
            load.end_input();
        }
        let written = self.write_due_pieces(&mut copy).await;
        written.map_err(|error| fault(sql, &copy.failure(error)))?;
        if let Some(load) = copy.load.take() {
            let finished =
                self.load_step(Box::pin(load.finish()), &copy.permit, &copy.progress).await;
            self.warn_once(&mut copy, finished.map_err(|error| fault(sql, &error))?);
        }
        Ok(copy.loaded_count + copy.bulk.event_count())
    }

    /// Reads and stores the client's rows up to `CopyDone`.
    async fn receive_copy(
        &mut self,
        sql: &str,
        mut rows: CopyRows,
        copy: &mut RunningCopy,
    ) -> Result<(), SessionError> {
        loop {
            let message = tokio::select! {
                biased;
                () = copy.permit.stopped() => Err(StatementError::Cancelled),
                _ = self.cancelled.changed() => Err(StatementError::Cancelled),
                message = self.wire.next() => Ok(message?),
                late = timed_out(self.settings.current.statement_timeout) => Err(late),
            };
            let message = match message {
                Ok(message) => message,
                Err(error) => {
                    copy.cancellation.is_requested = true;
                    return Err(copy.end(sql, error).await);
                }
            };
            let Some(message) = message else {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
            };
            let (batches, is_over) = match message {
                Frontend::CopyData(bytes) => (rows.push(&bytes), false),
                Frontend::CopyDone => (rows.finish(), true),
                Frontend::CopyFail(reason) => {
                    copy.settle(sql).await?;
                    let suffix = appended_suffix(copy.appended_count());
                    let message = format!("COPY from stdin failed: {reason}{suffix}");
                    return Err(Fault::error("57014", message).into());
                }
                // A client may pipeline these.
                Frontend::Flush | Frontend::Sync => continue,
                _ => {
                    let message = "unexpected message type during COPY";
                    return Err(Fault::error("08P01", message).into());
                }
            };
            let batches = match batches {
                Ok(batches) => batches,
                Err(error) => return Err(copy.end(sql, error.into()).await),
            };
            for batch in batches {
                let span = trace::call("PostgreSQL COPY", || None);
                if let Err(error) = Box::pin(self.store(copy, batch)).instrument(span).await {
                    return Err(copy.end(sql, error).await);
                }
            }
            if is_over {
                return Ok(());
            }
        }
    }

    /// Stores a batch, waiting for capacity, which applies backpressure to the client.
    async fn store(
        &mut self,
        copy: &mut RunningCopy,
        batch: CopyBatch,
    ) -> Result<(), StatementError> {
        let node = Arc::clone(&self.node);
        let name = &copy.stream.definition.name;
        // Checked for each batch, so that a revocation takes effect during the `COPY`.
        let requester = self.requester();
        node.allowed(&requester, Privilege::Insert, name).await.map_err(SqlError::from)?;
        let (source, target) = ("COPY".into(), Some(Arc::clone(&copy.stream)));
        let input = Input { bad: batch.bad, source, target, ..Input::from(batch.rows) };
        let warnings = if let Some(load) = &mut copy.load {
            let added = Box::pin(node.appends.add_to_load(&requester, name, input, load));
            let (count, warnings) = self.load_step(added, &copy.permit, &copy.progress).await?;
            copy.loaded_count += count;
            warnings
        } else {
            copy.append(&requester, input).await?;
            copy.bulk.take_notices()
        };
        self.warn_once(copy, warnings);
        self.write_due_pieces(copy).await
    }

    /// Writes the pieces of a load above the size limit, each with the time of a statement.
    async fn write_due_pieces(&mut self, copy: &mut RunningCopy) -> Result<(), StatementError> {
        let RunningCopy { load: Some(load), permit, progress, .. } = copy else { return Ok(()) };
        while load.has_due_piece() {
            self.load_step(load.write_piece(), permit, progress).await?;
        }
        Ok(())
    }

    /// Runs a step of a load. It may wait for locks, so it can be interrupted like a statement.
    async fn load_step<T>(
        &mut self,
        step: BoxFuture<'_, Result<T, SqlError>>,
        permit: &StatementPermit,
        progress: &WriteProgress,
    ) -> Result<T, StatementError> {
        let timeout = permit.timeout(self.settings.current.statement_timeout);
        let cancelled = async {
            tokio::select! {
                biased;
                () = permit.stopped() => {}
                _ = self.cancelled.changed() => {}
                _ = self.wire.gone() => {}
            }
        };
        let step = pin!(async move { step.await.map_err(StatementError::from) });
        interruption::supervise(step, timeout, cancelled, || progress.state()).await
    }

    fn warn_once(&mut self, copy: &mut RunningCopy, warnings: Vec<String>) {
        for warning in warnings {
            if copy.warnings.insert(warning.clone()) {
                self.notify(&Fault::warning(warning));
            }
        }
    }
}

/// Returns the error for a client that has sent nothing for its `statement_timeout`, if it has one.
async fn timed_out(timeout: Option<Duration>) -> StatementError {
    let Some(after) = timeout else { return std::future::pending().await };
    tokio::time::sleep(after).await;
    StatementError::Deadline { after }
}

/// Returns the error suffix that reports how many rows a failed `COPY` appended.
fn appended_suffix(count: u64) -> String {
    match count {
        0 => String::new(),
        _ => format!(" ({count} earlier rows were already appended and remain)"),
    }
}
