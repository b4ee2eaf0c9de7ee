//! Typed access to whole arguments, which checks a type once and not in each row.
//!
//! A row with a null argument has a null result.

use std::sync::Arc;

use alluvium_formats::zone::Zone;
use alluvium_sql::error::SqlError;
use arrow::array::{
    ArrayRef, AsArray, PrimitiveArray, StringArray, StringBuilder, TimestampMicrosecondArray,
};
use arrow::compute::cast;
use arrow::datatypes::{ArrowPrimitiveType, DataType, TimestampMicrosecondType};

use super::call::{Call, Computed, zone_of};

/// Maximum size of the texts that one call returns.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// A text argument after parsing, which happens only once for a constant.
pub(crate) struct Parsed<T> {
    values: Vec<Option<T>>,
    mask: usize,
}

impl<T> Parsed<T> {
    /// Returns the value in a row that has no null argument.
    pub(crate) fn at(&self, row: usize) -> &T {
        self.values[row & self.mask].as_ref().expect("rows with nulls are skipped")
    }

    /// Returns the value if it is a constant and not null.
    pub(crate) fn constant(&self) -> Option<&T> {
        self.values.first()?.as_ref().filter(|_| self.mask == 0)
    }
}

impl Call {
    /// Returns a reader of an argument of type `T`.
    pub(crate) fn values<T: ArrowPrimitiveType>(
        &self,
        index: usize,
    ) -> impl Fn(usize) -> T::Native + use<'_, T> {
        let array = self.column(index);
        let mask = self.mask(index);
        let values: &[T::Native] = array.as_primitive::<T>().values();
        move |row| values[row & mask]
    }

    /// Returns a reader of a timestamp argument.
    pub(crate) fn times(&self, index: usize) -> impl Fn(usize) -> i64 + use<'_> {
        self.values::<TimestampMicrosecondType>(index)
    }

    /// Returns the value of an argument of type `T`, if it is a constant and not null.
    pub(crate) fn constant<T: ArrowPrimitiveType>(&self, index: usize) -> Option<T::Native> {
        let values = self.column(index).as_primitive::<T>();
        values.iter().next().flatten().filter(|_| self.mask(index) == 0)
    }

    /// Returns a reader of an argument as text, which a number is cast to.
    pub(crate) fn texts(&self, index: usize) -> Computed<TextColumn> {
        let array = self.column(index);
        let mask = self.mask(index);
        let texts =
            cast(array, &DataType::Utf8).map_err(|it| SqlError::internal(it.to_string()))?;
        Ok(TextColumn { values: texts.as_string().clone(), mask })
    }

    /// Parses a text argument. A constant is parsed even if there are no rows.
    pub(crate) fn parsed<T>(
        &self,
        index: usize,
        parse: impl Fn(&str) -> Computed<T>,
    ) -> Computed<Parsed<T>> {
        let TextColumn { values, mask } = self.texts(index)?;
        let values = values.iter().enumerate().map(|(row, text)| {
            text.filter(|_| mask == 0 || self.is_valid(row)).map(&parse).transpose()
        });
        Ok(Parsed { values: values.collect::<Computed<_>>()?, mask })
    }

    /// Parses the zone at `index`, which is UTC if the call has no such argument.
    pub(crate) fn zones(&self, index: usize) -> Computed<Parsed<Zone>> {
        if index < self.count() {
            return self.parsed(index, zone_of);
        }
        Ok(Parsed { values: vec![Some(Zone::UTC)], mask: 0 })
    }

    /// Computes a value for each row.
    pub(crate) fn map<T: ArrowPrimitiveType>(
        &self,
        mut compute: impl FnMut(usize) -> Computed<T::Native>,
    ) -> Computed {
        let mut values = vec![T::Native::default(); self.row_count];
        // The compiler can keep a local out of the loop, unlike a field beside a `Cell`.
        let nulls = self.nulls.clone();
        for (row, value) in values.iter_mut().enumerate() {
            if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
                *value = compute(row)?;
            }
        }
        Ok(Arc::new(PrimitiveArray::<T>::new(values.into(), nulls)))
    }

    /// Computes a timestamp for each row.
    pub(crate) fn map_times(&self, compute: impl FnMut(usize) -> Computed<i64>) -> Computed {
        self.map::<TimestampMicrosecondType>(compute)
    }

    /// Computes the timestamps of all rows at once, from those of an argument. The values in rows
    /// with a null are arbitrary. Returns `None` if `compute` does, or if the argument is constant.
    pub(crate) fn map_all_times(
        &self,
        index: usize,
        compute: impl FnOnce(&[i64]) -> Option<Vec<i64>>,
    ) -> Option<ArrayRef> {
        let times = self.column(index).as_primitive::<TimestampMicrosecondType>();
        let results = (self.mask(index) != 0).then(|| compute(times.values()))??;
        Some(Arc::new(TimestampMicrosecondArray::new(results.into(), self.nulls.clone())))
    }

    /// Computes a text for each row, by appending to an empty string.
    pub(crate) fn map_texts(
        &self,
        mut write: impl FnMut(usize, &mut String) -> Computed<()>,
    ) -> Computed {
        let (mut texts, mut text) = (StringBuilder::new(), String::new());
        for row in self.valid_rows() {
            text.clear();
            row.map(|row| write(row, &mut text)).transpose()?;
            if TEXT_BYTES_MAX < texts.values_slice().len() + text.len() {
                return Err(SqlError::invalid(
                    "the formatted texts are too long: shorten the pattern",
                ));
            }
            texts.append_option(row.map(|_| &text));
        }
        Ok(Arc::new(texts.finish()))
    }

    /// Returns the number of each row, or `None` for a row with a null argument.
    pub(crate) fn valid_rows(&self) -> impl Iterator<Item = Option<usize>> {
        (0..self.row_count).map(|row| self.is_valid(row).then_some(row))
    }
}

/// A text argument.
pub(crate) struct TextColumn {
    values: StringArray,
    mask: usize,
}

impl TextColumn {
    /// Returns the text in a row.
    pub(crate) fn at(&self, row: usize) -> &str {
        self.values.value(row & self.mask)
    }
}
