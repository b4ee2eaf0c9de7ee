//! Fuzz targets for the values of records, up to their columns.

use alluvium_core::schema::ColumnType;
use alluvium_formats::rows::{Datum, Intake, is_json};
use cluster_fuzz::Target;

use super::avro_schema::AvroSchema;
use super::tests::{ORDER, avro_cases, decoded, protobuf_file, table};
use super::{Record, avro_value, protobuf_value};

/// The allowance is for the budget of a value.
fn target(name: &'static str) -> Target<'static> {
    Target::new(name, env!("CARGO_MANIFEST_DIR")).heap(32 << 10, 4 << 20)
}

/// An input is a schema, a line break and a value.
#[test]
fn avro_value() {
    let cases = avro_cases();
    let seeds = cases.iter().map(|case| [format!("{}\n", case.0).as_bytes(), &case.1].concat());
    let tables = Vec::from_iter(cases.iter().map(|case| table(&[("v", case.2.clone())])));
    target("avro_value").run(seeds.collect(), |input| {
        let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return };
        let Ok(schema) = AvroSchema::parse(std::str::from_utf8(&input[..end])) else { return };
        let Ok(datum) = avro_value::decode(&schema, input[end + 1..].to_vec().into()) else {
            return;
        };
        let rows = [Datum::Record(vec![("id".into(), Datum::Integer(1)), ("v".into(), datum)])];
        tables.iter().for_each(|table| drop(Intake::new(table).keep_going().datums(&rows)));
    });
}

#[test]
fn protobuf_value() {
    let file = protobuf_file();
    target("protobuf_value").run(vec![ORDER.to_vec()], |input| {
        if let Ok(datum) = protobuf_value::decode(&file, input.to_vec().into()) {
            assert!(is_json(&datum.to_string()));
        }
    });
}

#[test]
fn debezium_event() {
    let seed = br#"{"schema": {"fields": [{"field": "after", "fields": [{"field": "n",
        "name": "io.debezium.data.VariableScaleDecimal"}]}]}, "payload": {"op": "c",
        "after": {"id": 1, "n": {"scale": 2, "value": "BNI="}, "at": [1709510400000]}}}"#;
    let times = ColumnType::List(ColumnType::Timestamp.into());
    let table = table(&[("n", ColumnType::Double), ("at", times)]);
    target("debezium_event").run(vec![seed.to_vec()], |input| {
        let record = Record { value: Some(input.to_vec().into()), ..Record::default() };
        drop(Intake::new(&table).keep_going().datums(&decoded(&table, true, record).rows));
    });
}
