//! Writes random tables in every dialect and reads them back.

use proptest::prelude::{ProptestConfig, any, proptest};
use proptest::test_runner::RngSeed;
use proptest::{collection, option, prop_assert_eq, sample};

use super::*;

type Row = (i32, Option<String>, u16);

fn config() -> ProptestConfig {
    let rng_seed = RngSeed::Fixed(1);
    ProptestConfig { cases: 300, failure_persistence: None, rng_seed, ..ProptestConfig::default() }
}

fn rows() -> impl proptest::strategy::Strategy<Value = Vec<Row>> {
    let text = option::of("[a-cé€ ,;|\t\"\r\n#{}\\\\]{0,6}");
    collection::vec((any::<i32>(), text, any::<u16>()), 1..12)
}

fn stream() -> StreamSchema {
    schema(&[("id", ColumnType::BigInt), ("name", ColumnType::Text), ("x", ColumnType::Double)])
}

fn expected(rows: &[Row]) -> Vec<String> {
    let row = |(id, name, x): &Row| format!("{id}|{}|{x}.5", name.as_deref().unwrap_or("~"));
    rows.iter().map(row).collect()
}

fn encoded(text: &str, encoding: usize) -> Vec<u8> {
    match encoding {
        0 => text.into(),
        1 => gzip(format!("\u{feff}{text}")),
        2 => utf16(text, u16::to_le_bytes),
        3 => utf16(&format!("\u{feff}{text}"), u16::to_be_bytes),
        _ => encoding_rs::WINDOWS_1252.encode(&text.replace('€', "ü")).0.into(),
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_table_is_read_back_in_every_dialect(
        rows in rows(),
        delimiter in sample::select(&[",", ";", "\t", "|"]),
        line_end in sample::select(&["\n", "\r\n", "\r"]),
        title in sample::select(&["", "Report\n\n", "# a comment\n"]),
        (quotes_all, has_index, has_comma, has_last_end) in any::<(bool, bool, bool, bool)>(),
        encoding in 0..5_usize,
        chunk_rows in 1..5_usize,
    ) {
        let cell = |text: &str| {
            let is_plain = !text.is_empty() && !text.contains(['"', '\r', '\n']);
            match quotes_all || !is_plain || text.contains(delimiter) {
                true => format!("\"{}\"", text.replace('"', "\"\"")),
                false => text.to_owned(),
            }
        };
        let mut lines = vec![["", "ID", "Name", "x"].map(cell)];
        for (number, (id, name, x)) in rows.iter().enumerate() {
            let x = format!("{x}{}5", if has_comma { ',' } else { '.' });
            let name = name.as_deref().map_or_else(String::new, cell);
            lines.push([number.to_string(), cell(&id.to_string()), name, cell(&x)]);
        }
        let lines = lines.iter().map(|cells| cells[usize::from(!has_index)..].join(delimiter));
        let body = lines.collect::<Vec<_>>().join(line_end);
        let text = format!("{title}{body}{}", if has_last_end { line_end } else { "" });
        let file = source("a.csv", encoded(&text, encoding));
        let loaded = load(file, &stream(), &options(""), chunk_rows).unwrap();
        let mut expected = expected(&rows);
        if encoding == 4 {
            expected.iter_mut().for_each(|row| *row = row.replace('€', "ü"));
        }
        prop_assert_eq!(loaded.rows, expected, "{:?}", text);
    }

    #[test]
    fn objects_are_read_back_in_every_layout(
        rows in rows(),
        (open, between, close) in sample::select(
            &[("", "\n", "\n"), ("", "\r\n", ""), ("", "", ""), ("[", ",", "]"), ("[\n", ",\n", "\n]")]
        ),
        space in sample::select(&["", " ", "\n  "]),
        encoding in 0..4_usize,
        chunk_rows in 1..5_usize,
    ) {
        let objects = rows.iter().map(|(id, name, x)| {
            // Rust and JSON escape these characters alike.
            let name = name.as_ref().map_or("null".into(), |name| format!("{name:?}"));
            format!("{{{space}\"id\":{id},{space}\"name\":{name},\"x\":{x}.5{space}}}")
        });
        let text = format!("{open}{}{close}", objects.collect::<Vec<_>>().join(between));
        let file = source("a", encoded(&text, encoding));
        let loaded = load(file, &stream(), &options(""), chunk_rows).unwrap();
        prop_assert_eq!(loaded.rows, expected(&rows), "{:?}", text);
    }
}
