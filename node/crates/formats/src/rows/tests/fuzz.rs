//! Fuzz target for the text of values. No text may cause a panic, and a column must accept what a
//! probe claims for it.

use alluvium_core::schema::ColumnType;
use cluster_fuzz::Target;

use super::{column, every_type};
use crate::rows::{
    DateOrder, DecimalMark, TextKind, ValueStyle, date_order_of, decimal_mark_of, parse_texts,
    parse_texts_or_null, probe,
};

const SEEDS: [&str; 10] = [
    "-1.234.567,5e3",
    "1709543700123.456",
    "20240304101500",
    "2024-03-04T09:15:00,5+05:30",
    "Mon, 04/Mar/2024:10:15:00 Europe/Berlin",
    "3/25/24 9:15 PM BC",
    "+10000-01-01",
    "1 year 2.5 mons 04:05:06 ago",
    "{1,NULL,\"a\\\"\"}",
    "{\"city\": \"Ulm\", \"zip\": [1]}",
];

#[test]
fn value_text() {
    let schema = every_type();
    let seeds = SEEDS.map(|seed| seed.as_bytes().to_vec()).to_vec();
    let target = Target::new("value_text", env!("CARGO_MANIFEST_DIR")).input_bytes_max(256);
    target.words(&[b"999999999", b"e-99", "\u{a0}".as_bytes()]).run(seeds, |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let style = ValueStyle {
            decimal_mark: decimal_mark_of(&text).unwrap_or(DecimalMark::Point),
            grouping: true,
            date_order: date_order_of(&text).or(Some(DateOrder::DayFirst)),
            ..ValueStyle::STANDARD
        };
        for column in schema.columns() {
            let (values, bad) = parse_texts_or_null([Some(&*text)], column, &style);
            assert_eq!((values.len(), values.null_count()), (1, bad.len()));
        }
        let claimed = match probe(&text, &style) {
            TextKind::Boolean => ColumnType::Boolean,
            TextKind::Integer(_) => ColumnType::BigInt,
            TextKind::Decimal { .. } | TextKind::Float => ColumnType::Double,
            TextKind::Date => ColumnType::Date,
            TextKind::Time => ColumnType::Time,
            TextKind::Timestamp | TextKind::TimestampTz => ColumnType::TimestampTz,
            TextKind::Uuid => ColumnType::Uuid,
            TextKind::Text => ColumnType::Text,
        };
        parse_texts([Some(&*text)], &column("c", claimed), &style).unwrap();
    });
}
