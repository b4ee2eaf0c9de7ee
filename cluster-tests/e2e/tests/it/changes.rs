//! Change logs, subscriptions that resume, and queries at an earlier time.
//!
//! The tests are in the Python package `changes/`, which starts the servers.

use anyhow::Result;

use crate::transactions::{run, run_with_postgres};

#[tokio::test]
async fn a_change_log_adds_up_to_its_view() -> Result<()> {
    run(&["unittest", "changes.test_logs"]).await
}

#[tokio::test]
async fn subscriptions_begin_with_their_call_and_resume_without_a_history() -> Result<()> {
    run(&["unittest", "changes.test_subscribers"]).await
}

#[tokio::test]
async fn subscriptions_outlive_an_alter_that_keeps_their_columns() -> Result<()> {
    run(&["unittest", "changes.test_alter"]).await
}

#[tokio::test]
async fn subscribers_and_sinks_resume_through_kills() -> Result<()> {
    run_with_postgres("changes.test_kills").await
}

#[tokio::test]
async fn files_and_webhooks_resume_from_the_log() -> Result<()> {
    run(&["unittest", "changes.test_sinks"]).await
}

#[tokio::test]
async fn earlier_reads_are_repeated() -> Result<()> {
    run(&["unittest", "changes.test_as_of"]).await
}

#[tokio::test]
async fn the_past_obeys_the_present_policies() -> Result<()> {
    run(&["unittest", "changes.test_access"]).await
}

#[tokio::test]
async fn views_build_on_the_state_of_others() -> Result<()> {
    run(&["unittest", "changes.test_layers"]).await
}

#[tokio::test]
async fn views_read_streams_beside_other_views() -> Result<()> {
    run(&["unittest", "changes.test_mirrors"]).await
}

#[tokio::test]
async fn shards_follow_zones_and_few_move() -> Result<()> {
    run(&["unittest", "changes.test_shard_moves"]).await
}

#[tokio::test]
async fn layers_outlive_faults_and_an_upgrade() -> Result<()> {
    run_with_postgres("changes.test_faults").await
}

#[tokio::test]
async fn nodes_without_a_copy_serve_a_view() -> Result<()> {
    run(&["unittest", "changes.test_placement"]).await
}

#[tokio::test]
async fn nodes_without_a_copy_follow_retention_and_policies() -> Result<()> {
    run(&["unittest", "changes.test_forwarding"]).await
}

#[tokio::test]
async fn a_view_with_a_history_borrows_its_table() -> Result<()> {
    run(&["unittest", "changes.test_borrowing"]).await
}

#[tokio::test]
async fn an_append_only_result_is_kept_in_a_log() -> Result<()> {
    run(&["unittest", "changes.test_append_only"]).await
}
