//! Single-node crash test: rounds of load, SIGKILL at a random time, restart and audit.
//!
//! The seed selects the kill times and the producers that reopen. Scheduling determines what a kill
//! interrupts, so runs with the same seed are similar but not identical. Use the simulator for
//! exact replays.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rand::RngExt;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use crate::audit::{Audited, audit};
use crate::client::Client;
use crate::ledger::Ledger;
use crate::load::{LoadState, Mode, Producer, Until};
use crate::measure;
use crate::node::{Node, NodeOptions};
use crate::rows;

/// Rounds after which the stream is settled, fully audited and replaced. This keeps audits short in
/// long runs.
const ROUNDS_PER_STREAM: u32 = 20;

/// Acknowledged rows after which the node is killed even if the round's time is not up.
const ROUND_ROWS_MAX: u64 = 150_000;

/// Partitions of the audited stream.
const PARTITIONS: u32 = 4;

/// Timeout for clients to notice that the node has died.
const NOTICE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct ChaosOptions {
    /// Number of kills.
    pub rounds: u32,
    /// Seed for the kill times.
    pub seed: u64,
    /// Tail size that triggers a seal. Small values make kills hit seals and merges.
    pub segment_bytes: u64,
    /// Maximum duration of the load before a kill.
    pub load_max: Duration,
}

/// Outcome of a run.
#[derive(Clone, Debug, Default)]
pub struct ChaosReport {
    /// Kills under load.
    pub kills: u32,
    /// Kills during startup.
    pub start_kills: u32,
    /// Acknowledged batches.
    pub batches: u64,
    /// Acknowledged rows.
    pub rows: u64,
    /// Batches that were resent.
    pub retries: u64,
    /// Resent batches that the node had already stored.
    pub duplicates: u64,
    /// Highest segment count seen.
    pub segments_max: u64,
    /// Longest time from restart to ready.
    pub start_max: Duration,
    /// Violated guarantees. The run passes only if this is empty.
    pub violations: Vec<String>,
}

struct Run<'a> {
    options: &'a ChaosOptions,
    node: Node,
    rng: ChaCha8Rng,
    report: ChaosReport,
}

/// Runs all rounds, stopping after the first one with a violation.
pub async fn run(options: &ChaosOptions, log: &mut dyn FnMut(&str)) -> Result<ChaosReport> {
    let settings = NodeOptions::default().set("ALLUVIUM_SEGMENT_BYTES", options.segment_bytes);
    let node = Node::start(settings).await?;
    let rng = ChaCha8Rng::seed_from_u64(options.seed);
    let mut run = Run { options, node, rng, report: ChaosReport::default() };
    let mut rounds_left = options.rounds;
    let mut number = 0;
    while 0 < rounds_left && run.report.violations.is_empty() {
        let rounds = rounds_left.min(ROUNDS_PER_STREAM);
        let stream = format!("chaos_{number}");
        let done = run.stream(&stream, rounds, log).await;
        done.with_context(|| format!("end of the node's log:\n{}", run.node.log_end()))?;
        rounds_left -= rounds;
        number += 1;
    }
    let status = run.node.terminate(Duration::from_secs(10)).await?;
    if !status.success() {
        run.report.violations.push(format!("the node exited with {status} on SIGTERM"));
    }
    Ok(run.report)
}

impl Run<'_> {
    async fn stream(&mut self, stream: &str, rounds: u32, log: &mut dyn FnMut(&str)) -> Result<()> {
        let client = self.node.client().await?;
        client.query(&rows::create_stream(stream, PARTITIONS)).await?;
        let shared = LoadState::new();
        let mut producers = producers(stream);
        for _ in 0..rounds {
            let begun = Instant::now();
            producers = self.load_and_kill(producers, stream, &shared).await?;
            self.restart().await?;
            let client = self.node.client().await?;
            let audited = self.audit(&client, stream, &shared).await?;
            log(&self.line(begun, &audited));
            if !self.report.violations.is_empty() {
                return Ok(());
            }
        }
        let client = self.node.client().await?;
        for producer in &mut producers {
            producer.run(&client, &shared, Until::Settled).await;
        }
        self.audit(&client, stream, &shared).await?;
        self.add(&shared.ledger());
        client.query(&format!("DROP STREAM {stream} PURGE")).await?;
        Ok(())
    }

    async fn load_and_kill(
        &mut self,
        producers: Vec<Producer>,
        stream: &str,
        shared: &std::sync::Arc<LoadState>,
    ) -> Result<Vec<Producer>> {
        shared.set_faults_expected(false);
        let mut tasks = JoinSet::new();
        for mut producer in producers {
            let client = self.node.client().await?;
            let reopens = self.rng.random_ratio(1, 5);
            let shared = shared.clone();
            tasks.spawn(async move {
                let opened = if reopens { producer.open(&client, &shared).await } else { Ok(()) };
                match opened {
                    Ok(()) => producer.run(&client, &shared, Until::Killed).await,
                    Err(status) => shared.record_failure(&status, "OpenProducer"),
                };
                Some(producer)
            });
        }
        let reader = read(self.node.client().await?, stream.to_owned(), shared.clone());
        tasks.spawn(reader);
        let load_max_us = u64::try_from(self.options.load_max.as_micros())?;
        let moment = Duration::from_micros(self.rng.random_range(20_000..=load_max_us));
        let mut acked_rows = shared.watch_acked_rows();
        let enough = *acked_rows.borrow() + ROUND_ROWS_MAX;
        let full = acked_rows.wait_for(|rows| enough <= *rows);
        // Kill the node at the timeout or the row limit, whichever comes first.
        drop(tokio::time::timeout(moment, full).await);
        shared.set_faults_expected(true);
        self.node.kill().await?;
        self.report.kills += 1;
        let ended = tokio::time::timeout(NOTICE_WAIT_MAX, tasks.join_all()).await;
        let mut back: Vec<Producer> = ended
            .context("a client did not notice that the node died")?
            .into_iter()
            .flatten()
            .collect();
        back.sort_by_key(Producer::number);
        Ok(back)
    }

    /// Restarts the node. One attempt in five is killed during startup.
    async fn restart(&mut self) -> Result<()> {
        while self.rng.random_ratio(1, 5) {
            let after = Duration::from_micros(self.rng.random_range(1_000..150_000));
            self.node.restart_and_kill(after).await?;
            self.report.start_kills += 1;
        }
        self.node.restart().await?;
        self.report.start_max = self.report.start_max.max(self.node.started_in);
        Ok(())
    }

    async fn audit(
        &mut self,
        client: &Client,
        stream: &str,
        shared: &LoadState,
    ) -> Result<Audited> {
        let mut ledger = std::mem::take(&mut *shared.ledger());
        let audited = audit(client, stream, &mut ledger).await;
        self.report.violations.append(&mut ledger.violations);
        *shared.ledger() = ledger;
        let audited = audited?;
        self.report.segments_max = self.report.segments_max.max(audited.segments);
        Ok(audited)
    }

    fn add(&mut self, ledger: &Ledger) {
        self.report.batches += ledger.acked.batches;
        self.report.rows += ledger.acked.rows;
        self.report.retries += ledger.retries;
        self.report.duplicates += ledger.duplicates;
    }

    fn line(&self, begun: Instant, audited: &Audited) -> String {
        format!(
            "round {:4}: {:8} rows in {:6} batches, {:3} segments, ready again in {:4} ms, \
             {:.1} s, {} violations",
            self.report.kills,
            audited.rows,
            audited.batches,
            audited.segments,
            self.node.started_in.as_millis(),
            begun.elapsed().as_secs_f64(),
            self.report.violations.len(),
        )
    }
}

/// Returns eight idempotent producers, unary and pipelined, and one without sequence numbers.
fn producers(stream: &str) -> Vec<Producer> {
    let modes = (0..8).map(|number| match number % 2 {
        0 => Mode::Unary,
        _ => Mode::Pipelined { window: 1 + number },
    });
    let modes = modes.chain([Mode::Unsequenced]);
    (0..).zip(modes).map(|(number, mode)| Producer::new(number, mode, stream)).collect()
}

/// Counts rows during the load and checks that each result includes every row acknowledged before
/// the query began.
async fn read(
    client: Client,
    stream: String,
    shared: std::sync::Arc<LoadState>,
) -> Option<Producer> {
    let sql = format!("SELECT count(*) FROM {stream}");
    loop {
        let acked = shared.ledger().acked.rows;
        let counted = match client.query(&sql).await {
            Ok(result) => result.single(),
            Err(status) => {
                shared.record_failure(&status, "a query");
                return None;
            }
        };
        match counted {
            Ok(rows) if acked <= u64::try_from(rows).unwrap_or(0) => {}
            other => {
                shared.violation(format!("{acked} rows were acked, a later query counts {other:?}"))
            }
        }
    }
}

/// Markdown header for [`ChaosReport::result_line`].
pub const RESULT_HEADER: &str = "\
| date | kills under load | kills while starting | acked batches | acked rows | retries | \
duplicates | peak segments | slowest start | violations | seed | minutes |\n\
|---|---|---|---|---|---|---|---|---|---|---|---|";

impl ChaosReport {
    /// Formats the report as a table row for docs/BENCHMARKS.md.
    pub fn result_line(&self, options: &ChaosOptions, took: Duration) -> String {
        let ChaosReport { kills, start_kills, batches, rows, retries, duplicates, .. } = self;
        format!(
            "| {} | {kills} | {start_kills} | {batches} | {rows} | {retries} | {duplicates} | {} | \
             {} ms | {} | {} | {:.1} |",
            measure::today(),
            self.segments_max,
            self.start_max.as_millis(),
            self.violations.len(),
            options.seed,
            took.as_secs_f64() / 60.0,
        )
    }

    /// Returns an error that lists the violations, if there are any.
    pub fn check(&self) -> Result<()> {
        if self.violations.is_empty() {
            return Ok(());
        }
        bail!("{} violations:\n{}", self.violations.len(), self.violations.join("\n"))
    }
}
