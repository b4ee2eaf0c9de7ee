//! Files as people save them, and the options that override what is detected.

use super::{Loader, gzip, lines};
use crate::node::{Node, data_dir, text};

#[test]
fn csv_is_read_from_standard_input_by_column_names() {
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (a BIGINT, b TEXT, c DOUBLE)");
    let output = node
        .client_with_input(&["ingest", "s", "-", "--file-format", "csv"], b"b,a\nx,1\n\"y,z\",2\n");
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(node.sql("SELECT a, b, c FROM s ORDER BY a"), "a,b,c\n1,x,\n2,\"y,z\",\n");
}

#[test]
fn standard_input_may_be_compressed() {
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (n BIGINT NOT NULL, name TEXT)");
    let packed = gzip(lines(0..10));
    for input in [packed, zstd::stream::encode_all(lines(10..30).as_bytes(), 1).unwrap()] {
        let output = node.client_with_input(&["ingest", "s", "-"], &input);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    assert_eq!(node.sql("SELECT count(*) AS n, sum(n) AS s FROM s"), "n,s\n30,435\n");
}

#[test]
fn every_way_of_saving_a_table_gives_the_same_rows_by_command_and_over_http() {
    let loader = Loader::start();
    let clean = "id,city,km,at\n1,Köln,2.5,2024-03-04 09:15:00\n2,Oslo,,2024-03-04 09:16:00\n";
    let utf16 = "\u{feff}".encode_utf16().chain(clean.encode_utf16()).flat_map(u16::to_le_bytes);
    let objects = r#"[{"id": 1, "city": "Köln", "km": 2.5, "at": 1709543700000},
        {"id": 2, "city": "Oslo", "at": 1709543760}]"#;
    let variants: [(&str, Vec<u8>); 12] = [
        ("tabs.tsv", clean.replace(',', "\t").into()),
        ("semicolons.csv", clean.replace(',', ";").replace('.', ",").into()),
        ("cr.csv", clean.replace('\n', "\r").into()),
        ("utf16.csv", utf16.collect()),
        ("windows.csv", clean.chars().map(|letter| u8::try_from(letter).unwrap()).collect()),
        ("title.csv", format!("Trips of March\n\n{clean},,,\n").into()),
        (
            "index.csv",
            format!(",{clean}").replace("\n1", "\n0,1.0").replace("\n2", "\n1,2.0").into(),
        ),
        ("na.csv", clean.replace(",,", ",NA,").into()),
        ("minutes.csv", clean.replace(":00\n", "\n").into()),
        ("header.csv", clean.replace("id,city", "ID, City ").into()),
        ("packed.csv.gz", gzip(clean)),
        ("array.json", format!("\u{feff}{objects}").into()),
    ];
    for (number, (name, content)) in variants.iter().enumerate() {
        let stream = format!("s{number}");
        let columns = "id INT, city TEXT, km DOUBLE, at TIMESTAMP";
        loader.node.sql(&format!("CREATE STREAM {stream} ({columns})"));
        loader.ingest(&[&stream, &loader.file(name, content)]);
        let kind = if name.ends_with("json") { "application/json" } else { "text/csv" };
        let path = format!("/v1/streams/{stream}/events");
        let (status, body) = loader.post(&path, &[&format!("content-type: {kind}")], content);
        assert_eq!(status, 200, "{name}: {body}");
        let sql =
            format!("SELECT id, city, km, at::text, count(*) FROM {stream} GROUP BY 1, 2, 3, 4");
        let expected = "1,Köln,2.5,2024-03-04T09:15:00,2\n2,Oslo,,2024-03-04T09:16:00,2\n";
        assert_eq!(loader.rows(&format!("{sql} ORDER BY id")), expected, "{name}");
    }
}

#[test]
fn flags_override_what_is_detected() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (day DATE, note TEXT)");
    let file = loader.file("a.dat", "day|note\n03/04/2024|-\n");
    assert!(loader.refusal(&["s", &file, "--format", "csv"]).contains("--date-order"));
    loader.ingest(&["s", &file, "--delimiter", "|", "--date-order", "dmy", "--null", "-"]);
    assert_eq!(loader.rows("SELECT day, note IS NULL FROM s"), "2024-04-03,true\n");
    assert_eq!(loader.run(&["s", &file, "--date-order", "ymd"]).status.code(), Some(2));
}

#[test]
fn a_file_that_is_cut_short_is_refused() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (a BIGINT, b TEXT)");
    loader.refusal(&["s", &loader.file("a.csv", "a,b\n1,\"x\n2,y\n")]);
    loader.refusal(&["s", &loader.file("a.json", "[{\"a\": 1}, {\"a\": 2}")]);
    assert_eq!(loader.rows("SELECT count(*) FROM s"), "0\n");
}
