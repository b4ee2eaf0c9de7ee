//! Pins the texts that no query yields. The `query` crate pins the fingerprints of queries.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, IntervalUnit, TimeUnit, UnionFields, UnionMode};

use super::calls::double_text;
use super::types::long_type_text;
use super::{quoted, type_text};

fn check(data_type: &DataType, short: &str, long: &str) {
    assert_eq!(type_text(data_type), short);
    assert_eq!(long_type_text(data_type), long);
}

#[test]
fn simple_types_keep_their_texts() {
    let zoned = DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()));
    check(&zoned, "Timestamp(µs, \"UTC\")", "Timestamp(Microsecond, Some(\"UTC\"))");
    check(&DataType::Timestamp(TimeUnit::Second, None), "Timestamp(s)", "Timestamp(Second, None)");
    check(&DataType::Time32(TimeUnit::Millisecond), "Time32(ms)", "Time32(Millisecond)");
    check(&DataType::Duration(TimeUnit::Nanosecond), "Duration(ns)", "Duration(Nanosecond)");
    for (data_type, text) in [
        (DataType::Null, "Null"),
        (DataType::Int8, "Int8"),
        (DataType::UInt8, "UInt8"),
        (DataType::UInt16, "UInt16"),
        (DataType::UInt32, "UInt32"),
        (DataType::Float16, "Float16"),
        (DataType::Date64, "Date64"),
        (DataType::LargeBinary, "LargeBinary"),
        (DataType::LargeUtf8, "LargeUtf8"),
        (DataType::FixedSizeBinary(16), "FixedSizeBinary(16)"),
        (DataType::Interval(IntervalUnit::YearMonth), "Interval(YearMonth)"),
        (DataType::Interval(IntervalUnit::DayTime), "Interval(DayTime)"),
        (DataType::Decimal32(9, -1), "Decimal32(9, -1)"),
        (DataType::Decimal64(18, 2), "Decimal64(18, 2)"),
        (DataType::Decimal256(50, 2), "Decimal256(50, 2)"),
    ] {
        check(&data_type, text, text);
    }
}

#[test]
fn nested_types_keep_their_texts() {
    let marked = Field::new("id", DataType::Utf8, false)
        .with_metadata([("b".into(), "2".into()), ("a".into(), "1".into())].into());
    check(
        &DataType::LargeList(Arc::new(marked)),
        r#"LargeList(non-null Utf8, field: 'id', metadata: {"a": "1", "b": "2"})"#,
        r#"LargeList(Field { name: "id", data_type: Utf8, metadata: {"a": "1", "b": "2"} })"#,
    );
    let item = Arc::new(Field::new("item", DataType::Int8, true));
    let long = "Field { data_type: Int8, nullable: true }";
    let fixed = DataType::FixedSizeList(Arc::clone(&item), 3);
    check(&fixed, "FixedSizeList(3 x Int8)", &format!("FixedSizeList({long}, 3)"));
    let map = DataType::Map(Arc::clone(&item), false);
    check(&map, r#"Map("item": Int8, unsorted)"#, &format!("Map({long}, false)"));
    let union = DataType::Union(UnionFields::from_iter([(4, item)]), UnionMode::Sparse);
    let short = r#"Union(Sparse, 4: ("item": Int8))"#;
    check(&union, short, &format!("Union([(4, {long})], Sparse)"));
    let dictionary = DataType::Dictionary(Box::new(DataType::Int32), Box::new(DataType::Utf8));
    check(&dictionary, "Dictionary(Int32, Utf8)", "Dictionary(Int32, Utf8)");
}

#[test]
fn numbers_and_names_keep_their_texts() {
    for (value, text) in [
        (0.0, "0.0"),
        (-0.0, "-0.0"),
        (-3.0, "-3.0"),
        (0.0001, "0.0001"),
        (0.000_099, "9.9e-5"),
        (9e15, "9000000000000000.0"),
        (1e16, "1e16"),
        (f64::INFINITY, "inf"),
        (f64::NAN, "NaN"),
    ] {
        assert_eq!(double_text(value), text);
    }
    assert_eq!(quoted("a\"b'\\\n\u{7f}é\u{200b}"), r#""a\"b'\\\n\u{7f}é\u{200b}""#);
}
