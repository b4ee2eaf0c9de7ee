//! The time limit of the optimizers.

use std::time::Duration;

use alluvium_query::testing::internals::base_session;
use alluvium_query::{EngineOptions, SqlError};
use alluvium_sql::limits::clock;

#[tokio::test]
async fn optimizing_ends_when_its_time_is_used_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut state = base_session(&EngineOptions::new(dir.path())).unwrap();
    let plan = state.create_logical_plan("SELECT 1 + 1").await.unwrap();
    clock::start(&mut state);
    let optimized = state.optimize(&plan).unwrap();

    clock::start_with(&mut state, Duration::from_nanos(1));
    let logical = state.optimize(&plan).unwrap_err();
    let physical =
        state.query_planner().create_physical_plan(&optimized, &state).await.unwrap_err();
    for error in [logical, physical].map(SqlError::from) {
        assert!(error.to_string().contains("too complex to plan within"), "{error}");
    }
}
