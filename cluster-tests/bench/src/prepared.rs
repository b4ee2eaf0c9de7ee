//! One-row prepared statements through pgbench, on a node and on PostgreSQL in turn.

use anyhow::Result;
use cluster_e2e::measure::median;
use cluster_e2e::node::{Node, NodeOptions};

use crate::postgres::{self, Server};
use crate::report::Table;

const GROUPS: u64 = 100_000;

const COLUMNS: &str = "(at TIMESTAMPTZ, id BIGINT, kind TEXT, amount BIGINT)";
const INSERT: &str = "INSERT INTO clicks VALUES (now(), :id, 'click', :id);";

/// Options of `bench prepared`.
#[derive(clap::Args)]
pub struct PreparedOptions {
    /// Seconds per run.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    /// Repetitions. The report gives medians.
    #[arg(long, default_value_t = 5)]
    reps: usize,
}

/// Runs `bench prepared`.
pub async fn run(options: &PreparedOptions) -> Result<()> {
    let (node, server) =
        (Node::start(NodeOptions::default()).await?, Server::with_groups(GROUPS).await?);
    server.execute(&format!("CREATE TABLE clicks {COLUMNS}")).await?;
    let client = node.client().await?;
    for sql in [
        &format!("CREATE STREAM clicks {COLUMNS}"),
        "CREATE STREAM counted (id BIGINT NOT NULL, n BIGINT NOT NULL) PARTITION BY (id)",
        &format!("INSERT INTO counted SELECT value, value % 97 FROM range({GROUPS})"),
        "CREATE MATERIALIZED VIEW by_id AS SELECT id, count(*) AS events, sum(n) AS total, \
         max(n) AS most FROM counted GROUP BY id",
        "SELECT count(*) FROM by_id",
    ] {
        client.query(sql).await?;
    }
    let head = ["statement", "clients", "Alluvium, k/s", "PostgreSQL, k/s", "ratio"];
    let mut table = Table::new(format!("Prepared statements, medians of {}", options.reps), &head);
    let addresses = [node.addresses()?.pg.clone(), server.address()];
    for (name, sql) in [("one-row `INSERT`", INSERT), ("one row of a view", postgres::READ)] {
        for clients in [32, 1] {
            let mut rates = [Vec::new(), Vec::new()];
            for _ in 0..options.reps {
                for (address, rates) in addresses.iter().zip(&mut rates) {
                    let run = postgres::pgbench(address, (sql, GROUPS), clients, options.seconds);
                    rates.push(run.await?.1 / 1e3);
                }
            }
            let [ours, theirs] = rates.map(|rates| median(&rates));
            let figures = [ours, theirs, ours / theirs].map(|figure| format!("{figure:.2}"));
            table.row([name.to_owned(), clients.to_string()].into_iter().chain(figures).collect());
        }
    }
    table.print();
    Ok(())
}
