//! View benchmarks: ingest overhead, freshness, backfill speed and query latency. Ingest overhead
//! is measured here; each of the others has its own module.

use std::time::{Duration, Instant};

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::node::{Node, NodeOptions};

use crate::load::{self, Loaded};
use crate::queries::{self, QueriesOptions};
use crate::report::{Table, rate};
use crate::view_workload::{KEYS, Subject, ViewsOptions, create_view};
use crate::{backfill, folds, freshness, isolation, view_queries};

/// Runs `bench views`.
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
    if ![Subject::History, Subject::Queries, Subject::Acks].into_iter().any(wanted) {
        return Ok(());
    }
    let node = queries::sealed_node(&QueriesOptions::sealed(options.history)).await?;
    if wanted(Subject::History) {
        backfill::replay(options, &node).await?.print();
    }
    if wanted(Subject::Queries) {
        view_queries::run(options, &node).await?.print();
    }
    // Runs last, because it appends to the stream.
    if wanted(Subject::Acks) {
        backfill::acks(options, &node).await?.print();
    }
    Ok(())
}

/// Measures ingest throughput with an increasing number of views on the stream.
async fn ingest(options: &ViewsOptions) -> Result<Table> {
    let head =
        ["views", "rows/s", "ratio to no views", "ack p99 ms", "views caught up after s", "CPU s"];
    let mut table = Table::new("Ingest with views: Arrow batches, 8 producers", &head);
    let node = Node::start(NodeOptions::default()).await?;
    let client = node.client().await?;
    for repetition in 1..=options.repeat {
        let mut without = 0.0;
        for views in [0, 1, 2, 4, 16] {
            let stream = format!("events_{repetition}_{views}");
            client.query(&load::create_stream(&stream, 4)).await?;
            for (index, keys) in KEYS[..views].iter().enumerate() {
                client.query(&create_view(&format!("{stream}_v{index}"), &stream, keys)).await?;
            }
            let dealt = load::deal_arrow(options.rows, 8);
            let begun = Instant::now();
            let loaded = load::send(&node, &stream, dealt, 4).await?;
            let speed = loaded.rows as f64 / loaded.wall.as_secs_f64();
            if views == 0 {
                without = speed;
            }
            for index in 0..views {
                check_view(&client, &stream, index, &loaded).await?;
            }
            let folded = begun.elapsed();
            table.row(ingest_row(views, loaded, speed / without, folded));
            for index in 0..views {
                client.query(&format!("DROP MATERIALIZED VIEW {stream}_v{index}")).await?;
            }
            client.query(&format!("DROP STREAM {stream}")).await?;
        }
    }
    Ok(table)
}

/// Checks a view's total. The read is linearizable, so it waits until the view has caught up.
async fn check_view(client: &Client, stream: &str, index: usize, loaded: &Loaded) -> Result<()> {
    let sql = format!("SELECT CAST(sum(n) AS BIGINT) FROM {stream}_v{index}");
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
