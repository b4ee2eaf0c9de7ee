//! PostgreSQL drivers as real programs, each with its pool, parameters and a mistaken query.
//!
//! The programs are in `clients/`. `cargo xtask test` installs their Python and npm packages into
//! the user's cache directory and, in CI, Debian's Go packages. Without them the tests are skipped.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::{node, skip};

/// The time limit for one program, which is also how a hanging driver is detected.
const RUN_MAX: Duration = Duration::from_secs(240);

/// The directory in which Debian installs the sources of Go libraries.
const GO_PATH: &str = "/usr/share/gocode";

fn program(name: &str) -> PathBuf {
    paths::package_dir().join("clients").join(name)
}

/// Runs a command with the PostgreSQL address of a new node as its last argument.
async fn run(command: &mut Command) -> Result<()> {
    let (node, _client) = node().await;
    let (status, text) = process_group::run(command.arg(&node.addresses()?.pg), RUN_MAX).await?;
    ensure!(status.success(), "{command:?}: {status}\n{text}");
    Ok(())
}

async fn run_python(name: &str) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    run(Command::new(python).arg(program(name))).await
}

async fn run_javascript(name: &str) -> Result<()> {
    let modules = paths::cache_dir()?.join("clients-node/node_modules");
    if !modules.is_dir() {
        skip("clients-node is missing; `cargo xtask test` creates it");
        return Ok(());
    }
    run(Command::new("node").arg(program(name)).env("NODE_PATH", modules)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn psycopg_uses_settings_savepoints_cursors_and_copy() -> Result<()> {
    run_python("session.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn asyncpg() -> Result<()> {
    run_python("asyncpg_pool.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn polars_by_connectorx_and_adbc() -> Result<()> {
    run_python("polars_frames.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn node_postgres() -> Result<()> {
    run_javascript("node/node_postgres.cjs").await
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_js() -> Result<()> {
    run_javascript("node/postgres_js.cjs").await
}

#[tokio::test(flavor = "multi_thread")]
async fn knex() -> Result<()> {
    run_javascript("node/knex.cjs").await
}

#[tokio::test(flavor = "multi_thread")]
async fn pgx() -> Result<()> {
    let has_go = Command::new("go").arg("version").output().await.is_ok();
    if !has_go || !Path::new(GO_PATH).join("src/github.com/jackc/pgx/v4").is_dir() {
        skip("needs golang-go, golang-github-jackc-pgx-v4-dev and golang-github-jackc-puddle-dev");
        return Ok(());
    }
    let mut go = Command::new("go");
    // Without modules, Go downloads nothing.
    go.envs([("GO111MODULE", "off"), ("GOPATH", GO_PATH), ("CGO_ENABLED", "0")]);
    go.env("GOCACHE", paths::cache_dir()?.join("go-build"));
    run(go.arg("run").arg(program("go/pgx.go"))).await
}
