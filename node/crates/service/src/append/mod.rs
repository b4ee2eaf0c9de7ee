//! The append service: the one way into a stream for every protocol.
//!
//! The service applies admission control and quotas, hands the batch to ingestion and records the
//! outcome in the metrics. A protocol chooses how backpressure reaches its client:
//!
//! | method | when the node is overloaded | used by |
//! |---|---|---|
//! | [`append`](AppendService::append) | rejects with a time to retry | gRPC `Append`, OTLP |
//! | [`append_waiting`](AppendService::append_waiting) | waits and retries | `COPY`, Flight, HTTP |
//! | [`submit`](AppendService::submit) | waits; the ack follows later | gRPC `AppendStream` |
//!
//! The caller checks privileges first, because each protocol reports a refusal in its own way.

mod patience;
pub mod producers;

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_base::metrics::Metrics;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::ProducerSequence;
use alluvium_formats::rows;
use alluvium_query::SqlError;
use alluvium_runtime::error::{AppendError, RETRY_AFTER};
use alluvium_runtime::ingest::streams::{NotLocalOwner, ServedStream, Streams};
use alluvium_runtime::ingest::{AppendAck, ClientRows, Ingest, LocalAppendError, PendingAppend};
use alluvium_runtime::meta::MetaHandle;
use arrow::record_batch::RecordBatch;

use self::patience::Patience;
use self::producers::OpenProducers;

/// Appends batches to streams on behalf of clients and of the node itself.
#[derive(Debug)]
pub struct AppendService {
    ingest: Ingest,
    streams: Arc<Streams>,
    meta: Arc<MetaHandle>,
    metrics: Arc<Metrics>,
    /// The longest time for which [`Self::append_waiting`] retries.
    wait_max: Duration,
    producers: OpenProducers,
}

/// One batch from a client.
#[derive(Debug)]
pub struct AppendRequest<'a> {
    /// The user whose quota the batch counts against.
    pub caller: &'a Caller,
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
    pending: Result<PendingAppend, AppendError>,
    watch: Stopwatch,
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
        let producers = OpenProducers::default();
        AppendService { ingest, streams, meta, metrics, wait_max, producers }
    }

    /// Looks a stream up by name. Another node may just have created it, so this node's catalog
    /// catches up before the stream is reported missing.
    pub async fn stream(&self, name: &str) -> Result<Arc<ServedStream>, AppendError> {
        if let Some(stream) = self.streams.get(name) {
            return Ok(stream);
        }
        if let Err(error) = self.meta.catch_up().await {
            tracing::debug!(%error, "cannot bring the catalog up to date");
            return Err(AppendError::NotOwner { owner: None });
        }
        self.streams.get(name).ok_or_else(|| AppendError::UnknownStream { name: name.to_owned() })
    }

    /// Appends a batch and waits for its ack. Rejects the batch if the node is overloaded.
    pub async fn append(&self, request: AppendRequest<'_>) -> Result<AppendAck, LocalAppendError> {
        let AppendRequest { caller, stream, stamp, rows, routing } = request;
        let watch = Stopwatch::start();
        let outcome = async {
            self.stream(stream).await?;
            match routing {
                Routing::Forward => Ok(self.ingest.append(caller, stream, stamp, rows).await?),
                Routing::LocalOnly => self.ingest.append_here(caller, stream, stamp, rows).await,
            }
        };
        let outcome = outcome.await;
        self.metrics.append_completed(outcome.is_ok(), watch.elapsed());
        outcome
    }

    /// Appends rows of the log schema, waiting for capacity. A batch that may already be partly
    /// appended is retried only if it has a producer sequence, which makes the retry idempotent.
    /// A batch that finds no memory for several seconds fails with [`AppendError::Busy`].
    pub async fn append_waiting(
        &self,
        caller: &Caller,
        stream: &str,
        stamp: Option<ProducerSequence>,
        batch: RecordBatch,
    ) -> Result<AppendAck, AppendError> {
        let byte_count = rows::own_bytes(&batch);
        let watch = Stopwatch::start();
        let mut patience = Patience::new(self.wait_max);
        loop {
            let is_late = self.wait_max < watch.elapsed();
            match self.ingest.admit_waiting(caller, byte_count).await {
                Ok(permit) => {
                    let rows = ClientRows::Rows(batch.clone());
                    let pending = self.ingest.submit(stream, stamp, rows, permit);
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
    ///
    /// # Errors
    /// With [`Routing::LocalOnly`], if another node owns one of the batch's partitions.
    pub async fn submit(
        &self,
        request: AppendRequest<'_>,
        byte_count: usize,
    ) -> Result<Submitted, NotLocalOwner> {
        let AppendRequest { caller, stream, stamp, rows, routing } = request;
        let watch = Stopwatch::start();
        let pending = async {
            self.stream(stream).await?;
            let permit = self.ingest.admit_waiting(caller, byte_count).await?;
            match routing {
                Routing::Forward => Ok(self.ingest.submit(stream, stamp, rows, permit)?),
                Routing::LocalOnly => self.ingest.submit_here(stream, stamp, rows, permit),
            }
        };
        match pending.await {
            Ok(pending) => Ok(Submitted { pending: Ok(pending), watch }),
            Err(LocalAppendError::Append(error)) => Ok(Submitted { pending: Err(error), watch }),
            Err(LocalAppendError::NotLocalOwner(error)) => Err(error),
        }
    }

    /// Waits for the outcome of a submitted batch. `previous` is the batch that the same client
    /// had acknowledged just before it; see [`PendingAppend::acknowledged`].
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

    /// Appends rows that the node itself produced: those of `INSERT` and of the audit log. They
    /// count against no quota here and are not counted as requests in the metrics.
    pub(crate) async fn append_internal(
        &self,
        stream: &str,
        rows: ClientRows,
    ) -> Result<AppendAck, AppendError> {
        self.ingest.append(&Caller::Unrestricted, stream, None, rows).await
    }

    /// Waits until the user's quota allows `byte_count` more bytes, and charges them.
    pub(crate) async fn pace(&self, caller: &Caller, byte_count: usize) {
        self.ingest.pace(caller, byte_count).await;
    }

    /// Refuses a user who is over quota, so that a client which can retry need not wait.
    pub fn check_quota(&self, caller: &Caller) -> Result<(), AppendError> {
        self.ingest.check_quota(caller)
    }

    /// Returns the number of bytes that appends in flight may hold in total.
    pub fn pending_bytes_max(&self) -> usize {
        self.ingest.pending_bytes_max()
    }
}

impl Submitted {
    /// Returns the batch's producer sequence, if it has one and reached its partitions.
    pub fn stamp(&self) -> Option<ProducerSequence> {
        self.pending.as_ref().ok().and_then(PendingAppend::stamp)
    }

    /// True if the batch was refused before it reached any partition.
    pub fn is_refused(&self) -> bool {
        self.pending.is_err()
    }
}

/// Converts the error of an append without a producer sequence into a SQL error.
pub fn sql_error(error: AppendError) -> SqlError {
    let reason = error.to_string();
    match error {
        AppendError::UnknownStream { .. } => SqlError::NotFound { reason },
        AppendError::Invalid(_) => SqlError::InvalidArgument { reason },
        AppendError::Busy { .. } | AppendError::OverQuota { .. } | AppendError::DiskFull => {
            SqlError::ResourceExhausted { reason, retry_after: None }
        }
        AppendError::Lost | AppendError::InDoubt => SqlError::InDoubt { reason },
        AppendError::Damaged { .. }
        | AppendError::Fenced { .. }
        | AppendError::OutOfSequence { .. }
        | AppendError::NotOwner { .. }
        | AppendError::Refused { .. }
        | AppendError::NoMajority { .. }
        | AppendError::Suspended { .. }
        | AppendError::Stopping => SqlError::Unavailable { reason },
    }
}

/// True if the append failed and an immediate retry of the same batch may succeed.
fn is_transient(appended: &Result<AppendAck, AppendError>) -> bool {
    match appended {
        Err(
            AppendError::Busy { .. }
            | AppendError::NotOwner { .. }
            | AppendError::NoMajority { .. }
            | AppendError::Lost,
        ) => true,
        Ok(_)
        | Err(
            AppendError::UnknownStream { .. }
            | AppendError::Invalid(_)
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
