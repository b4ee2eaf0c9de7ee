//! Limits the read of some keys of a table to their slices (ADR 0031).

use std::sync::Arc;

use alluvium_core::slice::Slice;
use alluvium_core::stream::Stream;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::slices::{hashes_of, with_keys};
use alluvium_sql::error::SqlError;
use arrow::array::ArrayRef;

use super::Context;
use crate::host::Freshness;

impl Context {
    /// Returns the number of slices, if the plan is of a table that has several.
    pub(crate) fn divided_into(&self, plan: &DataflowPlan) -> Option<u32> {
        plan.is_table.then(|| self.host.slice_count(plan.streams[0].id))?.filter(|count| 1 < *count)
    }

    /// Returns the hashes of primary keys. There are none unless the table has several slices and
    /// all columns of the key are given.
    pub(crate) fn slice_hashes(
        &self,
        plan: &DataflowPlan,
        keys: &[ArrayRef],
    ) -> Result<Vec<u64>, SqlError> {
        let table = &plan.streams[0];
        if self.divided_into(plan).is_none() || keys.len() < table.definition.partition_by.len() {
            return Ok(Vec::new());
        }
        hashes_of(table, keys)
    }

    /// Pins what the keys with these hashes need, or without any all streams of the plan.
    pub(crate) async fn pin_keys(
        &self,
        plan: &DataflowPlan,
        hashes: &[u64],
        freshness: &Freshness,
    ) -> Result<Pins, SqlError> {
        match self.divided_into(plan).filter(|_| !hashes.is_empty()) {
            Some(count) => {
                self.pin_slices(&plan.streams[0], &with_keys(count, hashes), freshness).await
            }
            None => self.pin_sources(plan, freshness).await,
        }
    }

    pub(super) async fn pin_slices(
        &self,
        table: &Arc<Stream>,
        slices: &[Slice],
        freshness: &Freshness,
    ) -> Result<Pins, SqlError> {
        let pins = self.host.pin_slices(table, slices, freshness).await?;
        Ok(Pins::from([(table.id, (Arc::clone(table), pins))]))
    }
}
