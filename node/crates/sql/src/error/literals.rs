//! Replaces DataFusion's notation for times, intervals and decimals in a message by that of SQL.
//!
//! Quoted parts change too, because the name of a computed column has its literals.

use std::borrow::Cow;
use std::sync::LazyLock;

use alluvium_formats::postgres::numbers::{put_clock, put_interval, put_timestamp};
use bytes::BytesMut;
use regex::{Captures, Regex};

static LITERAL: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = concat!(
        r#"(?:IntervalMonthDayNano\(\\?"+)?IntervalMonthDayNano \{ months: (?<months>-?[0-9]+), "#,
        r#"days: (?<days>-?[0-9]+), nanoseconds: (?<nanos>-?[0-9]+) \}(?:\\?"+\))?"#,
        r#"|(?<kind>Timestamp|Time32|Time64|Duration)(?<unit>S|Millis|Micros|Nanos)econd"#,
        r#"\("*(?<count>-?[0-9]+|NULL)"*(?:, None|, (?<zone>Some\([^)]*\)))?\)"#,
        r#"|Decimal[0-9]+\((?<number>-?[0-9.]+|None|NULL),[0-9]+,-?[0-9]+\)"#,
        r#"|IntervalMonthDayNano\("+NULL"+\)"#,
    );
    Regex::new(pattern).expect("the pattern is valid")
});

/// Returns a text with its literals in SQL's notation.
pub fn in_sql(message: &str) -> Cow<'_, str> {
    // Most messages are spared the compilation of the pattern.
    if !["IntervalMonth", "econd(", "Decimal"].iter().any(|part| message.contains(part)) {
        return message.into();
    }
    LITERAL.replace_all(message, |found: &Captures<'_>| literal(found).unwrap_or("NULL".into()))
}

/// Returns `None` for a null.
fn literal(found: &Captures<'_>) -> Option<String> {
    let part = |name: &str| found.name(name).map(|part| part.as_str());
    if let Some(number) = part("number") {
        return (!number.starts_with('N')).then(|| number.into());
    }
    let count: i64 = part("count").or(part("nanos"))?.parse().ok()?;
    let micros = match part("unit") {
        Some("S") => count.saturating_mul(1_000_000),
        Some("Millis") => count.saturating_mul(1_000),
        Some("Micros") => count,
        _ => count / 1_000,
    };
    let mut text = BytesMut::new();
    let name = match part("kind") {
        Some("Timestamp") => {
            put_timestamp(&mut text, micros);
            "TIMESTAMP"
        }
        Some("Time32" | "Time64") => {
            put_clock(&mut text, micros);
            "TIME"
        }
        _ => {
            let [months, days] =
                ["months", "days"].map(|name| part(name).unwrap_or("0").parse().ok());
            put_interval(&mut text, months?, days?, micros);
            "INTERVAL"
        }
    };
    let text = String::from_utf8_lossy(&text);
    Some(if part("zone").is_some() {
        format!("{name}TZ '{text}+00'")
    } else {
        format!("{name} '{text}'")
    })
}
