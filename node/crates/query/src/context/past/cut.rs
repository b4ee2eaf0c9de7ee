//! Finds the frontier that a stream or table had at a time.
//!
//! Append times never decrease in a partition, and all events of a transaction share one. The
//! events up to a time are therefore a prefix of each partition, and divide no transaction.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::schema::table::{LOAD_END, REPLACES, SNAPSHOT};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_dataflow::maintainer::ends;
use alluvium_formats::columns::{APPENDED_AT, OFFSET, PARTITION, UTC};
use alluvium_sql::error::SqlError;
use arrow::array::AsArray;
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};
use datafusion::common::ScalarValue;
use datafusion::functions_aggregate::expr_fn::{max, min};
use datafusion::logical_expr::{ident, lit, when};
use futures::TryStreamExt;

use crate::context::Context;
use crate::host::PartitionPin;

/// The pinned events of a stream or table, divided by a frontier.
#[derive(Clone, Debug)]
pub(crate) struct Cut {
    pub stream: Arc<Stream>,
    pub pins: Vec<PartitionPin>,
    pub frontier: Frontier,
    /// The latest append time after the frontier, if the cut is by time and has such events.
    pub newest: Option<Time>,
}

impl Cut {
    /// Closes a time in some streams, so that they get no further event up to it, and cuts them.
    pub async fn of_all(
        context: &Context,
        streams: &[Arc<Stream>],
        time: Time,
    ) -> Result<Vec<Cut>, SqlError> {
        let mut cuts = Vec::with_capacity(streams.len());
        for (stream, pins) in streams.iter().zip(context.host.pin_closed(streams, time).await?) {
            cuts.push(Cut::at(context, stream, pins, time).await?);
        }
        Ok(cuts)
    }

    /// Cuts pinned events after a time. Only the later events are read.
    pub async fn at(
        context: &Context,
        stream: &Arc<Stream>,
        pins: Vec<PartitionPin>,
        time: Time,
    ) -> Result<Cut, SqlError> {
        // The rows of a load have earlier times than its commit, whose event counts them.
        let mut first = ident(OFFSET);
        if stream.definition.schema.is_table() {
            let ends_load = ident(SNAPSHOT).eq(lit(LOAD_END));
            first = when(ends_load, ident(OFFSET) - ident(REPLACES)).otherwise(first)?;
        }
        let time = ScalarValue::TimestampMicrosecond(Some(time.0), Some(UTC.into()));
        let later = context.scan_events(stream, &pins)?.filter(ident(APPENDED_AT).gt(lit(time)))?;
        let plan = later.aggregate([ident(PARTITION)], [min(first), max(ident(APPENDED_AT))])?;

        let mut frontier = ends(&pins);
        let mut newest = None;
        let mut batches = context.run_plan(plan.build()?).await?;
        while let Some(batch) = batches.try_next().await? {
            let partitions = batch.column(0).as_primitive::<Int32Type>();
            let firsts = batch.column(1).as_primitive::<Int64Type>();
            let times = batch.column(2).as_primitive::<TimestampMicrosecondType>();
            for row in 0..batch.num_rows() {
                let partition = PartitionNumber(partitions.value(row).unsigned_abs());
                frontier.0.insert(partition, Offset(firsts.value(row).unsigned_abs()));
                newest = newest.max(Some(Time(times.value(row))));
            }
        }
        Ok(Cut { stream: Arc::clone(stream), pins, frontier, newest })
    }

    /// Returns the pins of the events before the frontier.
    pub fn earlier(&self) -> Vec<PartitionPin> {
        let shorten = |pin: &PartitionPin| PartitionPin { end: self.end_of(pin), ..pin.clone() };
        self.pins.iter().map(shorten).collect()
    }

    /// Returns the number of events before the frontier.
    pub fn event_count(&self) -> u64 {
        self.pins.iter().map(|pin| self.end_of(pin).since(pin.start)).sum()
    }

    /// Returns true if retention or compaction has deleted events.
    pub fn is_trimmed(&self) -> bool {
        self.pins.iter().any(|pin| pin.start != Offset::ZERO)
    }

    /// Returns true if some of the deleted events may be later than the time of the cut.
    pub fn is_overtaken(&self) -> bool {
        self.pins.iter().any(|pin| pin.start != Offset::ZERO && pin.start == self.end_of(pin))
    }

    fn end_of(&self, pin: &PartitionPin) -> Offset {
        self.frontier.0[&pin.partition].max(pin.start)
    }
}
