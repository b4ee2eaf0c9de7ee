//! Sends the batches of an ingest, from the position at which earlier runs stopped.

use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_client::Client;
use alluvium_client::appender::{Ack, AppendFailed, Appender, Batch, WINDOW_BATCHES};
use alluvium_core::meta::anonymous_producer_name;

use super::args::IngestArgs;
use super::batches::{Batches, EncodedBatch};
use super::dead_letters::DeadLetters;
use super::files::Files;
use super::input::Input;
use super::position::Position;
use super::progress::Progress;
use super::stalls::StallReporter;
use super::target::Target;
use crate::error::CliError;
use crate::status::format_count;

/// The size of the files from which their batches are sent as a large load.
const LOAD_BYTES_MIN: u64 = 8 << 20;

/// Appends the rows of the files to the stream, and returns a summary.
pub async fn append(
    client: &Client,
    args: &IngestArgs,
    target: Target,
    mut files: Files,
) -> Result<String, CliError> {
    // A run without a name cannot be resumed, but it still needs producers to deduplicate retries.
    let anonymous = || anonymous_producer_name(clock::random_id());
    let name = args.producer.clone().unwrap_or_else(anonymous);
    let (producer, last_partial) = client.open_loader(&name, &target.name).await?;
    let table = args.dead_letters.as_ref().or(target.schema.input().dead_letters.as_ref());
    let dead_letters = table.map(|table| {
        let named = |_| format!("dead-letters.{}.{}", producer.producer_id, target.id);
        let name = args.producer.as_ref().map_or_else(anonymous, named);
        DeadLetters::new(client, table, &target.name, name, args.same_input)
    });
    files.options.keep_going = dead_letters.is_some();
    let stored = |number| match args.same_input {
        true => Position::from_number(number).unchecked(),
        false => Position::from_number(number),
    };
    let is_load = files.bytes_total().is_some_and(|bytes| LOAD_BYTES_MIN <= bytes)
        && args.rate.is_none()
        && !target.schema.is_table();
    let input = Input::new(files, target.schema);
    let appender = Appender::new(client, &target.name, producer).sending_parts();
    let appender = if is_load { appender.loading() } else { appender };
    // Only a load leaves more partial batches than a partition remembers.
    let partial_load = last_partial
        .map(|(sequence, end)| (sequence + 1 - producer.next_sequence, stored(end)))
        .filter(|(count, _)| (WINDOW_BATCHES as u64) < *count);
    let mut run = Run {
        progress: Progress::new(&target.name, input.bytes_total(), args.quiet),
        batches: Batches::new(input, args.batch_rows, args.producer.is_some()),
        stalls: StallReporter::new(client.addr(), appender.trouble()),
        appender,
        dead_letters,
        partial_batch_end: producer.next_position.map(stored).filter(|_| partial_load.is_none()),
        partial_load,
        watch: Stopwatch::start(),
        rate: args.rate,
        has_noticed: false,
    };
    run.resume(&name, stored(producer.position))?;
    let skipped = run.batches.position();
    let appended = run.append_all(&name, producer.next_sequence).await;
    run.progress.end();
    appended?;
    Ok(run.summary(skipped))
}

/// Returns the error for a changed input. Resuming would skip, and so lose, its first rows.
fn input_mismatch(name: &str, held: Position) -> CliError {
    CliError::Failed(format!(
        "the input differs from earlier runs of producer {name}: its first {} rows do not match \
         the appended ones. Nothing was appended; use another --producer for it, or --same-input \
         if only the stream's columns have changed",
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
    /// The destination of bad rows. Without one, the input yields none.
    dead_letters: Option<DeadLetters>,
    stalls: StallReporter,
    /// The end of the next batch, if some partitions already hold it.
    partial_batch_end: Option<Position>,
    /// The number and the end of the next batches, if some partitions hold them from a load.
    partial_load: Option<(u64, Position)>,
    watch: Stopwatch,
    /// The rate limit in rows per second.
    rate: Option<u64>,
    /// True once a notice from the node was printed. Later ones would repeat it.
    has_noticed: bool,
}

impl Run {
    /// Skips the rows that the stream already holds.
    fn resume(&mut self, name: &str, held: Position) -> Result<(), CliError> {
        while self.batches.skip_towards(held.rows)? {
            let passed = self.batches.input_mut().take_bad_rows();
            if let Some(dead_letters) = &mut self.dead_letters {
                passed.iter().for_each(|bad| dead_letters.skip(&bad.rows));
            }
        }
        let skipped = self.batches.position();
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
        let checksum = self.batches.checksum();
        let position = Position::new(self.batches.position(), checksum.unwrap_or_default())?;
        Ok(if checksum.is_some() { position } else { position.unchecked() })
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
            StopReason::EndOfInput => {
                self.dead_letters.as_ref().map_or(Ok(()), DeadLetters::finish)
            }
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
        for (encoded, position) in self.repeat_partial_load(name).await? {
            self.send(encoded, sequence, position).await?;
            sequence += 1;
        }
        loop {
            self.throttle(self.batches.position() - begin).await;
            let encoded = match self.next_batch().await {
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
            self.send(encoded, sequence, position).await?;
            sequence += 1;
        }
    }

    async fn send(
        &mut self,
        encoded: EncodedBatch,
        sequence: u64,
        position: Position,
    ) -> Result<(), CliError> {
        let (number, event_count) = (position.to_number(), encoded.event_count);
        let batch = Batch { sequence, position: number, event_count };
        self.progress.sent(position.rows, self.batches.input().bytes_read());
        let append = self.appender.append(batch, encoded.into_rows());
        let appended = self.stalls.watch(&self.progress, append).await;
        self.acked(appended).map(drop)
    }

    /// Returns the batches that some partitions hold from an earlier load, each with its end. Only
    /// the end of the last is known, so none is sent before that has been compared.
    async fn repeat_partial_load(
        &mut self,
        name: &str,
    ) -> Result<Vec<(EncodedBatch, Position)>, CliError> {
        let mut batches = Vec::new();
        let Some((count, held)) = self.partial_load.take() else { return Ok(batches) };
        let mean_rows = held.rows.saturating_sub(self.batches.position()).div_ceil(count);
        while (batches.len() as u64) < count && self.batches.position() < held.rows {
            let Some(encoded) = self.next_batch().await? else { break };
            batches.push((encoded, self.position()?));
        }
        let position = self.position()?;
        if batches.len() as u64 != count || position.rows != held.rows {
            return Err(CliError::Failed(format!(
                "some partitions hold {count} batches of about {} rows from an earlier run of \
                 producer {name}, and this run's batches end at other rows. Nothing was appended; \
                 repeat that run with the same input and the same --batch-rows",
                format_count(mean_rows)
            )));
        }
        if held.fits(position) { Ok(batches) } else { Err(input_mismatch(name, held)) }
    }

    /// Returns the next batch, once the bad rows up to its end are stored.
    async fn next_batch(&mut self) -> Result<Option<EncodedBatch>, CliError> {
        while self.batches.read_ahead()? {
            self.pass_on().await?;
        }
        let batch = self.batches.next_batch()?;
        self.pass_on().await?;
        Ok(batch)
    }

    /// Prints the notices and appends the bad rows that the input has set aside.
    async fn pass_on(&mut self) -> Result<(), CliError> {
        let input = self.batches.input_mut();
        input.take_notices().iter().for_each(|notice| self.progress.notice(notice));
        let Some(dead_letters) = &mut self.dead_letters else { return Ok(()) };
        for bad in input.take_bad_rows() {
            dead_letters.append(&bad).await?;
        }
        Ok(())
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
                    "{rows}, which the node counts from 0: {}; {acked} earlier events were appended",
                    failed.reason
                )))
            }
        }
    }

    /// Returns the counts, which add up to the rows that were read.
    fn summary(&self, skipped: u64) -> String {
        let tally = self.progress.tally();
        let dead_letters = self.dead_letters.as_ref();
        let dead = tally.dead_letters + dead_letters.map_or(0, DeadLetters::appended);
        let earlier = skipped + tally.duplicates + dead_letters.map_or(0, DeadLetters::skipped);
        if tally.events == 0 && tally.duplicates == 0 && dead == 0 {
            return match earlier {
                0 => "the input has no rows: nothing appended".to_owned(),
                _ => {
                    format!("all {} rows already ingested: nothing appended", format_count(earlier))
                }
            };
        }
        let seconds = self.watch.elapsed().as_secs_f64().max(0.001);
        let mut text = format!(
            "{} {} in {seconds:.1} s, {} events/s",
            format_count(tally.events),
            if tally.events == 1 { "event" } else { "events" },
            format_count((tally.events as f64 / seconds) as u64)
        );
        if dead_letters.is_some() || dead != 0 {
            let read = format_count(tally.events + dead + earlier);
            let table = dead_letters.map(|it| format!(" in {}", it.table())).unwrap_or_default();
            text = format!("{read} rows read: {text}, {} dead letters{table}", format_count(dead));
        }
        if earlier != 0 {
            text.push_str(&format!(", {} rows already ingested", format_count(earlier)));
        }
        text.push_str(&format!(", as of {}", tally.frontier));
        text
    }
}
