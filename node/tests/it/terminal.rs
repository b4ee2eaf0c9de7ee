//! Tests that `alluvium sql` prints text safely for people and exactly for programs.

use crate::node::{Node, data_dir, text};

#[test]
fn tables_and_errors_escape_what_a_pipe_gets_exactly() {
    const VALUE: &str = "a\u{1b}[2J\u{9b}\u{202e}";
    const SHOWN: &str = r"a\x1b[2J\u009b\u202e";
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    let sql = format!("SELECT '{VALUE}' AS \"{VALUE}\"");
    let table = text(&node.client(&["sql", "-c", &sql]).stdout);
    assert_eq!(table, format!(" {SHOWN}\n{}\n {SHOWN}\n(1 row)\n", "-".repeat(SHOWN.len() + 2)));
    assert_eq!(node.sql(&sql), format!("{VALUE}\n{VALUE}\n"));
    let error = node.sql_error(&format!("SELECT * FROM \"{VALUE}\""));
    assert!(error.contains(SHOWN) && !error.contains('\u{1b}'), "{error:?}");
}

#[test]
fn the_spreadsheet_format_keeps_formulas_as_text() {
    let (_dir, data) = data_dir();
    let node = Node::start(&data);
    let sql = "SELECT '=1+1' AS \"@a\", -2.50 AS n";
    let output = node.client(&["sql", "-o", "spreadsheet", "--command", sql]);
    assert_eq!(text(&output.stdout), "\u{feff}'@a,n\n'=1+1,-2.50\n");
}

#[test]
fn printed_csv_loads_again_with_its_nulls_and_empty_strings() {
    let (dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql(
        "CREATE STREAM a (n BIGINT, t TEXT); CREATE STREAM b (n BIGINT, t TEXT);
         INSERT INTO a VALUES (1, ''), (2, NULL), (3, 'NA'), (4, ' x '), (5, '\"a\",\nb')",
    );
    let file = dir.path().join("a.csv");
    std::fs::write(&file, node.sql("SELECT * FROM a")).unwrap();
    let loaded = node.client(&["ingest", "b", file.to_str().unwrap()]);
    assert!(loaded.status.success(), "{}", text(&loaded.stderr));
    let same = "SELECT count(*) AS n FROM a JOIN b USING (n) WHERE a.t IS NOT DISTINCT FROM b.t";
    assert_eq!(node.sql(same), "n\n5\n");
}
