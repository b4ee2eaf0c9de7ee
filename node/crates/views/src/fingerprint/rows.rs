//! Writes values in Arrow's row format, and probes that format.
//!
//! Dataflows store their rows in it, and Arrow may change it in any release. Their fingerprints
//! include the encoding of some fixed values instead of Arrow's version, so that only a real change
//! discards state.

use std::sync::{Arc, LazyLock};

use arrow::array::{
    ArrayRef, BinaryArray, BooleanArray, Decimal128Array, Float32Array, Float64Array, Int16Array,
    Int32Array, Int64Array, IntervalMonthDayNanoArray, ListArray, NullArray, StringArray,
    StringViewArray, StructArray, UInt64Array,
};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, Field, Int64Type, IntervalMonthDayNano, TimeUnit};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};

use super::hash;

static ROW_FORMAT: LazyLock<u64> = LazyLock::new(|| {
    let mut text = String::new();
    for column in probe() {
        for (descending, nulls_first) in [(false, false), (true, true)] {
            let encoded = encoded(&column, SortOptions { descending, nulls_first });
            text += &encoded.expect("the row format has the types of the probe");
        }
    }
    hash(&text)
});

/// Returns a hash that changes with the encoding of any type that a column can have.
#[must_use]
pub fn row_format() -> u64 {
    *ROW_FORMAT
}

/// Returns the encoding of each value, in hexadecimal.
///
/// # Errors
/// Fails if the row format lacks the type.
pub fn values_text(values: &ArrayRef) -> Result<String, ArrowError> {
    encoded(values, SortOptions { descending: false, nulls_first: false })
}

fn encoded(values: &ArrayRef, options: SortOptions) -> Result<String, ArrowError> {
    let field = SortField::new_with_options(values.data_type().clone(), options);
    let rows = RowConverter::new(vec![field])?.convert_columns(std::slice::from_ref(values))?;
    let mut text = String::new();
    for row in &rows {
        text.extend(row.data().iter().map(|byte| format!("{byte:02x}")));
        text.push(';');
    }
    Ok(text)
}

/// Returns three values of each type, of which the last is null.
fn probe() -> Vec<ArrayRef> {
    // The long text fills the small blocks of the format and begins a large one.
    let texts = [Some(""), Some("a text that is longer than thirty-two bytes"), None];
    let lists = [Some(vec![]), Some(vec![Some(1), None]), None];
    let integers: ArrayRef = Arc::new(Int32Array::from(vec![Some(-2), Some(300), None]));
    let big_integers: ArrayRef = Arc::new(Int64Array::from(vec![Some(2), Some(1 << 35), None]));
    let interval = |months: i32| Some(IntervalMonthDayNano::new(months, 2, 3));
    let fields = vec![Field::new("field", DataType::Int32, true)].into();
    let structs = StructArray::new(fields, vec![Arc::clone(&integers)], integers.nulls().cloned());
    let as_type = |values: &ArrayRef, data_type: DataType| {
        cast(values, &data_type).expect("dates and times are integers")
    };
    vec![
        as_type(&integers, DataType::Date32),
        as_type(&big_integers, DataType::Time64(TimeUnit::Microsecond)),
        as_type(&big_integers, DataType::Timestamp(TimeUnit::Microsecond, None)),
        integers,
        big_integers,
        Arc::new(NullArray::new(3)),
        Arc::new(BooleanArray::from(vec![Some(false), Some(true), None])),
        Arc::new(Int16Array::from(vec![Some(-2), Some(300), None])),
        Arc::new(UInt64Array::from(vec![Some(2), Some(u64::MAX), None])),
        Arc::new(Float32Array::from(vec![Some(-0.0), Some(1.5), None])),
        Arc::new(Float64Array::from(vec![Some(-0.0), Some(1.5), None])),
        Arc::new(Decimal128Array::from(vec![Some(-2), Some(1 << 100), None])),
        Arc::new(IntervalMonthDayNanoArray::from(vec![interval(-1), interval(1), None])),
        Arc::new(StringArray::from_iter(texts)),
        Arc::new(StringViewArray::from_iter(texts)),
        Arc::new(BinaryArray::from_iter(texts)),
        Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists)),
        Arc::new(structs),
    ]
}
