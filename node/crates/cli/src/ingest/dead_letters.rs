//! Appends the bad rows of an ingest to a dead-letter table exactly once.
//!
//! The table has a producer of its own, whose position counts the bad rows of the input. A rerun
//! skips that many. The producer is named after the id of the ingest's producer, so `DROP PRODUCER`
//! makes both start again.
//!
//! Invariant: a bad row is acknowledged before any later good row is sent. A rerun therefore finds
//! all bad rows stored that precede the good rows which it skips.

use alluvium_base::clock;
use alluvium_client::appender::{Appender, Batch};
use alluvium_client::{Client, Rows};
use alluvium_formats::rows::{self, BadRow, dead_letters};
use arrow::record_batch::RecordBatch;

use super::input::BadRows;
use super::position::Position;
use super::target;
use crate::error::CliError;

/// The dead letters of one run.
#[derive(Debug)]
pub struct DeadLetters {
    client: Client,
    table: String,
    stream: String,
    producer: String,
    /// True if the bad rows that earlier runs stored need not be compared.
    is_same_input: bool,
    /// Opened at the first bad row, so that a clean input needs no privilege on the table.
    session: Option<Session>,
    /// The number of bad rows so far.
    seen: u64,
    /// The checksum of the bad rows so far.
    checksum: crc32fast::Hasher,
    /// The number of bad rows that this run has appended.
    appended: u64,
}

#[derive(Debug)]
struct Session {
    appender: Appender,
    sequence: u64,
    /// The bad rows that earlier runs appended.
    held: Position,
}

/// Creates the dead-letter table `table` if it is missing, and otherwise checks its columns.
pub async fn prepare_table(client: &Client, table: &str) -> Result<(), CliError> {
    if !target::exists(client, table).await? {
        return target::execute(client, &dead_letters::create(table)).await;
    }
    // A user who may only append to the table cannot see its columns. The node checks them then.
    match target::stream_schema(client, table).await {
        Ok(schema) if !dead_letters::fits(schema.columns()) => Err(CliError::Failed(format!(
            "stream \"{table}\" lacks the columns of a dead-letter table; give --dead-letters a \
             new name"
        ))),
        Ok(_) | Err(_) => Ok(()),
    }
}

impl DeadLetters {
    /// Prepares to append the bad rows for `stream` to `table`, as the producer `producer`.
    pub fn new(
        client: &Client,
        table: &str,
        stream: &str,
        producer: String,
        is_same_input: bool,
    ) -> DeadLetters {
        DeadLetters {
            client: client.clone(),
            table: table.to_owned(),
            stream: stream.to_owned(),
            producer,
            is_same_input,
            session: None,
            seen: 0,
            checksum: crc32fast::Hasher::new(),
            appended: 0,
        }
    }

    /// Returns the name of the table.
    pub fn table(&self) -> &str {
        &self.table
    }

    /// Returns the number of bad rows that this run has appended.
    pub fn appended(&self) -> u64 {
        self.appended
    }

    /// Returns the number of bad rows that earlier runs appended.
    pub fn skipped(&self) -> u64 {
        self.seen - self.appended
    }

    /// Counts bad rows without appending them.
    pub fn skip(&mut self, rows: &[BadRow]) {
        self.seen += rows.len() as u64;
        rows.iter().for_each(|bad| self.checksum.update(bad.row.as_bytes()));
    }

    /// Appends the rows that the table lacks, and waits until they are durable.
    pub async fn append(&mut self, bad: &BadRows) -> Result<(), CliError> {
        let held = self.session().await?.held;
        let held_count = usize::try_from(held.rows.saturating_sub(self.seen)).unwrap_or(usize::MAX);
        let (earlier, mut rest) = bad.rows.split_at(held_count.min(bad.rows.len()));
        self.skip(earlier);
        if !earlier.is_empty() && self.seen == held.rows && !held.fits(self.position()?) {
            return Err(self.mismatch());
        }
        for batch in dead_letters::batches(&self.stream, &bad.file, clock::now(), rest) {
            let sent;
            (sent, rest) = rest.split_at(batch.num_rows());
            self.skip(sent);
            self.send(&batch).await?;
        }
        Ok(())
    }

    /// Checks at the end of the input that the skipped rows were those of earlier runs.
    pub fn finish(&self) -> Result<(), CliError> {
        let is_short = self.session.as_ref().is_some_and(|it| self.seen < it.held.rows);
        if is_short && !self.is_same_input { Err(self.mismatch()) } else { Ok(()) }
    }

    async fn session(&mut self) -> Result<&mut Session, CliError> {
        let session = match self.session.take() {
            Some(session) => session,
            None => {
                let opened = self.client.open_producer(&self.producer, &self.table).await;
                let opened = opened.map_err(|error| self.failed(error))?;
                let held = Position::from_number(opened.position);
                Session {
                    appender: Appender::new(&self.client, &self.table, opened),
                    sequence: opened.next_sequence,
                    held: if self.is_same_input { held.unchecked() } else { held },
                }
            }
        };
        Ok(self.session.insert(session))
    }

    async fn send(&mut self, batch: &RecordBatch) -> Result<(), CliError> {
        let (position, event_count) = (self.position()?.to_number(), batch.num_rows() as u64);
        let Session { appender, sequence, .. } = self.session().await?;
        let sent = Batch { sequence: *sequence, position, event_count };
        *sequence += 1;
        let acked = async {
            appender.append(sent, Rows::ArrowIpc(rows::encode_payload(batch))).await?;
            appender.next_ack().await
        };
        acked.await.map_err(|error| self.failed(error))?;
        self.appended += event_count;
        Ok(())
    }

    fn position(&self) -> Result<Position, CliError> {
        Position::new(self.seen, self.checksum.clone().finalize().into())
    }

    fn failed(&self, reason: impl std::fmt::Display) -> CliError {
        CliError::Failed(format!("append bad rows to {}: {reason}", self.table))
    }

    fn mismatch(&self) -> CliError {
        CliError::Failed(format!(
            "the input differs from earlier runs of this producer: its bad rows do not match \
             those in {}; use another --producer for it",
            self.table
        ))
    }
}
