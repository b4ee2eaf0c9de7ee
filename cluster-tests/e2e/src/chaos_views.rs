//! Crash test for views: they backfill under live ingest while the node is killed at random times.
//!
//! The run loads part of the events, creates the views, and loads the rest while it kills the node
//! repeatedly. Before each kill it creates one more view, so that the kill interrupts a backfill;
//! that view must equal its defining query once it has caught up. After each restart, the event
//! counters of every view must add up, whatever its lag. After some restarts, and at the end, the
//! other views are compared with their defining queries too.
//!
//! As in [`crate::chaos`], runs with the same seed are similar but not identical.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::load::{LoadState, Mode, Producer, Until};
use crate::measure;
use crate::node::{Node, NodeOptions};
use crate::rows;
use crate::views::ViewCase;

const STREAM: &str = "folded";
const PARTITIONS: u32 = 4;
const PRODUCERS: u32 = 8;

/// Timeout for clients to notice that the node has died.
const NOTICE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Timeout for a view to catch up.
const FOLD_WAIT_MAX: Duration = Duration::from_secs(600);

/// Polling interval for the view that is backfilling before a kill.
const BUILD_POLL: Duration = Duration::from_millis(2);

/// Interval at which the rate limiter releases rows.
const PACE: Duration = Duration::from_millis(10);

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct ViewChaosOptions {
    /// Approximate total number of events.
    pub events: u64,
    /// Approximate number of events loaded before the views are created.
    pub history: u64,
    /// Events per second, or `None` for no limit.
    pub rate: Option<u64>,
    /// Number of kills.
    pub kills: u32,
    /// Seed for the kill times.
    pub seed: u64,
    /// Tail size that triggers a seal.
    pub segment_bytes: u64,
}

/// Outcome of a run.
#[derive(Clone, Debug, Default)]
pub struct ViewChaosReport {
    /// Kills under load.
    pub kills: u32,
    /// Kills during startup.
    pub start_kills: u32,
    /// Kills during a backfill.
    pub building: u32,
    /// Kills after which one of the long-lived views was lagging.
    pub behind: u32,
    /// Highest total lag of the views after a restart, in events.
    pub behind_max: u64,
    /// Number of times that all views were compared with their defining queries.
    pub comparisons: u32,
    /// Events in the stream at the end.
    pub events: u64,
    /// Groups of the largest view at the end.
    pub groups: u64,
    /// Longest time from restart to ready.
    pub start_max: Duration,
    /// Violated guarantees. The run passes only if this is empty.
    pub violations: Vec<String>,
}

struct Run<'a> {
    options: &'a ViewChaosOptions,
    node: Node,
    views: Vec<ViewCase>,
    /// The view that is backfilling when the node is killed.
    late: Option<ViewCase>,
    shared: Arc<LoadState>,
    rng: ChaCha8Rng,
    report: ViewChaosReport,
}

/// Runs the test, stopping after the first restart that shows a violation.
pub async fn run(options: &ViewChaosOptions, log: &mut dyn FnMut(&str)) -> Result<ViewChaosReport> {
    let ViewChaosOptions { events, history, kills, .. } = *options;
    ensure!(history + 50 <= events, "--history {history} leaves too few of {events} events");
    ensure!(0 < kills, "at least one kill is required");
    let settings = NodeOptions::default().set("ALLUVIUM_SEGMENT_BYTES", options.segment_bytes);
    let node = Node::start(settings).await?;
    let shared = if options.rate.is_some() { LoadState::paced() } else { LoadState::new() };
    let rng = ChaCha8Rng::seed_from_u64(options.seed);
    let report = ViewChaosReport::default();
    let mut run = Run { options, node, views: views(), late: None, shared, rng, report };
    let pacer = options.rate.map(|rate| tokio::spawn(pace(Arc::clone(&run.shared), rate)));
    let done = run.all(log).await;
    if let Some(pacer) = pacer {
        pacer.abort();
    }
    done.with_context(|| format!("end of the node's log:\n{}", run.node.log_end()))?;
    let status = run.node.terminate(Duration::from_secs(30)).await?;
    if !status.success() {
        run.report.violations.push(format!("the node exited with {status} on SIGTERM"));
    }
    run.report.violations.append(&mut run.shared.ledger().violations);
    Ok(run.report)
}

/// Returns views that cover low and high cardinality, a filter, and every column type of the
/// audited events.
fn views() -> Vec<ViewCase> {
    let by_customer = format!(
        "SELECT customer, count(*) AS events, sum(place) AS places, min(sequence) AS earliest, \
         max(sequence) AS latest, min(note) AS least, max(note) AS most FROM {STREAM} \
         GROUP BY customer"
    );
    let by_batch = format!(
        "SELECT producer, sequence, count(*) AS events, sum(customer) AS customers, \
         max(place) AS last_place FROM {STREAM} GROUP BY producer, sequence"
    );
    let filtered = format!(
        "SELECT producer, customer % 10 AS tenth, count(*) AS events, avg(place) AS place_avg, \
         count(*) FILTER (WHERE place < 10) AS early, count(DISTINCT customer) AS customers \
         FROM {STREAM} WHERE sequence % 7 <> 3 GROUP BY producer, customer % 10"
    );
    vec![
        ViewCase::new("by_customer", by_customer),
        ViewCase::new("by_batch", by_batch),
        ViewCase::new("filtered", filtered),
    ]
}

/// Releases rows at a steady rate until the task is aborted.
async fn pace(shared: Arc<LoadState>, rate: u64) {
    let rows = usize::try_from(rate / 100).expect("the rate fits in usize").max(1);
    let second = rows * 100;
    let mut ticks = tokio::time::interval(PACE);
    loop {
        ticks.tick().await;
        // The burst limit must admit the largest batch.
        shared.allow(rows, second.max(2_000));
    }
}

impl Run<'_> {
    async fn all(&mut self, log: &mut dyn FnMut(&str)) -> Result<()> {
        let client = self.node.client().await?;
        client.query(&rows::create_stream(STREAM, PARTITIONS)).await?;
        let mut producers: Vec<Producer> = (0..PRODUCERS)
            .map(|number| match number % 2 {
                0 => Producer::new(number, Mode::Unary, STREAM),
                _ => Producer::new(number, Mode::Pipelined { window: 8 }, STREAM),
            })
            .collect();
        let moments = self.moments();
        for (index, moment) in moments.iter().enumerate() {
            let begun = Instant::now();
            producers = self.load_and_kill(producers, *moment, index == 0).await?;
            self.restart().await?;
            let compared = index + 1 != moments.len() && self.rng.random_ratio(1, 4);
            self.check(compared).await?;
            log(&self.line(begun, compared));
            if !self.report.violations.is_empty() {
                return Ok(());
            }
        }
        let client = self.node.client().await?;
        for producer in &mut producers {
            producer.run(&client, &self.shared, Until::Settled).await;
        }
        self.check(true).await?;
        self.check_end(&client).await
    }

    /// Returns the acknowledged row count at which each kill happens. The first comes soon after
    /// the views are created and the last at the end of the load.
    fn moments(&mut self) -> Vec<u64> {
        let ViewChaosOptions { events, history, kills, .. } = *self.options;
        let soon = history + (events - history) / 50;
        let mut moments: Vec<u64> =
            (2..kills).map(|_| self.rng.random_range(soon..events)).collect();
        if 1 < kills {
            moments.push(self.rng.random_range(history..=soon));
        }
        moments.push(events);
        moments.sort_unstable();
        moments
    }

    async fn load_and_kill(
        &mut self,
        producers: Vec<Producer>,
        moment: u64,
        is_first: bool,
    ) -> Result<Vec<Producer>> {
        self.shared.set_faults_expected(false);
        let mut tasks = JoinSet::new();
        for mut producer in producers {
            let client = self.node.client().await?;
            let shared = Arc::clone(&self.shared);
            tasks.spawn(async move {
                producer.run(&client, &shared, Until::Killed).await;
                producer
            });
        }
        if is_first {
            self.reach(self.options.history).await?;
            let client = self.node.client().await?;
            for view in &self.views {
                client.query(&view.create()).await.context(view.create())?;
            }
        }
        self.reach(moment).await?;
        self.begin_view().await?;
        self.shared.set_faults_expected(true);
        self.node.kill().await?;
        self.report.kills += 1;
        let ended = tokio::time::timeout(NOTICE_WAIT_MAX, tasks.join_all()).await;
        let mut back = ended.context("a client did not notice that the node died")?;
        back.sort_by_key(Producer::number);
        Ok(back)
    }

    /// Creates one more view and waits until it has folded a random share of the stream.
    async fn begin_view(&mut self) -> Result<()> {
        let client = self.node.client().await?;
        let model = &self.views[self.report.kills as usize % self.views.len()];
        let view = ViewCase { name: format!("late_{}", self.report.kills), ..model.clone() };
        client.query(&view.create()).await.context(view.create())?;
        let share = self.rng.random_range(0..80);
        let deadline = Instant::now() + FOLD_WAIT_MAX;
        let mut poll = tokio::time::interval(BUILD_POLL);
        loop {
            poll.tick().await;
            let progress = view.progress(&client).await?;
            let passed: i64 = progress.iter().map(|part| part.next).sum();
            let lag: i64 = progress.iter().map(|part| part.lag).sum();
            if !progress.is_empty() && (passed + lag) * share <= passed * 100 {
                self.report.building += u32::from(progress.iter().any(|p| p.state == "building"));
                break;
            }
            ensure!(
                Instant::now() < deadline,
                "{} did not backfill in time: {progress:?}",
                view.name
            );
        }
        self.late = Some(view);
        Ok(())
    }

    /// Waits until `rows` rows are acknowledged.
    async fn reach(&self, rows: u64) -> Result<()> {
        let mut acked_rows = self.shared.watch_acked_rows();
        loop {
            if rows <= *acked_rows.borrow_and_update() {
                return Ok(());
            }
            let waited = tokio::time::timeout(NOTICE_WAIT_MAX, acked_rows.changed()).await;
            if waited.is_err() {
                let violations = &self.shared.ledger().violations;
                bail!("acks have stopped: {violations:?}");
            }
        }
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

    /// Checks every view's counters and fully checks the view that was backfilling. If `compared`,
    /// also waits for the other views and fully checks them.
    async fn check(&mut self, compared: bool) -> Result<()> {
        let client = self.node.client().await?;
        let mut behind = 0;
        for view in &self.views {
            let (lag, mut wrong) = view.check_counts(&client).await?;
            behind += u64::try_from(lag).unwrap_or(0);
            self.report.violations.append(&mut wrong);
        }
        self.report.behind += u32::from(0 < behind);
        self.report.behind_max = self.report.behind_max.max(behind);
        if let Some(late) = self.late.take() {
            self.report.violations.append(&mut late.check(&client, FOLD_WAIT_MAX).await?);
            client.query(&format!("DROP MATERIALIZED VIEW {}", late.name)).await?;
        }
        if !compared {
            return Ok(());
        }
        self.report.comparisons += 1;
        for view in &self.views {
            self.report.violations.append(&mut view.check(&client, FOLD_WAIT_MAX).await?);
        }
        Ok(())
    }

    /// Checks that the stream holds every acknowledged row and that a view counts all of them.
    async fn check_end(&mut self, client: &Client) -> Result<()> {
        let stored = client.query(&format!("SELECT count(*) FROM {STREAM}")).await?.single()?;
        let counted = client.query("SELECT sum(events) FROM by_customer").await?.single()?;
        self.report.events = u64::try_from(stored)?;
        let acked = self.shared.ledger().acked.rows;
        if acked != self.report.events || stored != counted {
            let text = format!("{acked} rows were acked, {stored} stored, {counted} counted");
            self.report.violations.push(text);
        }
        let groups = client.query("SELECT count(*) FROM by_batch").await?.single()?;
        self.report.groups = u64::try_from(groups)?;
        Ok(())
    }

    fn line(&self, begun: Instant, compared: bool) -> String {
        format!(
            "kill {:3}: {:9} rows acked, views at most {:8} behind, {}ready again in {:4} ms, \
             {:.1} s, {} violations",
            self.report.kills,
            self.shared.ledger().acked.rows,
            self.report.behind_max,
            if compared { "compared, " } else { "" },
            self.node.started_in.as_millis(),
            begun.elapsed().as_secs_f64(),
            self.report.violations.len(),
        )
    }
}

/// Markdown header for [`ViewChaosReport::result_line`].
pub const RESULT_HEADER: &str = "\
| date | events | events/s | kills under load | kills while starting | \
kills during backfill | kills with views lagging | peak lag | \
full comparisons | groups of the largest view | slowest start | violations | seed | \
minutes |\n|---|---|---|---|---|---|---|---|---|---|---|---|---|---|";

impl ViewChaosReport {
    /// Formats the report as a table row for docs/BENCHMARKS.md.
    pub fn result_line(&self, options: &ViewChaosOptions, took: Duration) -> String {
        let ViewChaosReport { kills, start_kills, building, behind, .. } = self;
        let ViewChaosReport { behind_max, comparisons, .. } = self;
        format!(
            "| {} | {} | {} | {kills} | {start_kills} | {building} | {behind} | {behind_max} | \
             {comparisons} | {} | {} ms | {} | {} | {:.1} |",
            measure::today(),
            self.events,
            options.rate.map_or("unlimited".into(), |rate| rate.to_string()),
            self.groups,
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
