//! PostgreSQL's own programs against real nodes, psql and `postgres_fdw`, and its `UUID` type
//! through every protocol. The scripts run as described in [`crate::clients`].

use std::path::Path;

use anyhow::Result;
use cluster_e2e::node::binary;

use crate::clients::{is_installed, run, with_cluster};
use crate::skip;

/// The directory of Debian's PostgreSQL servers, with one subdirectory for each version.
const SERVERS: &str = "/usr/lib/postgresql";

#[tokio::test(flavor = "multi_thread")]
async fn psql_describes_streams_and_views_in_detail() -> Result<()> {
    if !is_installed("psql").await {
        skip("psql is not installed (postgresql-client)");
        return Ok(());
    }
    with_cluster(async |at| run("psql_commands.py", &[&at.pg]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_fdw_imports_and_queries_foreign_tables() -> Result<()> {
    let mut versions = Path::new(SERVERS).read_dir().into_iter().flatten().flatten();
    if !versions.any(|version| version.path().join("bin/initdb").is_file()) {
        skip("no PostgreSQL server is installed (postgresql)");
        return Ok(());
    }
    with_cluster(async |at| run("foreign_tables.py", &[&at.pg]).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn uuids_are_the_same_through_every_protocol() -> Result<()> {
    let program = binary()?;
    let program = program.to_string_lossy();
    with_cluster(async |at| run("uuids.py", &[&at.pg, &at.http, &at.client, &program]).await).await
}
