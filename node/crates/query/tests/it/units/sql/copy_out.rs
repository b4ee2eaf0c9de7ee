//! The parsing and the output of `COPY … TO STDOUT`.

use alluvium_sql::copy::CopyOut;
use arrow::datatypes::{DataType, Field, Schema};

fn written(options: &str, row: [Option<&str>; 2]) -> String {
    let mut copy = CopyOut::parse(&format!("COPY t TO STDOUT {options}")).unwrap().unwrap();
    let schema = Schema::new(["a", "b,"].map(|it| Field::new(it, DataType::Utf8, true)).to_vec());
    let mut out = copy.begin(&schema).unwrap();
    copy.put_row(&row, &mut out);
    String::from_utf8(out).unwrap()
}

#[test]
fn values_are_escaped_for_their_format() {
    assert_eq!(written("", [Some("\t\\\n"), None]), "\\t\\\\\\n\t\\N\n");
    assert_eq!(written("(DELIMITER '|', NULL '-')", [Some("a|b"), None]), "a\\|b|-\n");
    assert_eq!(written("CSV HEADER", [Some(""), None]), "a,\"b,\"\n\"\",\n");
    assert_eq!(written("CSV ESCAPE '\\'", [Some("\"\\"), Some("\\")]), "\"\\\"\\\\\",\\\n");
    assert_eq!(written("(FORMAT csv, FORCE_QUOTE (a))", [Some("1"), Some("2")]), "\"1\",2\n");
}

#[test]
fn the_source_is_a_table_or_a_query() {
    let query = |sql: &str| CopyOut::parse(sql).map(|copy| copy.map(|copy| copy.query));
    let found = query("copy S.\"T\"\"\" (A, b) to stdout").unwrap().unwrap();
    assert_eq!(found, r#"SELECT "a", "b" FROM "s"."T""""#);
    let found = query("COPY /* é( */ ((SELECT ')') LIMIT 1) TO STDOUT;").unwrap().unwrap();
    assert_eq!(found, "(SELECT ')') LIMIT 1");
    assert!(query("COPY t (a) FROM STDIN").unwrap().is_none());
    for sql in ["COPY (DROP STREAM t) TO STDOUT", "COPY t TO 'file'", "COPY (SELECT 1 TO STDOUT"] {
        assert!(query(sql).is_err(), "{sql}");
    }
}
