//! Release `2a75aba` kept an event until its own time had expired, however far ahead that was. Its
//! events keep that rule, and later ones count as at most a day ahead.

use anyhow::Result;
use cluster_e2e::node::{Node, NodeOptions};
use cluster_e2e::paths;
use serde_json::json;

use super::fixture::Fixture;
use super::hold::HOLD;
use crate::steps::{SEAL_AT_ONCE, command, number, run, wait_background, wait_sealed};

/// The cluster version of that release.
const UNBOUNDED: u32 = 3;

/// The fixture's stream `aged` has a retention of 30 days and two events dated 2200.
#[tokio::test]
async fn released_segments_outlive_the_bound_on_event_times() -> Result<()> {
    let fixture = Fixture::open(paths::package_dir().join("fixtures/2a75aba"))?;
    if !fixture.set_age(40 * 86_400)? {
        return Ok(());
    }
    let sealing = vec![(SEAL_AT_ONCE.0.to_owned(), SEAL_AT_ONCE.1.to_owned())];
    let session = fixture.start(&fixture.copy().await?, sealing).await?;
    // Retention has run for `aged` by the time at which it has emptied a newer stream.
    session.rows(&create("control")).await?;
    session.rows(&insert("control", "2200")).await?;
    session.wait_until("SELECT count(*) = 0 FROM control").await?;
    let left = session.observe("SELECT count(*) FROM aged", "admin").await?;
    assert_eq!(left["rows"], json!([[2]]));
    Ok(())
}

#[tokio::test]
async fn events_in_the_log_keep_their_rule_through_merges_tiering_and_a_backup() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let path = |name: &str| scratch.path().join(name).to_string_lossy().into_owned();
    std::fs::create_dir(path("tier"))?;

    // At that release's cluster version, two streams get events that stay in the log.
    let options = NodeOptions::default().data_dir(&scratch.path().join("data"));
    let mut node = Node::start(options.clone().set(HOLD, UNBOUNDED)).await?;
    let client = node.client().await?;
    run(&client, &[&create("due"), &create("past")]).await?;
    run(&client, &[&insert("due", "2200"), &insert("past", "2001")]).await?;
    node.kill().await?;

    // After the upgrade, they share segments with newer events that are dated as far ahead.
    let options = options.set("ALLUVIUM_TIER_URL", format!("file://{}", path("tier")));
    let mut node = Node::start(options.clone()).await?;
    let client = node.client().await?;
    assert_eq!(number(&client, "SELECT count(*) FROM due, past").await?, 1);
    run(&client, &[&insert("due", "2200"), &insert("past", "2200")]).await?;
    node.kill().await?;
    let node = Node::start(options.set(SEAL_AT_ONCE.0, SEAL_AT_ONCE.1)).await?;
    let client = node.client().await?;
    for _ in 0..4 {
        wait_sealed(&client, "due").await?;
        run(&client, &[&insert("due", "2200")]).await?;
    }
    let first = "SELECT count(*) FROM system.segments WHERE stream = 'due' AND first_offset = 0";
    wait_background(&client, &format!("{first} AND 0 < level"), 1).await?;
    run(&client, &["ALTER STREAM due SET (local_retention = '1 second')"]).await?;
    wait_background(&client, &format!("{first} AND tiered_file IS NOT NULL"), 1).await?;

    // The restored cluster expires the newer outlier, and keeps what the release promised to keep.
    command(&["backup", "create", &path("backup")], Some(&node.addresses()?.client)).await?;
    command(&["backup", "restore", &path("backup"), "--data-dir", &path("restored")], None).await?;
    let restored = NodeOptions::default().data_dir(&scratch.path().join("restored"));
    let restored = Node::start(restored).await?;
    for client in [client, restored.client().await?] {
        wait_background(&client, "SELECT count(*) FROM past", 0).await?;
        assert_eq!(number(&client, "SELECT count(*) FROM due").await?, 6);
    }
    Ok(())
}

fn create(stream: &str) -> String {
    format!(
        "CREATE STREAM {stream} (at TIMESTAMPTZ) \
         WITH (partitions = 1, event_time = 'at', retention = '1 second')"
    )
}

fn insert(stream: &str, year: &str) -> String {
    format!("INSERT INTO {stream} VALUES ('{year}-01-01T00:00:00Z')")
}
