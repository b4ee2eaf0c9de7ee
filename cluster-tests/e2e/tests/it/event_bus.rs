//! Subscriptions to streams, the Kafka listener, and Kafka sources and sinks, with real clients.
//!
//! The tests are in the Python package `event_bus/`, which starts the nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::skip;

/// Timeout for one module.
const RUN_MAX: Duration = Duration::from_secs(600);

async fn run(module: &str) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let mut command = Command::new(python);
    command.current_dir(paths::package_dir()).env("ALLUVIUM_BIN", std::path::absolute(binary()?)?);
    command.args(["-m", "unittest", &format!("event_bus.{module}")]);
    let (status, output) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    Ok(())
}

#[tokio::test]
async fn subscribers_see_exactly_the_log() -> Result<()> {
    run("test_subscriptions").await
}

#[tokio::test]
async fn kafka_clients_work_unchanged() -> Result<()> {
    let has_kafkajs = paths::cache_dir()?.join("clients-node/node_modules/kafkajs").exists();
    if !has_kafkajs || Command::new("kcat").arg("-V").output().await.is_err() {
        skip("kcat or kafkajs is missing; `cargo xtask test` installs them");
        return Ok(());
    }
    run("test_listener").await
}

#[tokio::test]
async fn kafka_clients_outlast_killed_leaders() -> Result<()> {
    run("test_failover").await
}

#[tokio::test]
async fn kafka_sources_and_sinks_copy_exactly() -> Result<()> {
    run("test_connectors").await
}

#[tokio::test]
async fn kafka_topics_keep_their_names_and_settings() -> Result<()> {
    run("test_topics").await
}
