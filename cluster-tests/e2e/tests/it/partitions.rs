//! Tables that are divided among nodes, and streams and tables that gain partitions.
//!
//! The tests are in the Python package `partitions/`, which starts the servers.

use anyhow::Result;

use crate::transactions::run;

#[tokio::test]
async fn rows_live_with_the_replicas_of_their_partition() -> Result<()> {
    run(&["unittest", "partitions.test_slices"]).await
}

#[tokio::test]
async fn a_growth_loses_doubles_and_reorders_nothing() -> Result<()> {
    run(&["unittest", "partitions.test_growth"]).await
}

#[tokio::test]
async fn a_large_load_is_encoded_once() -> Result<()> {
    run(&["unittest", "partitions.test_large_loads"]).await
}

#[tokio::test]
async fn a_long_copy_or_flight_call_becomes_a_large_load() -> Result<()> {
    run(&["unittest", "partitions.test_bulk_appends"]).await
}

#[tokio::test]
async fn a_load_keeps_to_its_target() -> Result<()> {
    run(&["unittest", "partitions.test_load_targets"]).await
}

#[tokio::test]
async fn a_query_for_few_events_reads_little() -> Result<()> {
    run(&["unittest", "partitions.test_selective_scans"]).await
}
