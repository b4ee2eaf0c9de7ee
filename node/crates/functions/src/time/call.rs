//! Row-wise access to the arguments of a function, each of which is a column or a constant.

use std::sync::Arc;

use alluvium_formats::zone::Zone;
use alluvium_sql::error::SqlError;
use arrow::array::{Array, ArrayRef, AsArray, PrimitiveArray, StringArray, StringBuilder};
use arrow::buffer::NullBuffer;
use arrow::compute::cast;
use arrow::datatypes::{ArrowPrimitiveType, DataType, TimestampMicrosecondType};
use datafusion::common::Result;
use datafusion::logical_expr::ColumnarValue;

/// Maximum size of the texts that one call returns.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// The result of a function or of one of its rows.
pub(super) type Computed<T = ArrayRef> = Result<T, SqlError>;

/// Parses an argument that stands for a zone.
pub(super) fn zone_of(argument: &str) -> Computed<Zone> {
    Zone::parse_argument(argument).map_err(|unknown| SqlError::invalid(unknown.to_string()))
}

/// The arguments of one call. A row with a null argument has a null result.
pub(super) struct Call {
    /// Each argument, and the mask that turns a row into its index there: 0 for a constant.
    args: Vec<(ArrayRef, usize)>,
    rows: usize,
    nulls: Option<NullBuffer>,
}

/// A text argument after parsing, which happens only once for a constant.
pub(super) struct Parsed<T> {
    values: Vec<Option<T>>,
    mask: usize,
}

impl<T> Parsed<T> {
    /// Returns the value in a row that has no null argument.
    pub(super) fn at(&self, row: usize) -> &T {
        self.values[row & self.mask].as_ref().expect("rows with nulls are skipped")
    }
}

impl Call {
    /// Prepares `rows` rows of arguments.
    pub(super) fn new(values: &[ColumnarValue], rows: usize) -> Result<Call> {
        let mut call = Call { args: Vec::new(), rows, nulls: None };
        for value in values {
            let (array, mask, nulls) = match value {
                ColumnarValue::Array(array) => {
                    (Arc::clone(array), usize::MAX, array.logical_nulls())
                }
                ColumnarValue::Scalar(value) => {
                    (value.to_array()?, 0, value.is_null().then(|| NullBuffer::new_null(rows)))
                }
            };
            call.nulls = NullBuffer::union(call.nulls.as_ref(), nulls.as_ref());
            let is_text = matches!(array.data_type(), DataType::Utf8View | DataType::LargeUtf8);
            call.args.push((if is_text { cast(&array, &DataType::Utf8)? } else { array }, mask));
        }
        Ok(call)
    }

    /// Returns the number of arguments.
    pub(super) fn count(&self) -> usize {
        self.args.len()
    }

    /// Returns the type of an argument.
    pub(super) fn data_type(&self, index: usize) -> &DataType {
        self.args[index].0.data_type()
    }

    /// Returns a reader of an argument of type `T`.
    pub(super) fn values<T: ArrowPrimitiveType>(
        &self,
        index: usize,
    ) -> impl Fn(usize) -> T::Native + use<'_, T> {
        let (array, mask) = &self.args[index];
        let (values, mask): (&[T::Native], usize) = (array.as_primitive::<T>().values(), *mask);
        move |row| values[row & mask]
    }

    /// Returns a reader of a timestamp argument.
    pub(super) fn times(&self, index: usize) -> impl Fn(usize) -> i64 + use<'_> {
        self.values::<TimestampMicrosecondType>(index)
    }

    /// Returns a reader of an argument as text, which a number is cast to.
    pub(super) fn texts(&self, index: usize) -> Computed<Texts> {
        let (array, mask) = &self.args[index];
        let texts =
            cast(array, &DataType::Utf8).map_err(|it| SqlError::internal(it.to_string()))?;
        Ok(Texts { values: texts.as_string().clone(), mask: *mask })
    }

    /// Parses a text argument. A constant is parsed even if there are no rows.
    pub(super) fn parsed<T>(
        &self,
        index: usize,
        parse: impl Fn(&str) -> Computed<T>,
    ) -> Computed<Parsed<T>> {
        let Texts { values, mask } = self.texts(index)?;
        let values = values.iter().enumerate().map(|(row, text)| {
            text.filter(|_| mask == 0 || self.is_valid(row)).map(&parse).transpose()
        });
        Ok(Parsed { values: values.collect::<Computed<_>>()?, mask })
    }

    /// Parses the zone at `index`, which is UTC if the call has no such argument.
    pub(super) fn zones(&self, index: usize) -> Computed<Parsed<Zone>> {
        if index < self.args.len() {
            return self.parsed(index, zone_of);
        }
        Ok(Parsed { values: vec![Some(Zone::UTC)], mask: 0 })
    }

    /// Computes a value for each row.
    pub(super) fn map<T: ArrowPrimitiveType>(
        &self,
        mut compute: impl FnMut(usize) -> Computed<T::Native>,
    ) -> Computed {
        let mut values = vec![T::Native::default(); self.rows];
        for (row, value) in values.iter_mut().enumerate() {
            if self.is_valid(row) {
                *value = compute(row)?;
            }
        }
        Ok(Arc::new(PrimitiveArray::<T>::new(values.into(), self.nulls.clone())))
    }

    /// Computes a timestamp for each row.
    pub(super) fn map_times(&self, compute: impl FnMut(usize) -> Computed<i64>) -> Computed {
        self.map::<TimestampMicrosecondType>(compute)
    }

    /// Computes a text for each row, by appending to an empty string.
    pub(super) fn map_texts(
        &self,
        mut write: impl FnMut(usize, &mut String) -> Computed<()>,
    ) -> Computed {
        let (mut texts, mut text) = (StringBuilder::new(), String::new());
        for row in self.rows() {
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
    pub(super) fn rows(&self) -> impl Iterator<Item = Option<usize>> {
        (0..self.rows).map(|row| self.is_valid(row).then_some(row))
    }

    fn is_valid(&self, row: usize) -> bool {
        self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row))
    }
}

/// A text argument.
pub(super) struct Texts {
    values: StringArray,
    mask: usize,
}

impl Texts {
    /// Returns the text in a row.
    pub(super) fn at(&self, row: usize) -> &str {
        self.values.value(row & self.mask)
    }
}
