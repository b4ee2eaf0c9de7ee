//! Overwrites the values of deleted events, which keep their rows in a segment.
//!
//! A value becomes null, or zero or empty in a column without nulls. The event time stays, because
//! retention goes by it.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::schema::OffsetSet;
use alluvium_formats::columns::{log_schema, offsets};
use alluvium_formats::layout::Layout;
use arrow::array::{
    ArrayRef, Int64Array, RecordBatch, StructArray, UInt32Array, make_array, new_null_array,
};
use arrow::compute::{cast, interleave, take};
use arrow::datatypes::{DataType, Field};
use arrow::error::ArrowError;

use crate::error::StoreError;
use crate::partition_log::PartitionLog;
use crate::segment::ColumnStatistics;
use crate::segment::encode::OFFSET;

/// The deleted events of a partition, and the values that they get.
pub(super) struct Blanks {
    group: GroupId,
    pub(super) deleted: OffsetSet,
    /// One value for each of the stream's own columns, unless that is kept.
    values: Vec<Option<ArrayRef>>,
}

impl Blanks {
    pub(super) fn of(log: &PartitionLog, layout: &Layout) -> Result<Blanks, StoreError> {
        let definition = &log.stream().definition;
        if definition.schema.version() != layout.version() {
            return Err(log.rows_error("the stream is being altered; try again".into()));
        }
        let (own, mut values) = (log_schema(&definition.schema), Vec::new());
        for (index, (field, stored)) in
            own.fields().iter().zip(layout.segment().fields()).enumerate()
        {
            let value = blank(field).map_err(|error| log.rows_error(error.to_string()))?;
            let value = layout.values(index, Some(&value), 1, stored.data_type());
            let value = value.map_err(|error| log.rows_error(error.to_string()))?;
            values.push((definition.event_time != Some(index)).then_some(value));
        }
        let deleted = definition.schema.deleted().of(log.number());
        Ok(Blanks { group: log.group(), deleted, values })
    }

    /// Returns events in the segment schema, with the deleted ones blank.
    pub(super) fn applied(&self, events: &RecordBatch) -> Result<RecordBatch, StoreError> {
        let kept = self.deleted.lacks_each(offsets::of(events).values());
        if !kept.contains(&false) {
            return Ok(events.clone());
        }
        let sources =
            kept.iter().enumerate().map(|(row, kept)| if *kept { (0, row) } else { (1, 0) });
        let sources: Vec<(usize, usize)> = sources.collect();
        let columns = events.columns().iter().enumerate().map(|(index, column)| {
            match self.values.get(index).and_then(Option::as_ref) {
                Some(blank) => interleave(&[column, blank], &sources),
                None => Ok(ArrayRef::clone(column)),
            }
        });
        let rows = columns.collect::<Result<_, _>>();
        let rows = rows.and_then(|columns| RecordBatch::try_new(events.schema(), columns));
        let (group, action) = (self.group, "overwrite deleted events");
        rows.map_err(|error| StoreError::Rows { group, action, reason: error.to_string() })
    }

    /// Returns deleted events in the segment schema without reading them. A column that is kept
    /// gets its greatest value in `statistics`.
    pub(super) fn events(
        &self,
        layout: &Layout,
        offsets: Range<Offset>,
        statistics: &[ColumnStatistics],
    ) -> Result<RecordBatch, StoreError> {
        let offsets = (offsets.start.0..offsets.end.0).map(u64::cast_signed);
        let offsets = Int64Array::from_iter_values(offsets);
        let first_rows = UInt32Array::from_value(0, offsets.len());
        let columns = layout.segment().fields().iter().enumerate().map(|(index, field)| {
            if field.name() == OFFSET {
                return Ok(Arc::new(offsets.clone()) as ArrayRef);
            }
            let known = statistics.iter().find(|column| column.name == *field.name());
            let blank = self.values.get(index).cloned().flatten();
            let value = match blank.or_else(|| known?.max.clone()) {
                Some(value) => cast(&value, field.data_type())?,
                None => new_null_array(field.data_type(), 1),
            };
            take(&value, &first_rows, None)
        });
        let rows = columns.collect::<Result<_, ArrowError>>();
        let rows = rows.and_then(|columns| RecordBatch::try_new(layout.segment().clone(), columns));
        rows.map_err(|error| StoreError::Rows {
            group: self.group,
            action: "write deleted events",
            reason: error.to_string(),
        })
    }
}

/// Returns the value that a deleted event has in a column.
fn blank(field: &Field) -> Result<ArrayRef, ArrowError> {
    let null = new_null_array(field.data_type(), 1);
    match field.data_type() {
        _ if field.is_nullable() => Ok(null),
        DataType::Struct(fields) => {
            let values = fields.iter().map(|field| blank(field)).collect::<Result<_, _>>()?;
            Ok(make_array(StructArray::try_new(fields.clone(), values, None)?.into()))
        }
        _ => Ok(make_array(null.to_data().into_builder().nulls(None).build()?)),
    }
}
