//! The rows that a stream stores for records in each encoding.

use alluvium_core::schema::ColumnType as T;
use alluvium_core::schema::topic::headers_type;
use alluvium_formats::print::to_record_values;
use alluvium_formats::rows::Intake;
use arrow::array::{RecordBatch, TimestampMicrosecondArray};
use serde_json::{Value, json};

use super::avro_schema::AvroSchema;
use super::*;

const MARK: &str = "__debezium_unavailable_value";
const MONEY: T = T::Numeric { precision: 9, scale: 2 };

fn list(item: T) -> T {
    T::List(item.into())
}

fn long(number: i64) -> Vec<u8> {
    let mut zigzag = (number << 1 ^ number >> 63).cast_unsigned();
    let mut bytes = Vec::new();
    while 0x80 <= zigzag {
        bytes.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    [bytes, vec![zigzag as u8]].concat()
}

/// Returns a table with the key `id` and these columns.
pub(super) fn table(columns: &[(&str, T)]) -> StreamSchema {
    let mut id = Column::new("id", T::Integer, false);
    id.options.is_key = true;
    let others = columns.iter().map(|(name, of)| Column::new(*name, of.clone(), true));
    StreamSchema::of_table([id].into_iter().chain(others).collect()).unwrap()
}

/// Returns the row as it is stored, or the reason why it is refused.
fn stored(schema: &StreamSchema, row: Datum) -> std::result::Result<Value, String> {
    let sifted = Intake::new(schema).datums(&[row]).map_err(|error| error.to_string())?;
    Ok(serde_json::from_slice(&to_record_values(&sifted.batch).unwrap()).unwrap())
}

fn stored_value(of: T, datum: Datum) -> std::result::Result<Value, String> {
    let schema = StreamSchema::new(vec![Column::new("v", of, true)]).unwrap();
    Ok(stored(&schema, Datum::Record(vec![("v".into(), datum)]))?["v"].take())
}

pub(super) fn decoded(schema: &StreamSchema, is_debezium: bool, record: Record) -> Decoded {
    let reading = Reading { schema, registry: None, is_debezium, keeps_going: true, bytes_max: 0 };
    futures::executor::block_on(decode(&[record], reading)).unwrap()
}

/// Returns the stored value of a field in a change event. A null `schema` is left out.
fn changed(of: T, mut schema: Value, value: &Value) -> std::result::Result<Value, String> {
    let mut event = json!({"op": "u", "after": {"id": 1, "v": value}});
    if !schema.is_null() {
        schema["field"] = "v".into();
        let fields = json!([{"field": "after", "fields": [schema]}]);
        event = json!({"schema": {"fields": fields}, "payload": event});
    }
    let table = table(&[("v", of)]);
    let record = Record { value: Some(event.to_string().into()), ..Record::default() };
    let mut found = decoded(&table, true, record);
    let row = found.rows.pop().ok_or_else(|| found.bad[0].reason.clone())?;
    if matches!(&row, Datum::Record(row) if row.iter().any(|(_, value)| is_unchanged(value))) {
        return Err("unchanged".into());
    }
    Ok(stored(&table, row)?["v"].take())
}

/// Returns schemas, each with an encoded value, the type of a column, and the value in that column.
pub(super) fn avro_cases() -> Vec<(Value, Vec<u8>, T, Value)> {
    let time = |name| json!({"type": "long", "connect.name": format!("io.debezium.time.{name}")});
    let fixed = |size, logical| json!({"type": "fixed", "name": "f", "size": size, "logicalType": logical, "scale": 2});
    let uuid = "11111111-1111-1111-1111-111111111111";
    let uuid_text = json!({"type": "string", "logicalType": "uuid"});
    let kids = json!({"name": "kids", "type": {"type": "array", "items": "Tree"}});
    let tree = json!({"type": "record", "name": "a.Tree", "fields": [kids]});
    let map = json!({"type": "map", "values": ["null", "string", "long"]});
    let days = json!({"type": "array", "items": time("Date")});
    let period = [1, 2, 3_000].map(u32::to_le_bytes).concat();
    vec![
        (json!("double"), f64::NAN.to_le_bytes().into(), T::Double, json!("NaN")),
        (json!("float"), f32::NEG_INFINITY.to_le_bytes().into(), T::Double, json!("-Infinity")),
        (json!("float"), 0.1_f32.to_le_bytes().into(), T::Double, json!(0.1)),
        (json!("long"), long(i64::MIN), T::BigInt, json!(i64::MIN)),
        (uuid_text, [&[72], uuid.as_bytes()].concat(), T::Text, json!(uuid)),
        (fixed(16, "uuid"), vec![0x11; 16], T::Uuid, json!(uuid)),
        (fixed(2, "other"), vec![0, 255], T::Bytes, json!("\\x00ff")),
        (fixed(2, "decimal"), vec![255, 249], MONEY, json!(-0.07)),
        (fixed(12, "duration"), period, T::Interval, json!("1 mons 2 days 3.000000000 secs")),
        (time("Time"), long(64_800_000), T::Time, json!("18:00:00")),
        (time("Time"), long(64_800_000), T::BigInt, json!(64_800_000)),
        (
            time("MicroTimestamp"),
            long(42_361_689_000_000),
            T::Timestamp,
            json!("1971-05-06T07:08:09"),
        ),
        (time("Timestamp"), long(253_402_214_400_000), T::Timestamp, json!("9999-12-31T00:00:00")),
        (days, vec![1, 2, 1, 0], list(T::Date), json!(["1969-12-31"])),
        (map, b"\x04\x02a\x04\x0e\x02b\x02\x02x\0".into(), T::Json, json!({"a": 7, "b": "x"})),
        (tree, vec![2, 0, 0], T::Json, json!({"kids": [{"kids": []}]})),
    ]
}

fn from_avro(schema: &Value, bytes: &[u8]) -> std::result::Result<Datum, String> {
    avro_value::decode(&AvroSchema::parse([schema.to_string().as_str()])?, bytes.to_vec().into())
}

#[test]
fn avro_values_are_stored_as_they_were_written() {
    for (schema, bytes, of, expected) in avro_cases() {
        assert_eq!(stored_value(of, from_avro(&schema, &bytes).unwrap()), Ok(expected), "{schema}");
        assert!(from_avro(&schema, &bytes[..bytes.len() - 1]).is_err(), "{schema}");
        assert!(from_avro(&schema, &[&bytes[..], &[0]].concat()).is_err(), "{schema}");
    }
}

#[test]
fn avro_without_an_end_is_refused() {
    let nulls = json!({"type": "array", "items": "null"});
    assert_eq!(from_avro(&nulls, &long(i64::MAX)), Err("it has too many items".into()));
    let endless = json!({"type": "record", "name": "r", "fields": [{"name": "a", "type": "r"}]});
    assert_eq!(from_avro(&endless, &[]), Err("it is nested too deeply".into()));
}

#[test]
fn debezium_values_are_the_same_with_and_without_their_schema() {
    let named = |name| json!({"name": format!("io.debezium.{name}")});
    let variable = json!({"scale": 2, "value": "BNI="});
    for (of, schema, value, expected) in [
        (MONEY, named("data.VariableScaleDecimal"), variable, json!(12.34)),
        (T::Interval, named("time.MicroDuration"), json!(-120_000_000), json!("-2 mins")),
        (
            list(T::Date),
            json!({"items": named("time.Date")}),
            json!([1, null]),
            json!(["1970-01-02", null]),
        ),
        (T::Bytes, json!({"type": "bytes"}), json!("AAE="), json!("\\x0001")),
        (T::Json, named("data.Json"), json!("{\"a\": 1}"), json!({"a": 1})),
        (T::Double, json!({"type": "double"}), json!("NaN"), json!("NaN")),
        (
            T::Timestamp,
            named("time.Timestamp"),
            json!(1_709_510_400_000_i64),
            json!("2024-03-04T00:00:00"),
        ),
    ] {
        assert_eq!(changed(of.clone(), schema, &value).as_ref(), Ok(&expected));
        assert_eq!(changed(of, Value::Null, &value), Ok(expected));
    }
    let infinity = json!(9_223_372_036_825_200_000_i64);
    let refused = changed(T::Timestamp, named("time.MicroTimestamp"), &infinity);
    assert!(refused.unwrap_err().contains("out of range"));
}

#[test]
fn a_debezium_time_with_a_doubtful_unit_is_refused() {
    let timestamps = [63_072_000_000_i64, 42_361_689_000_000, 253_402_214_400_000];
    for (of, count) in
        timestamps.map(|count| (T::Timestamp, count)).into_iter().chain([(T::Time, 64_800_000)])
    {
        assert!(changed(of, Value::Null, &json!(count)).unwrap_err().contains("unit of \"v\""));
    }
}

#[test]
fn the_placeholder_of_an_unchanged_value_is_recognized_in_every_type() {
    let encoded = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";
    for (of, value) in [
        (T::Text, json!(MARK)),
        (T::Bytes, json!(encoded)),
        (list(T::Text), json!([MARK])),
        (list(T::Bytes), json!([encoded])),
        (list(T::Integer), json!(MARK.as_bytes())),
        (list(T::Double), MARK.bytes().map(f64::from).collect()),
        (list(T::Uuid), json!(["b68a35a7-17ad-35b3-af2a-ae46edb4545a"])),
        (T::Json, json!({MARK: MARK})),
        (T::Json, json!({MARK: MARK}).to_string().into()),
    ] {
        for schema in [Value::Null, json!({"type": "bytes", "items": {"type": "bytes"}})] {
            assert_eq!(changed(of.clone(), schema, &value).unwrap_err(), "unchanged");
        }
    }
    assert!(changed(list(T::Text), Value::Null, &json!([MARK, "more"])).is_ok());
}

#[test]
fn a_row_has_the_payload_and_the_other_parts_of_its_record() {
    let parts = [(KEY, T::Text), (HEADERS, headers_type()), (TIMESTAMP, T::TimestampTz)];
    let table = table(&parts);
    let mut record = Record {
        offset: 0,
        timestamp: Some(1_000),
        key: Some("42".into()),
        value: Some(r#"{"schema": {"type": "struct"}, "payload": {"id": 7}}"#.into()),
        headers: vec![("h".into(), Some("a".into()))],
    };
    let row = stored(&table, decoded(&table, false, record.clone()).rows.remove(0)).unwrap();
    assert_eq!(
        json!([row["id"], row[KEY], row[HEADERS], row[TIMESTAMP]]),
        json!([7, "42", [{"key": "h", "value": "\\x61"}], "1970-01-01T00:00:01Z"])
    );
    record.value = None;
    let row = stored(&table, decoded(&table, false, record).rows.remove(0)).unwrap();
    assert_eq!(json!([row["id"], row[DELETED]]), json!([42, true]));
}

/// A message of the type `Outer.Order` in [`protobuf_file`].
pub(super) const ORDER: &[u8] = b"\x04\x02\0\x18\x01\x22\x02\x08\x01\x2a\x05\x08\x07\x12\x01x\
    \x32\x05\x0a\x01\xf9\x18\x02\x3a\x02\x01\x04\x42\0";

pub(super) fn protobuf_file() -> prost_reflect::FileDescriptor {
    let kinds = "syntax = 'proto3'; package shop; enum Kind { NEW = 0; USED = 1; }";
    let orders = "syntax = 'proto3'; package shop; import 'kinds.proto';
        import 'confluent/meta.proto'; import 'confluent/type/decimal.proto';
        import 'google/protobuf/timestamp.proto'; import 'google/protobuf/wrappers.proto';
        message First {}
        message Outer { message Order {
            int32 id = 1 [(confluent.field_meta) = { doc: 'a' }]; optional string note = 2;
            Kind kind = 3; google.protobuf.Timestamp at = 4; map<int32, string> tags = 5;
            confluent.type.Decimal price = 6; repeated sint32 sizes = 7;
            google.protobuf.Int32Value stock = 8;
        } }";
    let files = [("kinds.proto".into(), kinds.into()), ("1".into(), orders.into())];
    protobuf_schema::compile(&files).unwrap()
}

#[test]
fn protobuf_messages_are_records() {
    let order = protobuf_value::decode(&protobuf_file(), ORDER.into()).unwrap();
    let expected = json!({
        "id": 0, "note": null, "kind": "USED", "at": "1970-01-01T00:00:01Z", "tags": {"7": "x"},
        "price": -0.07, "sizes": [-1, 2], "stock": 0,
    });
    assert_eq!(stored_value(T::Json, order), Ok(expected));
    let deep = "message M {".repeat(4_096) + &"}".repeat(4_096);
    assert!(protobuf_schema::compile(&[("1".into(), deep)]).unwrap_err().contains("nested"));
}

/// Earlier releases stored this time for a record that counted nanoseconds.
#[test]
fn the_largest_time_is_printed_as_json() {
    let times = std::sync::Arc::new(TimestampMicrosecondArray::from(vec![i64::MAX]));
    let rows = RecordBatch::try_from_iter([("t", times as _)]).unwrap();
    assert_eq!(to_record_values(&rows).unwrap(), b"{\"t\":\"infinity\"}\n");
}
