//! Views: what they cost ingest, how fresh they are, how fast they follow history, and what they
//! save a question. What is measured apart from ingest has a file of its own each.

use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::node::{Node, NodeOptions};

use crate::load::{self, Loaded};
use crate::queries::{self, QueriesOptions};
use crate::report::{Table, rate};
use crate::{covered, folds, freshness, history, isolation};

/// Views on a stream.
#[derive(clap::Args)]
pub struct ViewsOptions {
    /// Rows a run of ingest.
    #[arg(long, default_value_t = 3_000_000)]
    pub rows: u64,
    /// Rows of history that a view is built over.
    #[arg(long, default_value_t = 10_000_000)]
    pub history: u64,
    /// Repetitions.
    #[arg(long, default_value_t = 3)]
    pub repeat: u32,
    /// Seconds of each run at a set rate.
    #[arg(long, default_value_t = 10)]
    pub seconds: u64,
    /// Only these; without it, all.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Subject>,
    /// Only how fresh 17 views stay beside three that misbehave.
    #[arg(long)]
    isolation: bool,
    /// Events a second that come in beside that.
    #[arg(long, default_value_t = 20_000.0)]
    pub rate: f64,
}

/// Group columns of the views beside each other, as different dashboards would ask.
pub const KEYS: [&str; 16] = [
    "host",
    "service",
    "region",
    "status",
    "method",
    "host, service",
    "service, status",
    "region, status",
    "service, region",
    "host, status",
    "method, status",
    "host, method",
    "service, method",
    "region, method",
    "host, region",
    "url",
];

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Subject {
    /// Ingest with more and more views.
    Ingest,
    /// How soon an event is in an answer.
    Freshness,
    /// One fold on one core.
    Fold,
    /// Views made over history.
    History,
    /// Questions that views answer.
    Questions,
    /// Acks while views are made over history.
    Acks,
}

/// `bench views`.
pub async fn run(options: &ViewsOptions) -> Result<()> {
    if options.isolation {
        isolation::run(options).await?.print();
        return Ok(());
    }
    let wanted = |subject| options.only.is_empty() || options.only.contains(&subject);
    if wanted(Subject::Ingest) {
        ingest(options).await?.print();
    }
    if wanted(Subject::Freshness) {
        freshness::run(options).await?.print();
    }
    if wanted(Subject::Fold) {
        folds::run().await?.print();
    }
    if ![Subject::History, Subject::Questions, Subject::Acks].into_iter().any(wanted) {
        return Ok(());
    }
    let node = queries::sealed_node(&QueriesOptions::sealed(options.history)).await?;
    if wanted(Subject::History) {
        history::replay(options, &node).await?.print();
    }
    if wanted(Subject::Questions) {
        covered::run(options, &node).await?.print();
    }
    // The last, because it adds events.
    if wanted(Subject::Acks) {
        history::acks(options, &node).await?.print();
    }
    Ok(())
}

/// A view as most of them are.
pub fn create_view(name: &str, stream: &str, keys: &str) -> String {
    format!(
        "CREATE MATERIALIZED VIEW {name} AS SELECT {keys}, count(*) AS n, sum(bytes) AS b, \
         min(latency_ms) AS least, max(latency_ms) AS most FROM {stream} GROUP BY {keys}"
    )
}

/// Ingest with more and more views on the stream.
async fn ingest(options: &ViewsOptions) -> Result<Table> {
    let head =
        ["views", "rows/s", "of ingest without", "ack p99 ms", "all folded after s", "CPU s"];
    let mut table = Table::new("Ingest with views: Arrow batches, 8 producers", &head);
    let node = Node::start(NodeOptions::default()).await?;
    let client = node.client().await?;
    for repetition in 1..=options.repeat {
        let mut without = 0.0;
        for views in [0, 1, 2, 4, 16] {
            let stream = format!("events_{repetition}_{views}");
            client.query(&load::create_stream(&stream, 4)).await?;
            for (place, keys) in KEYS[..views].iter().enumerate() {
                client.query(&create_view(&format!("{stream}_v{place}"), &stream, keys)).await?;
            }
            let dealt = load::deal_arrow(options.rows, 8);
            let begun = Instant::now();
            let loaded = load::send(&node, &stream, dealt, 4).await?;
            let speed = loaded.rows as f64 / loaded.wall.as_secs_f64();
            if views == 0 {
                without = speed;
            }
            for place in 0..views {
                check_view(&client, &stream, place, &loaded).await?;
            }
            let folded = begun.elapsed();
            table.row(ingest_row(views, loaded, speed / without, folded));
            for place in 0..views {
                client.query(&format!("DROP MATERIALIZED VIEW {stream}_v{place}")).await?;
            }
            client.query(&format!("DROP STREAM {stream}")).await?;
        }
    }
    Ok(table)
}

/// A linearizable read waits until the view has folded everything.
async fn check_view(client: &Client, stream: &str, place: usize, loaded: &Loaded) -> Result<()> {
    let sql = format!("SELECT CAST(sum(n) AS BIGINT) FROM {stream}_v{place}");
    let counted = client.query(&sql).await?.single()?;
    anyhow::ensure!(counted == loaded.rows as i64, "{} rows, {counted} in the view", loaded.rows);
    Ok(())
}

fn ingest_row(views: usize, mut loaded: Loaded, share: f64, folded: Duration) -> Vec<String> {
    vec![
        views.to_string(),
        rate(loaded.rows, loaded.wall.as_secs_f64()),
        format!("{share:.2}"),
        format!("{:.1}", loaded.latencies.quantile_ms(0.99)),
        format!("{:.2}", folded.as_secs_f64()),
        format!("{:.2}", loaded.client_cpu + loaded.server_cpu),
    ]
}
