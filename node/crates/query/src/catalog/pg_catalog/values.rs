//! A builder for the tables of `pg_catalog`.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use arrow::array::{
    ArrayRef, BooleanArray, Int16Array, Int32Array, Int64Array, ListArray, StringArray,
    new_null_array,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int16Type};

use crate::catalog::system::Rows;

/// A table with a row for each item.
pub(super) struct Table<T> {
    items: Vec<T>,
    rows: Rows,
}

impl<T: Copy> Table<T> {
    pub fn of(items: impl IntoIterator<Item = T>) -> Table<T> {
        Table { items: items.into_iter().collect(), rows: Rows::default() }
    }

    pub fn column(self, name: &str, build: &dyn Fn(&[T]) -> ArrayRef) -> Table<T> {
        Table { rows: self.rows.add(name, build(&self.items)), items: self.items }
    }

    fn values<V, A>(self, name: &str, value: &dyn Fn(T) -> Option<V>) -> Table<T>
    where
        A: FromIterator<Option<V>> + arrow::array::Array + 'static,
    {
        self.column(name, &|items| Arc::new(items.iter().copied().map(value).collect::<A>()))
    }

    pub fn int<V: Into<Option<i32>>>(self, name: &str, value: impl Fn(T) -> V) -> Table<T> {
        self.values::<i32, Int32Array>(name, &|item| value(item).into())
    }

    pub fn short<V: TryInto<i16>>(self, name: &str, value: impl Fn(T) -> V) -> Table<T> {
        self.values::<i16, Int16Array>(name, &|item| value(item).try_into().ok())
    }

    pub fn big<V: Into<Option<i64>>>(self, name: &str, value: impl Fn(T) -> V) -> Table<T> {
        self.values::<i64, Int64Array>(name, &|item| value(item).into())
    }

    pub fn flag(self, name: &str, value: impl Fn(T) -> bool) -> Table<T> {
        self.values::<bool, BooleanArray>(name, &|item| Some(value(item)))
    }

    pub fn yes_or_no(self, name: &str, value: impl Fn(T) -> bool) -> Table<T> {
        self.text(name, |item| if value(item) { "YES" } else { "NO" })
    }

    pub fn text<V: ToString>(self, name: &str, value: impl Fn(T) -> V) -> Table<T> {
        self.maybe_text(name, |item| Some(value(item)))
    }

    pub fn maybe_text<V: ToString>(self, name: &str, value: impl Fn(T) -> Option<V>) -> Table<T> {
        self.values::<String, StringArray>(name, &|item| Some(value(item)?.to_string()))
    }

    pub fn shorts(self, name: &str, value: impl Fn(T) -> Option<Vec<i16>>) -> Table<T> {
        self.column(name, &|items| {
            let lists = items.iter().map(|item| Some(value(*item)?.into_iter().map(Some)));
            Arc::new(ListArray::from_iter_primitive::<Int16Type, _, _>(lists))
        })
    }

    /// Adds columns that are the same in all rows, each written `name:type=value`. One without a
    /// value is null. The types are those of [`alluvium_sql::pg_tables::EMPTY`], and `r` for REAL.
    pub fn constants(self, columns: &str) -> Table<T> {
        Table { rows: add_constants(self.rows, self.items.len(), columns), items: self.items }
    }

    pub fn finish(self) -> Built {
        Built { count: self.items.len(), rows: self.rows }
    }
}

/// A table whose items are no longer needed.
pub(super) struct Built {
    count: usize,
    rows: Rows,
}

impl Built {
    /// Returns the rows, with further [constants](Table::constants).
    pub fn with(self, columns: &str) -> Result<arrow::array::RecordBatch, SqlError> {
        add_constants(self.rows, self.count, columns).build()
    }
}

fn add_constants(mut rows: Rows, count: usize, columns: &str) -> Rows {
    for column in columns.split_whitespace() {
        let (name, rest) = column.split_once(':').expect("each column has a type");
        let (letter, value) = rest.split_at(1);
        let mut data_type = match letter.to_ascii_lowercase().as_str() {
            "o" | "i" => DataType::Int32,
            "s" => DataType::Int16,
            "b" => DataType::Boolean,
            "r" => DataType::Float32,
            _ => DataType::Utf8,
        };
        if letter.starts_with(char::is_uppercase) {
            data_type = DataType::new_list(data_type, true);
        }
        let values = match value.strip_prefix('=') {
            Some(text) => {
                cast(&StringArray::from(vec![text; count]), &data_type).expect("a scalar type")
            }
            None => new_null_array(&data_type, count),
        };
        rows = rows.add(name, values);
    }
    rows
}
