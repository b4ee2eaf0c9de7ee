//! Keeps the stored rows of a table that has gained columns.
//!
//! The new plan stores the earlier rows in the same bytes
//! ([`AddedColumn`](alluvium_views::dataflow::AddedColumn)), so only the fingerprint changes.
//!
//! The catalog and the partitions are replicated separately. A node may therefore have applied an
//! event before it knew all of its columns. If that has lost a value, the rows are built again.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::schema::table::{CHANGE_COLUMNS, DELETED, SNAPSHOT};
use alluvium_formats::layout::Layout;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;
use arrow::array::{Array, AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int64Type;
use futures::TryStreamExt;

use crate::advance::{Stepper, WriteGuard};
use crate::copies::blocking;
use crate::maintainer::changed;
use crate::pins::{Freshness, PartitionPin};

impl Stepper<'_> {
    /// Gives the state the plan's fingerprint, if it lacks only columns that were added since.
    pub(crate) async fn add_columns(&self, mut state: WriteGuard) -> Result<WriteGuard, SqlError> {
        if self.plan.narrower.is_empty() || state.store.is_damaged() {
            return Ok(state);
        }
        let store = Arc::clone(&state.store);
        let stored = blocking(move || store.progress()).await?.map_err(SqlError::unavailable)?;
        let stored = stored.and_then(|bytes| Progress::decode(&bytes).ok());

        // A copy that is loading a snapshot has applied events beyond its frontier.
        let Some(stored) = stored.filter(|stored| stored.loading.is_empty()) else {
            return Ok(state);
        };
        let Some(&width) = self.plan.narrower.get(&stored.fingerprint) else { return Ok(state) };
        if self.has_lost_values(&stored, width).await? {
            return Ok(state);
        }
        let plan = Arc::clone(self.plan);
        let added = blocking(move || state.add_columns(&plan, &stored).map(|()| state)).await?;
        added.map_err(SqlError::unavailable)
    }

    /// Fails if this node knows that the table has other columns than the plan. Call it after
    /// pinning, so that only a catalog which lags can make a step lose values.
    pub(crate) fn check_columns(&self) -> Result<(), SqlError> {
        if self.plan.is_table
            && self.host.plan_of(self.view)?.of_shard(self.plan.shard)?.fingerprint
                != self.plan.fingerprint
        {
            return Err(changed(self.view));
        }
        Ok(())
    }

    /// Returns true if an applied event has a value of its own after the first `width` columns.
    async fn has_lost_values(&self, stored: &Progress, width: usize) -> Result<bool, SqlError> {
        // Pin the events that the copy has applied.
        let table = &self.plan.streams[0];
        let applied = Freshness::AtLeast(stored.frontiers.clone().into_iter().collect());
        let mut pins = self.host.pin_inputs(self.plan, &applied).await?;
        let mut pins = pins.remove(&table.id).map(|(_, pins)| pins).unwrap_or_default();

        // The snapshot at which a log starts stands for the events that compaction has removed.
        // Its rows can lie beyond the applied offset, among events that the copy has yet to apply.
        for pin in &mut pins {
            let next = stored.next(table.id, pin.partition);
            if pin.start != Offset::ZERO && next != Offset::ZERO {
                let unapplied = PartitionPin { start: pin.start.max(next), ..pin.clone() };
                if self.has_added_values(vec![unapplied], width, Some(pin.start)).await? {
                    return Ok(true);
                }
            }
            pin.end = pin.end.min(next);
        }
        self.has_added_values(pins, width, None).await
    }

    /// Returns true if an event of `pins` has a value of its own after the first `width` columns.
    /// With the offset of a `snapshot`, only the rows of that count.
    async fn has_added_values(
        &self,
        mut pins: Vec<PartitionPin>,
        width: usize,
        snapshot: Option<Offset>,
    ) -> Result<bool, SqlError> {
        pins.retain(|pin| pin.start < pin.end);
        if pins.is_empty() {
            return Ok(false);
        }

        // Compare the new columns with their missing values. Earlier segments do not have these
        // columns, so at most their change columns are decoded.
        let table = &self.plan.streams[0];
        let schema = &table.definition.schema;
        let layout = Layout::new(schema);
        let own_count = schema.own_columns().len();
        let change_count = if snapshot.is_some() { CHANGE_COLUMNS.len() } else { 0 };
        let columns = Vec::from_iter(width..own_count + change_count);
        let mut batches = self.host.read_events(table, &pins, &columns).await?;
        while let Some(mut batch) = batches.try_next().await? {
            if let Some(snapshot) = snapshot {
                batch = snapshot_rows(&batch, snapshot)?;
            }
            for (column, values) in (width..own_count).zip(batch.columns()) {
                let missing = layout.values(column, None, values.len(), values.data_type())?;
                if values.to_data() != missing.to_data() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

/// Returns the events of the snapshot at `offset`, without the one that ends it.
fn snapshot_rows(events: &RecordBatch, offset: Offset) -> Result<RecordBatch, SqlError> {
    let wanted = Some(offset.0.cast_signed());
    let snapshots = events[SNAPSHOT].as_primitive::<Int64Type>();
    let is_row: BooleanArray = snapshots
        .iter()
        .zip(events[DELETED].as_boolean())
        .map(|(snapshot, deleted)| Some(snapshot == wanted && deleted != Some(true)))
        .collect();
    Ok(filter_record_batch(events, &is_row)?)
}
