//! Third-party clients against real nodes: psycopg, SQLAlchemy, pandas, JDBC, the ADBC Flight SQL
//! driver, pyarrow, gRPC for Python, the OpenTelemetry exporters, psql, and a browser on the
//! console.
//!
//! The scripts are in `clients/`. They run in the virtual environment `alluvium/clients-venv` of
//! the user's cache directory, which `cargo xtask test` creates. Without it the tests are skipped.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::node::{Addresses, binary};
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::limits::node_with;
use crate::{node, skip};

/// Returns the interpreter that has the packages of `clients/requirements.txt`, if it exists.
pub fn python() -> Option<PathBuf> {
    let python = paths::cache_dir().ok()?.join("clients-venv/bin/python");
    python.is_file().then_some(python)
}

/// The reason for skipping a test when [`python`] finds nothing.
pub const NO_PYTHON: &str = "clients-venv is missing; `cargo xtask test` creates it";

/// Timeout for one script.
const RUN_MAX: Duration = Duration::from_secs(240);

/// Runs a script to completion. A failure includes its output.
pub async fn run(script: &str, addresses: &[&str]) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let mut command = Command::new(python);
    command.arg(paths::package_dir().join("clients").join(script)).args(addresses);
    let finished = process_group::run(&mut command, RUN_MAX).await;
    let (status, text) = finished.with_context(|| format!("run {script}"))?;
    ensure!(status.success(), "{script}: {status}\n{text}");
    Ok(())
}

async fn with_node(test: impl AsyncFnOnce(&Addresses) -> Result<()>) -> Result<()> {
    let (node, _client) = node().await;
    let addresses = node.addresses()?.clone();
    test(&addresses).await
}

async fn three_nodes() -> Result<Cluster> {
    let cluster = Cluster::start_on_loopback(3, &[]).await?;
    cluster.wait_replicated(RUN_MAX).await?;
    Ok(cluster)
}

/// Runs `test` against a node that joined a three-node cluster.
pub async fn with_cluster(test: impl AsyncFnOnce(&Addresses) -> Result<()>) -> Result<()> {
    let cluster = three_nodes().await?;
    test(cluster.addresses(2)).await
}

pub async fn is_installed(program: &str) -> bool {
    let text = Command::new(program).arg("--version").output().await;
    text.is_ok_and(|text| text.status.success())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_postgres_protocol() -> Result<()> {
    with_cluster(async |at| run("postgres.py", &[&at.pg]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn flight_sql() -> Result<()> {
    with_cluster(async |at| run("flight.py", &[&at.client]).await).await
}

/// A result has one Flight endpoint for each node that owns some of its rows.
#[tokio::test(flavor = "multi_thread")]
async fn flight_sql_on_two_nodes() -> Result<()> {
    let cluster = Cluster::start(2, &[]).await?;
    run("endpoints.py", &[&cluster.addresses(0).client]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn http() -> Result<()> {
    with_cluster(async |at| run("web.py", &[&at.http]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn opentelemetry() -> Result<()> {
    with_cluster(async |at| run("otlp.py", &[&at.client, &at.http]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn opentelemetry_over_http() -> Result<()> {
    with_node(async |at| run("otlp_http.py", &[&at.http, &at.client]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn result_limits_apply_to_every_protocol() -> Result<()> {
    let (node, _client) = node_with(&[("answer_rows", "20000"), ("answer_bytes", "1MB")]).await;
    let at = node.addresses()?;
    run("answers.py", &[&at.pg, &at.client, &at.http]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_reflection() -> Result<()> {
    with_node(async |at| run("services.py", &[&at.client]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shell_at_a_terminal() -> Result<()> {
    let program = binary()?;
    with_node(async |at| run("shell.py", &[&program.to_string_lossy(), &at.client]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shell_knows_help_and_exit_and_escapes_control_characters() -> Result<()> {
    let program = binary()?.to_string_lossy().into_owned();
    with_node(async |at| run("shell_terminal.py", &[&program, &at.client]).await).await
}

/// Debian's path for the driver (libpostgresql-jdbc-java).
const JDBC: &str = "/usr/share/java/postgresql.jar";

#[tokio::test(flavor = "multi_thread")]
async fn the_jdbc_driver() -> Result<()> {
    if !is_installed("java").await || !Path::new(JDBC).is_file() {
        skip("needs default-jre-headless and libpostgresql-jdbc-java");
        return Ok(());
    }
    with_cluster(async |at| run("jdbc.py", &[&at.pg, JDBC]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_in_python() -> Result<()> {
    with_cluster(async |at| run("generated.py", &[&at.client]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_in_a_browser() -> Result<()> {
    if !is_installed("chromium").await {
        skip("chromium is not installed");
        return Ok(());
    }
    let pictures = tempfile::tempdir()?;
    let into = pictures.path().to_string_lossy();
    with_node(async |at| run("console.py", &[&at.http, &at.pg, &at.client, &into]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_loads_files_and_downloads_results() -> Result<()> {
    if !is_installed("chromium").await {
        skip("chromium is not installed");
        return Ok(());
    }
    let pictures = tempfile::tempdir()?;
    let into = pictures.path().to_string_lossy();
    with_node(async |at| run("console_files.py", &[&at.http, &into]).await).await
}

/// Checks every result of the SQL corpus over three protocols.
#[tokio::test(flavor = "multi_thread")]
async fn the_sql_corpus_on_one_node() -> Result<()> {
    with_node(async |at| run("corpus.py", &[&at.pg, &at.http, &at.client]).await).await
}

/// Runs the corpus with each protocol on a different node while the nodes are drained in turn. The
/// clients do not retry.
#[tokio::test(flavor = "multi_thread")]
async fn the_sql_corpus_on_three_nodes_whose_owners_change() -> Result<()> {
    let cluster = three_nodes().await?;
    let at = |node| cluster.addresses(node);
    let protocols = [at(0).pg.as_str(), &at(1).http, &at(2).client];
    let drain = async {
        for node in (0..3).cycle() {
            cluster.drain_and_activate(node).await?;
        }
        Ok(())
    };
    tokio::select! {
        compared = run("corpus.py", &protocols) => compared?,
        failed = drain => return failed,
    }
    // Each group's first leader accounts for one election. There are no partitions if the script
    // was skipped.
    let groups = "SELECT count(*) + 1 FROM system.partitions";
    let groups = cluster.client(0).await?.query(groups).await?.single()?;
    let mut won = 0.0;
    for node in cluster.running() {
        won += status::metric(&at(node).http, "alluvium_elections_won_total").await?;
    }
    ensure!(groups == 1 || 2.0 * groups as f64 <= won, "{won} elections in {groups} groups");
    Ok(())
}

/// Compares all 22 queries with DuckDB on generated tables. `cargo xtask bench tpch` uses larger
/// ones.
#[tokio::test(flavor = "multi_thread")]
async fn the_queries_of_tpc_h() -> Result<()> {
    with_cluster(async |at| run("tpch.py", &[&at.client]).await).await
}

/// Runs the common psql meta-commands.
#[tokio::test(flavor = "multi_thread")]
async fn psql_meta_commands_list_the_catalog() -> Result<()> {
    if !is_installed("psql").await {
        skip("psql is not installed (postgresql-client)");
        return Ok(());
    }
    with_cluster(async |at| {
        let (host, port) = at.pg.rsplit_once(':').context("an address has a port")?;
        let script = "CREATE STREAM rides (id BIGINT NOT NULL, cost NUMERIC(8, 2)); \
                      CREATE MATERIALIZED VIEW costs AS SELECT id, sum(cost) AS cost FROM rides \
                      GROUP BY id; INSERT INTO rides VALUES (1, 2.50), (1, 3);";
        let mut psql = Command::new("psql");
        psql.args(["--no-psqlrc", "-v", "ON_ERROR_STOP=1", "-h", host, "-p", port, "-U", "me"]);
        psql.args(["-d", "alluvium", "-c", script, "-c", "SELECT * FROM costs"]);
        psql.args(["-c", "\\d", "-c", "\\dt", "-c", "\\dv", "-c", "\\dm", "-c", "\\d rides"]);
        psql.args(["-c", "\\d costs", "-c", "\\l", "-c", "\\dn", "-c", "\\du", "-c", "\\df"]);
        let output = psql.stdin(Stdio::null()).output().await.context("start psql")?;
        let text = String::from_utf8_lossy(&output.stdout);
        let complained = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "psql: {}\n{text}\n{complained}", output.status);
        for part in ["1 | 5.50", "| rides | table", "numeric(8,2)", "not null", "costs"] {
            ensure!(text.contains(part), "psql does not show {part:?}:\n{text}");
        }
        Ok(())
    })
    .await
}
