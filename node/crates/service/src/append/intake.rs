//! Fits a client's rows to the present definition of their stream.
//!
//! This node's catalog may lag behind an `ALTER STREAM` that another node has acknowledged. Before
//! a row is found bad because of a column, the catalog therefore catches up, and a stream that adds
//! columns gets the missing ones. The rows are then read again under the new definition.

use std::sync::{Arc, Weak};

use alluvium_core::partition::ProducerSequence;
use alluvium_core::schema::{Column, InputPolicy, StreamSchema, UnknownFields};
use alluvium_core::stream::Stream;
use alluvium_formats::rows::{self, BadRow, Intake, InvalidRows, Sifted};
use alluvium_formats::sql::ddl;
use alluvium_query::host::Freshness;
use alluvium_query::{Engine, ErrorKind};
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_runtime::ingest::streams::ServedStream;
use arrow::record_batch::RecordBatch;

use super::{AppendService, EngineSource, target};
use crate::client::ClientContext;

/// The largest input whose expressions are evaluated on the caller's thread. A larger one could
/// hold up the other requests of that thread for milliseconds.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// The most times that one batch is read again because its stream has changed.
const REREADS_MAX: usize = 4;

/// A client's rows, with what the protocol has found out about them.
#[derive(Clone, Debug)]
pub struct Input {
    /// The rows. Their columns are matched by name.
    pub rows: ClientRows,
    /// The rows that the protocol could not read. They need a dead-letter table.
    pub bad: Vec<BadRow>,
    /// The origin that dead letters record, such as a file name. It may be empty.
    pub source: String,
    /// A dead-letter table that replaces the stream's. The caller checks the privileges on it.
    pub dead_letters: Option<String>,
    /// The position that dead letters record for each row. If empty, rows are counted from 1.
    pub positions: Vec<u64>,
    /// True for rows that the node keeps about a client. Only the client's quota applies to them.
    pub is_internal: bool,
    /// True for rows of the source that replicates into the table.
    pub is_replicated: bool,
    /// The partition that gets the rows if the stream has no key, unless any may.
    pub partition: Option<u32>,
    /// True for a batch of a large load whose client sends the next without waiting for the ack.
    pub is_followed: bool,
    /// The stream as it was when the load began, if the rows are part of one statement.
    pub target: Option<Arc<Stream>>,
}

impl From<ClientRows> for Input {
    fn from(rows: ClientRows) -> Input {
        let (bad, source, positions) = Default::default();
        Input {
            rows,
            bad,
            source,
            dead_letters: None,
            positions,
            is_internal: false,
            is_replicated: false,
            partition: None,
            is_followed: false,
            target: None,
        }
    }
}

impl From<RecordBatch> for Input {
    fn from(batch: RecordBatch) -> Input {
        Input::from(ClientRows::Rows(batch))
    }
}

impl Input {
    /// Returns the input for events of a source that replicates.
    pub(crate) fn replicated(events: RecordBatch) -> Input {
        Input { is_replicated: true, ..Input::from(events) }
    }

    pub(super) fn byte_count(&self) -> usize {
        self.rows.byte_count() + self.bad.iter().map(|bad| bad.row.len()).sum::<usize>()
    }

    /// Returns the source that dead letters record. Their positions count from a batch's start, so
    /// it names a producer's batch.
    pub(super) fn origin(&self, stamp: Option<ProducerSequence>) -> String {
        let source = match (self.source.as_str(), &self.rows) {
            ("", ClientRows::Json(_)) => "JSON",
            ("", _) => "Arrow",
            (source, _) => source,
        };
        stamp.map_or_else(
            || source.to_owned(),
            |stamp| format!("{source}, batch {} of producer {}", stamp.sequence, stamp.producer.0),
        )
    }

    /// Returns the name of the table that takes the bad rows, if any.
    pub(super) fn table<'a>(&'a self, stream: &'a ServedStream) -> Option<&'a str> {
        let own = &stream.stream.definition.schema.input().dead_letters;
        self.dead_letters.as_ref().or(own.as_ref()).map(String::as_str)
    }
}

impl AppendService {
    /// Applies a stream's rules to rows without storing or altering anything. The result has all
    /// bad rows, even if the stream has no dead-letter table. Good rows that the client may not
    /// write are denied, as in an append.
    pub async fn check(
        &self,
        by: &ClientContext,
        stream: &str,
        input: impl Into<Input>,
    ) -> Result<Sifted, AppendError> {
        let (input, served) = (input.into(), self.stream(stream).await?);
        let served = self.caught_up(&served).await.unwrap_or(served);
        self.check_not_copy(&served.stream).await?;
        let mut schema = served.stream.definition.schema.clone();
        if let UnknownFields::Add { .. } = schema.input().unknown_fields {
            schema = ignoring_unknown_fields(schema);
        }
        let mut sifted = self.sift(by, &served, schema, &input.rows, true).await?;
        Box::pin(self.guard(by, &served, None, sifted.batch.clone())).await?;
        sifted.bad.extend(input.bad);
        sifted.bad.sort_by_key(|bad| bad.position);
        Ok(sifted)
    }

    /// Returns the good and the bad rows, and the version of the stream that they fit.
    pub(super) async fn fit(
        &self,
        by: &ClientContext,
        mut served: Arc<ServedStream>,
        input: &Input,
    ) -> Result<(Arc<ServedStream>, Sifted), AppendError> {
        if !input.is_replicated {
            self.check_not_copy(&served.stream).await?;
        }
        let mut outcome = self.read(by, &served, input).await;
        for attempt in 0..REREADS_MAX {
            if !is_due_to_columns(&outcome) {
                break;
            }
            let mut newer = if attempt == 0 { self.caught_up(&served).await } else { None };
            if newer.is_none() {
                newer = self.add_columns(by, &served, input).await?;
            }
            let Some(newer) = newer else { break };
            served = newer;
            outcome = self.read(by, &served, input).await;
        }
        let mut sifted = outcome?;
        for bad in &mut sifted.bad {
            let own = (bad.position as usize).checked_sub(1).and_then(|it| input.positions.get(it));
            bad.position = own.copied().unwrap_or(bad.position);
        }
        if !input.bad.is_empty() {
            sifted.bad.extend_from_slice(&input.bad);
            sifted.bad.sort_by_key(|bad| bad.position);
        }
        Ok((served, sifted))
    }

    /// Brings the catalog up to date, and returns the stream if its definition has changed.
    pub(super) async fn caught_up(&self, served: &ServedStream) -> Option<Arc<ServedStream>> {
        if let Err(error) = self.meta.catch_up().await {
            tracing::debug!(%error, "cannot bring the catalog up to date");
        }
        self.newer(served)
    }

    fn newer(&self, served: &ServedStream) -> Option<Arc<ServedStream>> {
        let present = self.streams.of(&served.stream)?;
        (present.stream.definition != served.stream.definition).then_some(present)
    }

    async fn read(
        &self,
        by: &ClientContext,
        served: &ServedStream,
        input: &Input,
    ) -> Result<Sifted, AppendError> {
        if let Some(target) = &input.target {
            target::check(target, &served.stream, &input.rows)?;
        }
        let (schema, has_table) = (&served.stream.definition.schema, input.table(served).is_some());
        if has_table || !rows::is_direct(schema) {
            return self.sift(by, served, schema.clone(), &input.rows, has_table).await;
        }
        Ok(Sifted { batch: input.rows.decode(served)?, bad: Vec::new(), source: None })
    }

    async fn sift(
        &self,
        by: &ClientContext,
        served: &ServedStream,
        schema: StreamSchema,
        rows: &ClientRows,
        keeps_going: bool,
    ) -> Result<Sifted, AppendError> {
        let computed = self.engine_of(by)?.computed_columns(&served.stream).map_err(refusal)?;
        // A draw from a sequence blocks its thread.
        let is_inline =
            rows.byte_count() <= INLINE_BYTES_MAX && !schema.columns().iter().any(Column::draws);
        let rows = rows.clone();
        let observed = Arc::clone(&computed);
        let sift = move || {
            let intake = Intake::new(&schema).computing(computed.as_ref());
            let intake = if keeps_going { intake.keep_going() } else { intake };
            match rows {
                ClientRows::Json(bytes) => intake.json(&bytes),
                ClientRows::Datums(records) => intake.datums(&records),
                ClientRows::ArrowIpc(bytes) => intake.batch(rows::read_ipc(bytes)?),
                ClientRows::Columns(batch) | ClientRows::Rows(batch) => intake.batch(batch),
            }
        };
        if is_inline {
            return Ok(sift()?);
        }
        match tokio::task::spawn_blocking(sift).await {
            Ok(_) if observed.was_unavailable() => Err(AppendError::Busy {
                reason: "the catalog could not supply values of a sequence",
            }),
            Ok(sifted) => Ok(sifted?),
            Err(error) if error.is_cancelled() => Err(AppendError::Stopping),
            Err(error) => Err(refusal(format!("the rows could not be read: {error}"))),
        }
    }

    /// Adds the columns that the rows need, and returns the stream if its definition has changed.
    async fn add_columns(
        &self,
        by: &ClientContext,
        served: &ServedStream,
        input: &Input,
    ) -> Result<Option<Arc<ServedStream>>, AppendError> {
        let definition = &served.stream.definition;
        if !matches!(definition.schema.input().unknown_fields, UnknownFields::Add { .. }) {
            return Ok(None);
        }
        let columns = new_columns(&definition.schema, &input.rows)?;
        if columns.is_empty() {
            return Ok(None);
        }
        // A batch that is denied must add no column. No policy can name the new fields yet.
        if !input.is_internal && self.is_restricted(by, &served.stream)? {
            let schema = ignoring_unknown_fields(definition.schema.clone());
            let known = Box::pin(self.sift(by, served, schema, &input.rows, true)).await?;
            Box::pin(self.guard(by, served, None, known.batch)).await?;
        }
        // Producers usually meet a new field together, and the first one adds it for all.
        let _adding = self.adding_columns.lock().await;
        if let Some(newer) = self.newer(served) {
            return Ok(Some(newer));
        }
        let action = |column| format!("ADD COLUMN IF NOT EXISTS {}", ddl::column(column));
        let actions = columns.iter().map(action).collect::<Vec<_>>().join(", ");
        let sql = format!("ALTER STREAM {} {actions}", ddl::table_name(&definition.name));
        match self.engine()?.run(&sql, Freshness::Linearizable).await {
            Ok(_) => Ok(self.caught_up(served).await),
            Err(error)
                if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::Unsupported) =>
            {
                Err(refusal(format!("cannot add columns for the unknown fields: {error}")))
            }
            Err(error) => {
                tracing::debug!(%error, stream = definition.name, "cannot add columns");
                Err(AppendError::Busy { reason: "the stream's new columns could not be added yet" })
            }
        }
    }

    pub(crate) fn engine(&self) -> Result<Engine, AppendError> {
        Ok(self.source()?.unrestricted_engine())
    }

    /// Returns the engine with the privileges and settings of a client.
    pub(super) fn engine_of(&self, by: &ClientContext) -> Result<Engine, AppendError> {
        Ok(self.engine()?.for_session(by.caller.clone(), Arc::clone(&by.settings)))
    }

    pub(super) fn source(&self) -> Result<Arc<dyn EngineSource>, AppendError> {
        self.engines.get().and_then(Weak::upgrade).ok_or(AppendError::Stopping)
    }
}

fn ignoring_unknown_fields(schema: StreamSchema) -> StreamSchema {
    let policy = InputPolicy { unknown_fields: UnknownFields::Ignore, dead_letters: None };
    schema.with_input(policy).expect("ignoring fields needs no column")
}

fn new_columns(schema: &StreamSchema, rows: &ClientRows) -> Result<Vec<Column>, InvalidRows> {
    Ok(match rows {
        ClientRows::Json(bytes) => rows::new_columns_of_json(schema, bytes),
        ClientRows::Datums(records) => rows::new_columns_of_datums(schema, records),
        ClientRows::ArrowIpc(bytes) => {
            rows::new_columns_of_batch(schema, &rows::read_ipc(bytes.clone())?)
        }
        ClientRows::Columns(batch) | ClientRows::Rows(batch) => {
            rows::new_columns_of_batch(schema, batch)
        }
    })
}

/// Returns true if other columns might take rows that were found bad.
fn is_due_to_columns(outcome: &Result<Sifted, AppendError>) -> bool {
    match outcome {
        Ok(sifted) => sifted.bad.iter().any(|bad| bad.column.is_some()),
        Err(error) => names_a_column(error),
    }
}

pub(super) fn names_a_column(error: &AppendError) -> bool {
    matches!(error, AppendError::Invalid(invalid) if invalid.column().is_some())
}

/// Returns an error for a batch that fails again if it is sent again.
pub(super) fn refusal(reason: impl ToString) -> AppendError {
    AppendError::Invalid(InvalidRows::Malformed { reason: reason.to_string() })
}
