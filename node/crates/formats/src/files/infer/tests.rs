//! The columns, names and event time that are inferred from files.

use std::fmt::Write;

use alluvium_core::stream::StreamDefinition;
use bytes::Bytes;

use super::*;
use crate::files::{ReadOptions, Source};

fn reader(name: &str, text: &str, options: &ReadOptions) -> Reader {
    let bytes = Bytes::copy_from_slice(text.as_bytes());
    let source = Source::Bytes { name: name.into(), bytes, unpacked_bytes_max: u64::MAX };
    Reader::open(source, options).unwrap()
}

/// Infers a stream, and checks that every file loads into it.
fn stream(files: &[(&str, &str)], options: &StreamOptions) -> Result<StreamDefinition, String> {
    let mut inference = Inference::default();
    for (name, text) in files {
        let added = inference.add(&mut reader(name, text, &ReadOptions::default()));
        added.map_err(|error| error.to_string())?;
    }
    let read = ReadOptions { date_order: inference.date_order(), ..ReadOptions::default() };
    let stream = inference.stream("s", options).map_err(|error| error.to_string())?.definition;
    for (name, text) in files {
        for chunk in reader(name, text, &read).chunks(&stream.schema, 1_000).unwrap() {
            chunk.unwrap();
        }
    }
    Ok(stream)
}

fn columns(files: &[(&str, &str)]) -> String {
    let stream = stream(files, &StreamOptions::default()).unwrap();
    let columns = stream.schema.columns().iter();
    let columns = columns.map(|column| format!("{} {}", column.name, column.column_type));
    columns.collect::<Vec<_>>().join(", ")
}

#[test]
fn cells_get_the_narrowest_type_that_holds_them_all() {
    let too_long = "1".repeat(39);
    let cases: [(&[&str], &str); 18] = [
        (&["true", "FALSE"], "BOOLEAN"),
        (&["0", "1"], "BIGINT"),
        (&["1", "NA", "", "\"\""], "BIGINT"),
        (&["1", "2.5", "1e-7"], "DOUBLE PRECISION"),
        (&["1", "18446744073709551615"], "NUMERIC(38, 0)"),
        (&["9007199254740993", "0.25"], "NUMERIC(38, 2)"),
        (&["1", &too_long], "TEXT"),
        (&["10001", "02134"], "TEXT"),
        (&["2024-03-04"], "DATE"),
        (&["09:15", "10:00:01"], "TIME"),
        (&["2024-03-04", "2024-03-04 09:15"], "TIMESTAMP"),
        (&["2024-03-04 09:15:00", "2024-03-04T09:15:00+01:00"], "TIMESTAMPTZ"),
        (&["123e4567-e89b-12d3-a456-426614174000"], "UUID"),
        (&["d41d8cd98f00b204e9800998ecf8427e"], "TEXT"),
        (&["1", "true"], "TEXT"),
        (&["2024-03-04", "7"], "TEXT"),
        (&["2024-03-04", "2024-02-30"], "TEXT"),
        (&["", ""], "TEXT"),
    ];
    for (cells, expected) in cases {
        let text = format!("v,n\n{},1\n", cells.join(",1\n"));
        assert_eq!(columns(&[("a.csv", &text)]), format!("v {expected}, n BIGINT"), "{cells:?}");
    }
}

#[test]
fn json_values_get_the_narrowest_type_that_holds_them_all() {
    let cases: [(&[&str], &str); 14] = [
        (&["true", "null"], "BOOLEAN"),
        (&["1", "2.5"], "DOUBLE PRECISION"),
        (&["1", "123456789012345678901234567890"], "NUMERIC(38, 0)"),
        (&["\"17244207336\""], "TEXT"),
        (&["\"2024-03-04T09:15:00Z\""], "TIMESTAMPTZ"),
        (&["\"2024-03-04\"", "\"\""], "TEXT"),
        (&["\"03/04/2024\""], "TEXT"),
        (&["\"a\"", "1"], "JSON"),
        (&["{\"a\": 1}"], "JSON"),
        (&["[]", "[1, null]", "[2.5]"], "DOUBLE PRECISION[]"),
        (&["[\"a\"]", "\"a\""], "JSON"),
        (&["[1, \"a\"]"], "JSON"),
        (&["[[1]]", "[]"], "JSON"),
        (&["null"], "TEXT"),
    ];
    for (values, expected) in cases {
        let text = format!("{{\"v\": {}}}\n", values.join("}\n{\"v\": "));
        assert_eq!(columns(&[("a.ndjson", &text)]), format!("v {expected}"), "{values:?}");
    }
}

#[test]
fn the_last_row_of_a_long_file_counts() {
    let mut text = "n,day\n".to_owned();
    (0..150_000).for_each(|n| writeln!(text, "{n},03/04/2024").unwrap());
    assert_eq!(columns(&[("a.csv", &(text + "x1,13/04/2024\n"))]), "n TEXT, day DATE");
}

#[test]
fn files_are_merged_by_column_name() {
    let files = [
        ("a.csv", "ID,Unit Price\n1,2\n"),
        ("b.csv", "unit price,note\n2.5,x\n"),
        ("c.json", "[{\"Id\": 3, \"tags\": [\"a\"]}]"),
    ];
    assert_eq!(columns(&files), "id BIGINT, unit_price DOUBLE PRECISION, note TEXT, tags TEXT[]");
}

#[test]
fn similar_names_stay_apart() {
    let expected = "a BIGINT, a_2 BIGINT, column_3 BIGINT, order_ BIGINT";
    assert_eq!(columns(&[("a.csv", "a,a,,order\n1,2,3,4\n")]), expected);
    assert_eq!(columns(&[("a.json", "{\"ID\": 1, \"id\": \"x\"}")]), "ID BIGINT, id TEXT");
}

#[test]
fn the_event_time_is_the_only_timestamp_if_every_row_has_it() {
    let event_time =
        |text| stream(&[("a.csv", text)], &StreamOptions::default()).unwrap().event_time;
    assert_eq!(event_time("n,at\n1,2024-03-04 09:15\n"), Some(1));
    assert_eq!(event_time("n,at\n1,2024-03-04 09:15\n2,\n"), None);
    assert_eq!(event_time("born,at\n1990-01-01 00:00,2024-03-04 09:15\n"), None);
    assert_eq!(event_time("n,at\n1,1709543700\n"), None);
}

#[test]
fn options_name_columns_as_the_file_does() {
    let file = [("a.csv", "Is On,Sent At\ntrue,1709543700000\n")];
    let with_time = |name: &str| StreamOptions {
        event_time: Some(name.into()),
        partition_by: vec!["Is On".into()],
        partitions: Some(4),
    };
    let defined = stream(&file, &with_time("Sent At")).unwrap();
    assert_eq!(defined.schema.columns()[1].column_type, ColumnType::TimestampTz);
    assert_eq!(
        (defined.event_time, defined.partition_by, defined.partitions),
        (Some(1), vec![0], 4)
    );
    assert!(stream(&file, &with_time("is_on")).unwrap_err().contains("is BOOLEAN"));
    assert!(stream(&file, &with_time("sent_a")).unwrap_err().ends_with("mean \"sent_at\"?"));
}

#[test]
fn keys_that_are_data_are_refused() {
    let mut text = String::new();
    (0..2_000).for_each(|n| writeln!(text, "{{\"user{n}\": 1}}").unwrap());
    let refused = stream(&[("a.ndjson", &text)], &StreamOptions::default()).unwrap_err();
    assert!(refused.contains("more than 1024 different keys"), "{refused}");
}
