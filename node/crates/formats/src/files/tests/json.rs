//! Tests of JSON and plain lines.

use super::*;

#[test]
fn every_layout_gives_the_same_rows() {
    let layouts = [
        "<1>\n<2>\n",
        "<1>\r\n\r\n<2>",
        "<1>\r<2>\r",
        "<1><2>",
        "<1> <2>\n",
        "\u{feff}[<1>,<2>]",
        "[\n<1>,\n<2>\n]\n",
        "[<1>]\n[<2>]\n",
        "\u{1e}<1>\n\u{1e}<2>\n",
        "{\n  \"id\": 1,\n  \"name\": \"}{\"\n}\n<2>\n",
    ];
    for layout in layouts {
        let content = layout
            .replace("<1>", r#"{"id":1,"name":"}{"}"#)
            .replace("<2>", r#"{"name":"\\\"é\\","id":2}"#);
        let encodings = [content.clone().into_bytes(), utf16(&content, u16::to_le_bytes)];
        for (name, bytes) in ["a.json", "a.ndjson", "a"].iter().zip(encodings.iter().cycle()) {
            assert_eq!(read(name, bytes, &id_name(), "").rows, ["1|}{", "2|\\\"é\\"], "{layout:?}");
        }
    }
}

#[test]
fn every_cut_of_an_array_is_refused() {
    let content = "[{\"id\":1},\n {\"name\":\"a\"}\n]";
    for length in 1..content.len() {
        assert_refused("a.json", &content[..length], &id_name(), "keep_going=true", "cut off");
    }
}

#[test]
fn a_broken_line_is_one_bad_row() {
    let broken = [
        "{\"id\":",
        "{\"name\":\"a",
        "{\"id\":{\"a\":1}",
        "{id:1}",
        "oops",
        "[1]",
        "{\"id\":true}",
    ];
    for line in broken {
        let content = format!("{{\"id\":1}}\n\n{line}\n{{\"id\":2}}\n{{\"id\":3}}\n");
        let loaded = read("a.ndjson", &content, &id_name(), "keep_going=true");
        assert_eq!(loaded.rows, ["1|~", "2|~", "3|~"], "{line}");
        let bad: Vec<_> = loaded.bad_rows.iter().map(|bad| (bad.position, &*bad.row)).collect();
        assert_eq!(bad, [(3, line)]);
        assert_refused("a.ndjson", &content, &id_name(), "", "(line 3)");
    }
}

#[test]
fn the_objects_of_an_array_are_numbered() {
    let loaded = read("a.json", r#"[{"id":1},{"id":"x"},{"id":3}]"#, &id_name(), "keep_going=true");
    assert_eq!((loaded.positions, loaded.bad_rows[0].position), (vec![1, 3], 2));
    assert_eq!(
        read("a.json", r#"{"id":1,"x":2}"#, &id_name(), "extra_columns=ignore").rows,
        ["1|~"]
    );
}

#[test]
fn a_log_gives_one_event_per_line() {
    let stream = schema(&[("host", ColumnType::Text), ("line", ColumnType::Text)]);
    let content = b"[Mon] \"\xc3\xa9, b\r\n\n10%\r20%\nbad \xff\nlast";
    for name in ["a.log", "a.log.1.gz", "a.txt", "syslog"] {
        let loaded = read(name, gzip(content), &stream, "");
        assert_eq!(loaded.rows, ["~|[Mon] \"é, b", "~|10%\r20%", "~|bad \u{fffd}", "~|last"]);
        assert_eq!(loaded.positions, [1, 3, 4, 5]);
    }
    assert_eq!(read("a.json", "{}\r{}\r", &id_name(), "format=lines").rows, ["~|{}", "~|{}"]);
    let two = schema(&[("a", ColumnType::Text), ("b", ColumnType::Text)]);
    assert_refused("a.log", "x\n", &two, "", "one named \"line\"");
    assert_refused("a", "some text\n", &id_name(), "", "cannot determine the file format");
}
