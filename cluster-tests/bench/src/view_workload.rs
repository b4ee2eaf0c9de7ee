//! The options and view definitions that all view benchmarks share.

/// Options of `bench views`.
#[derive(clap::Args)]
pub struct ViewsOptions {
    /// Rows per ingest run.
    #[arg(long, default_value_t = 3_000_000)]
    pub rows: u64,
    /// Rows to backfill.
    #[arg(long, default_value_t = 10_000_000)]
    pub history: u64,
    /// Repetitions.
    #[arg(long, default_value_t = 3)]
    pub repeat: u32,
    /// Seconds per fixed-rate run.
    #[arg(long, default_value_t = 10)]
    pub seconds: u64,
    /// Measurements to run. Defaults to all.
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<Subject>,
    /// Measure only the freshness of 17 views next to three misbehaving ones.
    #[arg(long)]
    pub isolation: bool,
    /// Background load for `--isolation`, in events per second.
    #[arg(long, default_value_t = 20_000.0)]
    pub rate: f64,
}

/// Grouping columns of the concurrent views, as different dashboards might choose them.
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

/// A measurement of `bench views`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Subject {
    /// Ingest throughput with an increasing number of views.
    Ingest,
    /// Time until an event is visible in a view.
    Freshness,
    /// Single-core fold throughput.
    Fold,
    /// Backfill speed.
    History,
    /// Queries served from views.
    #[value(alias = "questions")]
    Queries,
    /// Ack latency during a backfill.
    Acks,
}

/// Returns the statement that creates a typical view.
pub fn create_view(name: &str, stream: &str, keys: &str) -> String {
    format!(
        "CREATE MATERIALIZED VIEW {name} AS SELECT {keys}, count(*) AS n, sum(bytes) AS b, \
         min(latency_ms) AS least, max(latency_ms) AS most FROM {stream} GROUP BY {keys}"
    )
}
