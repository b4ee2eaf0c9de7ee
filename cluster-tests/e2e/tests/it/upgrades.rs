//! Upgrades from the last release.
//!
//! The tests are in the Python package `upgrades/`, which starts the servers.

use anyhow::Result;

use crate::transactions::{run, run_with_postgres};

#[tokio::test]
async fn stuck_tables_and_views_heal() -> Result<()> {
    run(&["unittest", "upgrades.test_healing"]).await
}

#[tokio::test]
async fn a_rolling_upgrade_waits_for_views_and_fails_no_request() -> Result<()> {
    run_with_postgres("upgrades.test_rolling").await
}
