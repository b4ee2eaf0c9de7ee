//! The form in which arrays of floats are keys.

use std::sync::Arc;

use alluvium_views::dataflow::canonical;
use arrow::array::{ArrayRef, AsArray, ListArray};
use arrow::datatypes::DataType;
use datafusion::common::Result;

use crate::declaration::Declaration;
use crate::scalar::call::Call;
use crate::scalar::definition::Definition;
use crate::scalar::kernel::Kernel;
use crate::scalar::parameters::Kind::Any;

/// Clears the sign of each zero and NaN in an array.
pub const UNSIGNED_ZEROS: Definition = Definition::new(
    Declaration::internal("array_unsigned_zeros"),
    &[Any],
    Kernel::Columns(DataType::clone, unsigned_zeros),
);

fn unsigned_zeros(call: &Call) -> Result<ArrayRef> {
    let column = call.column(0);
    let Some(lists) = column.as_list_opt::<i32>() else { return Ok(Arc::clone(column)) };
    let (item, offsets, values, nulls) = lists.clone().into_parts();
    Ok(Arc::new(ListArray::try_new(item, offsets, canonical(&values), nulls)?))
}
