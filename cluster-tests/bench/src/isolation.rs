//! Isolation between views. Three of twenty views misbehave: one panics, one has a group per event,
//! and one is a hundred times slower than normal. The freshness of the other 17 is measured with
//! and without them, each time on a new stream with new views.

use std::time::Duration;

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::events::{BLOCK_ROWS, Events};
use cluster_e2e::measure::Latencies;
use cluster_e2e::node::{Node, NodeOptions};

use crate::freshness::{self, background_load, batches};
use crate::load;
use crate::report::Table;
use crate::view_workload::{KEYS, ViewsOptions, create_view};

/// Number of well-behaved views.
const PLAIN: usize = KEYS.len() + 1;

/// Grouping columns of the last well-behaved view.
const KEYS_LAST: &str = "service, method, status";

/// Interval between probe events, short enough to give the p99 many samples.
const GAP: Duration = Duration::from_millis(5);

/// The view into which the node injects a panic.
const FAILING: &str = "CREATE MATERIALIZED VIEW failing AS \
    SELECT host, sum(bytes) AS n FROM events GROUP BY host";

/// A view with a group for nearly every event.
const WIDE: &str = "CREATE MATERIALIZED VIEW wide AS \
    SELECT ts, host, url, user_id, latency_ms, count(*) AS n FROM events \
    GROUP BY ts, host, url, user_id, latency_ms";

/// A view that takes about 10 µs per event, where others take 0.1 µs.
const SLOW: &str = "CREATE MATERIALIZED VIEW slow AS \
    SELECT host, max(md5(repeat(url, 400))) AS n FROM events GROUP BY host";

/// The views that run next to the well-behaved ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Neighbours {
    /// No others.
    None,
    /// The three misbehaving views.
    Misbehaving,
}

/// Runs `bench views --isolation`.
pub async fn run(options: &ViewsOptions) -> Result<Table> {
    let head = ["views", "samples", "p50 ms", "p99 ms", "p99 ratio to baseline"];
    let title = format!("Freshness of {PLAIN} views at {:.0} events a second", options.rate);
    let mut table = Table::new(title, &head);
    let panicking = NodeOptions::default().set("ALLUVIUM_INJECT_VIEW_PANIC", "failing");
    let node = Node::start(panicking).await?;
    let (mut alone, mut together) = (Latencies::default(), Latencies::default());
    for repetition in 1..=options.repeat {
        let mut one = measured(&node, options, Neighbours::None).await?;
        let mut other = measured(&node, options, Neighbours::Misbehaving).await?;
        rows(&mut table, &format!(", run {repetition}"), &mut one, &mut other);
        alone.append(one);
        together.append(other);
    }
    rows(&mut table, ", all runs", &mut alone, &mut together);
    Ok(table)
}

fn rows(table: &mut Table, run: &str, alone: &mut Latencies, together: &mut Latencies) {
    let baseline = alone.quantile_ms(0.99);
    for (what, latencies) in [("alone", alone), ("with three misbehaving views", together)] {
        let p99 = latencies.quantile_ms(0.99);
        table.row(vec![
            format!("{PLAIN} {what}{run}"),
            latencies.count().to_string(),
            format!("{:.2}", latencies.quantile_ms(0.5)),
            format!("{p99:.2}"),
            format!("{:.2}", p99 / baseline),
        ]);
    }
}

/// Measures the time from ack to visibility under background load, probing the well-behaved views
/// in turn.
async fn measured(
    node: &Node,
    options: &ViewsOptions,
    neighbours: Neighbours,
) -> Result<Latencies> {
    let client = node.client().await?;
    client.query(&load::create_stream("events", 4)).await?;
    let bad: &[&str] =
        if neighbours == Neighbours::Misbehaving { &[FAILING, WIDE, SLOW] } else { &[] };
    for create in bad {
        client.query(create).await?;
    }
    for index in 0..PLAIN {
        client.query(&create_view(&format!("plain_{index}"), "events", keys(index))).await?;
    }
    // Never repeat an event, so that the wide view gets a group for each.
    let blocks = (options.rate * options.seconds as f64 / BLOCK_ROWS as f64).ceil() as u64;
    let batches = batches(&Events::new(blocks * BLOCK_ROWS as u64), 0..blocks)?;
    let background_load =
        background_load(node.client().await?, batches, options.rate, options.seconds);
    let background_load = tokio::spawn(background_load);
    let seen = freshness::watch(&client, GAP, options.seconds, probe_sql).await?;
    background_load.await??;
    check(&client, neighbours).await?;
    let bad = ["failing", "wide", "slow"].map(str::to_owned);
    let bad = bad.into_iter().filter(|_| neighbours == Neighbours::Misbehaving);
    for view in bad.chain((0..PLAIN).map(|index| format!("plain_{index}"))) {
        client.query(&format!("DROP MATERIALIZED VIEW {view}")).await?;
    }
    client.query("DROP STREAM events").await?;
    Ok(seen.from_ack)
}

fn keys(index: usize) -> &'static str {
    KEYS.get(index).copied().unwrap_or(KEYS_LAST)
}

/// Returns a query for a few groups of one view. Reading many groups would dominate the latency.
fn probe_sql(sample: usize) -> String {
    let index = sample % PLAIN;
    let keys = keys(index);
    let column = keys.split(',').next().unwrap_or(keys);
    let value = match column {
        "host" => "'host-0001'",
        "service" => "'svc-07'",
        "region" => "'eu-west-1'",
        "method" => "'DELETE'",
        "url" => "'/cart/item-00000'",
        _ => "503",
    };
    format!("SELECT n FROM plain_{index} WHERE {column} = {value}")
}

/// Checks that the well-behaved views folded every event, that the failing view is parked and that
/// the wide view grew.
async fn check(client: &Client, neighbours: Neighbours) -> Result<()> {
    let events = client.query("SELECT count(*) FROM events").await?.single()?;
    for index in 0..PLAIN {
        let sql = format!("SELECT CAST(sum(n) AS BIGINT) FROM plain_{index}");
        let counted = client.query(&sql).await?.single()?;
        anyhow::ensure!(events == counted, "{events} events, {counted} in view plain_{index}");
    }
    if neighbours == Neighbours::None {
        return Ok(());
    }
    let sql = "SELECT count(*) FROM system.views WHERE view = 'failing' AND state LIKE 'parked%'";
    let parked = client.query(sql).await?.single()?;
    anyhow::ensure!(0 < parked, "the failing view is not parked");
    let groups = client.query("SELECT count(*) FROM wide").await?.single()?;
    anyhow::ensure!(events / 2 < groups, "{events} events, only {groups} groups in the wide view");
    Ok(())
}
