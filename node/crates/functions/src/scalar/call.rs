//! The arguments of a function for one batch, and access to those of a row.
//!
//! Each argument is a column or a constant. Constants are not expanded.

use std::any::Any;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use alluvium_formats::zone::Zone;
use alluvium_sql::error::SqlError;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::ColumnarValue;

/// Maximum of what one call adds to the size of a batch.
const GROWTH_BYTES_MAX: usize = 64 << 20;
/// The factor by which a result may exceed its arguments before it counts as growth.
const EXPANSION: usize = 4;
/// Maximum size of the result for one batch, which keeps offsets within 32 bits.
const OUTPUT_BYTES_MAX: usize = 1 << 30;

/// The result of a function or of one of its rows.
pub(crate) type Computed<T = ArrayRef> = Result<T, SqlError>;

/// Parses an argument that stands for a zone.
pub(crate) fn zone_of(argument: &str) -> Computed<Zone> {
    Zone::parse_argument(argument).map_err(|unknown| SqlError::invalid(unknown.to_string()))
}

struct Argument {
    values: ArrayRef,
    nulls: Option<NullBuffer>,
    is_constant: bool,
    /// What a kernel derived from a constant.
    derived: OnceCell<Rc<dyn Any>>,
}

/// The arguments of one call.
pub(crate) struct Call {
    function: &'static str,
    arguments: Vec<Argument>,
    pub(super) row_count: usize,
    /// The rows in which any argument is null.
    pub(super) nulls: Option<NullBuffer>,
    pub(super) output_bytes: Cell<usize>,
    output_bytes_max: usize,
}

impl Call {
    /// Collects the arguments of a call of `function`.
    pub(crate) fn new(
        function: &'static str,
        values: &[ColumnarValue],
        row_count: usize,
    ) -> Result<Call, DataFusionError> {
        let mut arguments = Vec::with_capacity(values.len());
        let mut row_nulls: Option<NullBuffer> = None;
        for value in values {
            let is_constant = matches!(value, ColumnarValue::Scalar(_));
            let values = value.to_array(if is_constant { 1 } else { row_count })?;
            let nulls = values.logical_nulls();
            if !is_constant {
                row_nulls = NullBuffer::union(row_nulls.as_ref(), nulls.as_ref());
            } else if nulls.as_ref().is_some_and(|nulls| nulls.is_null(0)) {
                row_nulls = Some(NullBuffer::new_null(row_count));
            }
            arguments.push(Argument { values, nulls, is_constant, derived: OnceCell::new() });
        }
        let input_bytes: usize = arguments.iter().map(|it| it.values.get_array_memory_size()).sum();
        let output_bytes_max = OUTPUT_BYTES_MAX.min(GROWTH_BYTES_MAX + EXPANSION * input_bytes);
        Ok(Call {
            function,
            arguments,
            row_count,
            nulls: row_nulls,
            output_bytes: Cell::new(0),
            output_bytes_max,
        })
    }

    /// Returns the values of an argument, which are a single one for a constant.
    pub(crate) fn column(&self, index: usize) -> &ArrayRef {
        &self.arguments[index].values
    }

    /// Like [`Self::column`], for an argument that may be omitted.
    pub(crate) fn optional_column(&self, index: usize) -> Option<&ArrayRef> {
        self.arguments.get(index).map(|argument| &argument.values)
    }

    /// Returns the rows.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        (0..self.row_count).map(|row| Row { call: self, row })
    }

    /// Returns the number of arguments.
    pub(crate) fn count(&self) -> usize {
        self.arguments.len()
    }

    /// Returns the type of an argument.
    pub(crate) fn data_type(&self, index: usize) -> &DataType {
        self.column(index).data_type()
    }

    /// Returns the mask that turns a row into its position in an argument: 0 for a constant.
    pub(super) fn mask(&self, index: usize) -> usize {
        if self.arguments[index].is_constant { 0 } else { usize::MAX }
    }

    /// Returns true if no argument is null in a row.
    pub(super) fn is_valid(&self, row: usize) -> bool {
        self.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row))
    }
}

/// Returns a value of an array of any string type, or `None` for other types.
pub(crate) fn text_at(values: &dyn Array, index: usize) -> Option<&str> {
    match values.data_type() {
        DataType::Utf8View => Some(values.as_string_view().value(index)),
        DataType::Utf8 => Some(values.as_string::<i32>().value(index)),
        DataType::LargeUtf8 => Some(values.as_string::<i64>().value(index)),
        _ => None,
    }
}

/// The arguments for one row. An omitted argument reads like a null one.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    call: &'a Call,
    row: usize,
}

impl<'a> Row<'a> {
    /// Returns the number of arguments.
    pub(crate) fn len(self) -> usize {
        self.call.arguments.len()
    }

    /// Returns the position of the row in [`Call::column`].
    pub(crate) fn position(self, index: usize) -> usize {
        if self.call.arguments[index].is_constant { 0 } else { self.row }
    }

    /// Returns the array that holds an argument, and its position there.
    pub(crate) fn value(self, index: usize) -> Option<(&'a dyn Array, usize)> {
        let argument = self.call.arguments.get(index)?;
        let at = self.position(index);
        let is_valid = argument.nulls.as_ref().is_none_or(|nulls| nulls.is_valid(at));
        is_valid.then_some((argument.values.as_ref(), at))
    }

    /// Returns true if an argument is null or omitted.
    pub(crate) fn is_null(self, index: usize) -> bool {
        self.value(index).is_none()
    }

    /// Returns true if any argument is null.
    pub(super) fn has_null(self) -> bool {
        !self.call.is_valid(self.row)
    }

    /// Returns an argument if it is a text.
    pub(crate) fn optional_text(self, index: usize) -> Option<&'a str> {
        self.value(index).and_then(|(values, at)| text_at(values, at))
    }

    /// Returns a text argument, which is empty if there is none.
    pub(crate) fn text(self, index: usize) -> &'a str {
        self.optional_text(index).unwrap_or_default()
    }

    /// Returns an argument if it is an integer.
    pub(crate) fn integer(self, index: usize) -> Option<i64> {
        let (values, at) = self.value(index)?;
        Some(values.as_primitive_opt::<Int64Type>()?.value(at))
    }

    /// Returns a binary argument, which is empty if there is none.
    pub(crate) fn bytes(self, index: usize) -> &'a [u8] {
        let bytes = |(values, at): (&'a dyn Array, _)| Some(values.as_binary_view_opt()?.value(at));
        self.value(index).and_then(bytes).unwrap_or_default()
    }

    /// Returns the positions of an array argument's elements among those of all rows.
    pub(crate) fn elements(self, index: usize) -> Option<(&'a dyn Array, std::ops::Range<usize>)> {
        let (values, at) = self.value(index)?;
        let lists = values.as_list_opt::<i32>()?;
        let offset = |at: usize| usize::try_from(lists.value_offsets()[at]).unwrap_or_default();
        Some((lists.values().as_ref(), offset(at)..offset(at + 1)))
    }

    /// Returns the elements of an array of text.
    pub(crate) fn texts(self, index: usize) -> impl Iterator<Item = Option<&'a str>> {
        self.elements(index).into_iter().flat_map(|(values, range)| {
            range.map(move |at| text_at(values, at).filter(|_| values.is_valid(at)))
        })
    }

    /// Parses a text argument. A constant is parsed once for the batch.
    pub(crate) fn parsed<T: 'static>(
        self,
        index: usize,
        parse: fn(&str) -> Result<T, SqlError>,
    ) -> Result<Rc<T>, SqlError> {
        let constant = self.call.arguments.get(index).filter(|it| it.is_constant);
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
    pub(crate) fn check_size(self, bytes: usize) -> Result<(), SqlError> {
        let Call { function, row_count, output_bytes, output_bytes_max, .. } = self.call;
        if *output_bytes_max < output_bytes.get().saturating_add(bytes) {
            return Err(SqlError::invalid(format!(
                "{function} would produce more than {output_bytes_max} bytes for a batch of \
                 {row_count} rows"
            )));
        }
        Ok(())
    }
}
