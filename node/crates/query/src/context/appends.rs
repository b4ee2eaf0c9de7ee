//! Appends the rows of a query to a stream, for `INSERT` and `CREATE STREAM … AS`.

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::RowCommand;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns;
use alluvium_formats::rows::{self, Intake, Sifted, dead_letters};
use alluvium_sql::error::SqlError;
use alluvium_sql::error::SqlState;
use alluvium_sql::names::table_named;
use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema};
use datafusion::sql::sqlparser::ast;
use futures::{StreamExt, TryStreamExt, stream};

use super::Context;
use super::insert_columns::Defaulted;
use super::staging::{self, HeldEvents};
use crate::output::BatchStream;

/// Maximum number of rows in one append.
const APPEND_ROWS_MAX: usize = 100_000;

/// Maximum size of one append, below the size limit of one RPC.
const APPEND_BYTES_MAX: usize = 4 << 20;

/// Cuts a batch into slices that each fit into an append, or have one row.
pub(crate) fn pieces(batch: RecordBatch) -> Vec<RecordBatch> {
    let count = batch.num_rows();
    if count <= 1 || count <= APPEND_ROWS_MAX && rows::own_bytes(&batch) <= APPEND_BYTES_MAX {
        return vec![batch];
    }
    let half = count / 2;
    [pieces(batch.slice(0, half)), pieces(batch.slice(half, count - half))].concat()
}

/// Applies [`pieces`] to the batches of a query, which limits only their rows and not their bytes.
pub(crate) fn in_pieces(batches: BatchStream) -> BatchStream {
    batches.map_ok(|batch| stream::iter(pieces(batch)).map(Ok)).try_flatten().boxed()
}

/// The appends of one statement.
pub(crate) struct Appends<'a> {
    engine: &'a Context,
    stream: &'a Arc<Stream>,
    defaulted: Defaulted,
    waiting: Vec<RecordBatch>,
    /// The rows for the statement's transaction. Without it, they are appended at once.
    held: Option<HeldEvents>,
    /// The number of good rows.
    accepted: u64,
    /// The number of rows appended.
    pub(crate) done: u64,
    /// The number of rows sent to the dead-letter table.
    set_aside: u64,
    frontier: Frontier,
    /// The first warning about the appended rows.
    notice: Option<String>,
    /// The warning that the rows have exceeded the size of a transaction.
    size_notice: Option<String>,
}

impl<'a> Appends<'a> {
    pub(crate) fn new(
        engine: &'a Context,
        stream: &'a Arc<Stream>,
        defaulted: Defaulted,
    ) -> Appends<'a> {
        let (waiting, frontier) = (Vec::new(), Frontier::default());
        Appends {
            engine,
            stream,
            defaulted,
            waiting,
            held: None,
            accepted: 0,
            done: 0,
            set_aside: 0,
            frontier,
            notice: None,
            size_notice: None,
        }
    }

    /// Appends batches that have the stream's columns in order.
    pub(crate) async fn append_all(&mut self, batches: BatchStream) -> Result<(), SqlError> {
        let mut batches = in_pieces(batches);
        self.held = staging::open(self.engine)?.map(|_| HeldEvents::default());
        while let Some(batch) = batches.next().await.transpose()? {
            let rows: usize = self.waiting.iter().map(RecordBatch::num_rows).sum();
            let bytes: usize = self.waiting.iter().map(RecordBatch::get_array_memory_size).sum();
            let is_full = APPEND_ROWS_MAX < rows + batch.num_rows()
                || APPEND_BYTES_MAX < bytes + batch.get_array_memory_size();
            if is_full {
                self.flush().await?;
            }
            self.waiting.push(batch);
        }
        self.flush().await?;
        let Some(held) = self.held.take() else { return Ok(()) };
        let batches = held.into_batches(self.stream)?;
        staging::stage(self.engine, self.stream, &|buffer| {
            batches.iter().try_for_each(|events| buffer.add_events(events))
        })
    }

    /// Returns the number of rows appended, the stream's frontier by name, and the warnings.
    pub(crate) fn finish(self) -> (u64, Vec<(String, Frontier)>, Vec<String>) {
        let definition = &self.stream.definition;
        let table = definition.schema.input().dead_letters.as_ref().filter(|_| 0 < self.set_aside);
        let set_aside =
            table.map(|it| format!("{} ({})", dead_letters::notice(it), self.set_aside));
        let notices = self.notice.into_iter().chain(self.size_notice).chain(set_aside).collect();
        (self.accepted, vec![(definition.name.clone(), self.frontier)], notices)
    }

    async fn flush(&mut self) -> Result<(), SqlError> {
        let waiting = std::mem::take(&mut self.waiting);
        let Some(first) = waiting.first() else {
            return Ok(());
        };
        let batch = arrow::compute::concat_batches(&first.schema(), &waiting)
            .map_err(|error| SqlError::internal(error.to_string()))?;
        let has_table = self.stream.definition.schema.input().dead_letters.is_some();
        let Sifted { batch, mut bad, .. } =
            self.engine.sift(self.stream, &self.defaulted, batch, has_table)?;
        self.engine.check_new_rows(self.stream, RowCommand::Insert, &batch).await?;
        let (host, count) = (&self.engine.host, batch.num_rows() as u64);
        if self.notice.is_none() {
            self.notice = host.append_notice(self.stream, &batch);
        }
        let bad_bytes: usize = bad.iter().map(|bad| bad.row.len()).sum();
        host.pace(&self.engine.user(), rows::own_bytes(&batch) + bad_bytes).await;
        if !bad.is_empty() {
            bad.iter_mut().for_each(|row| row.position += self.accepted + self.set_aside);
            host.append_dead_letters(self.stream, &bad).await?;
            self.set_aside += bad.len() as u64;
        }
        self.accepted += count;
        let Some(mut held) = self.held.take() else { return self.append(batch).await };
        if held.push(self.engine, self.stream, batch)? {
            self.held = Some(held);
            return Ok(());
        }
        self.size_notice = Some(staging::leave_transaction(self.engine, self.stream)?);
        for batch in held.into_batches(self.stream)? {
            self.append(batch).await?;
        }
        Ok(())
    }

    async fn append(&mut self, batch: RecordBatch) -> Result<(), SqlError> {
        let count = batch.num_rows() as u64;
        staging::record_direct_write(self.engine);
        self.frontier.merge(&self.engine.host.append(self.stream, batch).await?);
        self.done += count;
        Ok(())
    }
}

impl Context {
    /// Applies a stream's input rules to rows of a query. Bad rows are an error, unless they are
    /// to be set aside.
    pub(crate) fn sift(
        &self,
        stream: &Arc<Stream>,
        defaulted: &Defaulted,
        mut batch: RecordBatch,
        sets_aside: bool,
    ) -> Result<Sifted, SqlError> {
        let schema = &stream.definition.schema;
        let omitted = defaulted.take_omitted(&mut batch);
        let fields = batch.schema_ref().fields().iter().zip(schema.columns());
        let fields = fields.map(|(field, column)| Field::clone(field).with_name(&column.name));
        let named = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let batch = RecordBatch::try_new(named, batch.columns().to_vec())
            .map_err(|error| SqlError::internal(error.to_string()))?;
        let sifted = if rows::is_direct(schema) {
            let conformed = rows::conform(&columns::log_schema(schema), schema, batch);
            conformed.map(|batch| Sifted { batch, bad: Vec::new(), source: None })
        } else {
            let mut computed = self.columns_in_session(stream)?;
            computed.is_stored = defaulted.is_stored;
            let intake = Intake::new(schema).computing(&computed);
            let intake = if sets_aside { intake.keep_going() } else { intake };
            let sifted = intake.batch_omitting(batch, omitted);
            computed.sequences.failure.lock().take().map_or(Ok(()), Err)?;
            sifted
        };
        sifted.map_err(SqlError::from)
    }
}

impl Context {
    /// Fails if only a source may write to a table.
    pub(crate) fn check_not_copy(&self, table: &str) -> Result<(), SqlError> {
        self.host.copy_refusal(table).map_or(Ok(()), |reason| Err(SqlError::denied(reason)))
    }

    /// Returns the stream into which the caller may insert.
    pub(crate) fn target(&self, insert: &ast::Insert) -> Result<Arc<Stream>, SqlError> {
        let ast::TableObject::TableName(name) = &insert.table else {
            return Err(SqlError::unsupported("the target of INSERT must be the name of a stream"));
        };
        self.writable(name, Privilege::Insert)
    }

    /// Returns the stream of this name if the caller has a privilege to write to it.
    pub(crate) fn writable(
        &self,
        name: &ast::ObjectName,
        privilege: Privilege,
    ) -> Result<Arc<Stream>, SqlError> {
        let Some(table) = table_named(name) else {
            return Err(SqlError::invalid(format!(
                "\"{name}\" is not a stream: INSERT supports only streams"
            ))
            .with_state(SqlState::InvalidText));
        };
        self.rights().on_table(privilege, &table)?;
        if self.host.views().contains_key(&table) {
            return Err(SqlError::invalid(format!(
                "\"{table}\" is a view: insert into the streams that it reads"
            )));
        }
        if self.host.foreign().contains_key(&table) {
            return Err(SqlError::unsupported(format!(
                "\"{table}\" is a foreign table: write to it with CREATE SINK"
            )));
        }
        self.check_not_copy(&table)?;
        let known = self.host.catalog();
        let unknown = || SqlError::unknown_stream(&table, known.keys().map(String::as_str));
        known.get(&table).cloned().ok_or_else(unknown)
    }
}
