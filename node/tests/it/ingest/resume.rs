//! Producers, reruns and an unreachable node.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use super::{Loader, lines};
use crate::node::{Node, alluvium, data_dir, text};

#[test]
fn a_named_producer_may_run_twice_and_nothing_doubles() {
    let (dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql(
        "CREATE STREAM s (n BIGINT NOT NULL, name TEXT) PARTITION BY (name) WITH (partitions = 3)",
    );
    let file = dir.path().join("events.ndjson");
    std::fs::write(&file, lines(0..2_500)).unwrap();
    let file = file.to_str().unwrap();
    let ingest = ["ingest", "s", file, "--producer", "loader", "--batch-rows", "1000"];
    let count = "SELECT count(*) AS n, count(DISTINCT n) AS d, sum(n) AS s FROM s";
    for run in 0..2 {
        let output = node.client(&ingest);
        assert!(output.status.success(), "run {run}: {}", text(&output.stderr));
        assert_eq!(node.sql(count), "n,d,s\n2500,2500,3123750\n", "run {run}");
    }
    // After the file grows, only the new lines are appended.
    std::fs::OpenOptions::new()
        .append(true)
        .open(file)
        .unwrap()
        .write_all(lines(2_500..3_300).as_bytes())
        .unwrap();
    let output = node.client(&ingest);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(node.sql(count), "n,d,s\n3300,3300,5443350\n");
}

#[test]
fn another_input_under_an_old_name_is_refused_and_not_taken_for_a_retry() {
    let (dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (n BIGINT NOT NULL, name TEXT) WITH (partitions = 3)");
    let ingest = |name: &str, rows: &str, producer: &str| {
        let file = dir.path().join(name);
        std::fs::write(&file, rows).unwrap();
        node.client(&["ingest", "s", file.to_str().unwrap(), "--producer", producer])
    };
    let count = "SELECT count(*) AS n, max(n) AS last FROM s";
    assert!(ingest("monday.ndjson", &lines(0..100), "loader").status.success());
    // The inputs: one of the same length, a longer one, and one whose prefix differs in one row.
    let changed = lines(0..100).replacen("name-3", "name-4", 1) + &lines(100..200);
    for rows in [lines(100..200), lines(100..300), changed] {
        let output = ingest("tuesday.ndjson", &rows, "loader");
        assert_eq!(output.status.code(), Some(1), "{}", text(&output.stdout));
        let said = text(&output.stderr);
        assert!(said.contains("producer loader") && said.contains("another --producer"), "{said}");
        assert_eq!(node.sql(count), "n,last\n100,99\n");
    }
    assert!(ingest("tuesday.ndjson", &lines(100..300), "tuesday").status.success());
    assert_eq!(node.sql(count), "n,last\n300,299\n");
}

#[test]
fn ingest_reports_that_it_waits_for_a_node() {
    let (dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (n BIGINT NOT NULL, name TEXT)");
    let file = dir.path().join("events.ndjson");
    std::fs::write(&file, lines(0..100_000)).unwrap();
    let mut ingest = alluvium()
        .args(["ingest", "s", file.to_str().unwrap(), "--addr", node.address("client")])
        .args(["--batch-rows", "1", "--rate", "100"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(ingest.stderr.take().unwrap()).lines().map_while(Result::ok);
    let is_under_way = said.any(|line| line.contains("events/s"));
    let waiting = format!("waiting for the node at {} since ", node.address("client"));
    node.kill();
    let is_told = said.any(|line| line.starts_with(&waiting));
    ingest.kill().unwrap();
    ingest.wait().unwrap();
    assert!(is_under_way && is_told);
}

#[test]
fn a_rerun_after_a_change_of_columns_needs_same_input() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, name TEXT)");
    loader.ingest(&["s", &loader.file("a.ndjson", lines(0..10)), "--producer", "p"]);
    loader.node.sql("ALTER STREAM s DROP COLUMN name");
    let grown = loader.file("a.ndjson", lines(0..15));
    assert!(loader.refusal(&["s", &grown, "--producer", "p"]).contains("--same-input"));
    loader.ingest(&["s", &grown, "--producer", "p", "--same-input"]);
    assert!(loader.ingest(&["s", &grown, "--producer", "p"]).starts_with("all 15 rows already"));
    assert_eq!(loader.rows("SELECT count(*), sum(n) FROM s"), "15,105\n");
}
