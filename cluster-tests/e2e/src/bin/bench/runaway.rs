//! What a query that never ends does to events that come in meanwhile.

use anyhow::{Result, ensure};
use cluster_e2e::events::Events;
use cluster_e2e::measure::{Latencies, Ticks, median};
use cluster_e2e::node::{Node, NodeOptions};
use tonic::Code;

use crate::freshness::{BATCH_ROWS, batches, beside};
use crate::load;
use crate::report::{Table, rate};

/// Takes every core, for hours.
const RUNAWAY: &str = "SELECT sum(a.value * b.value % 7) FROM range(3000000) a, range(3000000) b";

/// One stall of the disk, or a host that is busy with others, decides the p99 of a whole run, on
/// whichever side it falls. So there is also the median of the p99 of windows of this length, of
/// those that were calm: the query is there in all of them.
const WINDOW_SECONDS: u64 = 5;

/// A window is calm where the host has stolen no more of it, in hundredths.
const CALM_PERCENT: f64 = 1.0;

const HEAD: [&str; 11] = [
    "run",
    "alone, p50 ms",
    "p99",
    "calm windows",
    "their p99",
    "beside a cross join, p50 ms",
    "p99",
    "calm windows",
    "their p99",
    "ratio of p99",
    "in calm windows",
];

/// Acks beside a cross join.
#[derive(clap::Args)]
pub struct RunawayOptions {
    /// Rows a second.
    #[arg(long, default_value_t = 200_000.0)]
    rate: f64,
    /// Length of one run, after which the node cuts the query.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Runs with it and without, in turn.
    #[arg(long, default_value_t = 3)]
    repeat: u32,
}

/// `bench runaway`.
pub async fn run(options: &RunawayOptions) -> Result<()> {
    let timeout = format!("{}s", options.seconds.next_multiple_of(WINDOW_SECONDS));
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_QUERY_TIMEOUT", timeout)).await?;
    let (client, asker) = (node.client().await?, node.client().await?);
    client.query(&load::create_stream("events", 4)).await?;
    let batches = batches(&Events::new(100_000), 0..10)?;
    let load = |rate, seconds| beside(client.clone(), batches.clone(), rate, seconds);
    // Until its memory is not new any more.
    load(2.0 * options.rate, 15).await?;
    let title = format!("Acks of batches of {BATCH_ROWS} at {}", rate(options.rate as u64, 1.0));
    let mut table = Table::new(title, &HEAD);
    let acks = async || {
        let mut acks = Acks::default();
        for _ in 0..options.seconds.div_ceil(WINDOW_SECONDS) {
            let begun = Ticks::now();
            let mut window = load(options.rate, WINDOW_SECONDS).await?;
            let is_calm = begun.stolen_percent() <= CALM_PERCENT;
            acks.windows.extend(is_calm.then(|| window.quantile_ms(0.99)));
            acks.all.append(window);
        }
        anyhow::Ok(acks)
    };
    let (mut all_alone, mut all_beside) = (Acks::default(), Acks::default());
    for run in 1..=options.repeat {
        let mut alone = acks().await?;
        let (beside, ended) = tokio::join!(acks(), asker.query(RUNAWAY));
        ensure!(ended.is_err_and(|it| it.code() == Code::DeadlineExceeded), "it was not cut");
        let mut beside = beside?;
        table.row(row(run.to_string(), &mut alone, &mut beside));
        all_alone.append(alone);
        all_beside.append(beside);
    }
    table.row(row("all".into(), &mut all_alone, &mut all_beside));
    table.print();
    Ok(())
}

/// Latencies of windows that follow each other.
#[derive(Default)]
struct Acks {
    all: Latencies,
    /// The p99 of each calm window, in milliseconds.
    windows: Vec<f64>,
}

impl Acks {
    fn append(&mut self, other: Acks) {
        self.windows.extend(other.windows);
        self.all.append(other.all);
    }

    fn cells(&mut self) -> [String; 4] {
        let [p50, p99] = [0.5, 0.99].map(|share| shown(self.all.quantile_ms(share)));
        [p50, p99, self.windows.len().to_string(), shown(median(&self.windows))]
    }
}

fn row(run: String, alone: &mut Acks, beside: &mut Acks) -> Vec<String> {
    let of_all = beside.all.quantile_ms(0.99) / alone.all.quantile_ms(0.99);
    let ratios = [of_all, median(&beside.windows) / median(&alone.windows)].map(shown);
    [run].into_iter().chain(alone.cells()).chain(beside.cells()).chain(ratios).collect()
}

fn shown(figure: f64) -> String {
    if figure.is_nan() { String::new() } else { format!("{figure:.2}") }
}
