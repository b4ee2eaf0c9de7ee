//! Selects a part of a segment with gaps, in which an offset does not tell the number of its row.

use std::sync::Arc;

use alluvium_formats::columns::OFFSET;
use arrow::array::{AsArray, BooleanArray};
use arrow::datatypes::{DataType, Int64Type};
use datafusion::logical_expr::{ColumnarValue, Expr, Volatility, create_udf, ident, lit};

use super::snapshot::SegmentPart;
use crate::integers::to_i64;

/// Returns the condition on `_offset` that the events of a part meet.
pub(super) fn condition(part: &SegmentPart) -> Expr {
    let from_first = ident(OFFSET).gt_eq(lit(to_i64(part.first)));
    let in_range = from_first.and(ident(OFFSET).lt(lit(to_i64(part.end))));
    if part.deleted.count(part.first..part.end) == 0 {
        return in_range;
    }
    let deleted = part.deleted.clone();
    let is_kept = Arc::new(move |arguments: &[ColumnarValue]| {
        let columns = ColumnarValue::values_to_arrays(arguments)?;
        let kept = deleted.lacks_each(columns[0].as_primitive::<Int64Type>().values());
        Ok(ColumnarValue::Array(Arc::new(BooleanArray::from(kept))))
    });
    let arguments = vec![DataType::Int64];
    let function =
        create_udf("is_kept", arguments, DataType::Boolean, Volatility::Immutable, is_kept);
    in_range.and(function.call(vec![ident(OFFSET)]))
}
