//! What a query that never ends does to events that come in meanwhile.

use anyhow::{Result, ensure};
use cluster_e2e::events::Events;
use cluster_e2e::measure::Latencies;
use cluster_e2e::node::{Node, NodeOptions};
use tonic::Code;

use crate::freshness::{BATCH_ROWS, batches, beside};
use crate::load;
use crate::report::{Table, rate};

/// Takes every core, for hours.
const RUNAWAY: &str = "SELECT sum(a.value * b.value % 7) FROM range(3000000) a, range(3000000) b";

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
    let timeout = format!("{}s", options.seconds);
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_QUERY_TIMEOUT", timeout)).await?;
    let (client, asker) = (node.client().await?, node.client().await?);
    client.query(&load::create_stream("events", 4)).await?;
    let batches = batches(&Events::new(100_000), 0..10)?;
    let load = |rate, seconds| beside(client.clone(), batches.clone(), rate, seconds);
    // Until its memory is not new any more.
    load(2.0 * options.rate, 15).await?;
    let title = format!("Acks of batches of {BATCH_ROWS} at {}", rate(options.rate as u64, 1.0));
    let head =
        ["run", "alone, p50 ms", "p99", "beside a cross join, p50 ms", "p99", "ratio of p99"];
    let mut table = Table::new(title, &head);
    let (mut all_alone, mut all_beside) = (Latencies::default(), Latencies::default());
    for run in 1..=options.repeat {
        let mut alone = load(options.rate, options.seconds).await?;
        let (acks, ended) = tokio::join!(load(options.rate, options.seconds), asker.query(RUNAWAY));
        ensure!(ended.is_err_and(|it| it.code() == Code::DeadlineExceeded), "it was not cut");
        let mut acks = acks?;
        table.row(row(run.to_string(), &mut alone, &mut acks));
        all_alone.append(alone);
        all_beside.append(acks);
    }
    table.row(row("all".into(), &mut all_alone, &mut all_beside));
    table.print();
    Ok(())
}

fn row(run: String, alone: &mut Latencies, beside: &mut Latencies) -> Vec<String> {
    let [alone, beside] = [alone, beside].map(|acks| [0.5, 0.99].map(|at| acks.quantile_ms(at)));
    let figures = [alone[0], alone[1], beside[0], beside[1], beside[1] / alone[1]];
    [run].into_iter().chain(figures.map(|figure| format!("{figure:.2}"))).collect()
}
