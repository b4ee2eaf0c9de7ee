//! The columns of system tables.

use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_query::host::QueryRow;
use alluvium_query::testing::internals::queries;
use arrow::array::AsArray;

#[test]
fn the_last_column_of_queries_is_the_protocol() {
    let row = QueryRow {
        id: "1-1".into(),
        protocol: "postgres".into(),
        caller: Caller::Unrestricted,
        client: None,
        state: "planning".into(),
        started_at: Time(0),
        elapsed: Duration::ZERO,
        rows: 0,
        statement: "SELECT 1".into(),
    };
    let batch = queries(&[row]).unwrap();
    assert_eq!(batch.schema().fields().last().unwrap().name(), "protocol");
    for name in ["door", "protocol"] {
        assert_eq!(batch[name].as_string::<i32>().value(0), "postgres", "{name}");
    }
}
