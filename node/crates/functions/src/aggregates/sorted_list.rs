//! The accumulator of `array_agg` and `string_agg` that sorts rows or arrays, or by them.
//!
//! It keeps the values and their sort keys in Arrow's row format. Its state is a list of each, as
//! DataFusion's is.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StructArray};
use arrow::compute::{SortOptions, cast, filter, is_not_null};
use arrow::datatypes::{DataType, Field, Fields, Schema};
use arrow::row::{RowConverter, Rows, SortField};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::Accumulator;
use datafusion::logical_expr::function::AccumulatorArgs;

#[derive(Debug)]
pub(super) struct SortedList {
    values: Encoded,
    keys: Encoded,
    /// True if the planner has reversed the order that the query asks for.
    is_reversed: bool,
    ignores_nulls: bool,
    /// The second argument, which only `string_agg` has.
    delimiter: Option<String>,
}

impl SortedList {
    /// Returns `None` if no type is nested, or the row format lacks one. A delimiter must be a
    /// constant.
    pub fn new(args: &AccumulatorArgs<'_>) -> Result<Option<SortedList>> {
        let value = Field::new_list_field(args.expr_fields[0].data_type().clone(), true);
        let mut keys = Vec::new();
        for key in args.order_bys {
            let field = Field::new(key.expr.to_string(), key.expr.data_type(args.schema)?, true);
            keys.push((field, key.options));
        }
        let is_nested = |field: &Field| field.data_type().is_nested();
        if !is_nested(&value) && !keys.iter().any(|(key, _)| is_nested(key)) {
            return Ok(None);
        }
        let mut delimiter = None;
        if let Some(constant) = args.exprs.get(1) {
            let no_rows = RecordBatch::new_empty(Arc::new(Schema::empty()));
            let text = cast(&constant.evaluate(&no_rows)?.to_array(1)?, &DataType::Utf8)?;
            delimiter = Some(String::from_iter(text.as_string::<i32>().iter().flatten()));
        }
        let encoded = Encoded::new(vec![(value, SortOptions::default())]).zip(Encoded::new(keys));
        Ok(encoded.map(|(values, keys)| SortedList {
            values,
            keys,
            is_reversed: args.is_reversed,
            ignores_nulls: args.ignore_nulls,
            delimiter,
        }))
    }

    /// Returns the positions of the values in the order of the result.
    fn order(&self) -> Vec<usize> {
        let mut order = Vec::from_iter(0..self.keys.rows.num_rows());
        order.sort_by_key(|position| self.keys.rows.row(*position));
        if self.is_reversed {
            order.reverse();
        }
        order
    }

    fn sorted_values(&self, order: &[usize]) -> Result<ArrayRef> {
        Ok(self.values.decode(order)?.swap_remove(0))
    }
}

impl Accumulator for SortedList {
    fn update_batch(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let mut columns = columns.to_vec();
        if self.ignores_nulls {
            let kept = is_not_null(&columns[0])?;
            for column in &mut columns {
                *column = filter(column.as_ref(), &kept)?;
            }
        }
        let argument_count = 1 + usize::from(self.delimiter.is_some());
        self.values.append(&columns[..1])?;
        self.keys.append(&columns[argument_count..])
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let order = self.order();
        let keys = StructArray::try_new(self.keys.fields.clone(), self.keys.decode(&order)?, None)?;
        let keys = SingleRowListArrayBuilder::new(Arc::new(keys)).build_list_scalar();
        Ok(vec![list_or_null(self.sorted_values(&order)?), keys])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        for state in states[0].as_list::<i32>().iter().zip(states[1].as_list::<i32>().iter()) {
            if let (Some(values), Some(keys)) = state {
                self.values.append(&[values])?;
                self.keys.append(keys.as_struct().columns())?;
            }
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let values = self.sorted_values(&self.order())?;
        let Some(delimiter) = &self.delimiter else { return Ok(list_or_null(values)) };
        let texts = cast(&values, &DataType::LargeUtf8)?;
        let texts = Vec::from_iter(texts.as_string::<i64>().iter().flatten());
        Ok(ScalarValue::LargeUtf8((!texts.is_empty()).then(|| texts.join(delimiter))))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.values.heap_bytes() + self.keys.heap_bytes()
    }
}

fn list_or_null(values: ArrayRef) -> ScalarValue {
    if values.is_empty() {
        return ScalarValue::new_null_list(values.data_type().clone(), true, 1);
    }
    SingleRowListArrayBuilder::new(values).build_list_scalar()
}

/// Some columns in the row format.
#[derive(Debug)]
struct Encoded {
    fields: Fields,
    converter: RowConverter,
    rows: Rows,
}

impl Encoded {
    fn new(columns: Vec<(Field, SortOptions)>) -> Option<Encoded> {
        let sort_fields = columns.iter().map(|(field, options)| {
            SortField::new_with_options(field.data_type().clone(), *options)
        });
        let converter = RowConverter::new(sort_fields.collect()).ok()?;
        let fields = columns.into_iter().map(|(field, _)| field).collect();
        Some(Encoded { fields, rows: converter.empty_rows(0, 0), converter })
    }

    fn append(&mut self, columns: &[ArrayRef]) -> Result<()> {
        let columns = self.with_declared_types(columns)?;
        Ok(self.converter.append(&mut self.rows, &columns)?)
    }

    fn decode(&self, positions: &[usize]) -> Result<Vec<ArrayRef>> {
        let rows = positions.iter().map(|position| self.rows.row(*position));
        self.with_declared_types(&self.converter.convert_rows(rows)?)
    }

    /// The row format insists on its exact types, but returns a dictionary as plain values.
    fn with_declared_types(&self, columns: &[ArrayRef]) -> Result<Vec<ArrayRef>> {
        let columns = columns.iter().zip(&self.fields);
        let typed = columns.map(|(column, field)| match field.data_type() {
            // Even this cast would copy the list of buffers, which a merge has for all groups.
            declared if declared == column.data_type() => Ok(Arc::clone(column)),
            declared => Ok(cast(column, declared)?),
        });
        typed.collect()
    }

    fn heap_bytes(&self) -> usize {
        let inline = size_of::<RowConverter>() + size_of::<Rows>();
        self.fields.size() + self.converter.size() + self.rows.size() - inline
    }
}
