//! Functions, `MERGE`, long `INSERT`s and messages.
//!
//! The tests are in the Python package `statements/`, which starts the servers.

use anyhow::Result;

use crate::transactions::{run, run_with_postgres};

#[tokio::test]
async fn functions_work_in_queries_views_and_policies() -> Result<()> {
    run_with_postgres("statements.test_functions").await
}

#[tokio::test]
async fn long_and_compound_writes_store_the_right_rows() -> Result<()> {
    run(&["unittest", "statements.test_writes"]).await
}

#[tokio::test]
async fn messages_speak_sql_and_their_advice_works() -> Result<()> {
    run(&["unittest", "statements.test_messages"]).await
}

#[tokio::test]
async fn point_plans_agree_with_the_planner() -> Result<()> {
    run(&["unittest", "statements.test_point_plans"]).await
}

#[tokio::test]
async fn point_plans_obey_row_policies() -> Result<()> {
    run(&["unittest", "statements.test_point_policies"]).await
}

#[tokio::test]
async fn writes_by_key_commit_in_groups() -> Result<()> {
    run(&["unittest", "statements.test_group_commit"]).await
}

#[tokio::test]
async fn lone_writes_wake_no_other_thread_and_outlast_a_stop() -> Result<()> {
    run(&["unittest", "statements.test_lone_writes"]).await
}

#[tokio::test]
async fn views_follow_a_wider_column() -> Result<()> {
    run(&["unittest", "statements.test_widening"]).await
}

#[tokio::test]
async fn filters_work_over_segments() -> Result<()> {
    run(&["unittest", "statements.test_segments"]).await
}
