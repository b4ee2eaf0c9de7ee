//! End-to-end tests against real `alluvium` processes.
//!
//! All tests share one binary to save link time. Each starts its own nodes on free ports or
//! addresses. A test whose prerequisites are missing (root, a tool, a client library) calls
//! [`skip`] and passes; `cargo xtask test` looks for the line that it prints.
#![forbid(unsafe_code)]
#![allow(clippy::print_stderr, reason = "tests print their seeds and progress")]

mod access;
mod alter_stream;
mod applications;
mod as_of;
mod backup;
mod backup_cloud;
mod bad_input;
mod bootstrap;
mod certificates;
mod changes;
mod chaos;
mod client_crate;
mod clients;
mod clouds;
mod cluster;
mod cluster_time;
mod connections;
mod corruption;
mod dataflows;
mod degraded_node;
mod deleted_events;
mod differential;
mod distributed;
mod drivers;
mod event_bus;
mod event_times;
mod federation;
mod forwarding;
mod frameworks;
mod full_disk;
mod hibernation;
mod hostile;
mod intake;
mod joins;
mod kill_query;
mod limits;
mod log_tail;
mod lost_worker;
mod membership;
mod node_lifecycle;
mod one_frontier;
mod oversized;
mod owner_routing;
mod partitions;
mod producers;
mod protobuf;
mod psql;
mod real_files;
mod recovery;
mod released;
mod repair;
mod report;
mod resources;
mod retention;
mod row_security;
mod schemas;
mod sealing;
mod shards;
mod shutdown;
mod single_event;
mod statements;
mod steps;
mod stored_state;
mod survival_goals;
mod tables;
mod telemetry;
mod temporal;
mod tools;
mod traces;
mod transactions;
mod tutorial;
mod upgrades;
mod view_history;
mod view_isolation;
mod view_replacement;
mod view_upgrade;
mod views;
mod views_without_sql;
mod warm_up;
mod workload;

use std::io::Write;

use cluster_e2e::client::Client;
use cluster_e2e::node::{Node, NodeOptions};

/// Starts a node with default settings and connects to it.
async fn node() -> (Node, Client) {
    let node = Node::start(NodeOptions::default()).await.expect("a fresh node starts");
    let client = node.client().await.expect("a ready node accepts connections");
    (node, client)
}

/// Returns the length of a loop: `full` if `E2E_FULL` is set, as `--full` does, or else `short`.
fn extent<T>(short: T, full: T) -> T {
    if std::env::var_os("E2E_FULL").is_some() { full } else { short }
}

/// Prints `skipped: TEST_NAME: reason`. Must be called on the test's own thread, which libtest
/// names after the test.
fn skip(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unnamed");
    // The leading newline ends libtest's progress line. A direct write bypasses its capture.
    let line = format!("\nskipped: {test}: {}\n", reason.trim().replace('\n', " "));
    std::io::stderr().write_all(line.as_bytes()).expect("stderr is writable");
}

/// Reports the tests that `python -m unittest --verbose` has skipped.
fn report_python_skips(output: &str) {
    if output.contains("skipped=") {
        let reasons = output.lines().filter_map(|line| Some(line.split_once("skipped '")?.1));
        skip(&Vec::from_iter(reasons.map(|reason| reason.trim_end_matches('\''))).join(", "));
    }
}
