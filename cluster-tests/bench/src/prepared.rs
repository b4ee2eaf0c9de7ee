//! One-row prepared statements through pgbench, on a node and on PostgreSQL in turn.

use anyhow::{Result, ensure};
use cluster_e2e::measure::median;
use cluster_e2e::node::{Node, NodeOptions};

use crate::postgres::{self, Server};
use crate::report::Table;
use crate::usage::Usage;

const GROUPS: u64 = 100_000;

const COLUMNS: &str = "(at TIMESTAMPTZ, id BIGINT, kind TEXT, amount BIGINT)";
const ACCOUNTS: &str =
    "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT NOT NULL, name TEXT)";
const ORDERS: &str = "CREATE TABLE orders (id BIGSERIAL PRIMARY KEY, account BIGINT NOT NULL, \
     amount BIGINT CHECK (amount >= 0), state TEXT DEFAULT 'new', at TIMESTAMPTZ DEFAULT now())";
const RANKING: &str = "CREATE INDEX ON scores (total DESC, id)";
const STATEMENTS: [(&str, &str); 7] = [
    ("one-row `INSERT`", "INSERT INTO clicks VALUES (now(), :id, 'click', :id);"),
    (
        "`INSERT` into a table with a sequence, defaults and a check",
        "INSERT INTO orders (account, amount) VALUES (:id, :id) RETURNING id;",
    ),
    ("one row of a view", postgres::READ),
    ("top 10 of a view", "SELECT id, total FROM scores ORDER BY total DESC, id LIMIT 10;"),
    ("`SELECT` by key", "SELECT id, balance, name FROM accounts WHERE id = :id;"),
    ("`UPDATE` by key", "UPDATE accounts SET balance = balance + 1 WHERE id = :id;"),
    ("`UPDATE` of one hot row", "UPDATE accounts SET balance = balance + 1 WHERE id = 7;"),
];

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

/// The statements per second of one run, and the cost of each.
struct Run {
    rate: f64,
    usage: Usage,
}

/// Runs `bench prepared`.
pub async fn run(options: &PreparedOptions) -> Result<()> {
    let (node, server) =
        (Node::start(NodeOptions::default()).await?, Server::with_groups(GROUPS).await?);
    let fill = format!(
        "INSERT INTO accounts SELECT i, 0, 'account ' || i FROM generate_series(0, {}) AS g (i)",
        GROUPS - 1
    );
    for sql in [
        &format!("CREATE TABLE clicks {COLUMNS}"),
        "CREATE TABLE scores AS SELECT id, total FROM by_id",
        RANKING,
        ORDERS,
        ACCOUNTS,
        &fill,
        "VACUUM ANALYZE",
    ] {
        server.execute(sql).await?;
    }
    let client = node.client().await?;
    for sql in [
        &format!("CREATE STREAM clicks {COLUMNS}"),
        "CREATE STREAM counted (id BIGINT NOT NULL, n BIGINT NOT NULL) PARTITION BY (id)",
        &format!("INSERT INTO counted SELECT value, value % 97 FROM range({GROUPS})"),
        "CREATE MATERIALIZED VIEW by_id AS SELECT id, count(*) AS events, sum(n) AS total, \
         max(n) AS most FROM counted GROUP BY id",
        "SELECT count(*) FROM by_id",
        "CREATE MATERIALIZED VIEW scores AS SELECT id, sum(n) AS total FROM counted GROUP BY id",
        RANKING,
        ORDERS,
        ACCOUNTS,
        &fill,
        "SELECT count(*) FROM accounts",
    ] {
        client.query(sql).await?;
    }
    let head = [
        "statement",
        "clients",
        "Alluvium, k/s",
        "PostgreSQL, k/s",
        "ratio",
        "CPU, µs",
        "context switches",
        "bytes written",
    ];
    let mut table = Table::new(format!("Prepared statements, medians of {}", options.reps), &head);
    let servers = [(node.addresses()?.pg.clone(), node.pid()?), (server.address(), server.pid()?)];
    for (name, sql) in STATEMENTS {
        for clients in [32, 1] {
            let mut runs = [Vec::new(), Vec::new()];
            for _ in 0..options.reps {
                for ((address, pid), runs) in servers.iter().zip(&mut runs) {
                    let before = Usage::of(*pid);
                    let (latencies, rate) =
                        postgres::pgbench(address, (sql, GROUPS), clients, options.seconds).await?;
                    ensure!(latencies.count() != 0, "no statement has completed");
                    runs.push(Run {
                        rate,
                        usage: Usage::of(*pid).per_operation(before, latencies.count()),
                    });
                }
            }
            table.row(
                [name.to_owned(), clients.to_string()].into_iter().chain(cells(&runs)).collect(),
            );
        }
    }
    table.print();
    Ok(())
}

/// Formats the medians of Alluvium's and PostgreSQL's runs. A cell with a cost has both.
fn cells(runs: &[Vec<Run>; 2]) -> [String; 6] {
    let medians = |figure: fn(&Run) -> f64| {
        runs.each_ref().map(|runs| median(&Vec::from_iter(runs.iter().map(figure))))
    };
    let both = |[ours, theirs]: [f64; 2]| format!("{ours:.1} / {theirs:.1}");
    let [ours, theirs] = medians(|run| run.rate / 1e3);
    [
        format!("{ours:.2}"),
        format!("{theirs:.2}"),
        format!("{:.2}", ours / theirs),
        both(medians(|run| run.usage.cpu_seconds * 1e6)),
        both(medians(|run| run.usage.context_switches)),
        both(medians(|run| run.usage.written_bytes)),
    ]
}
