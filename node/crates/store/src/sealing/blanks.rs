//! Overwrites the values of deleted events, which keep their rows in a segment.
//!
//! A value becomes null, or zero or empty in a column without nulls. The event time stays, because
//! retention goes by it.

use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::schema::OffsetSet;
use alluvium_formats::columns::log_schema;
use alluvium_formats::layout::Layout;
use arrow::array::{ArrayRef, RecordBatch, StructArray, make_array, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, Field};
use arrow::error::ArrowError;

use crate::error::StoreError;
use crate::partition_log::PartitionLog;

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

    /// Returns events in the segment schema, which begin at `first`, with the deleted ones blank.
    pub(super) fn applied(
        &self,
        events: &RecordBatch,
        first: Offset,
    ) -> Result<RecordBatch, StoreError> {
        let kept = self.deleted.mask_of_others(first..first.advance(events.num_rows() as u64));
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
