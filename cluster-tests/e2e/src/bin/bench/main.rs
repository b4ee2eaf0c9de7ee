//! Benchmarks of one node and of three, beside peers in the same run. Prints Markdown for
//! docs/BENCHMARKS.md.
//!
//! The load client runs on the same cores as the node and its CPU time is named. Every load is
//! bounded by a number of rows or seconds. Nothing here is a test: figures are for people.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a program prints its result")]

mod answers;
mod bare_log;
mod cluster;
mod covered;
mod doors;
mod flink;
mod folds;
mod freshness;
mod half_load;
mod history;
mod ingest;
mod isolation;
mod latency;
mod load;
mod lookups;
mod peers;
mod postgres;
mod queries;
mod questions;
mod redis;
mod report;
mod runaway;
mod single;
mod start;
mod tpch;
mod views;

use clap::{Parser, Subcommand};

#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    /// Durable ingest of Arrow batches over gRPC, beside peers.
    Ingest(ingest::IngestOptions),
    /// Durable ingest of JSON rows over gRPC.
    Json(ingest::JsonOptions),
    /// Appends of one event each, from many callers at once.
    Single(single::SingleOptions),
    /// Ack latency at half load, open loop.
    Latency(latency::LatencyOptions),
    /// Ack latency beside a query that never ends.
    Runaway(runaway::RunawayOptions),
    /// 16 questions over sealed rows, beside DuckDB.
    Queries(queries::QueriesOptions),
    /// The 16 questions over Flight SQL and PostgreSQL's protocol, beside gRPC.
    Doors(doors::DoorsOptions),
    /// The queries of TPC-H at one node and at three, beside DuckDB.
    Tpch(tpch::TpchOptions),
    /// Groups of a view by their keys, one at a time.
    Lookups(lookups::LookupsOptions),
    /// Start until ready, over sealed rows.
    Start(start::StartOptions),
    /// Ingest with views, freshness, history, and questions that views answer.
    Views(views::ViewsOptions),
    /// Three nodes: ingest beside etcd, idle partitions, nodes that join, owners that are killed.
    Cluster(cluster::ClusterOptions),
    /// Memory and CPU of a fresh node that does nothing.
    Idle(start::IdleOptions),
}

// The load comes from the node's own cores: it should cost no more than it must.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    std::sync::LazyLock::force(&report::BEGUN);
    let what = Arguments::parse().what;
    // Lookups need no more than one thread to send, and several would spend their time on waking
    // each other.
    let mut runtime = if matches!(what, What::Lookups(_)) {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    runtime.enable_all().build()?.block_on(run(what))
}

async fn run(what: What) -> anyhow::Result<()> {
    match what {
        What::Ingest(options) => ingest::arrow(&options).await,
        What::Json(options) => ingest::json(&options).await,
        What::Single(options) => single::run(&options).await,
        What::Latency(options) => latency::at_half_load(&options).await,
        What::Runaway(options) => runaway::run(&options).await,
        What::Queries(options) => queries::run(&options).await,
        What::Doors(options) => doors::run(&options).await,
        What::Tpch(options) => tpch::run(&options).await,
        What::Lookups(options) => lookups::run(&options).await,
        What::Start(options) => start::run(&options).await,
        What::Views(options) => views::run(&options).await,
        What::Cluster(options) => cluster::run(&options).await,
        What::Idle(options) => start::idle(&options).await,
    }
}
