//! Tests of value styles, of the probes, and of numbers and maps in typed columns.

use std::sync::Arc;

use alluvium_core::schema::{ColumnType, EpochUnit};
use arrow::array::{
    ArrayRef, Decimal128Array, Float64Array, Int32Array, Int32Builder, Int64Array, MapBuilder,
    StringBuilder, UInt64Array,
};
use proptest::prelude::*;

use super::{column, list, show_column};
use crate::rows::{
    DateOrder, DecimalMark, TextKind, ValueStyle, convert, date_order_of, decimal_mark_of,
    parse_texts, parse_texts_or_null, probe,
};

const GERMAN: ValueStyle =
    ValueStyle { decimal_mark: DecimalMark::Comma, grouping: true, ..ValueStyle::STANDARD };

fn parsed(text: &str, column_type: ColumnType, style: &ValueStyle) -> Option<String> {
    let values = parse_texts([Some(text)], &column("c", column_type), style).ok()?;
    show_column(&values).pop()
}

fn converted(array: impl arrow::array::Array + 'static, column_type: ColumnType) -> String {
    match convert(&(Arc::new(array) as ArrayRef), &column("c", column_type)) {
        Ok(values) => show_column(&values).join(" "),
        Err(bad) => format!("row {}: {}", bad.row, bad.reason),
    }
}

#[test]
fn decimal_marks_and_groups() {
    let english = ValueStyle { grouping: true, ..ValueStyle::STANDARD };
    let ungrouped = ValueStyle { grouping: false, ..GERMAN };
    for (text, style, expected) in [
        ("1,5", GERMAN, Some("1.5")),
        ("-1.234.567,5", GERMAN, Some("-1234567.5")),
        ("1\u{a0}234,5", GERMAN, Some("1234.5")),
        ("1,5E3", GERMAN, Some("1500.0")),
        ("1.5", GERMAN, None),
        ("0.123", GERMAN, None),
        ("1,2,3", GERMAN, None),
        ("1.234", ungrouped, None),
        ("1,234.5", english, Some("1234.5")),
        ("1'234", english, Some("1234.0")),
        ("1,23", english, None),
        ("1234,567", english, None),
    ] {
        assert_eq!(parsed(text, ColumnType::Double, &style).as_deref(), expected, "{text}");
    }
    let time = parsed("1709543700,5", ColumnType::Timestamp, &GERMAN);
    assert_eq!(time.as_deref(), Some("2024-03-04T09:15:00.500"));
}

#[test]
fn the_order_of_dates_applies_only_where_the_year_is_last() {
    for (text, day_first, month_first) in [
        ("03/04/2024", Some("2024-04-03"), Some("2024-03-04")),
        ("3-4-69", Some("2069-04-03"), Some("2069-03-04")),
        ("13.04.2024", Some("2024-04-13"), None),
        ("2024/03/04", Some("2024-03-04"), Some("2024-03-04")),
        ("3 Apr 2024", Some("2024-04-03"), Some("2024-04-03")),
        ("3 4 2024", None, None),
    ] {
        let read = |order| {
            let style = ValueStyle { date_order: Some(order), ..ValueStyle::STANDARD };
            parsed(text, ColumnType::Date, &style)
        };
        assert_eq!(read(DateOrder::DayFirst).as_deref(), day_first, "{text}");
        assert_eq!(read(DateOrder::MonthFirst).as_deref(), month_first, "{text}");
    }
}

#[test]
fn bad_cells_become_null_and_are_reported() {
    let texts =
        [Some("{2024-03-04}"), Some("{2024-03-05,03/04/2024}"), None, Some("["), Some("{}")];
    let column = column("days", list(ColumnType::Date));
    let (values, bad) = parse_texts_or_null(texts, &column, &ValueStyle::STANDARD);
    assert_eq!(show_column(&values), ["[2024-03-04]", "∅", "∅", "∅", "[]"]);
    let bad: Vec<_> = bad.iter().map(|it| (it.row, &*it.column, it.is_ambiguous_date)).collect();
    assert_eq!(bad, [(1, "days[1]", true), (3, "days[0]", false)]);
}

#[test]
fn probes_claim_only_what_is_plain() {
    use TextKind::*;
    let kinds: [(TextKind, &[&str]); 10] = [
        (Boolean, &["TRUE", " false"]),
        (Integer(20_240_304), &["20240304", "+20240304"]),
        (Decimal { whole_digits: 2, scale: 3 }, &["-12.500"]),
        (Float, &["1e3", "NaN", "-inf"]),
        (Date, &["2024-03-04", "03/04/2024", "25.03.2024", "4 Mar 2024"]),
        (Time, &["09:15", "9:15:30 PM"]),
        (Timestamp, &["2024-03-04 09:15", "2024-03-04 09:15:00,123", "3/25/2024 9:15 AM"]),
        (TimestampTz, &["2024-03-04T09:15Z", "04/Mar/2024:10:15:00 +0000"]),
        (Uuid, &["0f8fad5b-d9cb-469f-a165-70867728950e"]),
        (
            Text,
            &[
                "",
                "t",
                "007",
                "1.2.10",
                "10.1.2024.7",
                "2024-03-04-01",
                "May",
                "epoch",
                "2024 3 4",
                "1e400",
            ],
        ),
    ];
    for (kind, texts) in kinds {
        for text in texts {
            assert_eq!(probe(text, &ValueStyle::STANDARD), kind, "{text}");
        }
    }
    assert_eq!(probe("1.234,5", &GERMAN), Decimal { whole_digits: 4, scale: 1 });
}

#[test]
fn some_values_prove_a_style() {
    use DateOrder::{DayFirst, MonthFirst};
    use DecimalMark::{Comma, Point};
    let dates = ["13/04/2024 10:00", "4/13/24", "03/04/2024", "24/03/04", "2024-04-13"];
    assert_eq!(dates.map(date_order_of), [Some(DayFirst), Some(MonthFirst), None, None, None]);
    assert_eq!(["1,5", "1.234,5", "0,123"].map(decimal_mark_of), [Some(Comma); 3]);
    assert_eq!(["1.5", "1,234.5", "0.123"].map(decimal_mark_of), [Some(Point); 3]);
    assert_eq!(["12", "1,234", "1.234", "a,b"].map(decimal_mark_of), [None; 4]);
}

#[test]
fn typed_numbers_are_times_by_their_magnitude() {
    let at = "2024-03-04T09:15:00.123";
    let whole = Int64Array::from(vec![Some(1_709_543_700_123), None, Some(1_709_543_700_123_000)]);
    assert_eq!(converted(whole, ColumnType::Timestamp), format!("{at} ∅ {at}"));
    let floats = Float64Array::from(vec![1_709_543_700.123, 1_709_543_700_123.0]);
    assert_eq!(converted(floats, ColumnType::Timestamp), format!("{at} {at}"));
    let exact = Decimal128Array::from(vec![1_709_543_700_123]).with_precision_and_scale(20, 3);
    assert_eq!(converted(exact.unwrap(), ColumnType::Timestamp), at);
    assert_eq!(
        converted(UInt64Array::from(vec![1_709_543_700_123_000_000]), ColumnType::Timestamp),
        at
    );
    let not_a_number = converted(Float64Array::from(vec![0.0, f64::NAN]), ColumnType::Timestamp);
    assert_eq!(not_a_number, "row 1: \"NaN\" cannot be read as TIMESTAMP");
    let days = Int32Array::from(vec![19_786, 20_240_304]);
    assert_eq!(converted(days, ColumnType::Date), "2024-03-04 2024-03-04");
    let clock = converted(Int64Array::from(vec![915]), ColumnType::Time);
    assert_eq!(clock, "row 0: 915 is a number, the column is TIME");
}

#[test]
fn a_double_must_be_in_the_range_of_real() {
    let real = |value| converted(Float64Array::from(vec![0.0, value]), ColumnType::Real);
    assert_eq!(real(f64::INFINITY), "0.0 inf");
    assert_eq!(real(1e39), "row 1: 1e39 does not fit REAL");
    assert_eq!(real(1e-50), "row 1: 1e-50 does not fit REAL");
}

#[test]
fn a_map_becomes_json_or_a_list_of_entries() {
    let mut maps = MapBuilder::new(None, Int32Builder::new(), StringBuilder::new());
    for entries in [&[(9, None)][..], &[(1, Some("a\"")), (2, None)], &[]] {
        for (key, value) in entries {
            maps.keys().append_value(*key);
            maps.values().append_option(*value);
        }
        maps.append(true).unwrap();
    }
    maps.append(false).unwrap();
    let maps = maps.finish().slice(1, 3);
    assert_eq!(converted(maps.clone(), ColumnType::Json), r#"{"1":"a\"","2":null} {} ∅"#);
    let entry = vec![column("keys", ColumnType::BigInt), column("values", ColumnType::Text)];
    assert_eq!(
        converted(maps, list(ColumnType::Struct(entry))),
        "[{keys: 1, values: a\"}, {keys: 2, values: ∅}] [] ∅"
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// The range is from 1980 to 2500, which no date without separators falls into.
    #[test]
    fn a_time_survives_every_unit(micros in 315_532_800_000_000_i64..16_725_225_600_000_000) {
        let mut declared = column("c", ColumnType::Timestamp);
        declared.options.epoch_unit = Some(EpochUnit::Microseconds);
        let expected = convert(&(Arc::new(Int64Array::from(vec![micros])) as ArrayRef), &declared);
        let expected = show_column(&expected.unwrap()).pop();
        for text in [
            format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000),
            format!("{}.{:03}", micros / 1_000, micros % 1_000),
            format!("{micros}"),
            format!("{micros}999"),
        ] {
            let read = parsed(&text, ColumnType::Timestamp, &ValueStyle::STANDARD);
prop_assert_eq!(&read, &expected);
        }
    }
}
