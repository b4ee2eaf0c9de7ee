//! Tests that every spelling and encoding of a UUID becomes the same value.

use arrow::array::{BinaryArray, FixedSizeBinaryArray, Int64Array, StringArray, StringViewArray};

use super::*;
use crate::rows::conform;

const CANONICAL: &str = "0f8fad5b-d9cb-469f-a165-70867728950e";
const BYTES: [u8; 16] = 0x0f8f_ad5b_d9cb_469f_a165_7086_7728_950e_u128.to_be_bytes();

fn conformed(column: ArrayRef) -> Result<Vec<String>, InvalidRows> {
    let schema = schema([("id", ColumnType::Uuid)]);
    let batch = RecordBatch::try_from_iter([("id", column)]).unwrap();
    conform(&log_of(&schema), &schema, batch).map(|rows| show(&rows))
}

#[test]
fn arrow_columns_hold_text_or_16_bytes() {
    let fixed = [Some(BYTES), None].into_iter();
    let columns: [ArrayRef; 4] = [
        Arc::new(StringArray::from(vec![Some("0F8FAD5BD9CB469FA16570867728950E"), None])),
        Arc::new(StringViewArray::from(vec![Some(format!("{{{CANONICAL}}}")), None])),
        Arc::new(BinaryArray::from(vec![Some(&BYTES[..]), None])),
        Arc::new(FixedSizeBinaryArray::try_from_sparse_iter_with_size(fixed, 16).unwrap()),
    ];
    for column in columns {
        assert_eq!(conformed(column).unwrap(), [CANONICAL, "∅"]);
    }
}

#[test]
fn other_arrow_values_are_rejected() {
    let columns: [(ArrayRef, &str); 3] = [
        (Arc::new(StringArray::from(vec![CANONICAL, "x"])), "\"x\" cannot be read as UUID"),
        (Arc::new(BinaryArray::from(vec![&BYTES[1..]])), "a UUID has 16 bytes, not 15"),
        (Arc::new(Int64Array::from(vec![1])), "UUID"),
    ];
    for (column, reason) in columns {
        let error = conformed(column).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn json_strings_are_normalized_at_any_depth() {
    let schema = schema([("id", ColumnType::Uuid), ("ids", list(ColumnType::Uuid))]);
    let upper = CANONICAL.to_uppercase();
    let rows = json(&schema, &format!(r#"{{"id": "{upper}", "ids": ["{upper}", null]}}"#));
    assert_eq!(show(&rows.unwrap()), [format!("{CANONICAL} | [{CANONICAL}, ∅]")]);
    for bad in [r#"{"id": 5}"#, r#"{"id": true}"#, r#"{"id": ""}"#, r#"{"ids": ["0f"]}"#] {
        assert!(json(&schema, bad).is_err(), "{bad}");
    }
}
