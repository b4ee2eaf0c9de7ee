//! Which statements and values a prepared lookup accepts.

use alluvium_core::schema::ColumnType;
use alluvium_query::Parameter;
use alluvium_query::testing::internals::{compares_parameters, value_of};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;

#[test]
fn only_names_are_compared_with_parameters() {
    for sql in [
        "SELECT * FROM v WHERE id = $1",
        "select a, t.b AS c from public.v t where t.a = $2 AND \"WHERE\" = $1;",
    ] {
        assert!(compares_parameters(sql), "{sql}");
    }
    for sql in [
        "SELECT * FROM v",
        "SELECT $1 FROM v WHERE id = $2",
        "SELECT a AS $1 FROM v WHERE id = 'x'",
        "SELECT * FROM v WHERE id = $1 LIMIT $2",
        "SELECT * FROM v WHERE id = $1 OR id = $2",
        "SELECT * FROM v WHERE id = $1 AND n = 5",
        "SELECT * FROM v WHERE id + 1 = $1",
        "SELECT * FROM v WHERE id > $1",
        "SELECT upper(a) FROM v WHERE id = $1",
    ] {
        assert!(!compares_parameters(sql), "{sql}");
    }
}

#[test]
fn ambiguous_values_are_not_bound() {
    let value = |column_type: ColumnType, text: Option<&str>, data_type: DataType| {
        value_of(&Parameter { column_type, text: text.map(str::to_owned) }, &data_type)
    };
    let five = Some(ScalarValue::Int64(Some(5)));
    assert_eq!(value(ColumnType::Integer, Some("5"), DataType::Int64), five);
    let text = Some(ScalarValue::Utf8View(Some(" a".into())));
    assert_eq!(value(ColumnType::Text, Some(" a"), DataType::Utf8View), text);
    let price = DataType::Decimal128(10, 2);
    let numeric = ColumnType::Numeric { precision: 38, scale: 10 };
    let half = Some(ScalarValue::Decimal128(Some(50), 10, 2));
    assert_eq!(value(numeric.clone(), Some("0.500"), price.clone()), half);
    let micros = DataType::Timestamp(TimeUnit::Microsecond, None);
    let second = Some(ScalarValue::TimestampMicrosecond(Some(1_000_001), None));
    let text = Some("1970-01-01 00:00:01.000001");
    assert_eq!(value(ColumnType::Timestamp, text, micros.clone()), second);
    // A parameter is rounded to microseconds, like a literal.
    let rounded = Some("1970-01-01 00:00:01.0000009");
    assert_eq!(value(ColumnType::Timestamp, rounded, micros.clone()), second);
    for (column_type, text, data_type) in [
        (ColumnType::BigInt, None, DataType::Int64),
        (ColumnType::BigInt, Some("05"), DataType::Int64),
        (ColumnType::BigInt, Some(" 5"), DataType::Int64),
        (ColumnType::BigInt, Some("x"), DataType::Int64),
        (ColumnType::BigInt, Some("5"), DataType::Float64),
        (ColumnType::BigInt, Some("3000000000"), DataType::Int32),
        (ColumnType::Integer, Some("3000000000"), DataType::Int64),
        (ColumnType::Double, Some("5"), DataType::Int64),
        (ColumnType::Text, Some("5"), DataType::Int64),
        (ColumnType::Text, Some("it's"), DataType::Utf8),
        (numeric.clone(), Some("0.505"), price.clone()),
        (numeric.clone(), Some("123456789.5"), price.clone()),
        (numeric, Some("5"), DataType::Int64),
        (ColumnType::BigInt, Some("5"), price),
        (ColumnType::TimestampTz, Some("1970-01-01 00:00:01"), micros.clone()),
        (ColumnType::Date, Some("1970-01-01"), micros),
        (ColumnType::Date, Some("1970-01-32"), DataType::Date32),
        (ColumnType::Boolean, Some("maybe"), DataType::Boolean),
    ] {
        assert_eq!(value(column_type, text, data_type), None, "{text:?}");
    }
}
