//! The statement service: runs SQL for every protocol, with admission control, a timeout and a
//! streamed result.
//!
//! Each running statement is registered with its state, so that it appears in `system.queries` and
//! `KILL QUERY` can stop it, whichever protocol started it.
//!
//! Dropping the result cancels the statement. At most [`BATCHES_BUFFERED`] batches are buffered
//! between the engine and the protocol handler, so a slow client applies backpressure.

pub mod completion;
pub mod describe;
mod immediate;
pub mod interruption;
pub mod registry;
pub mod retry;
pub mod sqlstate;
pub mod throttle;
pub mod transaction;

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_base::metrics::Metrics;
use alluvium_base::trace;
use alluvium_core::meta::access::Quota;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Frontier;
use alluvium_formats::value::{Value, row_bytes};
use alluvium_query::host::Freshness;
use alluvium_query::rights::Rights;
use alluvium_query::{
    CommandTag, Engine, ErrorKind, Parameter, PreparedPlan, QueryResult, SqlError, Transaction,
    WriteProgress, WriteState,
};
use alluvium_runtime::ingest::streams::Streams;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use futures::{FutureExt, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot};
use tracing::{Instrument, Span};

use self::registry::{RUNNING_MAX, StatementPermit, StatementRegistry};
use self::throttle::Throttle;
use crate::append::EngineSource;
use crate::auth::Authenticator;
use crate::client::{ClientContext, Protocol};

/// The number of batches buffered between the engine and a handler, enough to keep both busy.
const BATCHES_BUFFERED: usize = 2;

/// The failure of a statement.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StatementError {
    /// The SQL engine reported an error.
    #[error(transparent)]
    Sql(#[from] SqlError),
    /// The statement timed out.
    #[error("the statement took longer than {after:?}")]
    Deadline {
        /// The timeout that applied.
        after: Duration,
    },
    /// The node's limit on concurrent statements is reached.
    #[error("the node is running its maximum of {RUNNING_MAX} statements; try again")]
    Full,
    /// The user's quota of concurrent statements is reached.
    #[error(
        "you have reached your quota of {queries_max} concurrent statements on this node; try \
         again"
    )]
    OverQuota {
        /// The user's quota.
        queries_max: u64,
    },
    /// The statement was cancelled.
    #[error("the statement was cancelled on request")]
    Cancelled,
}

/// A request to run a statement.
#[derive(Clone, Debug)]
pub struct StatementRequest {
    /// The SQL text.
    pub sql: String,
    /// The values of `$1`, `$2` and so on.
    pub parameters: Vec<Parameter>,
    /// The place in which a session keeps the plan of a prepared statement.
    pub prepared: Option<Arc<PreparedPlan>>,
    /// The required freshness of the result.
    pub freshness: Freshness,
    /// The client's timeout. The node's own limit applies if it is shorter.
    pub timeout: Option<Duration>,
    /// The result schema that was already described to the client. Rows are cast to its types.
    pub told: Option<SchemaRef>,
    /// True to return the plan's own schema, with its NOT NULL columns. Protocols that describe a
    /// result before they run it cannot use this, because optimization changes nullability.
    pub exact_schema: bool,
    /// The most rows that the protocol handler takes as [`RunningStatement::values`], if it needs
    /// no frontier.
    pub value_rows_max: Option<u64>,
    /// The protocol over which the request arrived.
    pub protocol: Protocol,
    /// The client that sent the request.
    pub requester: ClientContext,
    /// The transaction of the statement. Without one, the statement commits on its own.
    pub transaction: Option<Arc<Transaction>>,
    /// Cancels the statement on `notify_one`, for a client that still wants to know the outcome.
    pub cancel: Arc<Notify>,
}

impl StatementRequest {
    /// Creates a linearizable request without parameters and with the node's timeout.
    pub fn new(
        sql: impl Into<String>,
        protocol: Protocol,
        requester: ClientContext,
    ) -> StatementRequest {
        StatementRequest {
            sql: sql.into(),
            parameters: Vec::new(),
            prepared: None,
            freshness: Freshness::default(),
            timeout: None,
            told: None,
            exact_schema: false,
            value_rows_max: None,
            protocol,
            requester,
            transaction: None,
            cancel: Arc::default(),
        }
    }
}

/// The result of a statement that is still running. Dropping it cancels the statement.
#[derive(Debug)]
pub struct RunningStatement {
    /// The columns of the result.
    pub schema: SchemaRef,
    /// The frontier of each stream that the result reflects.
    pub as_of: Vec<(String, Frontier)>,
    /// The command tag, such as `SELECT` or `INSERT 0 3`.
    pub tag: CommandTag,
    /// Warnings for the user about the result.
    pub notices: Vec<String>,
    /// The rows of the result, if the request [takes values](StatementRequest::value_rows_max) and
    /// no batch was built.
    pub values: Vec<Vec<Value>>,
    /// The rows of the result. An error is always the last item.
    pub batches: mpsc::Receiver<Result<RecordBatch, StatementError>>,
}

/// The metadata of a result, which precedes its rows.
struct ResultHeader {
    schema: SchemaRef,
    as_of: Vec<(String, Frontier)>,
    tag: CommandTag,
    notices: Vec<String>,
    /// See [`RunningStatement::values`].
    values: Vec<Vec<Value>>,
}

type Parts = mpsc::Sender<Result<RecordBatch, StatementError>>;

/// Plans and runs the statements of every protocol.
#[derive(Debug)]
pub struct StatementService {
    engine: Engine,
    registry: Arc<StatementRegistry>,
    guard: Arc<Authenticator>,
    streams: Arc<Streams>,
    throttle: Arc<Throttle>,
    runtime: Handle,
    metrics: Arc<Metrics>,
}

impl EngineSource for StatementService {
    fn unrestricted_engine(&self) -> Engine {
        self.engine(&Caller::Unrestricted)
    }

    fn rights(&self, caller: &Caller) -> Rights {
        self.guard.rights(caller)
    }

    fn copy_refusal(&self, table: &str) -> Option<String> {
        self.engine.host().copy_refusal(table)
    }

    fn record_denial(&self, by: &ClientContext, stream: &str, reason: &str) {
        self.guard.audit().table_refused(by, "INSERT", stream, reason.to_owned());
    }
}

impl StatementService {
    /// Creates a service that runs statements on `runtime`.
    pub fn new(
        engine: Engine,
        registry: Arc<StatementRegistry>,
        guard: Arc<Authenticator>,
        streams: Arc<Streams>,
        throttle: Arc<Throttle>,
        runtime: Handle,
        metrics: Arc<Metrics>,
    ) -> StatementService {
        StatementService { engine, registry, guard, streams, throttle, runtime, metrics }
    }

    /// Returns the SQL engine with the privileges of `caller`.
    pub fn engine(&self, caller: &Caller) -> Engine {
        self.engine.for_caller(caller.clone())
    }

    /// Returns the SQL engine with the privileges and settings of a request.
    pub fn engine_for(&self, asked: &StatementRequest) -> Engine {
        self.engine_of(&asked.requester)
    }

    /// Returns the SQL engine with the privileges and settings of a client.
    pub fn engine_of(&self, by: &ClientContext) -> Engine {
        self.engine.for_session(by.caller.clone(), Arc::clone(&by.settings))
    }

    /// Registers a statement as running, unless the node's limit or the user's quota is reached.
    pub fn admit(
        &self,
        sql: &str,
        protocol: Protocol,
        requester: &ClientContext,
    ) -> Result<StatementPermit, StatementError> {
        let user = ClientContext::new(requester.user(), requester.client);
        let queries_max = self.guard.rights(&user.caller).quota(Quota::Queries);
        self.registry.admit(sql, protocol, &user, queries_max)
    }

    /// Starts a statement and returns once the columns of its result are known.
    pub async fn run(
        self: &Arc<Self>,
        asked: StatementRequest,
    ) -> Result<RunningStatement, StatementError> {
        let place = self.admit(&asked.sql, asked.protocol, &asked.requester)?;

        // A statement that is traced gets the spans of all its phases.
        let span = trace::statement(asked.protocol.name());
        if span.is_disabled()
            && let Some(outcome) = self.try_read(&asked, &place)
        {
            return outcome;
        }
        self.start_admitted(asked, place, span).await
    }

    /// Like [`Self::run`], but reports a refused admission at once, apart from later errors.
    pub fn start(
        self: &Arc<Self>,
        asked: StatementRequest,
    ) -> Result<
        impl Future<Output = Result<RunningStatement, StatementError>> + use<>,
        StatementError,
    > {
        let place = self.admit(&asked.sql, asked.protocol, &asked.requester)?;
        let span = trace::statement(asked.protocol.name());
        Ok(self.start_admitted(asked, place, span))
    }

    fn start_admitted(
        self: &Arc<Self>,
        asked: StatementRequest,
        place: StatementPermit,
        span: Span,
    ) -> impl Future<Output = Result<RunningStatement, StatementError>> + use<> {
        let (parts, completion_guard, batches) = completion::channel(BATCHES_BUFFERED);
        let (head, begun) = oneshot::channel();
        let service = self.clone();
        let run = async move {
            let watch = Stopwatch::start();
            let mut head = Some(head);
            let ended = execute_supervised(&service, &asked, &place, &mut head, &parts).await;
            drop(place);
            service.metrics.query_completed(ended.is_ok(), watch.elapsed());
            if let Err(error) = &ended {
                trace::statement_failed();
                // The send fails only if the client is gone.
                let _ = head.map(|head| head.send(Err(error.clone())));
            }
            completion_guard.finish(ended);
        };
        self.launch(run.instrument(span));
        async move {
            let ResultHeader { schema, as_of, tag, notices, values } =
                begun.await.unwrap_or_else(|_| Err(completion::aborted()))?;
            Ok(RunningStatement { schema, as_of, tag, notices, values, batches })
        }
    }

    /// Runs a statement on the query runtime, where a long one cannot delay appends. A caller on
    /// that runtime takes the first turn itself, so a lookup needs no task and wakes no thread.
    fn launch(&self, run: impl Future<Output = ()> + Send + 'static) {
        let mut run = Box::pin(run);
        let is_here = Handle::try_current().is_ok_and(|it| it.id() == self.runtime.id());
        // After a panic, the statement's completion guard reports the error.
        if !is_here || AssertUnwindSafe(&mut run).catch_unwind().now_or_never().is_none() {
            self.runtime.spawn(run);
        }
    }
}

/// Runs a statement until it ends or is interrupted. Its execution is dropped on return, so a
/// client that learns of a failure may roll back at once.
async fn execute_supervised(
    service: &StatementService,
    asked: &StatementRequest,
    place: &StatementPermit,
    head: &mut Option<oneshot::Sender<Result<ResultHeader, StatementError>>>,
    parts: &Parts,
) -> Result<(), StatementError> {
    let progress = Arc::new(WriteProgress::default());
    let cancelled = async {
        tokio::select! {
            biased;
            // The client has dropped the result.
            () = parts.closed() => {}
            () = place.stopped() => {}
            () = asked.cancel.notified() => {}
        }
    };
    let work = pin!(service.throttle.run(execute(service, &progress, asked, place, head, parts)));
    let timeout = place.timeout(asked.timeout);
    interruption::supervise(work, timeout, cancelled, || progress.interrupt()).await
}

async fn execute(
    service: &StatementService,
    progress: &Arc<WriteProgress>,
    asked: &StatementRequest,
    place: &StatementPermit,
    head: &mut Option<oneshot::Sender<Result<ResultHeader, StatementError>>>,
    parts: &Parts,
) -> Result<(), StatementError> {
    let ClientContext { caller, settings, .. } = &asked.requester;
    let engine = service.engine.for_statement(
        caller.clone(),
        Arc::clone(settings),
        asked.transaction.clone(),
        Arc::clone(progress),
    );
    let planning = trace::planning();
    let answer = engine
        .run_prepared(
            &asked.sql,
            &asked.parameters,
            asked.freshness.clone(),
            asked.prepared.as_deref(),
        )
        .await;
    drop(planning);
    let tag = answer.as_ref().map(|answer| answer.tag);
    service.guard.audit().statement(&asked.requester, asked.protocol, &asked.sql, tag);
    let mut answer = answer?;
    let schema = asked.told.clone().unwrap_or_else(|| answer.schema.clone());
    let values = asked.value_rows_max.and_then(|rows_max| answer.take_values(&schema, rows_max));
    let delivered = match values {
        Some(values) => {
            let QueryResult { as_of, tag, notices, .. } = answer;
            deliver_values(ResultHeader { schema, as_of, tag, notices, values }, place, head)
        }
        None => deliver(service, &engine, asked, answer, place, head, parts).await,
    };
    delivered.map_err(|error| match progress.state() {
        WriteState::Unchanged | WriteState::Committing => error,
        WriteState::Committed | WriteState::Appended => interruption::undelivered(&error),
    })
}

/// Sends a header that has all rows of its result.
fn deliver_values(
    header: ResultHeader,
    place: &StatementPermit,
    head: &mut Option<oneshot::Sender<Result<ResultHeader, StatementError>>>,
) -> Result<(), StatementError> {
    trace::record_statement_kind(&header.tag.to_string());
    let _executing = trace::executing();
    header.values.iter().try_for_each(|row| place.count(1, row_bytes(row)))?;
    if let Some(head) = head.take() {
        // The send fails only if the client is gone.
        let _ = head.send(Ok(header));
    }
    Ok(())
}

/// Sends the header and the rows of a result.
async fn deliver(
    service: &StatementService,
    engine: &Engine,
    asked: &StatementRequest,
    mut answer: QueryResult,
    place: &StatementPermit,
    head: &mut Option<oneshot::Sender<Result<ResultHeader, StatementError>>>,
    parts: &Parts,
) -> Result<(), StatementError> {
    let schema = answer.schema.clone();
    let as_of = answer.as_of.clone();
    let tag = answer.tag;
    let notices = answer.notices.clone();
    // PostgreSQL's protocol sends no frontier, so a retry can read views that have moved on.
    if asked.protocol == Protocol::Postgres {
        answer.as_of.clear();
    }
    // It also buffers a few rows, so outside of cursors nobody misses them while a node may fail.
    let may_hold = asked.protocol == Protocol::Postgres
        && asked.transaction.is_none()
        && !engine.host().live_peers().is_empty();
    let held_bytes = if may_hold { retry::HELD_BYTES } else { 0 };
    let mut batches = pin!(retry::rows(answer, held_bytes, |as_of| {
        // A frontier does not cover the transaction's own writes, so the first error stands.
        if asked.transaction.as_ref().is_some_and(|transaction| transaction.needs_commit()) {
            return std::future::ready(Err(SqlError::cancelled())).boxed();
        }
        if as_of.is_empty() {
            return engine.run_with(&asked.sql, &asked.parameters, asked.freshness.clone());
        }
        let known = as_of.iter().filter_map(|(name, frontier)| {
            Some((service.streams.get(name)?.stream.id, frontier.clone()))
        });
        engine.run_with(&asked.sql, &asked.parameters, Freshness::AsOf(known.collect()))
    }));
    trace::record_statement_kind(&tag.to_string());
    let _executing = trace::executing();
    let is_described = !asked.exact_schema;
    let schema = if is_described { described_schema(&schema, asked)? } else { schema };
    place.answers();
    // If the first batch is ready, let the handler send it together with the schema.
    let mut begun = batches.next().now_or_never();
    if let Some(head) = head.take() {
        let _ = head.send(Ok(ResultHeader {
            schema: schema.clone(),
            as_of,
            tag,
            notices,
            values: Vec::new(),
        }));
    }
    loop {
        let next = match begun.take() {
            Some(next) => next,
            None => batches.next().await,
        };
        let Some(batch) = next else { break };
        let batch = if is_described { cast_to_described(batch?, &schema)? } else { batch? };
        place.give(&batch)?;
        parts.send(Ok(batch)).await.map_err(|_| StatementError::Cancelled)?;
    }
    Ok(())
}

/// Returns `schema` with every column nullable. Results are described to clients in this way
/// because optimization changes the nullability of a plan's columns.
pub fn nullable(schema: &SchemaRef) -> SchemaRef {
    let fields = schema.fields().iter().map(|field| {
        let field = Field::clone(field).with_nullable(true);
        Arc::new(field)
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

fn described_schema(schema: &SchemaRef, asked: &StatementRequest) -> Result<SchemaRef, SqlError> {
    match &asked.told {
        Some(told) if told.fields().len() == schema.fields().len() && scale_varies(asked) => {
            let fields = told.fields().iter().zip(schema.fields()).map(|(told, planned)| {
                let are_decimals = match (told.data_type(), planned.data_type()) {
                    (DataType::List(told), DataType::List(planned)) => {
                        told.data_type().is_decimal() && planned.data_type().is_decimal()
                    }
                    (told, planned) => told.is_decimal() && planned.is_decimal(),
                };
                let data_type = if are_decimals { planned } else { told }.data_type();
                Field::clone(told).with_data_type(data_type.clone())
            });
            Ok(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
        }
        Some(told) if told.fields().len() == schema.fields().len() => Ok(told.clone()),
        Some(_) => {
            let reason = "the columns of the statement have changed; prepare it again";
            Err(SqlError::new(ErrorKind::Unsupported, reason))
        }
        None => Ok(nullable(schema)),
    }
}

/// Returns true if the scale of decimal results depends on the values of parameters, and the
/// protocol sends each number with a scale of its own.
fn scale_varies(asked: &StatementRequest) -> bool {
    let is_numeric = |it: &Parameter| match &it.column_type {
        ColumnType::List(item) => matches!(**item, ColumnType::Numeric { .. }),
        other => matches!(other, ColumnType::Numeric { .. }),
    };
    asked.protocol == Protocol::Postgres && asked.parameters.iter().any(is_numeric)
}

/// Casts a batch to the schema that was described to the client. The types rarely differ.
fn cast_to_described(batch: RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, SqlError> {
    let internal = |error: arrow::error::ArrowError| {
        SqlError::internal(format!("cannot cast the result to the described types: {error}"))
    };
    let columns = batch.columns().iter().zip(schema.fields()).map(|(column, field)| {
        if column.data_type() == field.data_type() {
            return Ok(column.clone());
        }
        // A value that does not fit must fail instead of becoming null.
        let options = CastOptions { safe: false, ..CastOptions::default() };
        cast_with_options(column, field.data_type(), &options)
    });
    let columns = columns.collect::<Result<Vec<_>, _>>().map_err(internal)?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options).map_err(internal)
}
