//! The table `system.consumers`.

use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::consumers::ConsumerRights;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;

use super::system::{Rows, big, maybe_big, maybe_text, small, text, time};
use crate::host::ConsumerRow;
use crate::rights::Rights;

/// Lists the caller's own and granted consumers, or all for a caller with `OPERATE`.
pub(super) fn table(mut rows: Vec<ConsumerRow>, rights: &Rights) -> Result<RecordBatch, SqlError> {
    if rights.on_cluster(Privilege::Operate).is_err() {
        let consumers = ConsumerRights::new(rights.access(), rights.caller());
        rows.retain(|row| {
            let key = [row.owner.clone().unwrap_or_default(), row.name.clone()];
            consumers.sees(&key) && rights.sees(&row.stream)
        });
    }
    let held = || rows.iter().map(|row| Some((row.next, row.held.clone()?)));
    let lags = held().map(|it| it.map(|(next, held)| held.end.since(next.max(held.start))));
    let missed = held().map(|it| it.map(|(next, held)| held.start.since(next)));
    Rows::default()
        .add("name", text(rows.iter().map(|row| row.name.clone())))
        .add("stream", text(rows.iter().map(|row| row.stream.clone())))
        .add("partition", small(rows.iter().map(|row| row.partition.0)))
        .add("next_offset", big(rows.iter().map(|row| row.next.0.cast_signed())))
        .add("lag_events", maybe_big(lags))
        .add("missed_events", maybe_big(missed))
        .add("committed_at", time(rows.iter().map(|row| Some(row.committed_at))))
        .add("owner", maybe_text(rows.iter().map(|row| row.owner.clone())))
        .build()
}
