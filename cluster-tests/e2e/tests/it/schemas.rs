//! Schemas and renamed views on real nodes: replication, the calls that take a catalog name,
//! restarts and backups.

use std::time::Duration;

use alluvium_proto::v1;
use anyhow::Result;
use cluster_e2e::client::{Client, json_request};
use cluster_e2e::cluster::Cluster;
use cluster_e2e::node::{self, Node, NodeOptions};
use tokio::process::Command;

const WAIT_MAX: Duration = Duration::from_secs(60);

const SETUP: [&str; 7] = [
    "CREATE SCHEMA shop",
    "CREATE SCHEMA spare",
    "CREATE TABLE shop.orders (k BIGINT)",
    "INSERT INTO shop.orders VALUES (1), (1)",
    "CREATE MATERIALIZED VIEW shop.old AS SELECT k, count(*) AS n FROM shop.orders GROUP BY k",
    "CREATE VIEW reader AS SELECT old.n FROM shop.old",
    "ALTER MATERIALIZED VIEW shop.old RENAME TO counts",
];

async fn check(client: &Client) -> Result<()> {
    assert_eq!(client.query("SELECT n FROM reader").await?.single()?, 3);
    let views = client.query("SELECT DISTINCT view FROM system.views ORDER BY 1").await?;
    assert_eq!(views.texts(0)?, ["reader", "shop.counts"]);
    let spare = client.query("SELECT count(*) FROM pg_namespace WHERE nspname = 'spare'").await?;
    assert_eq!(spare.single()?, 1);
    Ok(())
}

async fn alluvium(words: &[&str]) -> Result<()> {
    let output =
        Command::new(node::binary()?).args(words).env_remove("ALLUVIUM_BIN").output().await?;
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn schemas_and_renames_reach_every_node_and_survive_restarts_and_backups() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    for (node, sql) in (0..3).cycle().zip(SETUP) {
        cluster.client(node).await?.query(sql).await?;
    }
    let client = cluster.client(0).await?;
    client.append(json_request("shop.orders", None, "{\"k\": 1}\n")).await?;
    let lookup = v1::LookupRequest {
        view: "shop.counts".into(),
        keys: Some(v1::lookup_request::Keys::Json("{\"k\": 1}".into())),
        ..Default::default()
    };
    assert_eq!(client.lookup(lookup).await?.0, [serde_json::json!({ "k": 1, "n": 3 })]);
    cluster.kill(1).await?;
    cluster.restart_dead().await?;
    cluster.wait_ready().await?;
    for node in 0..3 {
        check(&cluster.client(node).await?).await?;
    }

    let (folder, data_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (backup, addr) = (&*folder.path().to_string_lossy(), &cluster.addresses(0).client);
    alluvium(&["backup", "create", backup, "--addr", addr]).await?;
    let restore = ["backup", "restore", backup];
    let one_stream = ["--stream", "shop.orders", "--as", "spare.orders", "--addr", addr];
    alluvium(&[&restore[..], &one_stream].concat()).await?;
    assert_eq!(client.query("SELECT count(*) FROM spare.orders").await?.single()?, 3);

    alluvium(&[&restore[..], &["--data-dir", &data_dir.path().to_string_lossy()]].concat()).await?;
    let restored = Node::start(NodeOptions::default().data_dir(data_dir.path())).await?;
    check(&restored.client().await?).await
}
