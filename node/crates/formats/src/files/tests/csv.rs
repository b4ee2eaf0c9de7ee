//! Tests of delimited text.

use alluvium_core::schema::{Computed, InputPolicy, UnknownFields};

use super::*;
use crate::files::Raw;
use crate::rows::DecimalMark;

const DIALECTS: [&str; 22] = [
    "id,name\n1,a\n2,b\n",
    "id,name\r1,a\r2,b\r",
    "id,name\r\n1,a\n2,b",
    "\u{feff}id;name\n1;a\n2;b\n",
    "id\tname\n1\ta\n2\tb\n",
    "id|name\n1|a\n2|b\n",
    "sep=;\r\nid;name\r\n1;a\r\n2;b\r\n",
    "\"id\";\"name\"\n\"1\";\"a\"\n\"2\";\"b\"\n",
    "id, \"name\"\n1, a\n2, \"b\"\n",
    " ID ,Name \n1,a\n2,b\n",
    "Sales report,\n,\nid,name\n1,a\n2,b\n",
    "Sales report\n\nid;name\n1;a\n2;b\n",
    "# Exported: 2024-03-04\n# Source: a, b, c\nid,name\n1,a\n2,b\n",
    "\n\nid,name\n1,a\n\n  \n2,b\n,\n,\n\n",
    "id,name,,\n1,a,,\n2,b,,\n",
    "id,name\n1,a,\n2,b,\n",
    "id,name,\n1,a\n2,b\n",
    ",id,name\n0,1,a\n1,2,b\n",
    "Unnamed: 0,id,name\n0,1,a\n1,2,b\n",
    "\"\",\"id\",\"name\"\n\"1\",1,\"a\"\n\"2\",2,\"b\"\n",
    "\"id\"\t\"name\"\n\"1\"\t1\t\"a\"\n\"2\"\t2\t\"b\"\n",
    "id,name\n1,\"a\" \n2,b\n",
];

fn raw_table(content: &str) -> (Vec<String>, Vec<crate::files::Cells>) {
    let mut reader = Reader::open(source("a.csv", content), &options("")).unwrap();
    let Raw::Table { names, chunks } = reader.raw().unwrap() else { panic!("not a table") };
    (names, chunks.map(Result::unwrap).collect())
}

#[test]
fn every_dialect_gives_the_same_rows() {
    for content in DIALECTS {
        for name in ["a.csv", "a.txt", "a"] {
            assert_eq!(read(name, content, &id_name(), "").rows, ["1|a", "2|b"], "{content:?}");
        }
    }
}

#[test]
fn every_dialect_is_detected_without_a_stream() {
    for content in DIALECTS {
        let (names, chunks) = raw_table(content);
        assert_eq!(names, ["id", "name"], "{content:?}");
        let values: Vec<_> = chunks[0].columns.iter().flatten().flatten().collect();
        assert_eq!(values, ["1", "2", "a", "b"], "{content:?}");
    }
}

#[test]
fn notes_beside_a_table_do_not_make_a_row_the_header() {
    let tables = [
        "name,city,,,\nAnn,Oslo,,,\nBob,Rome,,,\nEve,Bern,call,back,monday\nKim,Graz,,,\n",
        "name,city,,,\nAnn,Oslo,call,back,monday\nBob,Rome,,,\nEve,Bern,,,\nKim,Graz,,,\n",
        "name,city,,,\nAnn,Oslo,,,\nBob,Rome,,,\nEve,Bern,,,\nKim,Graz,call,back,monday\n",
        "name,city,,,\nAnn,Oslo,,,\nBob,,,,\nEve,Bern,,,see above\nKim,Graz,,,\n",
        "Guests,,,,\nname,age,,,\nAnn,31,,,\nBob,45,,,\nEve,27,call,back,monday\nKim,52,,,\n",
        "name,,\nAnn,,\nBob,,\nEve,call,back\nKim,,\n",
    ];
    for content in tables {
        let (names, chunks) = raw_table(content);
        assert_eq!(names[0], "name", "{content:?}");
        let values: Vec<_> = chunks[0].columns[0].iter().flatten().collect();
        assert_eq!(values, ["Ann", "Bob", "Eve", "Kim"], "{content:?}");
    }
}

#[test]
fn titles_above_a_sparse_table_stay_titles() {
    let tables = [
        "Guests,,,\nname,city,note,more\nAnn,,,\n",
        "Guests,,,\nOf the summer,,,\nname,city,note,more\n",
        "Report,Guests,,\nBy,Kim,,\nname,city,note,more\nAnn,Oslo,a,b\n",
        "Report,Guests,,\n\nname,city,note,more\nAnn,Oslo,,\n",
        "Report,Guests,,\nname,age,note,more\nAnn,31,,\n",
    ];
    for content in tables {
        assert_eq!(raw_table(content).0[0], "name", "{content:?}");
    }
    assert!(raw_table(tables[0]).1[0].notices[0].starts_with("took line 2 as the header"));
}

#[test]
fn other_files_settle_the_mark_only_of_a_file_that_cannot() {
    let stream = schema(&[("id", ColumnType::BigInt), ("x", ColumnType::Double)]);
    let cases: [(&[&str], &str, &str, usize); 8] = [
        (&["id;x\n1;1.234,50\n"], "id;x\n1;2.100\n", "1|2100.0", 0),
        (&["id;x\n1;1.5\n"], "id;x\n1;2,100\n", "1|2100.0", 0),
        (&["id;x\n1;1,5\n"], "id;x\n1.000;2\n", "1000|2.0", 0),
        (&["id,x\n1,\"1.234,50\"\n"], "id,x\n1,2.100\n", "1|2100.0", 0),
        (&["id;x\n1;1,5\n"], "id;x\n1;2.5\n", "1|2.5", 0),
        (&["id;x\n1;1,5\n"], "id,x\n1,2.100\n", "1|2.1", 0),
        (&["id,list\n1,\"1,2\"\n"], "id,x\n1,2.100\n", "1|2.1", 0),
        (&["id;x\n1;1,5\n", "id;x\n1;1.5\n"], "id;x\n1;2.100\n", "1|2.1", 1),
    ];
    for (others, content, expected, notice_count) in cases {
        let mut options = options("");
        for other in others {
            let reader = Reader::open(source("other.csv", other), &options).unwrap();
            options.shared_marks.add(reader.mark_evidence().unwrap());
        }
        let loaded = load(source("a.csv", content), &stream, &options, 10).unwrap();
        assert_eq!(loaded.rows, [expected], "{others:?}");
        assert_eq!(loaded.notices.len(), notice_count, "{others:?}");
    }
}

#[test]
fn options_override_detection() {
    let cases = [
        ("1,a\n", "header=false", "1|a"),
        ("id,name\n9,z\nid,name\n1,a\n", "skip_rows=2", "1|a"),
        ("id:name\n1:a,b\n", "delimiter=:", "1|a,b"),
        ("id,name\n1,'a,''b'\n", "quote='", "1|a,'b"),
        ("id,name\n1,\"a\n", "quote=none", "1|\"a"),
        ("id,name\n-,NA\n", "null=-&null=NA", "~|~"),
        ("id,name\n1, a \n", "trim=true", "1|a"),
        ("id, name\n1, a\n", "trim=false", "1| a"),
        ("id,name\n,\n", "empty_rows=keep", "~|~"),
        ("id,note\n1,x\n", "extra_columns=ignore", "1|~"),
    ];
    for (content, pairs, expected) in cases {
        assert_eq!(read("a.csv", content, &id_name(), pairs).rows, [expected], "{pairs}");
    }
}

#[test]
fn only_unquoted_empty_text_is_null() {
    let content = "id,name\nNA,NA\n\"\",\"\"\n#N/A,\n\\N, \n\"NULL\",NULL\n";
    assert_eq!(read("a.csv", content, &id_name(), "").rows, ["~|NA", "~|", "~|~", "~| ", "~|NULL"]);
    let json = schema(&[("id", ColumnType::BigInt), ("doc", ColumnType::Json)]);
    assert_eq!(read("a.csv", "id,doc\n1,null\n2,NULL\n", &json, "").rows, ["1|null", "2|~"]);
}

#[test]
fn other_delimiters_in_values_stay_text() {
    let name = schema(&[("name", ColumnType::Text)]);
    assert_eq!(read("a.csv", "name\na;b\nc;d\n", &name, "").rows, ["a;b", "c;d"]);
    assert_eq!(read("a.tsv", "name\na,b\nc,d\n", &name, "").rows, ["a,b", "c,d"]);
    assert_eq!(raw_table("id,name\n1,a|b|c\n2,d|e|f\n").0, ["id", "name"]);
    assert_eq!(raw_table("1,5;2,5\n3,5;4,5\n").0, ["column_1", "column_2"]);
}

#[test]
fn malformed_tables_are_refused() {
    let cases = [
        ("id,name\n1,\"a\n2,b\n3,c\n", "the quote of line 2 is never closed"),
        ("id,name\n1,\"a\n2,\"b\"\n", "the quote of line 2 is never closed"),
        ("id,name\n1,\"a\"\"", "the quote of line 2 is never closed"),
        ("id,\"name\n1,a\n", "the quote of line 1 is never closed"),
        ("id,name\n1,\"a\"b\n", "row 1: a cell has text after its closing quote"),
        ("id,name\n1,\"a\nb\"\n2\n", "row 2: the row has 1 cell, but the table is 2 wide (line 4)"),
        ("id,name\n1,a,x\n2,b,y\n", "row 1: the row has 3 cells"),
        ("id,name\n1,a\n2,b,\n", "row 2: the row has 3 cells"),
        ("id,name\nx,a\n2\n", "row 1, column \"id\""),
        ("id,nme\n1,a\n", "no column \"nme\"; did you mean \"name\"?"),
        ("id,name,id\n1,a,2\n", "column \"id\" is given twice"),
        ("1,a\n2,b\n", "give --header false"),
        ("", "there is no header line"),
    ];
    for (content, expected) in cases {
        assert_refused("a.csv", content, &id_name(), "", expected);
    }
}

#[test]
fn an_extra_column_is_left_out_only_if_none_is_missing() {
    let loaded = read("a.csv", "id,name,note\n1,a,x\n", &id_name(), "");
    assert_eq!(loaded.rows, ["1|a"]);
    assert_eq!(loaded.notices, ["a.csv: left out column \"note\": not in the stream"]);
    assert_refused("a.csv", "id,note\n1,x\n", &id_name(), "", "--extra-columns ignore");
    let refuse = "extra_columns=refuse";
    assert_refused("a.csv", "id,name,note\n1,a,x\n", &id_name(), refuse, "no column \"note\"");
}

#[test]
fn headers_match_names_however_they_are_written() {
    let stream = schema(&[("order_id", ColumnType::BigInt), ("Unit Price", ColumnType::Text)]);
    for header in ["Order ID,unit_price", "orderId,UNIT-PRICE", "order_id,Unit Price"] {
        assert_eq!(read("a.csv", format!("{header}\n1,a\n"), &stream, "").rows, ["1|a"]);
    }
}

#[test]
fn bad_rows_are_returned_with_their_lines_and_text() {
    let content = "id,name\n1,a\nx,\"b\nc\"\n\n3\n4,\"d\"e\n5,f\n";
    for chunk_rows in [1, 2, 100] {
        let options = options("keep_going=true");
        let loaded = load(source("a.csv", content), &id_name(), &options, chunk_rows).unwrap();
        assert_eq!((loaded.rows, loaded.positions), (vec!["1|a".into(), "5|f".into()], vec![2, 8]));
        let bad = loaded.bad_rows.iter();
        let bad: Vec<_> = bad.map(|bad| (bad.position, bad.column.as_deref(), &*bad.row)).collect();
        assert_eq!(bad, [(3, Some("id"), "x,\"b\nc\""), (6, None, "3"), (7, None, "4,\"d\"e")]);
    }
}

#[test]
fn any_number_of_the_file_settles_the_decimal_mark() {
    let stream = schema(&[("id", ColumnType::BigInt), ("x", ColumnType::Double)]);
    let rows = |content: &str, pairs| read("a.csv", content, &stream, pairs).rows;
    assert_eq!(rows("id;x\n1;1,5\n2;1.234,5\n", ""), ["1|1.5", "2|1234.5"]);
    assert_eq!(rows("id;x\n1;1.5\n2;1,234\n", ""), ["1|1.5", "2|1234.0"]);
    assert_eq!(rows("id,x\n1,1.234\n", ""), ["1|1.234"]);
    assert_eq!(rows("id;x\n1;1.234\n", "decimal_mark=comma"), ["1|1234.0"]);
    let late = format!("id;x\n{}2;0,5\n", "1;1.234\n".repeat(3_000));
    assert_eq!(rows(&late, "")[0], "1|1234.0");
    let guessed = read("a.csv", "id;x\n1;1,234\n", &stream, "");
    assert_eq!(guessed.rows, ["1|1.234"]);
    assert!(guessed.notices[0].contains("--decimal-mark"));
    assert_refused("a.csv", "id;x\n1.000;2\n", &stream, "", "1.000 is ambiguous");
    assert_refused("a.csv", "id,x\n1,\"1,234\"\n", &stream, "", "--decimal-mark point or comma");
    assert_refused("a.csv", "id;x\n1;1,5\n2;2,5\n3;1.5\n", &stream, "", "row 3, column \"x\"");
    assert_eq!(raw_table("id;x\n1;1,5\n").1[0].style.decimal_mark, DecimalMark::Comma);
}

#[test]
fn any_date_of_the_file_settles_the_order() {
    let stream = schema(&[("day", ColumnType::Date)]);
    let ambiguous = format!("day\n{}", "03/04/2024\n".repeat(3_000));
    let first = |last, pairs| read("a.csv", format!("{ambiguous}{last}"), &stream, pairs).rows;
    assert_eq!(first("13/04/2024", "")[0], "2024-04-03");
    assert_eq!(first("04/13/2024", "")[0], "2024-03-04");
    assert_eq!(first("", "date_order=mdy")[0], "2024-03-04");
    assert_refused("a.csv", &ambiguous, &stream, "", "give --date-order dmy or mdy");
    assert_refused("a.csv", "day\n13/04/2024\n04/13/2024\n", &stream, "", "row 2, column \"day\"");
}

#[test]
fn the_node_is_left_the_columns_that_it_fills_or_adds() {
    let mut columns = id_name().columns().to_vec();
    columns[0].options.former_names = vec!["key".into()];
    columns[1].options.computed = Some(Computed::Default("'x'".into()));
    let unknown_fields = UnknownFields::Add { columns_max: 9 };
    let policy = InputPolicy { unknown_fields, dead_letters: None };
    let stream = StreamSchema::new(columns).unwrap().with_input(policy).unwrap();
    let loaded = read("a.csv", "Note,key\nz,1\n", &stream, "");
    assert_eq!((loaded.names, loaded.rows), (vec!["id".into(), "Note".into()], vec!["1|z".into()]));
    let loaded = read("a.json", "[{\"id\":\"x\"},{\"a\":\n1}]", &stream, "keep_going=true");
    assert_eq!((loaded.rows, loaded.positions), (vec!["{\"a\": 1}".into()], vec![2]));
}
