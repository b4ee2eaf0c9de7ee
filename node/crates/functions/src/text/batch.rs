//! Evaluation of a kernel over the arguments of one batch.
//!
//! Constant arguments are not expanded, and a call with only constants is computed once.

use std::any::Any;
use std::borrow::Cow;
use std::cell::{Cell, OnceCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

use alluvium_formats::columns::{TYPE_JSON, TYPE_KEY};
use alluvium_sql::error::SqlError;
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Int32Array, Int64Array, ListBuilder,
    StringBuilder,
};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::ScalarValue;
use datafusion::error::DataFusionError;
use datafusion::logical_expr::ColumnarValue;
use datafusion_functions_json::json_field_metadata;

/// Maximum of what one call adds to the size of a batch.
const GROWTH_BYTES_MAX: usize = 64 << 20;
/// The factor by which a result may exceed its arguments before it counts as growth.
const EXPANSION: usize = 4;
/// Maximum size of the result for one batch, which keeps offsets within 32 bits.
const OUTPUT_BYTES_MAX: usize = 1 << 30;
/// Size of the offset of a text in an array.
const OFFSET_BYTES: usize = 4;

/// A value, null or an error.
pub(super) type Outcome<T> = Result<Option<T>, SqlError>;
/// The elements of an array of text.
pub(super) type Texts = Vec<Option<String>>;

type TextKernel = for<'a> fn(Row<'a>) -> Outcome<Cow<'a, str>>;

/// The code of a function, by the type of its result.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kernel {
    Boolean(fn(Row<'_>) -> Outcome<bool>),
    Integer(fn(Row<'_>) -> Outcome<i32>),
    BigInt(fn(Row<'_>) -> Outcome<i64>),
    Bytes(fn(Row<'_>) -> Outcome<Vec<u8>>),
    Text(TextKernel),
    Json(TextKernel),
    /// JSON that clients receive as text, as the results of `->` and `#>`.
    JsonText(TextKernel),
    Texts(fn(Row<'_>) -> Outcome<Texts>),
    Jsons(fn(Row<'_>) -> Outcome<Texts>),
    /// An array of arrays of text.
    TextRows(fn(Row<'_>) -> Outcome<Vec<Texts>>),
    /// Any type, as a function of the first argument's, and the code for a whole batch.
    Columns(fn(&DataType) -> DataType, fn(&Batch<'_>) -> Result<ArrayRef, DataFusionError>),
}

/// The treatment of null arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Nulls {
    /// The result is null, and the kernel is not called for the row.
    Propagated,
    Passed,
}

impl Kernel {
    /// Returns the field of the result.
    pub(super) fn field(self, name: &str, arguments: &[FieldRef]) -> Field {
        let field = |data_type| Field::new(name, data_type, true);
        let texts = || DataType::new_list(DataType::Utf8, true);
        match self {
            Kernel::Boolean(_) => field(DataType::Boolean),
            Kernel::Integer(_) => field(DataType::Int32),
            Kernel::BigInt(_) => field(DataType::Int64),
            Kernel::Bytes(_) => field(DataType::Binary),
            Kernel::Text(_) => field(DataType::Utf8),
            Kernel::Json(_) => json_field(name),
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
pub(super) fn json_field(name: &str) -> Field {
    let metadata = HashMap::from([(TYPE_KEY.into(), TYPE_JSON.into())]);
    Field::new(name, DataType::Utf8, true).with_metadata(metadata)
}

fn json_item() -> FieldRef {
    Arc::new(json_field(Field::LIST_FIELD_DEFAULT_NAME))
}

struct Argument {
    values: ArrayRef,
    nulls: Option<NullBuffer>,
    is_constant: bool,
    /// What a kernel derived from a constant.
    derived: OnceCell<Rc<dyn Any>>,
}

/// The arguments of one call.
pub(super) struct Batch<'a> {
    function: &'a str,
    arguments: Vec<Argument>,
    row_count: usize,
    output_bytes: Cell<usize>,
    output_bytes_max: usize,
}

impl<'a> Batch<'a> {
    /// Collects the arguments of a call of `function`.
    pub(super) fn new(
        function: &'a str,
        values: &[ColumnarValue],
        row_count: usize,
    ) -> Result<Batch<'a>, DataFusionError> {
        let mut arguments = Vec::with_capacity(values.len());
        for value in values {
            let is_constant = matches!(value, ColumnarValue::Scalar(_));
            let values = value.to_array(if is_constant { 1 } else { row_count })?;
            let nulls = values.logical_nulls();
            arguments.push(Argument { values, nulls, is_constant, derived: OnceCell::new() });
        }
        let row_count = if arguments.iter().all(|it| it.is_constant) { 1 } else { row_count };
        let input_bytes: usize = arguments.iter().map(|it| it.values.get_array_memory_size()).sum();
        let output_bytes_max = OUTPUT_BYTES_MAX.min(GROWTH_BYTES_MAX + EXPANSION * input_bytes);
        Ok(Batch { function, arguments, row_count, output_bytes: Cell::new(0), output_bytes_max })
    }

    /// Returns the values of an argument, which are a single one for a constant.
    pub(super) fn column(&self, index: usize) -> &ArrayRef {
        &self.arguments[index].values
    }

    /// Like [`Self::column`], for an argument that may be omitted.
    pub(super) fn optional_column(&self, index: usize) -> Option<&ArrayRef> {
        self.arguments.get(index).map(|argument| &argument.values)
    }

    /// Returns the rows.
    pub(super) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        (0..self.row_count).map(|row| Row { batch: self, row })
    }

    /// Computes the result of the call.
    pub(super) fn evaluate(
        &self,
        kernel: Kernel,
        nulls: Nulls,
    ) -> Result<ColumnarValue, DataFusionError> {
        let values: ArrayRef = match kernel {
            Kernel::Boolean(run) => self.collect::<_, BooleanArray>(nulls, run, |_| 0)?,
            Kernel::Integer(run) => self.collect::<_, Int32Array>(nulls, run, |_| 0)?,
            Kernel::BigInt(run) => self.collect::<_, Int64Array>(nulls, run, |_| 0)?,
            Kernel::Bytes(run) => self.collect::<_, BinaryArray>(nulls, run, Vec::len)?,
            Kernel::Text(run) | Kernel::Json(run) | Kernel::JsonText(run) => {
                let mut texts = StringBuilder::with_capacity(self.row_count, 0);
                for text in self.map(nulls, run, |text| text.len()) {
                    texts.append_option(text?);
                }
                Arc::new(texts.finish())
            }
            Kernel::Texts(run) | Kernel::Jsons(run) => {
                let mut lists = ListBuilder::new(StringBuilder::new());
                if matches!(kernel, Kernel::Jsons(_)) {
                    lists = lists.with_field(json_item());
                }
                for texts in self.map(nulls, run, |texts| bytes_of(texts)) {
                    lists.append_option(texts?);
                }
                Arc::new(lists.finish())
            }
            Kernel::TextRows(run) => {
                let mut lists = ListBuilder::new(ListBuilder::new(StringBuilder::new()));
                for rows in self.map(nulls, run, |rows| rows.iter().map(|it| bytes_of(it)).sum()) {
                    lists.append_option(rows?.map(|rows| rows.into_iter().map(Some)));
                }
                Arc::new(lists.finish())
            }
            Kernel::Columns(_, run) => run(self)?,
        };
        if self.arguments.iter().all(|it| it.is_constant) {
            return Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&values, 0)?));
        }
        Ok(ColumnarValue::Array(values))
    }

    fn collect<T, A: Array + FromIterator<Option<T>> + 'static>(
        &self,
        nulls: Nulls,
        run: fn(Row<'_>) -> Outcome<T>,
        bytes: fn(&T) -> usize,
    ) -> Result<ArrayRef, SqlError> {
        let values = self.map(nulls, run, bytes).collect::<Result<Vec<_>, _>>()?;
        Ok(Arc::new(A::from_iter(values)))
    }

    fn map<'b, T>(
        &'b self,
        nulls: Nulls,
        run: impl Fn(Row<'b>) -> Outcome<T>,
        bytes: impl Fn(&T) -> usize,
    ) -> impl Iterator<Item = Outcome<T>> {
        self.rows().map(move |row| {
            if nulls == Nulls::Propagated && (0..row.len()).any(|index| row.is_null(index)) {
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
pub(super) fn bytes_of(texts: &[Option<String>]) -> usize {
    texts.iter().map(|text| OFFSET_BYTES + text.as_ref().map_or(0, String::len)).sum()
}

/// Returns a value of an array of any string type, or `None` for other types.
pub(super) fn text_at(values: &dyn Array, index: usize) -> Option<&str> {
    match values.data_type() {
        DataType::Utf8View => Some(values.as_string_view().value(index)),
        DataType::Utf8 => Some(values.as_string::<i32>().value(index)),
        DataType::LargeUtf8 => Some(values.as_string::<i64>().value(index)),
        _ => None,
    }
}

/// The arguments for one row. An omitted argument reads like a null one.
#[derive(Clone, Copy)]
pub(super) struct Row<'a> {
    batch: &'a Batch<'a>,
    row: usize,
}

impl<'a> Row<'a> {
    /// Returns the number of arguments.
    pub(super) fn len(self) -> usize {
        self.batch.arguments.len()
    }

    /// Returns the position of the row in [`Batch::column`].
    pub(super) fn position(self, index: usize) -> usize {
        if self.batch.arguments[index].is_constant { 0 } else { self.row }
    }

    /// Returns the array that holds an argument, and its position there.
    pub(super) fn value(self, index: usize) -> Option<(&'a dyn Array, usize)> {
        let argument = self.batch.arguments.get(index)?;
        let at = self.position(index);
        let is_valid = argument.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(at));
        is_valid.then_some((argument.values.as_ref(), at))
    }

    /// Returns true if an argument is null or omitted.
    pub(super) fn is_null(self, index: usize) -> bool {
        self.value(index).is_none()
    }

    /// Returns an argument if it is a text.
    pub(super) fn optional_text(self, index: usize) -> Option<&'a str> {
        self.value(index).and_then(|(values, at)| text_at(values, at))
    }

    /// Returns a text argument, which is empty if there is none.
    pub(super) fn text(self, index: usize) -> &'a str {
        self.optional_text(index).unwrap_or_default()
    }

    /// Returns an argument if it is an integer.
    pub(super) fn integer(self, index: usize) -> Option<i64> {
        let (values, at) = self.value(index)?;
        Some(values.as_primitive_opt::<Int64Type>()?.value(at))
    }

    /// Returns a binary argument, which is empty if there is none.
    pub(super) fn bytes(self, index: usize) -> &'a [u8] {
        let bytes = |(values, at): (&'a dyn Array, _)| Some(values.as_binary_view_opt()?.value(at));
        self.value(index).and_then(bytes).unwrap_or_default()
    }

    /// Returns the positions of an array argument's elements among those of all rows.
    pub(super) fn elements(self, index: usize) -> Option<(&'a dyn Array, std::ops::Range<usize>)> {
        let (values, at) = self.value(index)?;
        let lists = values.as_list_opt::<i32>()?;
        let offset = |at: usize| usize::try_from(lists.value_offsets()[at]).unwrap_or_default();
        Some((lists.values().as_ref(), offset(at)..offset(at + 1)))
    }

    /// Returns the elements of an array of text.
    pub(super) fn texts(self, index: usize) -> impl Iterator<Item = Option<&'a str>> {
        self.elements(index).into_iter().flat_map(|(values, range)| {
            range.map(move |at| text_at(values, at).filter(|_| values.is_valid(at)))
        })
    }

    /// Parses a text argument. A constant is parsed once for the batch.
    pub(super) fn parsed<T: 'static>(
        self,
        index: usize,
        parse: fn(&str) -> Result<T, SqlError>,
    ) -> Result<Rc<T>, SqlError> {
        let constant = self.batch.arguments.get(index).filter(|it| it.is_constant);
        if let Some(known) = constant.and_then(|it| Rc::clone(it.derived.get()?).downcast().ok()) {
            return Ok(known);
        }
        let parsed = Rc::new(parse(self.text(index))?);
        if let Some(constant) = constant {
            constant.derived.get_or_init(|| Rc::clone(&parsed) as Rc<dyn Any>);
        }
        Ok(parsed)
    }

    /// Fails if a result of this size for the row would make that of the batch too large.
    pub(super) fn check_size(self, bytes: usize) -> Result<(), SqlError> {
        let Batch { function, row_count, output_bytes, output_bytes_max, .. } = self.batch;
        if *output_bytes_max < output_bytes.get().saturating_add(bytes) {
            return Err(SqlError::invalid(format!(
                "{function} would produce more than {output_bytes_max} bytes for a batch of \
                 {row_count} rows"
            )));
        }
        Ok(())
    }
}
