//! Defaults, generated columns, unknown fields and altered streams, by command and over HTTP.

use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use super::{Loader, lines};
use crate::node::alluvium;

/// Loads the same rows as CSV and as JSON, by both routes, each into a new stream `s`. Checks that
/// `query` gives `expected` every time.
fn check(setup: &[&str], [csv, json]: [&str; 2], query: &str, expected: &str) {
    let loader = Loader::start();
    let inputs = [("a.csv", "text/csv", csv), ("a.json", "application/json", json)];
    for ((name, kind, content), is_http) in inputs.iter().flat_map(|it| [(it, false), (it, true)]) {
        setup.iter().for_each(|sql| drop(loader.node.sql(sql)));
        if is_http {
            let kind = format!("content-type: {kind}");
            let (status, body) = loader.post("/v1/streams/s/events", &[&kind], content);
            assert_eq!(status, 200, "{name}: {body}");
        } else {
            loader.ingest(&["s", &loader.file(name, content)]);
        }
        assert_eq!(loader.rows(query), expected, "{name}, over HTTP: {is_http}");
        for stream in loader.rows("SELECT name FROM system.streams ORDER BY name DESC").lines() {
            loader.node.sql(&format!("DROP STREAM {stream} PURGE"));
        }
    }
}

#[test]
fn defaults_generated_columns_and_epoch_units_apply() {
    let create = "CREATE STREAM s (n BIGINT DEFAULT 7, kind TEXT NOT NULL DEFAULT 'web', \
        twice BIGINT GENERATED ALWAYS AS (n * 2), at TIMESTAMP EPOCH MILLISECONDS)";
    let inputs = ["n,at\n1,1000\n,2000\n", r#"{"n": 1, "at": 1000} {"n": null, "at": 2000}"#];
    let expected = "1,web,2,1970-01-01T00:00:01\n,web,,1970-01-01T00:00:02\n";
    check(&[create], inputs, "SELECT n, kind, twice, at::text AS t FROM s ORDER BY t", expected);
}

#[test]
fn unknown_fields_are_ignored_kept_or_added() {
    let inputs = ["n,city\n1,Oslo\n", r#"{"n": 1, "city": "Oslo"}"#];
    let create = |options| format!("CREATE STREAM s (n BIGINT, extra JSON) WITH ({options})");
    check(&[&create("unknown_fields = 'ignore'")], inputs, "SELECT * FROM s", "1,\n");
    let keep = create("unknown_fields = 'keep', unknown_fields_column = 'extra'");
    check(&[&keep], inputs, "SELECT n, extra ->> 'city' FROM s", "1,Oslo\n");
    check(&[&create("unknown_fields = 'add'")], inputs, "SELECT * FROM s", "1,,Oslo\n");
}

#[test]
fn former_names_of_columns_and_of_the_stream_still_fit() {
    let setup = [
        "CREATE STREAM s (n BIGINT, old TEXT, gone TEXT)",
        "ALTER STREAM s RENAME COLUMN old TO city",
        "ALTER STREAM s DROP COLUMN gone",
        "ALTER STREAM s ADD COLUMN later TEXT",
        "ALTER STREAM s RENAME TO t",
    ];
    let inputs = ["n,old,gone\n1,Oslo,x\n", r#"{"n": 1, "old": "Oslo", "gone": "x"}"#];
    check(&setup, inputs, "SELECT * FROM t", "1,Oslo,\n");
}

#[test]
fn the_dead_letters_of_the_stream_take_rows_that_fail_on_either_side() {
    let create = "CREATE STREAM s (n BIGINT, share BIGINT GENERATED ALWAYS AS (10 / n)) \
        WITH (dead_letters = 'bad')";
    let inputs = ["n\n5\nx\n0\n", "{\"n\": 5}\n{\"n\": \"x\"}\n{\"n\": 0}\n"];
    let query = "SELECT (SELECT sum(share) FROM s) AS good, (SELECT count(*) FROM bad) AS bad";
    check(&[create], inputs, query, "2,2\n");
}

#[test]
fn a_load_goes_on_while_its_stream_is_altered() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n INTEGER, name TEXT)");
    let file = loader.file("a.ndjson", lines(0..5_000));
    let mut ingest = alluvium()
        .args(["ingest", "s", &file, "--addr", loader.node.address("client")])
        .args(["--batch-rows", "50", "--rate", "1000"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stderr = BufReader::new(ingest.stderr.take().unwrap());
    let mut said = String::new();
    stderr.read_line(&mut said).unwrap();
    let changes = [
        "RENAME COLUMN n TO m",
        "ALTER COLUMN m TYPE BIGINT",
        "DROP COLUMN name",
        "ADD COLUMN kind TEXT DEFAULT 'web'",
        "RENAME TO t",
    ];
    changes.iter().for_each(|change| drop(loader.node.sql(&format!("ALTER STREAM s {change}"))));
    stderr.read_to_string(&mut said).unwrap();
    assert!(ingest.wait().unwrap().success(), "{said}");
    let counts = "SELECT count(*), count(DISTINCT m), count(kind) FROM t";
    assert_eq!(loader.rows(counts), "5000,5000,5000\n");
}
