//! Real clients of other makers against three nodes: psycopg, SQLAlchemy, pandas, JDBC, the ADBC
//! driver for Flight SQL, pyarrow, gRPC for Python, the exporters of OpenTelemetry and psql; and a
//! browser on the console.
//!
//! The programs are in `clients/`. Their Python is the one in `clients-venv` beside the folder of
//! build results, which `cargo xtask test` makes; where it is missing, this is left out and said.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::node::{Addresses, binary};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::Command;

use crate::limits::node_with;
use crate::{node, skip};

/// A Python that has the packages in `clients/requirements.txt`.
pub fn python() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    // The cache, its folder of build results, `debug`, `deps`, this program.
    let python = program.ancestors().nth(4)?.join("clients-venv/bin/python");
    python.is_file().then_some(python)
}

/// A program that is not done by then stands still.
const RUN_MAX: Duration = Duration::from_secs(240);

/// A program with everything it starts: nothing of it is left once this is dropped.
struct Group(Pid);

impl Drop for Group {
    fn drop(&mut self) {
        // Mostly nobody is left in it.
        let _ = killpg(self.0, Signal::SIGKILL);
    }
}

/// Runs one program to its end; what it printed is part of the error.
async fn run(script: &str, addresses: &[&str]) -> Result<()> {
    let Some(python) = python() else {
        skip(&format!("{script}: no clients-venv with clients/requirements.txt"));
        return Ok(());
    };
    let path = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("clients").join(script);
    // To a file: a pipe stays open for as long as any process that the program started.
    let said = tempfile::NamedTempFile::new()?;
    let out: File = said.reopen()?;
    let err = out.try_clone()?;
    let mut command = Command::new(python);
    command.arg(&path).args(addresses).process_group(0).kill_on_drop(true);
    let mut child = command.stdin(Stdio::null()).stdout(out).stderr(err).spawn()?;
    let id = child.id().with_context(|| format!("{script} has ended at once"))?;
    let _group = Group(Pid::from_raw(i32::try_from(id)?));
    let ended = tokio::time::timeout(RUN_MAX, child.wait()).await;
    let said = std::fs::read_to_string(said.path())?;
    let status =
        ended.with_context(|| format!("{script} is not done in {RUN_MAX:?}\n{said}"))??;
    ensure!(status.success(), "{script}: {status}\n{said}");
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

/// At a node that did not begin the cluster.
async fn with_cluster(test: impl AsyncFnOnce(&Addresses) -> Result<()>) -> Result<()> {
    let cluster = three_nodes().await?;
    test(cluster.addresses(2)).await
}

async fn is_installed(program: &str) -> bool {
    let said = Command::new(program).arg("--version").output().await;
    said.is_ok_and(|said| said.status.success())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_postgres_protocol() -> Result<()> {
    with_cluster(async |at| run("postgres.py", &[&at.pg]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn flight_sql() -> Result<()> {
    with_cluster(async |at| run("flight.py", &[&at.client]).await).await
}

/// The rows of a stream in a part for each node that owns some of them.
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
async fn answers_end_at_their_limits_at_every_door() -> Result<()> {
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

/// Debian's place for the driver (libpostgresql-jdbc-java).
const JDBC: &str = "/usr/share/java/postgresql.jar";

#[tokio::test(flavor = "multi_thread")]
async fn the_jdbc_driver() -> Result<()> {
    if !is_installed("java").await || !Path::new(JDBC).is_file() {
        skip("jdbc.py: no java, or no driver (default-jre-headless, libpostgresql-jdbc-java)");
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
        skip("console.py: chromium is not installed");
        return Ok(());
    }
    let pictures = tempfile::tempdir()?;
    let into = pictures.path().to_string_lossy();
    with_node(async |at| run("console.py", &[&at.http, &at.pg, &at.client, &into]).await).await
}

/// Every answer of the SQL corpus, by three protocols.
#[tokio::test(flavor = "multi_thread")]
async fn the_sql_corpus_on_one_node() -> Result<()> {
    with_node(async |at| run("corpus.py", &[&at.pg, &at.http, &at.client]).await).await
}

/// The same with each protocol at another node, while one node after the other hands over what it
/// owns. Nothing is tried again.
#[tokio::test(flavor = "multi_thread")]
async fn the_sql_corpus_on_three_nodes_whose_owners_change() -> Result<()> {
    let cluster = three_nodes().await?;
    let at = |node| cluster.addresses(node);
    let doors = [at(0).pg.as_str(), &at(1).http, &at(2).client];
    let drain = async {
        for node in (0..3).cycle() {
            cluster.drain_and_activate(node).await?;
        }
        Ok(())
    };
    tokio::select! {
        compared = run("corpus.py", &doors) => compared?,
        failed = drain => return failed,
    }
    // One election is that of each group's first leader. There are no partitions where the client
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

/// All 22, beside DuckDB, over tables that the generator made; `cargo xtask bench tpch` has larger
/// ones.
#[tokio::test(flavor = "multi_thread")]
async fn the_queries_of_tpc_h() -> Result<()> {
    with_cluster(async |at| run("tpch.py", &[&at.client]).await).await
}

/// What people type into psql.
#[tokio::test(flavor = "multi_thread")]
async fn psql_shows_what_there_is() -> Result<()> {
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
        let said = String::from_utf8_lossy(&output.stdout);
        let complained = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "psql: {}\n{said}\n{complained}", output.status);
        for part in ["1 | 5.50", "| rides | table", "numeric(8,2)", "not null", "costs"] {
            ensure!(said.contains(part), "psql does not show {part:?}:\n{said}");
        }
        Ok(())
    })
    .await
}
