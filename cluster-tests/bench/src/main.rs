//! Benchmarks for one and three nodes, with other systems (peers) measured in the same run. Prints
//! Markdown, from which `cluster-tests/e2e/report` writes docs/BENCHMARKS.md.
//!
//! The load client shares the node's cores, and its CPU time is reported. Every load is bounded in
//! rows or seconds. No figure is checked against a threshold. `ALLUVIUM_BIN` selects the binary.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this binary prints a report")]

mod backfill;
mod bulk;
mod cluster;
mod compare;
mod dataflows;
mod flink;
mod folds;
mod freshness;
mod half_load;
mod ingest;
mod ingest_peer;
mod isolation;
mod latency;
mod load;
mod lookups;
mod peers;
mod postgres;
mod prepared;
mod protocols;
mod queries;
mod query_set;
mod raw_fsync;
mod redis;
mod report;
mod restarts;
mod results;
mod runaway;
mod selective;
mod single_event;
mod start;
mod tpch;
mod usage;
mod view_queries;
mod view_workload;
mod views;

use clap::{Parser, Subcommand};

#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Durable ingest of Arrow batches over gRPC, compared with other systems.
    Ingest(ingest::IngestOptions),
    /// Durable ingest of JSON rows over gRPC.
    Json(ingest::JsonOptions),
    /// `alluvium ingest` of a Parquet file on one and three nodes, beside DuckDB and ClickHouse.
    Bulk(bulk::BulkOptions),
    /// Prepared inserts and lookups with pgbench, beside PostgreSQL.
    Prepared(prepared::PreparedOptions),
    /// A few events of one user among five million, beside DuckDB.
    Selective,
    /// Single-event appends from many concurrent callers.
    Single(single_event::SingleOptions),
    /// Ack latency at half load, open loop.
    Latency(latency::LatencyOptions),
    /// Ack latency while a runaway query runs.
    Runaway(runaway::RunawayOptions),
    /// The 16 queries over sealed rows, compared with DuckDB.
    Queries(queries::QueriesOptions),
    /// The 16 queries over gRPC, Flight SQL and the PostgreSQL protocol.
    #[command(alias = "doors")]
    Protocols(protocols::ProtocolsOptions),
    /// The TPC-H queries on one and three nodes, compared with DuckDB.
    Tpch(tpch::TpchOptions),
    /// Point lookups in a view.
    Lookups(lookups::LookupsOptions),
    /// Startup time with sealed data.
    Start(start::StartOptions),
    /// Views: ingest overhead, freshness, backfill and query latency.
    Views(view_workload::ViewsOptions),
    /// Dataflows: Nexmark beside Flink, the cost of a change, ranks beside Redis, and shards.
    Dataflows(dataflows::DataflowsOptions),
    /// Three nodes: ingest compared with etcd, idle cost, rebalancing, restarts and failover.
    Cluster(cluster::ClusterOptions),
    /// Memory and CPU use of an idle node.
    Idle(start::IdleOptions),
    /// Ingest and the 16 queries on two `alluvium` binaries.
    Compare(compare::CompareOptions),
}

// The load client shares the node's cores, so it should be as cheap as possible.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    std::sync::LazyLock::force(&report::BEGUN);
    let benchmark = Arguments::parse().benchmark;
    // One thread can send all lookups. Several would spend their time waking each other.
    let mut runtime = if matches!(benchmark, Benchmark::Lookups(_)) {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    runtime.enable_all().build()?.block_on(run(benchmark))
}

async fn run(benchmark: Benchmark) -> anyhow::Result<()> {
    match benchmark {
        Benchmark::Ingest(options) => ingest::arrow(&options).await,
        Benchmark::Json(options) => ingest::json(&options).await,
        Benchmark::Bulk(options) => bulk::run(&options).await,
        Benchmark::Prepared(options) => prepared::run(&options).await,
        Benchmark::Single(options) => single_event::run(&options).await,
        Benchmark::Latency(options) => latency::at_half_load(&options).await,
        Benchmark::Runaway(options) => runaway::run(&options).await,
        Benchmark::Queries(options) => queries::run(&options).await,
        Benchmark::Protocols(options) => protocols::run(&options).await,
        Benchmark::Tpch(options) => tpch::run(&options).await,
        Benchmark::Lookups(options) => lookups::run(&options).await,
        Benchmark::Start(options) => start::run(&options).await,
        Benchmark::Views(options) => views::run(&options).await,
        Benchmark::Selective => selective::run().await,
        Benchmark::Dataflows(options) => dataflows::run(&options).await,
        Benchmark::Cluster(options) => cluster::run(&options).await,
        Benchmark::Idle(options) => start::idle(&options).await,
        Benchmark::Compare(options) => compare::run(&options).await,
    }
}
