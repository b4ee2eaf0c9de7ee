//! The append service: the one way into a stream for every protocol.
//!
//! The service applies admission control and quotas, fits the rows to the stream (`intake`), sets
//! bad ones aside (`dead_letters`), hands the others to ingestion and records the outcome in the
//! metrics. A protocol chooses how backpressure reaches its client:
//!
//! | method | when the node is overloaded | used by |
//! |---|---|---|
//! | [`append`](AppendService::append) | rejects with a time to retry | gRPC `Append`, OTLP |
//! | [`append_waiting`](AppendService::append_waiting) | waits and retries | HTTP, sources |
//! | [`BulkAppend`] | the same, with many batches in flight | `COPY`, Flight |
//! | [`submit`](AppendService::submit) | waits; the ack follows later | gRPC `AppendStream` |
//! | [`submit_records`](AppendService::submit_records) | the same | Kafka's Produce |
//!
//! The caller checks first that the client may add rows, because each protocol reports that refusal
//! in its own way. What depends on the rows is checked here (`guard`).

mod bulk;
mod copies;
mod dead_letters;
mod guard;
mod intake;
mod load;
mod load_group;
mod mirrored;
mod patience;
pub mod producers;
mod records;
mod target;
mod unique;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_base::metrics::Metrics;
use alluvium_core::ids::PartitionNumber;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::{ProducerSequence, RECENT_BATCHES_MAX};
use alluvium_core::stream::Stream;
use alluvium_formats::columns::log_schema;
use alluvium_formats::rows::{self, BadRow, InvalidRows, Sifted};
use alluvium_formats::value::{self, Value};
use alluvium_query::rights::Rights;
use alluvium_query::{Engine, ErrorKind, SqlError};
use alluvium_runtime::error::{AppendError, RETRY_AFTER};
use alluvium_runtime::ingest::streams::{NotLocalOwner, ServedStream, Streams};
use alluvium_runtime::ingest::{
    AppendAck, ClientRows, Ingest, LocalAppendError, SMALL_BYTES_MAX, SmallRows,
};
use alluvium_runtime::meta::MetaHandle;
use alluvium_runtime::partition::Permit;
use alluvium_runtime::shortage::Shortage;
use arrow::record_batch::RecordBatch;

use self::bulk::SpareProducers;
use self::dead_letters::{Letters, Receipt};
use self::guard::HandedOver;
use self::intake::names_a_column;
use self::patience::Patience;
use self::producers::OpenProducers;
use crate::client::ClientContext;

pub use self::bulk::BulkAppend;
pub use self::intake::Input;
pub use self::load_group::LoadGroup;
pub use self::records::{RecordRows, bad_record};

/// Supplies the SQL engine that computes and adds columns, and the privileges of clients.
pub trait EngineSource: std::fmt::Debug + Send + Sync {
    /// Returns an engine whose statements are not subject to privileges.
    fn unrestricted_engine(&self) -> Engine;

    /// Returns the current privileges of a caller.
    fn rights(&self, caller: &Caller) -> Rights;

    /// Returns the reason why clients may not write to a table, if a source keeps it as a copy.
    fn copy_refusal(&self, table: &str) -> Option<String>;

    /// Records in the audit log that a batch was denied.
    fn record_denial(&self, by: &ClientContext, stream: &str, reason: &str);
}

/// Appends batches to streams on behalf of clients and of the node itself.
#[derive(Debug)]
pub struct AppendService {
    ingest: Ingest,
    streams: Arc<Streams>,
    meta: Arc<MetaHandle>,
    pub(crate) metrics: Arc<Metrics>,
    /// The longest time for which [`Self::append_waiting`] retries.
    wait_max: Duration,
    /// The refusals of statements for lack of disk space.
    disk_shortage: Shortage,
    producers: OpenProducers,
    spare_producers: SpareProducers,
    /// The reference is weak because the engine's host holds this service.
    engines: OnceLock<Weak<dyn EngineSource>>,
    /// Held while this node adds columns for unknown fields.
    adding_columns: tokio::sync::Mutex<()>,
}

/// One batch from a client.
#[derive(Debug)]
pub struct AppendRequest<'a> {
    /// The client, whose quota and row policies apply.
    pub by: &'a ClientContext,
    /// The name of the stream.
    pub stream: &'a str,
    /// The producer and sequence number that make a retry idempotent, if the client sent them.
    pub stamp: Option<ProducerSequence>,
    /// The events.
    pub rows: ClientRows,
    /// The treatment of partitions that other nodes own.
    pub routing: Routing,
}

/// The treatment of a batch that has rows for partitions which other nodes own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// Forward the rows to their owners.
    Forward,
    /// Refuse the batch and name an owner. Clients that route batches themselves ask for this.
    LocalOnly,
}

/// A batch that [`AppendService::submit`] has handed to its partitions or has refused.
#[derive(Debug)]
pub struct Submitted {
    pending: Result<Dispatched, AppendError>,
    watch: Stopwatch,
}

/// A batch whose bad rows are durable, and whose good rows are with their partitions.
#[derive(Debug)]
struct Dispatched {
    good: HandedOver,
    bad: Option<Receipt>,
}

impl AppendService {
    /// Creates the service of one node.
    pub fn new(
        ingest: Ingest,
        streams: Arc<Streams>,
        meta: Arc<MetaHandle>,
        metrics: Arc<Metrics>,
        wait_max: Duration,
    ) -> AppendService {
        AppendService {
            ingest,
            streams,
            meta,
            metrics,
            wait_max,
            disk_shortage: Shortage::default(),
            producers: OpenProducers::default(),
            spare_producers: SpareProducers::default(),
            engines: OnceLock::new(),
            adding_columns: tokio::sync::Mutex::default(),
        }
    }

    /// Connects the SQL engine, which is created after this service.
    pub fn use_engine_of(&self, source: &Arc<impl EngineSource + 'static>) {
        let source = Arc::downgrade(source);
        self.engines.get_or_init(|| source);
    }

    /// Looks a stream up by its present or a former name. Another node may just have created it, so
    /// this node's catalog catches up before the stream is reported missing.
    pub async fn stream(&self, name: &str) -> Result<Arc<ServedStream>, AppendError> {
        if let Ok(stream) = self.known_stream(name) {
            return Ok(stream);
        }
        if let Err(error) = self.meta.catch_up().await {
            tracing::debug!(%error, "cannot bring the catalog up to date");
            return Err(AppendError::NotOwner { owner: None });
        }
        self.known_stream(name)
    }

    fn known_stream(&self, name: &str) -> Result<Arc<ServedStream>, AppendError> {
        let renamed = || self.streams.get(&self.streams.present_name(name));
        let found = self.streams.get(name).or_else(renamed);
        found.ok_or_else(|| AppendError::UnknownStream { name: name.to_owned() })
    }

    /// Appends a batch and waits for its ack. Rejects the batch if the node is overloaded.
    pub async fn append(&self, request: AppendRequest<'_>) -> Result<AppendAck, LocalAppendError> {
        let watch = Stopwatch::start();
        let outcome = async { self.append_to(self.stream(request.stream).await?, request).await };
        let outcome = outcome.await;
        self.metrics.append_completed(outcome.is_ok(), watch.elapsed());
        outcome
    }

    async fn append_to(
        &self,
        mut served: Arc<ServedStream>,
        request: AppendRequest<'_>,
    ) -> Result<AppendAck, LocalAppendError> {
        let AppendRequest { by, stamp, rows, routing, .. } = request;
        let may_share = stamp.is_none()
            && routing == Routing::Forward
            && rows::is_direct(&served.stream.definition.schema)
            && self.copy_refusal(&served.stream).is_none()
            && !self.is_restricted(by, &served.stream)?;
        if let Some(small) = rows.small().filter(|_| may_share) {
            let permit = self.ingest.admit(&by.user(), rows.byte_count())?;
            served = match self.ingest.append_small(&served, small, permit).await {
                Err(error) if names_a_column(&error) => {
                    Box::pin(self.caught_up(&served)).await.ok_or(error)?
                }
                outcome => return Ok(outcome?),
            };
        }
        let permit = Arc::new(self.ingest.admit(&by.user(), rows.byte_count())?);
        let input = Input::from(rows);
        let dispatched =
            Box::pin(self.dispatch(by, served, stamp, &input, routing, permit)).await?;
        Ok(dispatched.acknowledged(None).await?)
    }

    /// Appends a batch, waiting for capacity. A batch that may already be partly appended is
    /// retried only if it has a producer sequence, which makes the retry idempotent. A batch that
    /// finds no memory for several seconds fails with [`AppendError::Busy`].
    pub async fn append_waiting(
        &self,
        by: &ClientContext,
        stream: &str,
        stamp: Option<ProducerSequence>,
        input: impl Into<Input>,
    ) -> Result<AppendAck, AppendError> {
        let input = input.into();
        let byte_count = input.byte_count();
        let watch = Stopwatch::start();
        let mut patience = Patience::new(self.wait_max);
        loop {
            let is_late = self.wait_max < watch.elapsed();
            match self.ingest.admit_waiting(&by.user(), byte_count).await {
                Ok(permit) => {
                    let pending = async {
                        let served = self.known_stream(stream)?;
                        self.dispatch(by, served, stamp, &input, Routing::Forward, permit).await
                    };
                    let pending = pending.await.map_err(forwarded);
                    let outcome = self.acknowledged(Submitted { pending, watch }, None).await;
                    if stamp.is_none() || is_late || !is_transient(&outcome) {
                        return outcome;
                    }
                }
                Err(error) if patience.waits_after(&error, watch.elapsed()) => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Waits for capacity and hands a batch of `byte_count` bytes to its partitions, in the order
    /// of calls. [`Self::acknowledged`] waits for the outcome, so a client can pipeline batches.
    /// `is_followed` is as in [`Input`].
    ///
    /// # Errors
    /// With [`Routing::LocalOnly`], if another node owns one of the batch's partitions.
    pub async fn submit(
        &self,
        request: AppendRequest<'_>,
        byte_count: usize,
        is_followed: bool,
    ) -> Result<Submitted, NotLocalOwner> {
        let AppendRequest { by, stream, stamp, rows, routing } = request;
        let watch = Stopwatch::start();
        let pending = async {
            self.stream(stream).await?;
            let permit = self.ingest.admit_waiting(&by.user(), byte_count).await?;
            // The stream may have changed during the wait.
            let input = Input { is_followed, ..rows.into() };
            self.dispatch(by, self.known_stream(stream)?, stamp, &input, routing, permit).await
        };
        match pending.await {
            Ok(pending) => Ok(Submitted { pending: Ok(pending), watch }),
            Err(LocalAppendError::Append(error)) => Ok(Submitted { pending: Err(error), watch }),
            Err(LocalAppendError::NotLocalOwner(error)) => Err(error),
        }
    }

    /// Fits a batch to its stream, writes its bad rows, and hands the others to their partitions.
    async fn dispatch(
        &self,
        by: &ClientContext,
        served: Arc<ServedStream>,
        stamp: Option<ProducerSequence>,
        input: &Input,
        routing: Routing,
        permit: Permit,
    ) -> Result<Dispatched, LocalAppendError> {
        let (served, Sifted { batch, bad, source }) = self.fit(by, served, input).await?;
        let (batch, settlement) = if input.is_internal {
            (batch, None)
        } else {
            self.guard_or_commit(by, &served, stamp, batch).await?
        };
        served.await_rerouting().await?;
        let split = match routing {
            Routing::Forward => match input.partition {
                Some(turn) => self.ingest.split_numbered(Arc::clone(&served), stamp, batch, turn),
                None => self.ingest.split(Arc::clone(&served), stamp, batch),
            },
            Routing::LocalOnly => self.ingest.split_here(Arc::clone(&served), stamp, batch)?,
        };
        let mut receipt = None;
        if !bad.is_empty() {
            let source = source.unwrap_or_else(|| input.origin(stamp));
            let table = input.table(&served);
            let letters = Letters { stream: &served, table, source: &source, stamp, rows: &bad };
            receipt = Some(Box::pin(self.write_dead_letters(letters, &permit)).await?);
        }
        // A batch with a settlement is awaited before the next is read.
        let is_followed = input.is_followed && settlement.is_none();
        let good = HandedOver::of(split.hand_over_in_load(permit, is_followed)?, settlement).await;
        Ok(Dispatched { good, bad: receipt })
    }

    /// Waits for the outcome of a submitted batch. `previous` is the batch that the same client
    /// had acknowledged just before it; see
    /// [`alluvium_runtime::ingest::PendingAppend::acknowledged`].
    pub async fn acknowledged(
        &self,
        submitted: Submitted,
        previous: Option<&ProducerSequence>,
    ) -> Result<AppendAck, AppendError> {
        let outcome = match submitted.pending {
            Ok(pending) => pending.acknowledged(previous).await,
            Err(error) => Err(error),
        };
        self.metrics.append_completed(outcome.is_ok(), submitted.watch.elapsed());
        outcome
    }

    /// Appends rows that the node itself produced, such as those of the audit log. They count
    /// against no quota and are not counted as requests in the metrics.
    pub(crate) async fn append_internal(
        &self,
        stream: &str,
        rows: ClientRows,
    ) -> Result<AppendAck, AppendError> {
        let by = &ClientContext::new(Caller::Unrestricted, None);
        let request = AppendRequest { by, stream, stamp: None, rows, routing: Routing::Forward };
        self.append_to(self.known_stream(stream)?, request).await.map_err(forwarded)
    }

    /// Like [`Self::append_internal`], for rows of a statement that has applied the rules of
    /// `planned`. They are applied again if the stream has changed since.
    pub(crate) async fn append_inserted(
        &self,
        planned: &Stream,
        served: Arc<ServedStream>,
        batch: RecordBatch,
    ) -> Result<AppendAck, AppendError> {
        if served.stream.definition != planned.definition {
            let name = &served.stream.definition.name;
            return self.append_internal(name, ClientRows::Rows(batch)).await;
        }
        let permit = self.admit_statement(rows::own_bytes(&batch)).await?;
        if batch.num_rows() != 0 && rows::own_bytes(&batch) <= SMALL_BYTES_MAX {
            let permit = Arc::into_inner(permit).expect("a new permit is not shared");
            return self.ingest.append_small(&served, SmallRows::Decoded(batch), permit).await;
        }
        self.ingest.split(served, None, batch).hand_over(permit)?.acknowledged(None).await
    }

    /// Like [`Self::append_inserted`], for one row.
    pub(crate) async fn append_inserted_row(
        &self,
        planned: &Stream,
        served: Arc<ServedStream>,
        row: Vec<Value>,
    ) -> Result<AppendAck, AppendError> {
        let byte_count = value::row_bytes(&row);
        if SMALL_BYTES_MAX < byte_count || served.stream.definition != planned.definition {
            let batch = value::batch_of(&log_schema(&planned.definition.schema), &[&row]);
            let batch =
                batch.map_err(|error| InvalidRows::Malformed { reason: error.to_string() })?;
            return Box::pin(self.append_inserted(planned, served, batch)).await;
        }
        let permit = self.admit_statement(byte_count).await?;
        let permit = Arc::into_inner(permit).expect("a new permit is not shared");
        self.ingest.append_small(&served, SmallRows::Values(row), permit).await
    }

    /// Waits for capacity and appends events of a table that the engine has built and routed. They
    /// are stored under the definition for which they were built.
    pub(crate) async fn append_placed(
        &self,
        table: (Arc<ServedStream>, &Stream),
        partition: PartitionNumber,
        events: RecordBatch,
    ) -> Result<AppendAck, AppendError> {
        let permit = self.admit_statement(rows::own_bytes(&events)).await?;
        self.ingest.place(table, partition, events)?.hand_over(permit)?.acknowledged(None).await
    }

    /// Waits for capacity like [`Self::append_waiting`], and briefly for disk space, because a
    /// statement that fails midway cannot be repeated.
    async fn admit_statement(&self, byte_count: usize) -> Result<Permit, AppendError> {
        loop {
            match self.admit_patiently(&Caller::Unrestricted, byte_count).await {
                Ok(permit) => {
                    self.disk_shortage.end();
                    return Ok(permit);
                }
                Err(AppendError::DiskFull) if self.disk_shortage.waits_after_refusal() => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    pub(crate) async fn admit_patiently(
        &self,
        by: &Caller,
        byte_count: usize,
    ) -> Result<Permit, AppendError> {
        let (watch, mut patience) = (Stopwatch::start(), Patience::new(self.wait_max));
        loop {
            match self.ingest.admit_waiting(by, byte_count).await {
                Err(error) if patience.waits_after(&error, watch.elapsed()) => {}
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Writes the bad rows of a statement to the stream's dead-letter table.
    pub(crate) async fn set_aside_inserted(
        &self,
        stream: &ServedStream,
        rows: &[BadRow],
    ) -> Result<(), AppendError> {
        let byte_count = rows.iter().map(|bad| bad.row.len()).sum();
        let permit = Arc::new(self.ingest.admit(&Caller::Unrestricted, byte_count)?);
        let table = stream.stream.definition.schema.input().dead_letters.as_deref();
        let letters = Letters { stream, table, source: "INSERT", stamp: None, rows };
        self.write_dead_letters(letters, &permit).await.map(drop)
    }

    /// Waits until the user's quota allows `byte_count` more bytes, and charges them.
    pub(crate) async fn pace(&self, caller: &Caller, byte_count: usize) {
        self.ingest.pace(caller, byte_count).await;
    }

    /// Refuses a user who is over quota, so that a client which can retry need not wait.
    pub fn check_quota(&self, caller: &Caller) -> Result<(), AppendError> {
        self.ingest.check_quota(caller)
    }

    /// Returns true if a large load with this many batches in flight may send another. Beyond the
    /// window of any call, loads use only half of the append budget, so that they do not make the
    /// node refuse other appends.
    pub fn has_room_for_load(&self, batches_in_flight: usize) -> bool {
        batches_in_flight < RECENT_BATCHES_MAX || self.ingest.has_spare_budget()
    }

    /// Returns the number of bytes that appends in flight may hold in total.
    pub fn pending_bytes_max(&self) -> usize {
        self.ingest.pending_bytes_max()
    }
}

impl Dispatched {
    async fn acknowledged(
        self,
        previous: Option<&ProducerSequence>,
    ) -> Result<AppendAck, AppendError> {
        let mut ack = self.good.acknowledged(previous).await?;
        if let Some(receipt) = self.bad {
            receipt.add_to(&mut ack);
        }
        Ok(ack)
    }
}

impl Submitted {
    /// Returns the batch's producer sequence, if it has one and reached its partitions.
    pub fn stamp(&self) -> Option<ProducerSequence> {
        self.pending.as_ref().ok().and_then(|pending| pending.good.stamp())
    }

    /// True if the batch was refused before it reached any partition.
    pub fn is_refused(&self) -> bool {
        self.pending.is_err()
    }
}

/// Converts the error of a batch with [`Routing::Forward`], which needs no local owner.
fn forwarded(error: LocalAppendError) -> AppendError {
    match error {
        LocalAppendError::Append(error) => error,
        LocalAppendError::NotLocalOwner(_) => AppendError::NotOwner { owner: None },
    }
}

/// Converts the error of an append without a producer sequence into a SQL error.
pub fn sql_error(error: AppendError) -> SqlError {
    let reason = error.to_string();
    match error {
        AppendError::UnknownStream { .. } => SqlError::not_found(reason),
        AppendError::Invalid(rows) => SqlError::new(ErrorKind::InvalidArgument, reason)
            .with_state(SqlError::from(rows).state()),
        AppendError::Denied { .. } => SqlError::denied(reason),
        AppendError::Busy { .. } | AppendError::OverQuota { .. } | AppendError::DiskFull => {
            SqlError::exhausted(reason)
        }
        AppendError::Lost | AppendError::InDoubt => SqlError::in_doubt(reason),
        AppendError::Damaged { .. }
        | AppendError::Fenced { .. }
        | AppendError::OutOfSequence { .. }
        | AppendError::NotOwner { .. }
        | AppendError::Refused { .. }
        | AppendError::NoMajority { .. }
        | AppendError::Suspended { .. }
        | AppendError::Split
        | AppendError::Stopping => SqlError::unavailable(reason),
    }
}

/// True if the append failed and an immediate retry of the same batch may succeed.
fn is_transient(appended: &Result<AppendAck, AppendError>) -> bool {
    match appended {
        Err(
            AppendError::Busy { .. }
            | AppendError::NotOwner { .. }
            | AppendError::NoMajority { .. }
            | AppendError::Split
            | AppendError::Lost,
        ) => true,
        Ok(_)
        | Err(
            AppendError::UnknownStream { .. }
            | AppendError::Invalid(_)
            | AppendError::Denied { .. }
            | AppendError::OverQuota { .. }
            | AppendError::DiskFull
            | AppendError::Damaged { .. }
            | AppendError::Fenced { .. }
            | AppendError::OutOfSequence { .. }
            | AppendError::Refused { .. }
            | AppendError::Suspended { .. }
            | AppendError::InDoubt
            | AppendError::Stopping,
        ) => false,
    }
}
