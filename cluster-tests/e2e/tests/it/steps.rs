//! Steps that several tests share.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_e2e::client::Client;
use cluster_e2e::cluster::status::poll;
use cluster_e2e::node::{self, Node, NodeOptions};
use cluster_e2e::process_group;

use crate::stored_state::LOG_OPENINGS;

/// Timeout for each wait.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// The setting that seals each statement's events at once.
pub const SEAL_AT_ONCE: (&str, &str) = ("ALLUVIUM_SEGMENT_AGE", "100ms");

/// Starts a node that seals at once, and connects to it.
pub async fn sealing_node() -> Result<(Node, Client)> {
    let node = Node::start(NodeOptions::default().set(SEAL_AT_ONCE.0, SEAL_AT_ONCE.1)).await?;
    let client = node.client().await?;
    Ok((node, client))
}

/// Starts a node on the data directory in an archive of `fixtures/`. Also returns the directory
/// into which the archive is unpacked.
pub async fn fixture_node(archive: &str) -> Result<(Node, tempfile::TempDir)> {
    let scratch = tempfile::tempdir()?;
    let archive = cluster_e2e::paths::package_dir().join("fixtures").join(archive);
    let mut tar = tokio::process::Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(scratch.path());
    ensure!(tar.status().await?.success(), "cannot unpack the fixture");
    let options = NodeOptions::default().set("ALLUVIUM_NAME", "fixture");
    let options = options.set(LOG_OPENINGS.0, LOG_OPENINGS.1);
    Ok((Node::start(options.data_dir(&scratch.path().join("data"))).await?, scratch))
}

/// Runs statements in order.
pub async fn run(client: &Client, statements: &[&str]) -> Result<()> {
    for sql in statements {
        client.query(sql).await.with_context(|| (*sql).to_owned())?;
    }
    Ok(())
}

/// Returns the number that a query selects.
pub async fn number(client: &Client, sql: &str) -> Result<i64> {
    client.query(sql).await.with_context(|| sql.to_owned())?.single()
}

/// Runs a query once, and fails unless it selects the expected number. A read covers every write
/// that was acknowledged before it.
pub async fn assert_number(client: &Client, sql: &str, expected: i64) -> Result<()> {
    let found = number(client, sql).await?;
    ensure!(found == expected, "{sql} gives {found}, not {expected}");
    Ok(())
}

/// Retries a query that fails while the cluster recovers. Its first result must be right.
pub async fn assert_once_available(client: &Client, sql: &str, expected: i64) -> Result<()> {
    let result = poll(WAIT_MAX, async || Ok(Some(client.query(sql).await?))).await;
    let found = result.with_context(|| sql.to_owned())?.single()?;
    ensure!(found == expected, "{sql} gives {found}, not {expected}");
    Ok(())
}

/// Waits until a replaced or rebuilt view switches over. Each result must be that of the old or of
/// the new generation.
pub async fn wait_switched(client: &Client, sql: &str, old: i64, new: i64) -> Result<()> {
    let changed = async || Ok(Some(number(client, sql).await?).filter(|found| *found != old));
    let found = poll(WAIT_MAX, changed).await.with_context(|| sql.to_owned())?;
    ensure!(found == new, "{sql} gives {found}, which is neither {old} nor {new}");
    Ok(())
}

/// Waits for work that no acknowledgement covers, such as sealing, retention or repair, until a
/// query selects the expected number. It accepts any result meanwhile.
pub async fn wait_background(client: &Client, sql: &str, expected: i64) -> Result<()> {
    poll(WAIT_MAX, async || match number(client, sql).await? {
        found if found == expected => Ok(Some(())),
        found => bail!("{sql} gives {found}, not {expected}"),
    })
    .await
}

/// Waits until the node has sealed all events of a stream.
pub async fn wait_sealed(client: &Client, stream: &str) -> Result<()> {
    let sql = format!(
        "SELECT count(*) FROM system.streams \
         WHERE name = '{stream}' AND 0 < segments AND tail_bytes = 0"
    );
    wait_background(client, &sql, 1).await
}

/// Asserts that a statement is refused with a message that contains `cause`.
pub async fn assert_refused(client: &Client, sql: &str, cause: &str) {
    let status = client.query(sql).await.expect_err(sql);
    assert!(status.message().contains(cause), "no mention of {cause}: {status:?}");
}

/// Runs an `alluvium` command that must succeed, and returns its output.
pub async fn command(words: &[&str], address: Option<&str>) -> Result<String> {
    let mut command = tokio::process::Command::new(node::binary()?);
    command.args(words).env_remove("ALLUVIUM_BIN").envs(address.map(|it| ("ALLUVIUM_ADDR", it)));
    let (status, output) = process_group::run(&mut command, WAIT_MAX).await?;
    ensure!(status.success(), "alluvium {words:?}: {status}\n{output}");
    Ok(output)
}

/// Returns the files below a path that contain a text.
pub fn files_with(path: &Path, text: &str) -> Vec<String> {
    if let Ok(entries) = path.read_dir() {
        return entries.flatten().flat_map(|entry| files_with(&entry.path(), text)).collect();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    let is_there = bytes.windows(text.len()).any(|window| window == text.as_bytes());
    Vec::from_iter(is_there.then(|| path.display().to_string()))
}
