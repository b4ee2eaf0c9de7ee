//! Tests of names, defaults, generated columns, unknown fields and bad rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use alluvium_core::schema::{
    Column, ColumnType, Computed, InputPolicy, StreamSchema, UnknownFields,
};
use alluvium_core::time::Time;
use arrow::array::{ArrayRef, AsArray as _, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;

use super::{column, json, log_of, schema, show};
use crate::rows::{
    BadRow, Compute, Intake, Match, Names, Sifted, conform, dead_letters, new_columns_of_json,
    with_positions,
};

/// Computes `d DEFAULT 7` and `g GENERATED ALWAYS AS (100 / n)`, and counts the rows it is given.
#[derive(Debug, Default)]
struct Expressions(AtomicUsize);

impl Compute for Expressions {
    fn evaluate(&self, column: usize, rows: &RecordBatch) -> Result<ArrayRef, String> {
        self.0.fetch_add(rows.num_rows(), Ordering::Relaxed);
        let values = rows.column(0).as_primitive::<Int64Type>().iter().map(|n| match (column, n) {
            (1, _) => Ok(Some(7)),
            (_, Some(0)) => Err("division by zero".to_owned()),
            (_, n) => Ok(n.map(|n| 100 / n)),
        });
        Ok(Arc::new(values.collect::<Result<Int64Array, _>>()?))
    }
}

fn stream(unknown_fields: UnknownFields) -> StreamSchema {
    let mut columns = ["n", "d", "g"].map(|name| column(name, ColumnType::BigInt)).to_vec();
    columns[1].nullable = false;
    columns[1].options.computed = Some(Computed::Default("7".into()));
    columns[2].options.computed = Some(Computed::Generated("100 / n".into()));
    columns.push(column("extra", ColumnType::Json));
    let policy = InputPolicy { unknown_fields, dead_letters: None };
    StreamSchema::new(columns).unwrap().with_input(policy).unwrap()
}

fn keeping() -> UnknownFields {
    UnknownFields::Keep { column: "extra".into() }
}

fn sift_json(policy: UnknownFields, text: &[u8]) -> Sifted {
    Intake::new(&stream(policy)).keep_going().computing(&Expressions::default()).json(text).unwrap()
}

fn faults(sifted: &Sifted) -> Vec<(u64, &str)> {
    sifted.bad.iter().map(|bad| (bad.position, bad.column.as_deref().unwrap_or(""))).collect()
}

fn texts(columns: &[(&str, &[Option<&str>])]) -> RecordBatch {
    let array = |values: &[Option<&str>]| Arc::new(StringArray::from(values.to_vec())) as ArrayRef;
    RecordBatch::try_from_iter(columns.iter().map(|(name, values)| (name, array(values)))).unwrap()
}

#[test]
fn present_names_come_before_former_and_dropped_ones() {
    let mut columns = ["Id", "ID", "first_name", "b"].map(|name| column(name, ColumnType::Text));
    columns[2].options.former_names = vec!["b".into(), "given".into()];
    let dropped = ["given".to_owned(), "gone".to_owned()];
    let names = Names::new(columns.iter(), &dropped);
    let found = ["ID", "id", "First Name", "B", "GIVEN", "Gone", "x"].map(|it| names.find(it));
    use Match::{Column, Dropped, Unknown};
    assert_eq!(found, [Column(1), Unknown, Column(2), Column(3), Column(2), Dropped, Unknown]);
}

#[test]
fn one_whole_array_of_objects_is_a_batch() {
    let schema = schema([("n", ColumnType::BigInt)]);
    let rows = json(&schema, "\u{feff} [ {\"n\":1} ,\n{} ]\n").unwrap();
    assert_eq!(show(&rows), ["1", "∅"]);
    assert_eq!(json(&schema, "[]").unwrap().num_rows(), 0);
    for text in ["[", "[{}", "[{},", "[{},]", "[{} {}]", "[{}]{}", "[{}][{}]", "{},{}", "{}]"] {
        assert!(json(&schema, text).is_err(), "{text}");
    }
    for text in ["[", "[{}", "[{},\n{\"n\":", "[{}]{}"] {
        assert!(Intake::new(&schema).keep_going().json(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn an_ignored_field_does_not_stand_in_for_a_missing_one() {
    let policy = InputPolicy { unknown_fields: UnknownFields::Ignore, dead_letters: None };
    let columns = [("a", ColumnType::Text), ("b", ColumnType::Text)];
    let schema = schema(columns).with_input(policy).unwrap();
    assert_eq!(show(&json(&schema, r#"{"x":[{}],"b":"1"}"#).unwrap()), ["∅ | 1"]);
    let batch = texts(&[("x", &[Some("0")]), ("b", &[Some("1")])]);
    assert_eq!(show(&conform(&log_of(&schema), &schema, batch).unwrap()), ["∅ | 1"]);
}

#[test]
fn every_row_is_either_good_or_bad() {
    let lines: [&[u8]; 10] = [
        br#"{"n":4}"#,
        br#"{"d":1,"n":"x"}"#,
        br#"{"n":0}"#,
        br#"{"n":5,"d":null}"#,
        br#"{"n":"#,
        br#"{"n":5,"d":2,"g":"stale"}"#,
        b"{\"n\":\"\xff\"}",
        br#"{"n":1,"other":1}"#,
        b"12",
        b"{}",
    ];
    let sifted = sift_json(UnknownFields::Refuse, &lines.join(&b"\r\n"[..]));
    assert_eq!(show(&sifted.batch), ["4 | 7 | 25 | ∅", "5 | 2 | 20 | ∅", "∅ | 7 | ∅ | ∅"]);
    let expected = [(2, "n"), (3, "g"), (4, "d"), (5, "n"), (7, ""), (8, "other"), (9, "")];
    assert_eq!(faults(&sifted), expected);
    assert_eq!((&*sifted.bad[1].reason, &*sifted.bad[1].row), ("division by zero", r#"{"n":0}"#));
}

#[test]
fn without_a_table_the_row_of_a_failed_expression_refuses_the_batch() {
    let text = "{\"n\":1}\n".repeat(200) + "{\"n\":0}";
    let (schema, compute) = (stream(UnknownFields::Refuse), Expressions::default());
    let error = Intake::new(&schema).computing(&compute).json(text.as_bytes()).unwrap_err();
    assert_eq!(error.to_string(), "row 200, column \"g\": division by zero");
}

#[test]
fn the_fragments_of_a_broken_row_are_not_rows() {
    let text = b"{\n  \"extra\": [\n    {\"n\": 1}\n  ,\n}\n";
    assert!(Intake::new(&stream(UnknownFields::Refuse)).keep_going().json(text).is_err());
}

#[test]
fn the_work_is_linear_if_every_row_is_bad() {
    let (schema, compute) = (stream(UnknownFields::Refuse), Expressions::default());
    let text = "{\"n\":0,\"d\":1}".repeat(20_000);
    let intake = Intake::new(&schema).keep_going().computing(&compute);
    let sifted = intake.json(text.as_bytes()).unwrap();
    assert_eq!((sifted.batch.num_rows(), sifted.bad.len()), (0, 20_000));
    assert!(compute.0.into_inner() <= 3 * 20_000);
}

#[test]
fn unknown_fields_are_kept_beside_those_that_a_row_brings() {
    let text =
        r#"{"n":1} {"a\"\n":[1, 2],"n":1,"b":null} {"extra":{"z":0},"a":1} {"extra":5,"a":1}"#;
    let sifted = sift_json(keeping(), text.as_bytes());
    let kept: Vec<_> = sifted.batch["extra"].as_string::<i32>().iter().collect();
    assert_eq!(kept, [None, Some(r#"{"a\"\u000a":[1, 2],"b":null}"#), Some(r#"{"z":0,"a":1}"#)]);
    assert_eq!(faults(&sifted), [(4, "extra")]);
}

#[test]
fn columns_follow_the_same_rules_and_carry_their_positions() {
    let batch = texts(&[
        ("n", &[Some("x"), Some("0"), Some("4"), Some("5")]),
        ("a", &[None, None, Some("\""), None]),
    ]);
    let batch = with_positions(batch, "f.csv", vec![2, 3, 5, 9]);
    let compute = Expressions::default();
    let sift = |policy| {
        Intake::new(&stream(policy)).keep_going().computing(&compute).batch(batch.clone()).unwrap()
    };
    let kept = sift(keeping());
    assert_eq!(show(&kept.batch), [r#"4 | 7 | 25 | {"a":"\""}"#, "5 | 7 | 20 | ∅"]);
    assert_eq!((kept.source.as_deref(), &*kept.bad[1].row), (Some("f.csv"), r#"{"n":"0"}"#));
    let full = sift(UnknownFields::Add { columns_max: 4 });
    assert_eq!(faults(&full), [(2, "n"), (3, "g"), (5, "a")]);
    assert!(full.bad[2].reason.contains("columns_max = 4"), "{:?}", full.bad[2]);
}

#[test]
fn new_columns_take_every_value_of_the_batch_and_stop_at_the_limit() {
    let text = br#"{"N":1,"nothing":null,"User Id":1,"x":1,"t":"2024-01-01","mixed":1}
        {"x":1.5,"mixed":"a","big":99999999999999999999,"_offset":true,"late":1}"#;
    let columns = new_columns_of_json(&stream(UnknownFields::Add { columns_max: 10 }), text);
    let show = |it: &Column| format!("{} {}", it.name, it.column_type);
    assert_eq!(
        columns.iter().map(show).collect::<Vec<_>>().join(", "),
        "user_id BIGINT, x DOUBLE PRECISION, t TEXT, mixed JSON, big JSON, _offset_ BOOLEAN"
    );
}

#[test]
fn dead_letters_are_cut_into_batches_without_loss() {
    let row =
        |bytes| BadRow { position: 1, column: None, reason: "r".into(), row: "x".repeat(bytes) };
    let rows = [row(1), row(1), row(3 << 20), row(1)];
    let batches = dead_letters::batches("s", "f", Time(0), &rows);
    assert_eq!(batches.iter().map(RecordBatch::num_rows).collect::<Vec<_>>(), [2, 1, 1]);
}

mod fuzz {
    use cluster_fuzz::Target;

    use super::{Expressions, Intake, keeping, stream};

    /// Setting bad rows aside must not change what a batch without any yields.
    #[test]
    fn json_intake() {
        let seeds =
            [r#"{"n":4,"a":[1]} {"d":2}"#, r#"[{"n":0},{"extra":{},"b":"\n"}]"#, "{\"n\":\n{}"];
        let seeds = seeds.map(|seed| seed.as_bytes().to_vec()).to_vec();
        let (schema, compute) = (stream(keeping()), Expressions::default());
        let intake = Intake::new(&schema).computing(&compute);
        let target = Target::new("json_intake", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
        target.words(&[b"\"extra\":", b"null", b"\n"]).run(seeds, |bytes| {
            let lenient = intake.keep_going().json(bytes).ok().filter(|it| it.bad.is_empty());
            assert_eq!(intake.json(bytes).ok().map(|it| it.batch), lenient.map(|it| it.batch));
        });
    }
}
