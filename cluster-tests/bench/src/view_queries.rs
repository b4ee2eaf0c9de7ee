//! Queries served from views, compared with DuckDB on the raw rows in its native tables.
//!
//! The total covers 12 of the 16 queries. It excludes the global sum, exact distinct users, a
//! million groups and LIKE. A view can serve two of those four as well, and they are listed below
//! the total.

use std::time::Instant;

use anyhow::{Context, Result};
use cluster_e2e::client::{Client, QueryResult};
use cluster_e2e::measure;
use cluster_e2e::node::Node;
use serde_json::{Value, json};

use crate::peers::Worker;
use crate::queries;
use crate::query_set::{Dialect, QUERIES, Query};
use crate::report::Table;
use crate::results;
use crate::view_workload::ViewsOptions;

/// A query's name, the definition of a view that covers it, and the query rewritten to read that
/// view.
type Covered = (&'static str, &'static str, &'static str);

/// The queries included in the total.
const COVERED: [Covered; 12] = [
    (
        "by minute",
        "SELECT date_bin(INTERVAL '1 minute', ts) AS t, count(*) AS n, sum(bytes) AS b, \
         avg(latency_ms) AS l FROM events GROUP BY date_bin(INTERVAL '1 minute', ts)",
        "SELECT t, n, b, l FROM covered ORDER BY t",
    ),
    (
        "5 minutes by service",
        "SELECT date_bin(INTERVAL '5 minute', ts) AS t, service, count(*) AS n, sum(bytes) AS b \
         FROM events GROUP BY date_bin(INTERVAL '5 minute', ts), service",
        "SELECT t, service, n, b FROM covered ORDER BY t, service",
    ),
    (
        "top 10 addresses",
        "SELECT url, count(*) AS n, sum(bytes) AS b FROM events GROUP BY url",
        "SELECT url, n, b FROM covered ORDER BY n DESC, url LIMIT 10",
    ),
    (
        "approximate distinct users",
        "SELECT service, approx_distinct(user_id) AS u FROM events GROUP BY service",
        "SELECT service, u FROM covered ORDER BY service",
    ),
    (
        "latency quantiles",
        "SELECT service, approx_percentile_cont(0.5) WITHIN GROUP (ORDER BY latency_ms) AS p50, \
         approx_percentile_cont(0.95) WITHIN GROUP (ORDER BY latency_ms) AS p95, \
         approx_percentile_cont(0.99) WITHIN GROUP (ORDER BY latency_ms) AS p99 FROM events \
         GROUP BY service",
        "SELECT service, p50, p95, p99 FROM covered ORDER BY service",
    ),
    (
        "errors of one hour by host",
        "SELECT host, date_bin(INTERVAL '1 hour', ts) AS t, count(*) AS n, avg(latency_ms) AS l \
         FROM events WHERE status >= 500 GROUP BY host, date_bin(INTERVAL '1 hour', ts)",
        "SELECT host, n, l FROM covered WHERE t = TIMESTAMP '2026-11-01 06:00:00' \
         ORDER BY n DESC, host LIMIT 20",
    ),
    (
        "error rate by hour",
        "SELECT date_bin(INTERVAL '1 hour', ts) AS t, service, \
         sum(CASE WHEN status >= 500 THEN 1 ELSE 0 END) AS e, count(*) AS n FROM events \
         GROUP BY date_bin(INTERVAL '1 hour', ts), service",
        "SELECT t, service, e * 1.0 / n AS r FROM covered ORDER BY t, service",
    ),
    (
        "join with 2,000 hosts",
        "SELECT host, count(*) AS n, sum(bytes) AS b FROM events GROUP BY host",
        "SELECT h.team, h.dc, sum(e.n) AS n, sum(e.b) AS b FROM covered e \
         JOIN hosts h ON e.host = h.host GROUP BY h.team, h.dc ORDER BY h.team, h.dc",
    ),
    (
        "join and filter",
        "SELECT region, host, sum(latency_ms) AS l FROM events GROUP BY region, host",
        "SELECT h.team, sum(h.cost_per_hour * e.l / 3600000.0) AS cost FROM covered e \
         JOIN hosts h ON e.host = h.host WHERE e.region = 'eu-west-1' GROUP BY h.team \
         ORDER BY cost DESC, h.team",
    ),
    (
        "one host, one hour",
        "SELECT host, date_bin(INTERVAL '1 minute', ts) AS t, count(*) AS n, max(latency_ms) AS m \
         FROM events GROUP BY host, date_bin(INTERVAL '1 minute', ts)",
        "SELECT t, n, m FROM covered WHERE host = 'host-0042' \
         AND t >= TIMESTAMP '2026-11-01 12:00:00' AND t < TIMESTAMP '2026-11-01 13:00:00' \
         ORDER BY t",
    ),
    (
        "last 5 minutes",
        "SELECT date_bin(INTERVAL '1 minute', ts) AS t, service, count(*) AS n, \
         max(latency_ms) AS m FROM events GROUP BY date_bin(INTERVAL '1 minute', ts), service",
        "SELECT service, sum(n) AS n, max(m) AS m FROM covered \
         WHERE t >= TIMESTAMP '2026-11-01 23:55:00' AND t < TIMESTAMP '2026-11-02 00:00:00' \
         GROUP BY service ORDER BY service",
    ),
    (
        "last seen by host",
        "SELECT host, max(ts) AS last, count(*) AS n FROM events GROUP BY host",
        "SELECT host, last, n FROM covered ORDER BY n DESC, host LIMIT 10",
    ),
];

/// The queries reported below the total.
const MORE: [Covered; 2] = [
    (
        "scan and sum",
        "SELECT count(*) AS n, sum(bytes) AS b, max(latency_ms) AS m FROM events",
        "SELECT n, b, m FROM covered",
    ),
    (
        "1 M groups",
        "SELECT user_id, count(*) AS n, sum(bytes) AS b FROM events GROUP BY user_id",
        "SELECT user_id, n, b FROM covered ORDER BY n DESC, user_id LIMIT 10",
    ),
];

/// Median times of one query, in seconds.
struct Times {
    view: f64,
    raw: f64,
    peer: f64,
    difference: Option<String>,
}

/// Runs `bench views --only queries`.
pub async fn run(options: &ViewsOptions, node: &Node) -> Result<Table> {
    let head = ["query", "view ms", "raw rows ms", "DuckDB native ms", "view / DuckDB", "results"];
    let title = format!(
        "{} queries over {} rows, served from views; medians",
        COVERED.len(),
        options.history
    );
    let mut table = Table::new(title, &head);
    let client = node.client().await?;
    let mut peer = queries::peer("tables", options.history).await?;
    let mut total = Times { view: 0.0, raw: 0.0, peer: 0.0, difference: None };
    for covered in COVERED {
        let times = measured(&client, &mut peer, covered, options.repeat).await?;
        total.view += times.view;
        total.raw += times.raw;
        total.peer += times.peer;
        if times.difference.is_some() {
            total.difference = Some("not all".into());
        }
        table.row(row(covered.0, times));
    }
    table.row(row("**total**", total));
    for covered in MORE {
        let times = measured(&client, &mut peer, covered, options.repeat).await?;
        table.row(row(&format!("outside the {}: {}", COVERED.len(), covered.0), times));
    }
    Ok(table)
}

async fn measured(
    client: &Client,
    peer: &mut Worker,
    (name, view, rewritten): Covered,
    repeat: u32,
) -> Result<Times> {
    let query = QUERIES.iter().find(|query| query.name == name);
    let query = query.with_context(|| format!("there is no query {name:?}"))?;
    client.query(&format!("CREATE MATERIALIZED VIEW covered AS {view}")).await?;
    let (mut views, mut raws, mut peers) = (Vec::new(), Vec::new(), Vec::new());
    let mut difference = None;
    for repetition in 0..=repeat {
        let (view, result) = timed(client, rewritten).await?;
        let (raw, _) = timed(client, &query.sql(Dialect::Alluvium)).await?;
        let theirs = peer.request(&json!({ "sql": query.sql(Dialect::DuckDb) })).await?;
        difference = difference.or(compared(query, &result, &theirs)?);
        // The first repetition warms up and waits for the backfill.
        if repetition != 0 {
            views.push(view);
            raws.push(raw);
            peers.push(theirs["seconds"].as_f64().context("no seconds")?);
        }
    }
    client.query("DROP MATERIALIZED VIEW covered").await?;
    let [view, raw, peer] = [views, raws, peers].map(|seconds| measure::median(&seconds));
    Ok(Times { view, raw, peer, difference })
}

async fn timed(client: &Client, sql: &str) -> Result<(f64, QueryResult)> {
    let begun = Instant::now();
    let result = client.query(sql).await.with_context(|| sql.to_owned())?;
    Ok((begun.elapsed().as_secs_f64(), result))
}

/// Returns the first difference between the view's result and the peer's.
fn compared(query: &Query, ours: &QueryResult, theirs: &Value) -> Result<Option<String>> {
    let theirs: Vec<Vec<Value>> = serde_json::from_value(theirs["rows"].clone())?;
    Ok(results::compare(&results::rows(ours)?, &theirs, query.approximate).err())
}

fn row(name: &str, times: Times) -> Vec<String> {
    vec![
        name.to_owned(),
        format!("{:.2}", times.view * 1e3),
        format!("{:.1}", times.raw * 1e3),
        format!("{:.1}", times.peer * 1e3),
        format!("{:.3}", times.view / times.peer),
        times.difference.map_or("equal".to_owned(), |difference| format!("differ: {difference}")),
    ]
}
