//! A node that holds the cluster version leaves a release's data as that release can read it.

use anyhow::{Result, ensure};
use cluster_e2e::node::{Node, NodeOptions};
use serde_json::json;

use super::NEW_RIDES;
use super::fixture::for_each_fixture;
use super::session::{Session, WAIT_MAX};
use crate::steps::{assert_refused, run, wait_background};
use crate::stored_state::check_opened;

/// The variable that holds the cluster version.
pub const HOLD: &str = "ALLUVIUM_HOLD_CLUSTER_VERSION";

/// The only marker of a data directory that the releases accept.
const RELEASED_FORMAT: &str = "alluvium data directory, format 1\n";

#[tokio::test]
async fn nothing_is_migrated_until_the_hold_is_removed() -> Result<()> {
    for_each_fixture(async |fixture| {
        let version = &fixture.upgrade["cluster_version"];
        let folder = fixture.copy().await?;
        let format = || std::fs::read_to_string(folder.join("data/format"));
        let held = || vec![(HOLD.to_owned(), version.to_string())];

        let mut session = fixture.start(&folder, held()).await?;
        session.append(NEW_RIDES, None).await?;
        session.wait_for_views().await?;
        let sql = "SELECT cluster_version, max_cluster_version FROM system.nodes";
        assert_eq!(session.observe(sql, "admin").await?["rows"], json!([[version, version]]));
        let status = session.command(&["status"]).await?;
        ensure!(status.contains(&format!("held at {version} by fixture")), "{status}");
        stop(&mut session).await?;
        check_opened(&session.node, fixture.view_count()?, &fixture.stateless()?)?;
        assert_eq!(format()?, RELEASED_FORMAT);

        let mut session = fixture.start(&folder, Vec::new()).await?;
        let raised = format!("SELECT {version} < cluster_version FROM system.nodes");
        session.wait_until(&raised).await?;
        let status = session.command(&["status"]).await?;
        ensure!(!status.contains("held at"), "{status}");
        stop(&mut session).await?;
        assert_ne!(format()?, RELEASED_FORMAT, "the release would take the directory for its own");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_feature_that_waits_and_a_hold_that_is_too_late_name_the_remedy() -> Result<()> {
    let mut node = Node::start(NodeOptions::default().set(HOLD, 4)).await?;
    assert_refused(&node.client().await?, "CREATE SCHEMA s", "hold_cluster_version").await;

    node.terminate(WAIT_MAX).await?;
    node.settings(Vec::new());
    node.restart().await?;
    let client = node.client().await?;
    wait_background(&client, "SELECT count(*) FROM system.nodes WHERE 4 < cluster_version", 1)
        .await?;
    run(&client, &["CREATE SCHEMA s"]).await?;

    node.terminate(WAIT_MAX).await?;
    node.settings(vec![(HOLD.to_owned(), "4".to_owned())]);
    let (status, log) = node.start_refused(WAIT_MAX).await?;
    ensure!(!status.success() && log.contains("remove hold_cluster_version"), "{status}\n{log}");
    Ok(())
}

async fn stop(session: &mut Session) -> Result<()> {
    let status = session.node.terminate(WAIT_MAX).await?;
    ensure!(status.success(), "{status}\n{}", session.node.log_end());
    Ok(())
}
