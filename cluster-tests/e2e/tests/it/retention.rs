//! Views over streams with a retention.
//!
//! The tests are in the Python package `retention/`, which starts the servers.

use anyhow::Result;

use crate::transactions::run;

#[tokio::test]
async fn state_outlives_its_events_and_its_nodes() -> Result<()> {
    run(&["unittest", "retention.test_nodes"]).await
}

#[tokio::test]
async fn the_state_of_folds_moves_with_its_partition() -> Result<()> {
    run(&["unittest", "retention.test_moves"]).await
}

#[tokio::test]
async fn backups_and_recoveries_keep_the_state() -> Result<()> {
    run(&["unittest", "retention.test_backups"]).await
}

#[tokio::test]
async fn no_statement_discards_history_silently() -> Result<()> {
    run(&["unittest", "retention.test_statements"]).await
}

#[tokio::test]
async fn readers_keep_their_history_when_a_contained_view_gains_columns() -> Result<()> {
    run(&["unittest", "retention.test_extended_inputs"]).await
}

#[tokio::test]
async fn collected_values_are_erased_and_limited() -> Result<()> {
    run(&["unittest", "retention.test_collected_values"]).await
}

#[tokio::test]
async fn watermarks_free_state_and_close_windows() -> Result<()> {
    run(&["unittest", "retention.test_watermarks", "retention.test_final_windows"]).await
}

#[tokio::test]
async fn one_customer_is_erased_from_folds() -> Result<()> {
    run(&["unittest", "retention.test_erasure"]).await
}

#[tokio::test]
async fn one_customer_is_erased_from_dataflows() -> Result<()> {
    run(&["unittest", "retention.test_dataflow_erasure"]).await
}

#[tokio::test]
async fn a_key_leaves_the_aggregates_of_folds() -> Result<()> {
    run(&["unittest", "retention.test_erased_values"]).await
}

#[tokio::test]
async fn a_key_leaves_dataflows_that_mix_it_with_others() -> Result<()> {
    run(&["unittest", "retention.test_erasure_shapes"]).await
}

#[tokio::test]
async fn one_customer_is_erased_from_views_that_run_for_years() -> Result<()> {
    run(&["unittest", "retention.test_long_lived_erasure"]).await
}

#[tokio::test]
async fn a_key_leaves_the_rows_that_have_read_it() -> Result<()> {
    run(&["unittest", "retention.test_erased_neighbours"]).await
}

#[tokio::test]
async fn the_packed_rows_of_a_join_outlive_their_events() -> Result<()> {
    run(&["unittest", "retention.test_packed_joins"]).await
}

#[tokio::test]
async fn a_key_is_found_in_texts_models_and_unions() -> Result<()> {
    run(&["unittest", "retention.test_hidden_keys"]).await
}

#[tokio::test]
async fn a_fold_gains_a_measure() -> Result<()> {
    run(&["unittest", "retention.test_measures"]).await
}

#[tokio::test]
async fn a_key_within_json_is_erased() -> Result<()> {
    run(&["unittest", "retention.test_erased_fields"]).await
}

#[tokio::test]
async fn the_customer_of_one_tenant_is_erased() -> Result<()> {
    run(&["unittest", "retention.test_erased_tenants"]).await
}

#[tokio::test]
async fn the_rows_that_an_erased_customer_had_matched_stay() -> Result<()> {
    run(&["unittest", "retention.test_erased_joins"]).await
}

#[tokio::test]
async fn a_fold_gains_the_aggregates_of_dataflows() -> Result<()> {
    run(&["unittest", "retention.test_collecting_folds"]).await
}

#[tokio::test]
async fn a_dataflow_gains_a_measure() -> Result<()> {
    run(&["unittest", "retention.test_dataflow_measures"]).await
}

#[tokio::test]
async fn joins_rankings_and_shards_gain_a_measure() -> Result<()> {
    run(&["unittest", "retention.test_measure_shapes"]).await
}

#[tokio::test]
async fn sessions_gain_a_measure() -> Result<()> {
    run(&["unittest", "retention.test_session_measures"]).await
}

#[tokio::test]
async fn windows_whose_events_are_gone_are_history() -> Result<()> {
    run(&["unittest", "retention.test_windows"]).await
}

#[tokio::test]
async fn large_rows_with_a_common_prefix_stay_within_the_budget() -> Result<()> {
    run(&["unittest", "retention.test_large_rows"]).await
}

#[tokio::test]
async fn a_window_over_a_large_key_stays_within_the_budget() -> Result<()> {
    run(&["unittest", "retention.test_large_windows"]).await
}

#[tokio::test]
async fn joins_deduplication_and_frames_have_level_state() -> Result<()> {
    run(&["unittest", "retention.test_freeing"]).await
}

#[tokio::test]
async fn idle_views_share_the_watchers_of_remote_partitions() -> Result<()> {
    run(&["unittest", "retention.test_idle_views"]).await
}

#[tokio::test]
async fn a_history_gains_idle_after() -> Result<()> {
    run(&["unittest", "retention.test_idle_after"]).await
}

#[tokio::test]
async fn grouping_sets_gain_measures() -> Result<()> {
    run(&["unittest", "retention.test_grouping_set_measures"]).await
}
