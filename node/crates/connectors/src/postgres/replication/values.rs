//! Maps the values of PostgreSQL that the local types lack. `docs/REPLICATION.md` has the table.

use std::borrow::Cow;

use alluvium_core::schema::{Column, ColumnType};
use alluvium_formats::rows::{BadValue, ValueStyle, array_items, parse_texts, parse_texts_or_null};
use arrow::array::ArrayRef;

/// Parses the texts of a column. A value that has no mapping is null, and is reported. A
/// number with too many digits after its point has one only if `rounds` is set.
pub(super) fn parse(
    texts: &[Option<&str>],
    column: &Column,
    rounds: bool,
) -> (ArrayRef, Vec<BadValue>) {
    let style = &ValueStyle::STANDARD;
    if let Ok(values) = parse_texts(texts.iter().copied(), column, style) {
        return (values, Vec::new());
    }
    // A mapping could make two keys equal.
    if column.options.is_key {
        return parse_texts_or_null(texts.iter().copied(), column, style);
    }
    let cells =
        Vec::from_iter(texts.iter().map(|text| mapped((*text)?, &column.column_type, rounds)));
    parse_texts_or_null(cells.iter().map(Option::as_deref), column, style)
}

/// Returns the text that stands for a value here, or `None` for a null.
fn mapped<'a>(text: &'a str, column_type: &ColumnType, rounds: bool) -> Option<Cow<'a, str>> {
    use ColumnType::{Date, List, Numeric, Time, Timestamp, TimestampTz};
    Some(match (column_type, text) {
        (Numeric { .. }, "NaN" | "Infinity" | "-Infinity") => return None,
        (Numeric { scale, .. }, _) if rounds => {
            rounded(text, usize::from(*scale)).map_or(Cow::Borrowed(text), Cow::Owned)
        }
        (Date, "infinity") => "9999-12-31".into(),
        (Date, "-infinity") => "0001-01-01".into(),
        (Timestamp, "infinity") => "9999-12-31 23:59:59.999999".into(),
        (Timestamp, "-infinity") => "0001-01-01 00:00:00".into(),
        (TimestampTz, "infinity") => "9999-12-31 23:59:59.999999+00".into(),
        (TimestampTz, "-infinity") => "0001-01-01 00:00:00+00".into(),
        (Time, "24:00:00") => "23:59:59.999999".into(),
        (List(item), _) => mapped_array(text, item, rounds).map_or(Cow::Borrowed(text), Cow::Owned),
        _ => text.into(),
    })
}

/// Rounds a decimal half away from zero. Returns `None` if it needs no rounding or is too large.
fn rounded(text: &str, scale: usize) -> Option<String> {
    let sign = if text.starts_with('-') { "-" } else { "" };
    let (whole, fraction) = text[sign.len()..].split_once('.')?;
    let rounds_up = b'5' <= *fraction.as_bytes().get(scale)?;
    let units: u128 = format!("{whole}{}", fraction.get(..scale)?).parse().ok()?;
    let digits = format!("{:01$}", units.checked_add(u128::from(rounds_up))?, scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let point = if scale == 0 { "" } else { "." };
    Some(format!("{sign}{whole}{point}{fraction}"))
}

/// Drops the bounds of an array of one dimension, and maps its items.
fn mapped_array(text: &str, item_type: &ColumnType, rounds: bool) -> Option<String> {
    let text = if text.starts_with('[') { text.split_once('=')?.1 } else { text };
    let mut items = Vec::new();
    for item in array_items(text).ok()? {
        items.push(match item.as_deref().and_then(|item| mapped(item, item_type, rounds)) {
            Some(item) => format!("\"{}\"", item.replace('\\', "\\\\").replace('"', "\\\"")),
            None => "NULL".to_owned(),
        });
    }
    Some(format!("{{{}}}", items.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_without_an_equivalent_are_mapped() {
        let cents = ColumnType::Numeric { precision: 9, scale: 2 };
        let list = ColumnType::List(Box::new(cents.clone()));
        for (column_type, text, expected) in [
            (&cents, "0.33333", Some("0.33")),
            (&cents, "-9.995", Some("-10.00")),
            (&cents, "0.004", Some("0.00")),
            (&cents, "NaN", None),
            (&ColumnType::Date, "infinity", Some("9999-12-31")),
            (&ColumnType::TimestampTz, "-infinity", Some("0001-01-01 00:00:00+00")),
            (&ColumnType::Time, "24:00:00", Some("23:59:59.999999")),
            (&list, "[0:2]={1.005,NaN,NULL}", Some("{1.01,NULL,NULL}")),
        ] {
            let mut column = Column::new("c", column_type.clone(), true);
            let expected = parse_texts([expected], &column, &ValueStyle::STANDARD).unwrap();
            let (values, bad) = parse(&[Some(text)], &column, true);
            assert_eq!((values.as_ref(), bad.len()), (expected.as_ref(), 0), "{text}");
            column.options.is_key = true;
            assert_eq!(parse(&[Some(text)], &column, true).1.len(), 1, "{text}");
        }
    }
}

#[cfg(test)]
mod fuzz {
    use cluster_fuzz::Target;

    use super::*;

    #[test]
    fn source_value() {
        let list = ColumnType::List(Box::new(ColumnType::Numeric { precision: 9, scale: 2 }));
        let seeds = vec![b"-9.995".to_vec(), b"[0:1]={1.005,\"NaN\"}".to_vec()];
        let target = Target::new("source_value", env!("CARGO_MANIFEST_DIR")).heap(256, 256 << 10);
        target.run(seeds, |input| {
            let text = String::from_utf8_lossy(input);
            assert!(mapped(&text, &list, true).is_some());
            assert_eq!(rounded(&text, 2).and_then(|once| rounded(&once, 2)), None);
        });
    }
}
