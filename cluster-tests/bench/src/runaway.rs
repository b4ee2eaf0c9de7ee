//! The effect of a runaway query on ack latency.

use anyhow::{Result, ensure};
use cluster_e2e::events::Events;
use cluster_e2e::measure::{Latencies, Ticks, median};
use cluster_e2e::node::{Node, NodeOptions};
use tonic::Code;

use crate::freshness::{BATCH_ROWS, background_load, batches};
use crate::load;
use crate::report::{Table, rate};

/// A query that would use every core for hours.
const RUNAWAY: &str = "SELECT sum(a.value * b.value % 7) FROM range(3000000) a, range(3000000) b";

/// Length of a measurement window. One disk stall or a busy host can decide the p99 of a whole run,
/// with or without the query. The report therefore also gives the median p99 of the calm windows.
/// The query runs throughout all of them.
const WINDOW_SECONDS: u64 = 5;

/// Maximum steal time of a calm window, in per cent.
const CALM_PERCENT: f64 = 1.0;

const HEADER: [&str; 11] = [
    "run",
    "baseline p50 ms",
    "p99",
    "calm windows",
    "calm p99",
    "with cross join p50 ms",
    "p99",
    "calm windows",
    "calm p99",
    "p99 ratio",
    "calm p99 ratio",
];

/// Options of `bench runaway`.
#[derive(clap::Args)]
pub struct RunawayOptions {
    /// Rows per second.
    #[arg(long, default_value_t = 200_000.0)]
    rate: f64,
    /// Seconds per run, after which the query times out.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Pairs of runs, without and with the query.
    #[arg(long, default_value_t = 3)]
    repeat: u32,
}

/// Runs `bench runaway`.
pub async fn run(options: &RunawayOptions) -> Result<()> {
    let timeout = format!("{}s", options.seconds.next_multiple_of(WINDOW_SECONDS));
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_QUERY_TIMEOUT", timeout)).await?;
    let (client, reader) = (node.client().await?, node.client().await?);
    client.query(&load::create_stream("events", 4)).await?;
    let batches = batches(&Events::new(100_000), 0..10)?;
    let load = |rate, seconds| background_load(client.clone(), batches.clone(), rate, seconds);
    // Warm up until the node has touched its memory.
    load(2.0 * options.rate, 15).await?;
    let title =
        format!("Ack latency of {BATCH_ROWS}-row batches at {}", rate(options.rate as u64, 1.0));
    let mut table = Table::new(title, &HEADER);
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
    let (mut all_alone, mut all_with_query) = (Acks::default(), Acks::default());
    for run in 1..=options.repeat {
        let mut alone = acks().await?;
        let (with_query, ended) = tokio::join!(acks(), reader.query(RUNAWAY));
        ensure!(
            ended.is_err_and(|it| it.code() == Code::DeadlineExceeded),
            "the query did not time out"
        );
        let mut with_query = with_query?;
        table.row(row(run.to_string(), &mut alone, &mut with_query));
        all_alone.append(alone);
        all_with_query.append(with_query);
    }
    table.row(row("all".into(), &mut all_alone, &mut all_with_query));
    table.print();
    Ok(())
}

/// Ack latencies of consecutive windows.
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
        let [p50, p99] = [0.5, 0.99].map(|share| format_figure(self.all.quantile_ms(share)));
        [p50, p99, self.windows.len().to_string(), format_figure(median(&self.windows))]
    }
}

fn row(run: String, alone: &mut Acks, with_query: &mut Acks) -> Vec<String> {
    let of_all = with_query.all.quantile_ms(0.99) / alone.all.quantile_ms(0.99);
    let ratios = [of_all, median(&with_query.windows) / median(&alone.windows)].map(format_figure);
    [run].into_iter().chain(alone.cells()).chain(with_query.cells()).chain(ratios).collect()
}

fn format_figure(figure: f64) -> String {
    if figure.is_nan() { String::new() } else { format!("{figure:.2}") }
}
