//! Nodes as processes: what they keep through crashes, what they refuse, how they end.
//!
//! One binary, because each would link anew. Every test starts its own nodes on free ports or
//! addresses. A test that the machine does not allow (mounting, tracing) says so on stderr as
//! `skipped: …` and passes; `xtask test` counts these lines.
#![forbid(unsafe_code)]
#![allow(clippy::print_stderr, reason = "tests print seeds and why they were skipped")]

mod access;
mod as_of;
mod backup;
mod backup_cloud;
mod bad_input;
mod begin;
mod certificates;
mod chaos;
mod client_crate;
mod clients;
mod clouds;
mod cluster;
mod connections;
mod damage;
mod disk;
mod elsewhere;
mod forwarded;
mod hibernation;
mod hostile;
mod joins;
mod kill;
mod limits;
mod lives;
mod lost_worker;
mod members;
mod owners;
mod producers;
mod sealing;
mod single;
mod stop;
mod survive;
mod telemetry;
mod traces;
mod trouble;
mod view_lives;
mod view_trouble;
mod views;
mod views_without_sql;

use cluster_e2e::client::Client;
use cluster_e2e::node::{Node, NodeOptions};

/// A node with defaults, and a connection to it.
async fn node() -> (Node, Client) {
    let node = Node::start(NodeOptions::default()).await.expect("a fresh node starts");
    let client = node.client().await.expect("a ready node answers");
    (node, client)
}

/// Says that a test could not run here.
fn skip(reason: &str) {
    eprintln!("skipped: {reason}");
}
