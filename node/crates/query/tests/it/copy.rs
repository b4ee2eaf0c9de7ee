//! Tests of each `COPY` format, with several chunk sizes and with malformed input.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::stream::StreamCatalog;
use alluvium_formats::rows::{DateOrder, ValueStyle};
use alluvium_formats::zone::Zone;
use alluvium_query::host::Freshness;
use alluvium_query::testing::MemHost;
use alluvium_query::{CopyBatch, CopyIn, CopyRows, Engine, EngineOptions, SqlError};
use arrow::util::display::{ArrayFormatter, FormatOptions};

fn catalog() -> (tempfile::TempDir, StreamCatalog) {
    let dir = tempfile::tempdir().unwrap();
    let host: Arc<MemHost> = Arc::new(MemHost::new(dir.path()));
    let engine = Engine::new(host.clone(), EngineOptions::new(dir.path())).unwrap();
    let plain = "CREATE STREAM t (a BIGINT, b TEXT, c DOUBLE)";
    for create in [
        plain,
        "CREATE STREAM lists (texts TEXT[], numbers BIGINT[])",
        "CREATE STREAM times (day DATE, at TIMESTAMPTZ, wall TIMESTAMP)",
        "CREATE STREAM computed (a BIGINT, twice BIGINT GENERATED ALWAYS AS (a * 2), b TEXT DEFAULT 'x')",
        "CREATE STREAM lenient (a BIGINT, b TEXT) WITH (dead_letters = 'rejects')",
    ] {
        futures::executor::block_on(engine.run(create, Freshness::default())).unwrap();
    }
    let catalog: BTreeMap<_, _> = engine.host().catalog().as_ref().clone();
    (dir, Arc::new(catalog))
}

/// Decodes `input` with several chunk sizes. Returns the rows with values separated by `|` and null
/// shown as ∅.
fn read(sql: &str, input: &[u8]) -> Result<String, SqlError> {
    read_in(ValueStyle::default(), sql, input)
}

fn read_in(style: ValueStyle, sql: &str, input: &[u8]) -> Result<String, SqlError> {
    let (_dir, catalog) = catalog();
    let copy = CopyIn::parse(sql, &catalog, &|name| Ok(name.trim_start_matches("public.").into()))?;
    let mut texts = Vec::new();
    for size in [1, 2, 3, 7, input.len().max(1)] {
        let mut rows = CopyRows::new(copy.clone()).in_style(style);
        let mut batches = Vec::new();
        for piece in input.chunks(size) {
            batches.extend(rows.push(piece)?);
        }
        batches.extend(rows.finish()?);
        texts.push(batches.iter().map(shown).collect::<String>());
    }
    assert!(
        texts.windows(2).all(|pair| pair[0] == pair[1]),
        "the result depends on the chunk size: {texts:?}"
    );
    Ok(texts.pop().unwrap())
}

fn shown(CopyBatch { rows: batch, bad }: &CopyBatch) -> String {
    let options = FormatOptions::new().with_null("∅");
    let columns: Vec<_> = batch
        .columns()
        .iter()
        .map(|column| ArrayFormatter::try_new(column, &options).unwrap())
        .collect();
    let row = |row: usize| {
        let values: Vec<_> = columns.iter().map(|column| column.value(row).to_string()).collect();
        values.join("|") + "\n"
    };
    let bad = bad.iter().map(|it| format!("bad {}: {}: {}\n", it.position, it.row, it.reason));
    (0..batch.num_rows()).map(row).chain(bad).collect()
}

#[test]
fn csv_with_quotes_and_nulls() {
    let input = b"a,b,c\r\n1,\"x, \"\"y\"\"\n\",2.5\r\n2,,\n3,\"\",-1e3";
    let rows = read("COPY t FROM STDIN WITH (FORMAT csv, HEADER)", input).unwrap();
    assert_eq!(rows, "1|x, \"y\"\n|2.5\n2|∅|∅\n3||-1000.0\n");
}

#[test]
fn text_with_escapes() {
    let input = b"1\tx\\ty\\\\\\x41\\101\t\\N\n\\N\t\\N\t2\n\\.\nnever read";
    let rows = read("COPY t FROM STDIN", input).unwrap();
    assert_eq!(rows, "1|x\ty\\AA|∅\n∅|∅|2.0\n");
}

#[test]
fn columns_may_be_named() {
    let rows = read("copy public.t (c, a) from stdin csv delimiter ';'", b"2.5;1\n").unwrap();
    assert_eq!(rows, "1|∅|2.5\n");
}

#[test]
fn binary_format() {
    let mut input = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0".to_vec();
    input.extend([0, 2, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 2, b'h', b'i']);
    input.extend([0, 2, 255, 255, 255, 255, 0, 0, 0, 0, 255, 255]);
    let rows = read("COPY t (a, b) FROM STDIN WITH (FORMAT binary)", &input).unwrap();
    assert_eq!(rows, "7|hi|∅\n∅||∅\n");
}

#[test]
fn arrays_in_every_format() {
    let input = b"{a,NULL,\"b,c\"}\t{1,-2}\n{}\t\\N\n[\"x\"]\t[3]\n";
    let rows = read("COPY lists FROM STDIN", input).unwrap();
    assert_eq!(rows, "[a, ∅, b,c]|[1, -2]\n[]|∅\n[x]|[3]\n");
    let rows = read("COPY lists FROM STDIN CSV", b"\"{a,\"\"b,c\"\"}\",{7}\n").unwrap();
    assert_eq!(rows, "[a, b,c]|[7]\n");
    let error = read("COPY lists FROM STDIN", b"{a}\t{1,x}\n").unwrap_err().to_string();
    assert!(error.contains("column \"numbers[1]\""), "{error}");

    let mut input = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0".to_vec();
    let words =
        |words: &[i32]| words.iter().flat_map(|word| word.to_be_bytes()).collect::<Vec<_>>();
    // An array header: dimensions, null flag, element type, length and lower bound.
    input.extend([0, 2]);
    input.extend(words(&[32, 1, 1, 25, 2, 1, -1, 4]));
    input.extend(b"b\"\\c");
    input.extend(words(&[28, 1, 0, 23, 1, 1, 4, 7]));
    input.extend([255, 255]);
    let rows = read("COPY lists FROM STDIN WITH (FORMAT binary)", &input).unwrap();
    assert_eq!(rows, "[∅, b\"\\c]|[7]\n");
}

#[test]
fn errors_report_their_line() {
    let csv = "COPY t FROM STDIN CSV";
    let message = |sql: &str, input: &[u8]| read(sql, input).unwrap_err().to_string();
    assert_eq!(message(csv, b"1,2\n"), "COPY, line 1: a row has 2 values, expected 3");
    assert_eq!(message(csv, b"1,x,2\n1,\"x,2"), "COPY, line 2: a quote is not closed");
    assert!(message(csv, b"q,x,2\n").contains("column \"a\""), "{}", message(csv, b"q,x,2\n"));
    assert!(message("COPY t FROM '/etc/passwd'", b"").contains("FROM STDIN"));
    assert!(message("COPY t FROM STDIN WHERE a > 1", b"").contains("no option where"));
    assert!(message("COPY nowhere FROM STDIN", b"").contains("does not exist"));
}

#[test]
fn lines_end_in_any_way_after_a_byte_order_mark() {
    for end in ["\n", "\r\n", "\r"] {
        let csv = format!("\u{feff}1,\"a\rb\",2{end}{end}3,\"\",4{end}\\.{end}");
        let rows = read("COPY t FROM STDIN CSV", csv.as_bytes()).unwrap();
        assert_eq!(rows, "1|a\rb|2.0\n3||4.0\n", "{end:?}");
        let text = format!("\u{feff}1\ta\t2{end}3\tb\t4");
        let rows = read("COPY t FROM STDIN", text.as_bytes()).unwrap();
        assert_eq!(rows, "1|a|2.0\n3|b|4.0\n", "{end:?}");
    }
    let rows = read("COPY t FROM STDIN CSV", b"1,a,2\n3,b\rc,4\n").unwrap();
    assert_eq!(rows, "1|a|2.0\n3|b\rc|4.0\n");
}

#[test]
fn an_unclosed_quote_does_not_swallow_rows() {
    let error = read("COPY t (a, b) FROM STDIN CSV", b"1,x\n2,\"open\n3,y\n4,\"z\n").unwrap_err();
    assert_eq!(error.to_string(), "COPY, line 2: a quote is not closed");
}

#[test]
fn the_session_gives_the_zone_and_the_order_of_dates() {
    let zone = Zone::parse("Europe/Berlin").unwrap();
    let berlin =
        ValueStyle { zone, date_order: Some(DateOrder::DayFirst), ..ValueStyle::default() };
    let input = b"03/04/2024,03/04/2024 10:00,2024-04-03 10:00\n,1712138400,\n,2024-04-03 10:00Z,";
    assert_eq!(
        read_in(berlin, "COPY times FROM STDIN CSV", input).unwrap(),
        "2024-04-03|2024-04-03T08:00:00Z|2024-04-03T10:00:00\n\
         ∅|2024-04-03T10:00:00Z|∅\n∅|2024-04-03T10:00:00Z|∅\n"
    );
    let month_first = "COPY times (day) FROM STDIN (DATE_ORDER mdy)";
    assert_eq!(read_in(berlin, month_first, b"03/04/2024").unwrap(), "2024-03-04|∅|∅\n");
    let error = read("COPY times (day) FROM STDIN", b"2024-01-01\n03/04/2024").unwrap_err();
    let error = error.to_string();
    assert!(error.starts_with("COPY, line 2: "), "{error}");
    assert!(error.contains("ambiguous") && error.contains("DATE_ORDER dmy"), "{error}");
}

#[test]
fn computed_columns_are_left_to_the_node() {
    assert_eq!(read("COPY computed FROM STDIN CSV", b"1,y").unwrap(), "1|y\n");
    assert_eq!(read("COPY computed (a) FROM STDIN CSV", b"1").unwrap(), "1\n");
    let error = read("COPY computed (a, twice) FROM STDIN", b"").unwrap_err().to_string();
    assert!(error.contains("column \"twice\" is generated"), "{error}");
}

#[test]
fn bad_rows_are_set_aside_with_their_lines() {
    let input = b"a,b\n1,\"two\nlines\"\nx,y\n\n3\n4,\xff\n5,z\n";
    assert_eq!(
        read("COPY lenient FROM STDIN CSV HEADER", input).unwrap(),
        "1|two\nlines|2\n5|z|8\n\
         bad 4: x,y: \"x\" cannot be read as BIGINT\n\
         bad 6: 3: a row has 1 values, expected 2\n\
         bad 7: 4,\u{fffd}: a value is not UTF-8\n"
    );
}
