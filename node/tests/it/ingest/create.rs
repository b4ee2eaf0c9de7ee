//! `--create`, which infers a stream from its files.

use super::{Loader, lines};
use crate::node::{alluvium, data_dir, text};

const ORDERS: &str = "Order,Zip Code,Placed At,Total $\n1,02134,2024-03-04 09:15,2.5\n";

const STATEMENT: &str = "CREATE STREAM orders (\n  order_ BIGINT,\n  zip_code TEXT,\n  placed_at \
    TIMESTAMP,\n  total DOUBLE PRECISION\n) WITH (event_time = 'placed_at', partitions = 1, \
    replicas = 3);\n";

#[test]
fn one_command_prints_the_statement_and_loads() {
    let loader = Loader::start();
    let file = loader.file("a.csv", ORDERS);
    let args = ["--create", "orders", &file, "--producer", "p"];
    let said = loader.ingest(&args);
    assert!(said.starts_with(STATEMENT), "{said}");
    assert!(loader.ingest(&args).starts_with("all 1 rows already ingested"));
    assert!(loader.refusal(&args[..3]).contains("leave out --create"));
    assert_eq!(loader.rows("SELECT order_, zip_code, total FROM orders"), "1,02134,2.5\n");
}

#[test]
fn a_dry_run_needs_no_node() {
    let (dir, _) = data_dir();
    let file = dir.path().join("a.csv");
    std::fs::write(&file, ORDERS).unwrap();
    let args = ["ingest", "--create", "--dry-run", "--addr", "no node", "orders"];
    let output = alluvium().args(args).arg(file).output().unwrap();
    let expected = format!("{STATEMENT}1 rows read: 1 good, 0 bad; nothing stored\n");
    assert_eq!(text(&output.stdout), expected, "{}", text(&output.stderr));
}

#[test]
fn options_make_numbers_the_event_time_and_set_partitions() {
    let loader = Loader::start();
    let file = loader.file("a.ndjson", "{\"Sent At\": 1709543700000, \"user\": \"ann\"}\n");
    let options = ["--event-time", "Sent At", "--partition-by", "user", "--partitions", "2"];
    loader.ingest(&[&["--create", "s", &file], &options[..]].concat());
    let stream = loader.rows("SELECT event_time, partition_by, partitions FROM system.streams");
    assert_eq!(stream, "sent_at,user_,2\n");
    assert_eq!(loader.rows("SELECT sent_at, user_ FROM s"), "2024-03-04T09:15:00Z,ann\n");
}

#[test]
fn a_file_that_would_be_refused_leaves_no_stream() {
    let loader = Loader::start();
    let ambiguous = loader.file("a.csv", "n,day\n1,03/04/2024\n");
    assert!(loader.refusal(&["--create", "s", &ambiguous]).contains("--date-order"));
    let broken = loader.file("a.ndjson", lines(0..20_000) + "{\"n\": }\n");
    assert!(loader.refusal(&["--create", "s", &broken]).contains("20001"));
    assert_eq!(loader.rows("SELECT count(*) FROM system.streams"), "0\n");
}

#[test]
fn standard_input_and_logs_need_no_options() {
    let loader = Loader::start();
    let rows = lines(0..20_000);
    let output = loader.node.client_with_input(&["ingest", "--create", "s", "-"], rows.as_bytes());
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(loader.rows("SELECT count(*), max(n) FROM s"), "20000,19999\n");
    loader.ingest(&["--create", "logs", &loader.file("a.log", "a, \"b\n[c] d\n")]);
    assert_eq!(
        loader.rows("SELECT string_agg(line, '|' ORDER BY _offset) = 'a, \"b|[c] d' FROM logs"),
        "true\n"
    );
}
