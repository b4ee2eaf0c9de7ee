//! Tests that OTLP records convert to rows that their streams accept.

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_formats::{columns, rows};
use alluvium_proto::opentelemetry::common::v1::any_value::Value;
use alluvium_proto::opentelemetry::common::v1::{AnyValue, KeyValue};
use alluvium_proto::opentelemetry::logs::v1::LogRecord;
use alluvium_proto::opentelemetry::metrics::v1::exponential_histogram_data_point::Buckets;
use alluvium_proto::opentelemetry::metrics::v1::metric::Data;
use alluvium_proto::opentelemetry::metrics::v1::summary_data_point::ValueAtQuantile;
use alluvium_proto::opentelemetry::metrics::v1::{
    ExponentialHistogram, ExponentialHistogramDataPoint, Gauge, Histogram, HistogramDataPoint,
    Metric, NumberDataPoint, Sum, Summary, SummaryDataPoint, number_data_point,
};
use alluvium_proto::opentelemetry::trace::v1::span::{Event, Link};
use alluvium_proto::opentelemetry::trace::v1::status::StatusCode;
use alluvium_proto::opentelemetry::trace::v1::{Span, Status};
use serde_json::{Value as Json, json};

use super::*;

/// 2026-12-18T03:15:00.123456Z
const MOMENT: u64 = 1_797_563_700_123_456_789;

/// Parses the schema from a signal's `CREATE STREAM` statement, which has one column per line.
fn schema(signal: Signal) -> StreamSchema {
    let lines = signal.create.lines().filter_map(|line| line.strip_prefix("  "));
    let columns = lines.map(|line| {
        let (name, rest) = line.trim_end_matches(',').split_once(' ').unwrap();
        let column_type = match rest.trim_end_matches(" NOT NULL") {
            "TIMESTAMPTZ" => ColumnType::TimestampTz,
            "TEXT" => ColumnType::Text,
            "JSON" => ColumnType::Json,
            "BOOLEAN" => ColumnType::Boolean,
            "INTEGER" => ColumnType::Integer,
            "BIGINT" => ColumnType::BigInt,
            "DOUBLE PRECISION" => ColumnType::Double,
            other => panic!("{other}"),
        };
        Column::new(name, column_type, !rest.ends_with("NOT NULL"))
    });
    StreamSchema::new(columns.collect()).unwrap()
}

/// Asserts that a row decodes against the stream's schema and names all its columns. Returns the
/// row.
fn taken(signal: Signal, row: &impl Serialize) -> Json {
    let (of_resource, of_scope) = (ResourceColumns::of(None), ScopeColumns::of(None));
    let text = joined(line(row), [&line(&of_resource), &line(&of_scope)]);
    let schema = schema(signal);
    let batch = rows::decode_json(&schema, &columns::log_schema(&schema), &text).unwrap();
    assert_eq!(batch.num_rows(), 1);
    let row: Json = serde_json::from_slice(&text).unwrap();
    let names: Vec<&String> = row.as_object().unwrap().keys().collect();
    let columns: Vec<&String> = schema.columns().iter().map(|column| &column.name).collect();
    assert_eq!(names, columns);
    row
}

fn named(key: &str, text: &str) -> KeyValue {
    let value = Some(AnyValue { value: Some(Value::StringValue(text.into())) });
    KeyValue { key: key.into(), value, ..KeyValue::default() }
}

#[test]
fn log_records() {
    let record = LogRecord {
        observed_time_unix_nano: MOMENT,
        severity_number: 17,
        body: named("", "it broke").value,
        trace_id: vec![0xab; 16].into(),
        span_id: vec![1].into(),
        attributes: vec![named("code", "E7")],
        ..LogRecord::default()
    };
    let row = taken(LOGS, &LogRow::of(&record));
    assert_eq!(row["time"], json!(1_797_563_700_123_456_i64));
    assert_eq!((&row["severity_number"], &row["severity_text"]), (&json!(17), &Json::Null));
    assert_eq!((&row["body"], &row["attributes"]), (&json!("it broke"), &json!({"code": "E7"})));
    assert_eq!((&row["trace_id"], &row["span_id"]), (&json!("ab".repeat(16)), &Json::Null));
    taken(LOGS, &LogRow::of(&LogRecord::default()));
}

#[test]
fn spans() {
    let span = Span {
        trace_id: vec![1; 16].into(),
        span_id: vec![2; 8].into(),
        name: "pay".into(),
        kind: 2,
        start_time_unix_nano: MOMENT,
        end_time_unix_nano: MOMENT + 5_000,
        events: vec![Event { name: "retry".into(), ..Event::default() }],
        links: vec![Link { trace_id: vec![3; 16].into(), ..Link::default() }],
        status: Some(Status { code: StatusCode::Error as i32, message: "no money".into() }),
        ..Span::default()
    };
    let row = taken(TRACES, &SpanRow::of(&span).unwrap());
    assert_eq!((&row["duration_ns"], &row["kind"]), (&json!(5_000), &json!("server")));
    assert_eq!((&row["status"], &row["status_message"]), (&json!("error"), &json!("no money")));
    assert_eq!(row["events"][0]["name"], json!("retry"));
    assert_eq!(row["links"][0]["trace_id"], json!("03".repeat(16)));
    assert!(SpanRow::of(&Span { span_id: vec![0; 8].into(), ..span }).is_none());
}

#[test]
fn points_of_every_kind() {
    let number = |value| NumberDataPoint { value: Some(value), ..NumberDataPoint::default() };
    let as_int = number(number_data_point::Value::AsInt(7));
    let not_a_number = number(number_data_point::Value::AsDouble(f64::NAN));
    let histogram = HistogramDataPoint {
        count: 3,
        sum: Some(6.5),
        bucket_counts: vec![1, 2],
        explicit_bounds: vec![2.5],
        ..HistogramDataPoint::default()
    };
    let exponential = ExponentialHistogramDataPoint {
        scale: -1,
        positive: Some(Buckets { offset: 4, bucket_counts: vec![5] }),
        ..ExponentialHistogramDataPoint::default()
    };
    let quantile_values = vec![ValueAtQuantile { quantile: 0.5, value: 9.0 }];
    // A count that overflows its column does not fail the row.
    let summary =
        SummaryDataPoint { count: u64::MAX, quantile_values, ..SummaryDataPoint::default() };
    let cases = [
        (Data::Gauge(Gauge { data_points: vec![not_a_number] }), "value", json!("NaN")),
        (
            Data::Sum(Sum {
                data_points: vec![as_int],
                aggregation_temporality: 2,
                is_monotonic: true,
            }),
            "temporality",
            json!("cumulative"),
        ),
        (
            Data::Histogram(Histogram { data_points: vec![histogram], aggregation_temporality: 1 }),
            "distribution",
            json!({"bounds": [2.5], "counts": [1, 2]}),
        ),
        (
            Data::ExponentialHistogram(ExponentialHistogram {
                data_points: vec![exponential],
                aggregation_temporality: 0,
            }),
            "distribution",
            json!({
                "scale": -1,
                "zero_count": 0,
                "positive": {"offset": 4, "counts": [5]},
                "negative": null
            }),
        ),
        (
            Data::Summary(Summary { data_points: vec![summary] }),
            "distribution",
            json!({"quantiles": [{"quantile": 0.5, "value": 9.0}]}),
        ),
    ];
    for (data, column, expected) in cases {
        let metric = Metric { name: "m".into(), data: Some(data), ..Metric::default() };
        let points = metrics::points(&metric).unwrap();
        assert_eq!(points.len(), 1);
        assert_eq!(taken(METRICS, &points[0])[column], expected);
    }
    assert!(metrics::points(&Metric::default()).is_none());
}

#[test]
fn a_notice_is_a_partial_success_that_rejects_nothing() {
    let reported = |count, reason: &str, notice: Option<&str>| {
        let rejected = super::Rejected { count, reason: reason.into() };
        rejected.partial_success(notice.map(str::to_owned)).map(|it| (it.count, it.reason))
    };
    assert_eq!(reported(0, "", None), None);
    assert_eq!(reported(0, "", Some("old")), Some((0, "old".into())));
    assert_eq!(reported(2, "large", Some("old")), Some((2, "large; old".into())));
}
