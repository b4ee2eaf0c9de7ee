//! Compares query results across engines that format numbers and timestamps differently.

use anyhow::Result;
use arrow::array::{Array, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use cluster_e2e::client::QueryResult;
use serde_json::Value;

/// Relative tolerance for floats, which engines sum in different orders.
const TOLERANCE: f64 = 2e-5;

/// Relative tolerance for sketches, which are accurate to a few per cent.
const SKETCH_TOLERANCE: f64 = 0.1;

/// Converts a result to rows of JSON values, the format that the peers return.
pub fn rows(result: &QueryResult) -> Result<Vec<Vec<Value>>> {
    let mut rows = vec![Vec::new(); result.row_count()];
    let mut first = 0;
    for batch in &result.batches {
        for column in batch.columns() {
            if is_number(column.data_type()) {
                let numbers = cast(column, &DataType::Float64)?;
                let numbers = numbers.as_primitive::<Float64Type>();
                for (row, number) in numbers.iter().enumerate() {
                    rows[first + row].push(number.map_or(Value::Null, Value::from));
                }
            } else {
                let texts = cast(column, &DataType::Utf8)?;
                for (row, text) in texts.as_string::<i32>().iter().enumerate() {
                    rows[first + row].push(text.map_or(Value::Null, Value::from));
                }
            }
        }
        first += batch.num_rows();
    }
    Ok(rows)
}

fn is_number(data_type: &DataType) -> bool {
    data_type.is_numeric()
}

/// Compares two results and describes the first difference.
pub fn compare(
    ours: &[Vec<Value>],
    theirs: &[Vec<Value>],
    approximate: bool,
) -> Result<(), String> {
    if ours.len() != theirs.len() {
        return Err(format!("{} rows, the peer has {}", ours.len(), theirs.len()));
    }
    let tolerance = if approximate { SKETCH_TOLERANCE } else { TOLERANCE };
    for (index, (left, right)) in ours.iter().zip(theirs).enumerate() {
        let same = left.len() == right.len()
            && left.iter().zip(right).all(|(left, right)| same_value(left, right, tolerance));
        if !same {
            return Err(format!("row {index} is {left:?}, the peer has {right:?}"));
        }
    }
    Ok(())
}

fn same_value(left: &Value, right: &Value, tolerance: f64) -> bool {
    if let (Some(left), Some(right)) = (left.as_f64(), right.as_f64()) {
        return (left - right).abs() <= tolerance * left.abs().max(right.abs());
    }
    match (left.as_str(), right.as_str()) {
        (Some(left), Some(right)) => to_second(left) == to_second(right),
        _ => left == right,
    }
}

/// Truncates a timestamp to `YYYY-MM-DD HH:MM:SS`. No other string in these results has that shape.
fn to_second(text: &str) -> String {
    let is_time = text.len() >= 19 && text.as_bytes()[4] == b'-' && text.as_bytes()[13] == b':';
    if is_time { text[..19].replace('T', " ") } else { text.to_owned() }
}
