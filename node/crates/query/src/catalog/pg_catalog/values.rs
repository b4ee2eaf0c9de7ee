//! Builders for the columns of `pg_catalog` tables.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Int16Array, Int32Array, StringArray};
use arrow::datatypes::{DataType, Field};

pub(super) fn ids(values: impl Iterator<Item = i32>) -> ArrayRef {
    Arc::new(Int32Array::from_iter_values(values))
}

pub(super) fn same(count: usize, value: i32) -> ArrayRef {
    Arc::new(Int32Array::from(vec![value; count]))
}

pub(super) fn all_flags(count: usize, value: bool) -> ArrayRef {
    Arc::new(BooleanArray::from(vec![value; count]))
}

pub(super) fn words(count: usize, word: &str) -> ArrayRef {
    Arc::new(StringArray::from(vec![word; count]))
}

pub(super) fn shorts(values: impl Iterator<Item = usize>) -> ArrayRef {
    let values = values.map(|value| i16::try_from(value).unwrap_or(i16::MAX));
    Arc::new(Int16Array::from_iter_values(values))
}

/// Returns a column of text lists that are all null.
pub(super) fn no_texts(count: usize) -> ArrayRef {
    let item = Arc::new(Field::new_list_field(DataType::Utf8, true));
    arrow::array::new_null_array(&DataType::List(item), count)
}
