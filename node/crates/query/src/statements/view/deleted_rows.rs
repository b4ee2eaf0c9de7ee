//! Computes the rows that the events of a `DELETE` have given a dataflow which lacks their key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::lineage::KeyHash;
use alluvium_core::meta::holds::{History, offset_in};
use alluvium_core::schema::DeletedEvents;
use alluvium_core::stream::Stream;
use alluvium_dataflow::host::DataflowHost;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::conform;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use futures::TryStreamExt;

use crate::context::Context;
use crate::host::Freshness;

/// Returns the hashes of the rows that some sources of `stream` have got from the `found` events.
/// Events that the stream hides already are left out.
pub(super) async fn hashes(
    context: &Context,
    stream: &Stream,
    found: &DeletedEvents,
    (plan, history): (&DataflowPlan, &History),
    sources: &[(usize, &SchemaRef)],
) -> Result<BTreeSet<KeyHash>, SqlError> {
    // Pin each run of events that the view includes.
    let stream = Arc::new(stream.clone());
    let mut runs = Vec::new();
    for pin in context.host.pin(&stream, &Freshness::Linearizable).await? {
        let start = pin.start.max(offset_in(&history.origins, stream.id, pin.partition));
        for offsets in found.of(pin.partition).within(start..pin.end) {
            let mut run = pin.clone();
            (run.start, run.end) = (offsets.start, offsets.end);
            runs.push([run]);
        }
    }

    let mut events = BTreeMap::new();
    for (source, schema) in sources {
        let mut batches = Vec::new();
        for run in &runs {
            let mut rows = context.read_events(&stream, run, &plan.scans[*source].columns).await?;
            while let Some(batch) = rows.try_next().await? {
                batches.push(conform(schema, batch.columns().into(), batch.num_rows())?);
            }
        }
        events.insert(*source, concat_batches(schema, &batches)?);
    }
    plan.graph.row_hashes(&events, sha256).map_err(|error| SqlError::internal(error.to_string()))
}
