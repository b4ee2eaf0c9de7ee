//! Views whose rows depend on a time.
//!
//! The tests are in the Python package `temporal/`, which starts the servers.

use anyhow::Result;

use crate::transactions::run;

#[tokio::test]
async fn events_meet_the_rows_of_their_time() -> Result<()> {
    run(&["unittest", "temporal.test_joins"]).await
}

#[tokio::test]
async fn a_large_copy_counts_from_its_commit() -> Result<()> {
    run(&["unittest", "temporal.test_loads"]).await
}

#[tokio::test]
async fn a_temporal_join_goes_on_after_a_recovery() -> Result<()> {
    run(&["unittest", "temporal.test_recovery"]).await
}

#[tokio::test]
async fn views_compare_with_the_present_time() -> Result<()> {
    run(&["unittest", "temporal.test_now"]).await
}
