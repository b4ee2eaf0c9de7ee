//! Kernels, and the collection of their results into a column.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use alluvium_formats::columns::{JSONB_COLUMN, JSONB_KEY, JSONB_RESULT, TYPE_JSON, TYPE_KEY};
use alluvium_sql::error::SqlError;
use arrow::array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Int32Array, Int64Array, ListBuilder, StringBuilder,
};
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::error::DataFusionError;
use datafusion_functions_json::json_field_metadata;

use super::call::{Call, Row};

/// Size of the offset of a text in an array.
const OFFSET_BYTES: usize = 4;

/// A value, null or an error.
pub(crate) type Outcome<T> = Result<Option<T>, SqlError>;
/// The elements of an array of text.
pub(crate) type Texts = Vec<Option<String>>;

type TextKernel = for<'a> fn(Row<'a>) -> Outcome<Cow<'a, str>>;

/// The code of a function, by the type of its result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kernel {
    Boolean(fn(Row<'_>) -> Outcome<bool>),
    Integer(fn(Row<'_>) -> Outcome<i32>),
    BigInt(fn(Row<'_>) -> Outcome<i64>),
    Bytes(fn(Row<'_>) -> Outcome<Vec<u8>>),
    Text(TextKernel),
    Json(TextKernel),
    Jsonb(TextKernel),
    /// `JSONB` with the mark of a stored column.
    JsonbColumn(TextKernel),
    /// JSON that clients receive as text, as the results of `->` and `#>`.
    JsonText(TextKernel),
    Texts(fn(Row<'_>) -> Outcome<Texts>),
    Jsons(fn(Row<'_>) -> Outcome<Texts>),
    /// `JSON[]`, marked on its own field. A constant array loses the mark of its items.
    JsonArray(fn(Row<'_>) -> Outcome<Texts>),
    JsonbArray(fn(Row<'_>) -> Outcome<Texts>),
    /// An array of arrays of text.
    TextRows(fn(Row<'_>) -> Outcome<Vec<Texts>>),
    /// Any type, as a function of the first argument's, and the code for a whole batch.
    Columns(fn(&DataType) -> DataType, fn(&Call) -> Result<ArrayRef, DataFusionError>),
}

/// The treatment of null arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nulls {
    /// The result is null, and the kernel is not called for the row.
    Propagated,
    Passed,
}

impl Kernel {
    /// Returns the field of the result.
    pub(crate) fn field(self, name: &str, arguments: &[FieldRef]) -> Field {
        let field = |data_type| Field::new(name, data_type, true);
        let texts = || DataType::new_list(DataType::Utf8, true);
        match self {
            Kernel::Boolean(_) => field(DataType::Boolean),
            Kernel::Integer(_) => field(DataType::Int32),
            Kernel::BigInt(_) => field(DataType::Int64),
            Kernel::Bytes(_) => field(DataType::Binary),
            Kernel::Text(_) => field(DataType::Utf8),
            Kernel::Json(_) => json_field(name),
            Kernel::Jsonb(_) => jsonb_field(name, JSONB_RESULT),
            Kernel::JsonbColumn(_) => jsonb_field(name, JSONB_COLUMN),
            Kernel::JsonArray(_) => json_field(name).with_data_type(texts()),
            Kernel::JsonbArray(_) => jsonb_field(name, JSONB_RESULT).with_data_type(texts()),
            Kernel::JsonText(_) => field(DataType::Utf8).with_metadata(json_field_metadata()),
            Kernel::Texts(_) => field(texts()),
            Kernel::Jsons(_) => field(DataType::List(json_item())),
            Kernel::TextRows(_) => field(DataType::new_list(texts(), true)),
            Kernel::Columns(result, _) => {
                field(result(arguments.first().map_or(&DataType::Null, |it| it.data_type())))
            }
        }
    }
}

/// Returns a field of type `JSON`.
pub(crate) fn json_field(name: &str) -> Field {
    let metadata = HashMap::from([(TYPE_KEY.into(), TYPE_JSON.into())]);
    Field::new(name, DataType::Utf8, true).with_metadata(metadata)
}

fn json_item() -> FieldRef {
    Arc::new(json_field(Field::LIST_FIELD_DEFAULT_NAME))
}

fn jsonb_field(name: &str, mark: &str) -> Field {
    let mut field = json_field(name);
    field.metadata_mut().insert(JSONB_KEY.into(), mark.into());
    field
}

impl Call {
    /// Computes the result of the call.
    pub(crate) fn evaluate(
        &self,
        kernel: Kernel,
        nulls: Nulls,
    ) -> Result<ArrayRef, DataFusionError> {
        let values: ArrayRef = match kernel {
            Kernel::Boolean(run) => self.collect::<_, BooleanArray>(nulls, run, |_| 0)?,
            Kernel::Integer(run) => self.collect::<_, Int32Array>(nulls, run, |_| 0)?,
            Kernel::BigInt(run) => self.collect::<_, Int64Array>(nulls, run, |_| 0)?,
            Kernel::Bytes(run) => self.collect::<_, BinaryArray>(nulls, run, Vec::len)?,
            Kernel::Text(run)
            | Kernel::Json(run)
            | Kernel::Jsonb(run)
            | Kernel::JsonbColumn(run)
            | Kernel::JsonText(run) => {
                let mut texts = StringBuilder::with_capacity(self.row_count, 0);
                for text in self.outcomes(nulls, run, |text| text.len()) {
                    texts.append_option(text?);
                }
                Arc::new(texts.finish())
            }
            Kernel::Texts(run)
            | Kernel::Jsons(run)
            | Kernel::JsonArray(run)
            | Kernel::JsonbArray(run) => {
                let mut lists = ListBuilder::new(StringBuilder::new());
                if matches!(kernel, Kernel::Jsons(_)) {
                    lists = lists.with_field(json_item());
                }
                for texts in self.outcomes(nulls, run, |texts| bytes_of(texts)) {
                    lists.append_option(texts?);
                }
                Arc::new(lists.finish())
            }
            Kernel::TextRows(run) => {
                let mut lists = ListBuilder::new(ListBuilder::new(StringBuilder::new()));
                for rows in
                    self.outcomes(nulls, run, |rows| rows.iter().map(|it| bytes_of(it)).sum())
                {
                    lists.append_option(rows?.map(|rows| rows.into_iter().map(Some)));
                }
                Arc::new(lists.finish())
            }
            Kernel::Columns(_, run) => run(self)?,
        };
        Ok(values)
    }

    fn collect<T, A: Array + FromIterator<Option<T>> + 'static>(
        &self,
        nulls: Nulls,
        run: fn(Row<'_>) -> Outcome<T>,
        bytes: fn(&T) -> usize,
    ) -> Result<ArrayRef, SqlError> {
        let values = self.outcomes(nulls, run, bytes).collect::<Result<Vec<_>, _>>()?;
        Ok(Arc::new(A::from_iter(values)))
    }

    fn outcomes<'b, T>(
        &'b self,
        nulls: Nulls,
        run: impl Fn(Row<'b>) -> Outcome<T>,
        bytes: impl Fn(&T) -> usize,
    ) -> impl Iterator<Item = Outcome<T>> {
        self.rows().map(move |row| {
            if nulls == Nulls::Propagated && row.has_null() {
                return Ok(None);
            }
            let value = run(row)?;
            let bytes = value.as_ref().map_or(0, &bytes);
            row.check_size(bytes)?;
            self.output_bytes.set(self.output_bytes.get() + bytes);
            Ok(value)
        })
    }
}

/// Returns the size of an array of text.
pub(crate) fn bytes_of(texts: &[Option<String>]) -> usize {
    texts.iter().map(|text| OFFSET_BYTES + text.as_ref().map_or(0, String::len)).sum()
}
