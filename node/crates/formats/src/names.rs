//! Derives names that need no quotes in SQL from the headers, keys and names of files.

use std::collections::HashSet;

use alluvium_core::meta::NAME_BYTES_MAX;
use alluvium_core::schema::HIDDEN_COLUMNS;

/// The words that PostgreSQL or Alluvium's parser does not take as the name of a column.
pub const RESERVED: &str = "all analyse analyze and any array as asc asymmetric authorization binary \
    both case cast check collate collation column concurrently constraint create cross \
    current_catalog current_date current_role current_schema current_time current_timestamp \
    current_user default deferrable desc distinct do else end except exists false fetch for \
    foreign freeze from full grant group having ilike in initially inner intersect into is isnull \
    join lateral leading left like limit localtime localtimestamp natural not notnull null offset \
    on only or order outer overlaps placing primary references returning right select \
    session_user similar some struct symmetric system_user table tablesample then to top trailing \
    trim true union unique user using variadic verbose when where window with";

/// Returns the column name for a header or key: `Cost Total $` becomes `cost_total`, `2024`
/// becomes `_2024` and `order` becomes `order_`.
#[must_use]
pub fn column_name(header: &str) -> String {
    plain_name(header).unwrap_or_else(|| "unnamed".into())
}

/// Returns a distinct column name for each header. A header without letters or digits is named
/// after its position, as in `column_3`, and a repeated one is numbered, as in `a_2`.
#[must_use]
pub fn column_names(headers: &[&str]) -> Vec<String> {
    let wanted = (1..).zip(headers).map(|(position, header): (usize, _)| {
        plain_name(header).unwrap_or_else(|| format!("column_{position}"))
    });
    let mut names: Vec<String> = wanted.collect();
    // Headers that are names already choose first, because a reader matches them exactly.
    let mut order: Vec<usize> = (0..names.len()).collect();
    order.sort_by_key(|&index| names[index] != headers[index]);
    let mut taken = HashSet::new();
    let repeated: Vec<usize> =
        order.into_iter().filter(|&index| !taken.insert(names[index].clone())).collect();
    for index in repeated {
        let mut number = 2;
        while !taken.insert(format!("{}_{number}", names[index])) {
            number += 1;
        }
        names[index] = format!("{}_{number}", names[index]);
    }
    names
}

/// Returns a stream name for a file: `data/Sales 2024.csv.gz` becomes `sales_2024`.
#[must_use]
pub fn stream_name(path: &str) -> String {
    let file = path.rsplit(['/', '\\']).next().unwrap_or(path);
    let stem = file.split('.').find(|part| !part.is_empty()).unwrap_or_default();
    let mut name = joined_words(stem, |letter| letter.is_ascii_alphanumeric());
    if name.is_empty() {
        return "events".into();
    }
    if !name.starts_with(|letter: char| letter.is_ascii_lowercase()) || is_reserved(&name) {
        name.insert_str(0, "events_");
    }
    name.truncate(NAME_BYTES_MAX);
    name
}

/// Returns `None` if the header has neither letters nor digits.
fn plain_name(header: &str) -> Option<String> {
    if !header.chars().any(char::is_alphanumeric) {
        return None;
    }
    let mut name = joined_words(header, |letter| letter.is_alphanumeric() || letter == '_');
    if name.starts_with(char::is_numeric) {
        name.insert(0, '_');
    }
    if is_reserved(&name) || HIDDEN_COLUMNS.contains(&name.as_str()) {
        name.push('_');
    }
    Some(name)
}

/// Joins the runs of letters with underscores, in lower case.
fn joined_words(text: &str, is_letter: impl Fn(char) -> bool) -> String {
    let words = text.split(|letter| !is_letter(letter)).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("_").to_lowercase()
}

/// Returns true if a name in lower case needs quotes because it is a keyword.
pub(crate) fn is_reserved(name: &str) -> bool {
    RESERVED.split(' ').any(|word| word == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_becomes_a_name_that_stays_as_it_is() {
        let cases = [
            ("Cost Total $", "cost_total"),
            (" magType ", "magtype"),
            ("2024", "_2024"),
            ("Order", "order_"),
            ("_id", "_id"),
            ("_offset", "_offset_"),
            ("@timestamp", "timestamp"),
            ("Größe (cm)", "größe_cm"),
            ("a\"; DROP STREAM b --", "a_drop_stream_b"),
            ("%", "unnamed"),
        ];
        for (header, expected) in cases {
            assert_eq!(column_name(header), expected);
            assert_eq!(column_name(expected), expected);
        }
    }

    #[test]
    fn the_names_of_a_header_row_are_distinct() {
        assert_eq!(column_names(&["a", "a", "", "a_2"]), ["a", "a_3", "column_3", "a_2"]);
        assert_eq!(column_names(&["A b", "a_b"]), ["a_b_2", "a_b"]);
    }

    #[test]
    fn every_file_gives_a_valid_stream_name() {
        let long = "x".repeat(100);
        let cases = [
            ("data/Sales 2024.csv.gz", "sales_2024"),
            ("2024.csv", "events_2024"),
            ("order.json", "events_order"),
            ("売上.csv", "events"),
            (&long, &long[..NAME_BYTES_MAX]),
        ];
        for (path, expected) in cases {
            assert_eq!(stream_name(path), expected);
            assert_eq!(alluvium_core::meta::check_name(expected), Ok(()));
        }
    }
}
