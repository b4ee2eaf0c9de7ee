//! `alluvium ingest`: appends the rows of files to a stream exactly once.
//!
//! The files form one sequence of rows, which is split into batches. A batch's position is the
//! number of rows up to its end plus their checksum, and the node stores it with the batch. With
//! `--producer NAME`, a later run resumes from the stored position. Rerunning therefore completes
//! an interrupted ingest and adds nothing to a finished one. An input that begins with different
//! rows is rejected before anything is appended.
//!
//! Invariant: a batch's end depends only on its start, the rows and `--batch-rows`, never on
//! timing. A batch that some partitions already hold is therefore resent unchanged.

pub(crate) mod batches;
pub(crate) mod input;
mod position;
mod progress;
mod stalls;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_client::appender::{Ack, AppendFailed, Appender, Batch};
use alluvium_client::{Client, Freshness, Part, Rows};
use alluvium_core::meta::anonymous_producer_name;
use alluvium_core::schema::StreamSchema;
use alluvium_formats::files::FileFormat;
use clap::Args;

use self::batches::Batches;
use self::input::Input;
use self::position::Position;
use self::progress::Progress;
use self::stalls::StallReporter;
use crate::connect::ConnectArgs;
use crate::error::CliError;
use crate::status::format_count;

/// Arguments of `alluvium ingest`.
#[derive(Clone, Debug, Args)]
pub struct IngestArgs {
    /// Connection options.
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Stream to append to
    pub stream: String,
    /// NDJSON, CSV, Parquet or Arrow files, optionally .gz or .zst; - reads standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Producer name that makes the ingest resumable: a rerun skips the rows already appended. A
    /// different input needs a different name
    #[arg(long, value_name = "NAME")]
    pub producer: Option<String>,
    /// Rows per batch; use the same value for all runs of a producer
    #[arg(long, value_name = "ROWS", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub batch_rows: u64,
    /// Maximum rows per second
    #[arg(long, value_name = "ROWS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Input format [default: inferred from the file name]
    #[arg(long, value_name = "FORMAT", value_parser = input::file_formats())]
    pub file_format: Option<FileFormat>,
    /// Do not show progress
    #[arg(long, short)]
    pub quiet: bool,
}

/// Runs `alluvium ingest`.
pub async fn run(args: &IngestArgs) -> Result<(), CliError> {
    input::check(&args.files)?;
    let client = args.connect.connect().await?;
    let schema = stream_schema(&client, &args.stream).await?;
    let name = match &args.producer {
        Some(name) => name.clone(),
        // The run cannot be resumed, but it still needs a producer to deduplicate retries.
        None => anonymous_producer_name(clock::random_id()),
    };
    let producer = client.open_producer(&name, &args.stream).await?;
    let input = Input::new(&args.files, args.file_format, schema);
    let appender = Appender::new(&client, &args.stream, producer);
    let mut run = Run {
        progress: Progress::new(&args.stream, input.bytes_total(), args.quiet),
        batches: Batches::new(input, args.batch_rows),
        stalls: StallReporter::new(client.addr(), appender.trouble()),
        appender,
        partial_batch_end: producer.next_position.map(Position::from_number),
        watch: Stopwatch::start(),
        rate: args.rate,
        has_noticed: false,
    };
    run.resume(&name, Position::from_number(producer.position))?;
    let skipped = run.batches.position();
    let appended = run.append_all(&name, producer.next_sequence).await;
    run.progress.end();
    appended?;
    let summary = run.summary(skipped);
    writeln!(std::io::stdout().lock(), "{summary}")?;
    Ok(())
}

/// Fetches the stream's schema from the node.
pub(crate) async fn stream_schema(client: &Client, stream: &str) -> Result<StreamSchema, CliError> {
    let quoted = stream.replace('"', "\"\"");
    let sql = format!("SELECT * FROM \"{quoted}\" LIMIT 0");
    let mut result = client.query(&sql, &Freshness::Latest).await?;
    let mut schema = None;
    while let Some(part) = result.next().await? {
        if let Part::Schema(fields) = part {
            schema = Some(input::stream_schema(&fields)?);
        }
    }
    schema.ok_or_else(|| CliError::Failed(format!("the node returned no schema for {stream}")))
}

/// Returns the error for a changed input. Resuming would skip, and so lose, its first rows.
fn input_mismatch(name: &str, held: Position) -> CliError {
    CliError::Failed(format!(
        "the input differs from earlier runs of producer {name}: its first {} rows do not match \
         the appended ones. Nothing was appended; use another --producer for it",
        format_count(held.rows)
    ))
}

/// The reason why sending stopped.
enum StopReason {
    EndOfInput,
    BadRow(CliError),
}

struct Run {
    progress: Progress,
    batches: Batches,
    appender: Appender,
    stalls: StallReporter,
    /// The end of the next batch, if some partitions already hold it.
    partial_batch_end: Option<Position>,
    watch: Stopwatch,
    /// The rate limit in rows per second.
    rate: Option<u64>,
    /// True once a notice from the node was printed. Later ones would repeat it.
    has_noticed: bool,
}

impl Run {
    /// Skips the rows that the stream already holds.
    fn resume(&mut self, name: &str, held: Position) -> Result<(), CliError> {
        let skipped = self.batches.skip(held.rows)?;
        if skipped < held.rows {
            return Err(CliError::Failed(format!(
                "producer {name} has appended {} rows, but the input has only {}: the input \
                 differs from earlier runs; use another --producer for it",
                format_count(held.rows),
                format_count(skipped)
            )));
        }
        if held.rows != 0 && !held.fits(self.position()?) {
            return Err(input_mismatch(name, held));
        }
        self.progress.skip(skipped, self.batches.input().bytes_read());
        if let Some(next) = self.partial_batch_end {
            self.batches.end_next_at(next.rows);
        }
        Ok(())
    }

    /// Returns the position after the last batch.
    fn position(&self) -> Result<Position, CliError> {
        let position = Position::new(self.batches.position(), self.batches.checksum());
        position.ok_or_else(|| {
            CliError::Failed("an input must have fewer than 10^12 rows; split it".into())
        })
    }

    async fn append_all(&mut self, name: &str, first: u64) -> Result<(), CliError> {
        let ended = self.send_all(name, first).await?;
        // Batches sent before a bad row was found are still in flight.
        loop {
            let appended = self.stalls.watch(&self.progress, self.appender.next_ack()).await;
            if !self.acked(appended)? {
                break;
            }
        }
        match ended {
            StopReason::EndOfInput => Ok(()),
            StopReason::BadRow(error) => Err(CliError::Failed(format!(
                "{error}; {} earlier events were appended",
                format_count(self.progress.tally().events)
            ))),
        }
    }

    /// Sends batches until the input ends or has a bad row. Returns an error if sending fails.
    async fn send_all(&mut self, name: &str, first: u64) -> Result<StopReason, CliError> {
        let mut sequence = first;
        let begin = self.batches.position();
        loop {
            self.throttle(self.batches.position() - begin).await;
            let encoded = match self.batches.next_batch() {
                Ok(Some(encoded)) => encoded,
                Ok(None) => return Ok(StopReason::EndOfInput),
                Err(error) => return Ok(StopReason::BadRow(error)),
            };
            let position = self.position()?;
            if let Some(held) = self.partial_batch_end.take()
                && !held.fits(position)
            {
                return Err(input_mismatch(name, held));
            }
            let (number, event_count) = (position.to_number(), encoded.event_count);
            let batch = Batch { sequence, position: number, event_count };
            self.progress.sent(position.rows, self.batches.input().bytes_read());
            let append = self.appender.append(batch, Rows::ArrowIpc(encoded.rows));
            let appended = self.stalls.watch(&self.progress, append).await;
            self.acked(appended)?;
            sequence += 1;
        }
    }

    /// Waits until the rate limit allows `rows` rows in total.
    async fn throttle(&self, rows: u64) {
        let Some(rate) = self.rate else { return };
        let due = Duration::from_secs_f64(rows as f64 / rate as f64);
        tokio::time::sleep(due.saturating_sub(self.watch.elapsed())).await;
    }

    /// Records an ack. Returns false if there was none.
    fn acked(&mut self, appended: Result<Option<Ack>, AppendFailed>) -> Result<bool, CliError> {
        match appended {
            Ok(Some(ack)) => {
                self.progress.acked(&ack, self.watch.elapsed());
                if !self.has_noticed
                    && let Some(notice) = self.appender.notices().first()
                {
                    self.progress.notice(notice);
                    self.has_noticed = true;
                }
                Ok(true)
            }
            Ok(None) => Ok(false),
            Err(failed) => {
                let end = Position::from_number(failed.batch.position).rows;
                let first = end - failed.batch.event_count;
                let rows = self.batches.input().describe_rows(first, end);
                let acked = format_count(self.progress.tally().events);
                Err(CliError::Failed(format!(
                    "{rows} (the first is row 0): {}; {acked} earlier events were appended",
                    failed.reason
                )))
            }
        }
    }

    fn summary(&self, skipped: u64) -> String {
        let tally = self.progress.tally();
        if tally.events == 0 && tally.duplicates == 0 {
            return match skipped {
                0 => "the input has no rows: nothing appended".to_owned(),
                _ => {
                    format!("all {} rows already ingested: nothing appended", format_count(skipped))
                }
            };
        }
        let seconds = self.watch.elapsed().as_secs_f64().max(0.001);
        let mut text = format!(
            "{} events in {seconds:.1} s, {} events/s",
            format_count(tally.events),
            format_count((tally.events as f64 / seconds) as u64)
        );
        let earlier = skipped + tally.duplicates;
        if earlier != 0 {
            text.push_str(&format!(", {} rows already ingested", format_count(earlier)));
        }
        text.push_str(&format!(", as of {}", tally.frontier));
        text
    }
}
