//! Fuzz targets for the detection and splitting of text files.

use alluvium_core::schema::{ColumnType, StreamSchema};
use cluster_fuzz::Target;

use super::tests::{id_name, load, options, schema, source};
use super::{Raw, Reader};

const WORDS: &[&[u8]] = &[
    b"\"",
    b"\"\"",
    b",",
    b";",
    b"\t",
    b"|",
    b"\r\n",
    b"\r",
    b"\n",
    b"sep=;\n",
    b"\xef\xbb\xbf",
    b"\xff\xfe",
    b"\xe9",
    b"\xc3\xa9",
    b"id",
    b"name",
    b"NA",
    b"{",
    b"}",
    b"[",
    b"]",
    b"\\",
];

fn run(name: &'static str, seeds: &[&str], check: impl FnMut(&[u8])) {
    let target = Target::new(name, env!("CARGO_MANIFEST_DIR")).words(WORDS);
    // Each cell of one byte has a span in each sample, and a column may have an array of its own.
    let target = target.input_bytes_max(1 << 10).heap(2 << 10, 2 << 20);
    target.run(seeds.iter().map(|&seed| seed.into()).collect(), check);
}

/// Checks that a file is refused exactly if it has a bad row, and that chunks do not affect rows.
fn check_modes(name: &str, input: &[u8], schema: &StreamSchema) {
    let read = |pairs, rows| {
        let mut loaded = load(source(name, input), schema, &options(pairs), rows).ok()?;
        // The bad rows of one line share a position, and have no order among themselves.
        for line in loaded.bad_rows.chunk_by_mut(|a, b| a.position == b.position) {
            line.sort_by(|a, b| a.row.cmp(&b.row));
        }
        Some(loaded)
    };
    let lenient = read("keep_going=true", 1_000);
    assert_eq!(read("keep_going=true", 2), lenient);
    assert_eq!(read("", 1_000), lenient.filter(|loaded| loaded.bad_rows.is_empty()));
}

#[test]
fn file_detection() {
    let seeds =
        ["Title\n\n;id;x;day\n0;1;1,5;13/04/2024\n", "[{\"id\":1}]", "a log line\n", "i\0d\0"];
    let stream = schema(&[
        ("id", ColumnType::BigInt),
        ("x", ColumnType::Double),
        ("day", ColumnType::Date),
        ("line", ColumnType::Text),
    ]);
    run("file_detection", &seeds, |input| {
        let _ = load(source("a", input), &stream, &options("keep_going=true"), 3);
        let raw = Reader::open(source("a", input), &options("")).and_then(|mut file| file.raw());
        match raw {
            Ok(Raw::Table { names, chunks }) => {
                chunks.flatten().for_each(|cells| assert_eq!(cells.columns.len(), names.len()));
            }
            Ok(Raw::Objects(chunks)) => {
                assert!(chunks.flatten().flatten().all(|object| object.ends_with('}')));
            }
            Ok(Raw::Lines | Raw::Columns(_)) | Err(_) => {}
        }
    });
}

#[test]
fn csv_file() {
    let texts = schema(&[("id", ColumnType::Text), ("name", ColumnType::Text)]);
    let seeds =
        ["id,name\n1,\"a\"\"\r\nb\"\n2,\n", "\"id\"; \"name\"\r1; a\r", ",id,name,\n0,1,a,\n"];
    run("csv_file", &seeds, |input| check_modes("a.csv", input, &texts));
}

#[test]
fn json_file() {
    let seeds = ["{\"id\":1}\n{\"name\":\"\\\"}\"}\n{}\n", "[\n {\"id\": 1},\n {\n\"id\": 2}\n]"];
    run("json_file", &seeds, |input| check_modes("a.json", input, &id_name()));
}
