//! Subscriptions to streams, the Kafka listener, and Kafka sources and sinks, with real clients.
//!
//! The tests are in the Python package `event_bus/`, which starts the nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::{report_python_skips, skip};

/// Timeout for one module.
const RUN_MAX: Duration = Duration::from_secs(600);

async fn run(module: &str) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let mut command = Command::new(python);
    command.current_dir(paths::package_dir()).env("ALLUVIUM_BIN", std::path::absolute(binary()?)?);
    command.args(["-m", "unittest", "--verbose", &format!("event_bus.{module}")]);
    let (status, output) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    report_python_skips(&output);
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

/// Like [`run`], for a module that needs Kafka's Java client and these other folders of the cache.
async fn run_with_java(module: &str, others: &[&str]) -> Result<()> {
    let cache = paths::cache_dir()?;
    let is_installed = |name: &&str| cache.join(name).join("installed.txt").exists();
    let has_compiler = Command::new("javac").arg("-version").output().await.is_ok();
    if !has_compiler || !["kafka-java"].iter().chain(others).all(is_installed) {
        skip("a JDK or a Kafka client is missing; `cargo xtask test` installs them");
        return Ok(());
    }
    run(module).await
}

#[tokio::test]
async fn java_quix_streams_and_aiokafka_work_unchanged() -> Result<()> {
    run_with_java("test_libraries", &["quix-venv"]).await
}

#[tokio::test]
async fn kafka_clients_outlast_kills_within_transactions() -> Result<()> {
    run_with_java("test_exactly_once", &[]).await
}

#[tokio::test]
async fn kafka_transactions_take_effect_as_a_whole() -> Result<()> {
    run("test_transactions").await
}

#[tokio::test]
async fn kafka_groups_are_shared_by_grant() -> Result<()> {
    run("test_grants").await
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

#[tokio::test]
async fn kafka_topics_are_compacted_and_trimmed() -> Result<()> {
    run("test_cleanup").await
}

#[tokio::test]
async fn kafka_groups_move_to_a_mirror_and_back() -> Result<()> {
    run("test_mirror").await
}

#[tokio::test]
async fn debezium_keeps_the_values_of_postgres() -> Result<()> {
    run("test_debezium").await
}
