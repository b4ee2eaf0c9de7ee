//! Views beside views that misbehave: one that panics, one with a group for every event, one that
//! is a hundred times slower than others. How fresh the rest of twenty stay is measured with and
//! without the three, each time over a stream and views of its own.

use std::time::Duration;

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::events::{BLOCK_ROWS, Events};
use cluster_e2e::measure::Latencies;
use cluster_e2e::node::{Node, NodeOptions};

use crate::freshness::{self, batches, beside};
use crate::load;
use crate::report::Table;
use crate::views::{KEYS, ViewsOptions, create_view};

/// Views that are as most are: sixteen, and one more.
const PLAIN: usize = KEYS.len() + 1;

/// What the one more is grouped by.
const KEYS_LAST: &str = "service, method, status";

/// Between two events whose way into a view is measured: enough of them that one in a hundred is
/// many.
const GAP: Duration = Duration::from_millis(5);

/// The node is told to make it panic.
const FAILING: &str = "CREATE MATERIALIZED VIEW failing AS \
    SELECT host, sum(bytes) AS n FROM events GROUP BY host";

/// Keeps a group for nearly every event.
const WIDE: &str = "CREATE MATERIALIZED VIEW wide AS \
    SELECT ts, host, url, user_id, latency_ms, count(*) AS n FROM events \
    GROUP BY ts, host, url, user_id, latency_ms";

/// Takes some ten microseconds for an event, where others take a tenth of one.
const SLOW: &str = "CREATE MATERIALIZED VIEW slow AS \
    SELECT host, max(md5(repeat(url, 400))) AS n FROM events GROUP BY host";

/// Who is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Company {
    /// The plain views alone.
    None,
    /// And the three.
    Bad,
}

/// `bench views --isolation`.
pub async fn run(options: &ViewsOptions) -> Result<Table> {
    let head = ["views", "samples", "p50 ms", "p99 ms", "p99 of those alone"];
    let title = format!("Freshness of {PLAIN} views at {:.0} events a second", options.rate);
    let mut table = Table::new(title, &head);
    let panicking = NodeOptions::default().set("ALLUVIUM_INJECT_VIEW_PANIC", "failing");
    let node = Node::start(panicking).await?;
    let (mut alone, mut together) = (Latencies::default(), Latencies::default());
    for repetition in 1..=options.repeat {
        let mut one = measured(&node, options, Company::None).await?;
        let mut other = measured(&node, options, Company::Bad).await?;
        rows(&mut table, &format!(", run {repetition}"), &mut one, &mut other);
        alone.append(one);
        together.append(other);
    }
    rows(&mut table, ", all runs", &mut alone, &mut together);
    Ok(table)
}

fn rows(table: &mut Table, run: &str, alone: &mut Latencies, together: &mut Latencies) {
    let baseline = alone.quantile_ms(0.99);
    for (what, latencies) in [("alone", alone), ("beside three that misbehave", together)] {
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

/// From an ack to an answer of one plain view after the other, while events come in beside.
async fn measured(node: &Node, options: &ViewsOptions, company: Company) -> Result<Latencies> {
    let client = node.client().await?;
    client.query(&load::create_stream("events", 4)).await?;
    let bad: &[&str] = if company == Company::Bad { &[FAILING, WIDE, SLOW] } else { &[] };
    for create in bad {
        client.query(create).await?;
    }
    for place in 0..PLAIN {
        client.query(&create_view(&format!("plain_{place}"), "events", keys(place))).await?;
    }
    // As many different events as will come, so that the wide view gets a group for each.
    let blocks = (options.rate * options.seconds as f64 / BLOCK_ROWS as f64).ceil() as u64;
    let batches = batches(&Events::new(blocks * BLOCK_ROWS as u64), 0..blocks)?;
    let beside = beside(node.client().await?, batches, options.rate, options.seconds);
    let beside = tokio::spawn(beside);
    let seen = freshness::watch(&client, GAP, options.seconds, ask).await?;
    beside.await??;
    check(&client, company).await?;
    let bad = ["failing", "wide", "slow"].map(str::to_owned);
    let bad = bad.into_iter().filter(|_| company == Company::Bad);
    for view in bad.chain((0..PLAIN).map(|place| format!("plain_{place}"))) {
        client.query(&format!("DROP MATERIALIZED VIEW {view}")).await?;
    }
    client.query("DROP STREAM events").await?;
    Ok(seen.from_ack)
}

fn keys(place: usize) -> &'static str {
    KEYS.get(place).copied().unwrap_or(KEYS_LAST)
}

/// A question to a few groups of one view: reading many would take longer than getting fresh.
fn ask(sample: usize) -> String {
    let place = sample % PLAIN;
    let keys = keys(place);
    let column = keys.split(',').next().unwrap_or(keys);
    let value = match column {
        "host" => "'host-0001'",
        "service" => "'svc-07'",
        "region" => "'eu-west-1'",
        "method" => "'DELETE'",
        "url" => "'/cart/item-00000'",
        _ => "503",
    };
    format!("SELECT n FROM plain_{place} WHERE {column} = {value}")
}

/// The others folded every event, and the three did what they are there for.
async fn check(client: &Client, company: Company) -> Result<()> {
    let events = client.query("SELECT count(*) FROM events").await?.single()?;
    for place in 0..PLAIN {
        let sql = format!("SELECT CAST(sum(n) AS BIGINT) FROM plain_{place}");
        let counted = client.query(&sql).await?.single()?;
        anyhow::ensure!(events == counted, "{events} events, {counted} in view plain_{place}");
    }
    if company == Company::None {
        return Ok(());
    }
    let sql = "SELECT count(*) FROM system.views WHERE view = 'failing' AND state LIKE 'parked%'";
    let parked = client.query(sql).await?.single()?;
    anyhow::ensure!(0 < parked, "the failing view is not parked");
    let groups = client.query("SELECT count(*) FROM wide").await?.single()?;
    anyhow::ensure!(events / 2 < groups, "{events} events, only {groups} groups in the wide view");
    Ok(())
}
