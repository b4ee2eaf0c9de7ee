//! Bad rows: refusal, `--dry-run` and dead letters.

use std::fmt::Write;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::Loader;
use crate::node::{Node, alluvium, data_dir, text};

/// Returns a CSV file in which every tenth row is bad.
fn every_tenth_bad(count: u32) -> String {
    let mut text = "n,note\n".to_owned();
    for n in 0..count {
        writeln!(text, "{}{n},a", if n % 10 == 9 { "x" } else { "" }).unwrap();
    }
    text
}

#[test]
fn a_wrong_event_is_named_and_nothing_of_its_batch_comes_in() {
    let (dir, data) = data_dir();
    let node = Node::start(&data);
    node.sql("CREATE STREAM s (a BIGINT NOT NULL)");
    let file = dir.path().join("events.ndjson");
    std::fs::write(&file, "{\"a\": 1}\n{\"a\": \"one\"}\n").unwrap();
    let output = node.client(&["ingest", "s", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stderr));
    let said = text(&output.stderr);
    assert!(said.contains("\"a\"") || said.contains("column a"), "{said}");
    assert_eq!(node.sql("SELECT count(*) AS n FROM s"), "n\n0\n");
}

#[test]
fn a_row_that_exceeds_a_message_is_loaded() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, note TEXT)");
    let rows = format!("1,a\n2,{}\n3,b\n", "y".repeat(5_000_000));
    // The second file is a large load.
    for copies in [1, 3] {
        loader.ingest(&["s", &loader.file("a.csv", format!("n,note\n{}", rows.repeat(copies)))]);
    }
    assert_eq!(loader.rows("SELECT count(*), sum(length(note)) FROM s"), "12,20000008\n");
}

#[test]
fn a_dry_run_lists_bad_rows_and_stores_nothing() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, note TEXT)");
    let file = loader.file("a.csv", every_tenth_bad(300).replace("x9,", "\u{1b}[2J,"));
    let output = loader.run(&["s", &file, "--dry-run", "--producer", "p", "--dead-letters", "bad"]);
    let said = text(&output.stdout);
    assert_eq!(output.status.code(), Some(1));
    assert!(said.starts_with(&format!("{file}: line 11, column \"n\": ")), "{said}");
    assert!(said.ends_with("and 10 more\n300 rows read: 270 good, 30 bad; nothing stored\n"));
    assert!(!said.contains('\u{1b}') && !loader.refusal(&["s", &file]).contains('\u{1b}'));
    let clean = loader.ingest(&["s", &loader.file("b.csv", every_tenth_bad(9)), "--dry-run"]);
    assert_eq!(clean, "9 rows read: 9 good, 0 bad; nothing stored\n");
    assert_eq!(loader.rows("SELECT name, events FROM system.streams"), "s,0\n");
    assert_eq!(loader.rows("SELECT count(*) FROM system.producers WHERE producer = 'p'"), "0\n");
}

#[test]
fn dead_letters_have_their_place_and_the_counts_add_up() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, note TEXT)");
    let file = loader.file("a.csv", every_tenth_bad(20));
    let args = ["s", &file, "--dead-letters", "bad", "--producer", "p"];
    let summary = loader.ingest(&args);
    assert!(summary.starts_with("20 rows read: 18 events"), "{summary}");
    assert!(summary.contains(", 2 dead letters in bad,"), "{summary}");
    let letters = "SELECT source, position, \"column\", \"row\" FROM bad ORDER BY position";
    assert_eq!(loader.rows(letters), format!("{file},11,n,\"x9,a\"\n{file},21,n,\"x19,a\"\n"));
    assert!(loader.ingest(&args).starts_with("all 20 rows already ingested"));
    loader.file("a.csv", every_tenth_bad(30));
    let summary = loader.ingest(&args);
    assert!(summary.starts_with("30 rows read: 9 events"), "{summary}");
    assert!(summary.contains("1 dead letters in bad, 20 rows already ingested"), "{summary}");
    // A dropped producer starts again in both tables.
    loader.node.sql("DROP PRODUCER p");
    loader.ingest(&args);
    assert_eq!(loader.rows("SELECT count(*) FROM bad"), "6\n");
}

#[test]
fn other_bad_rows_under_an_old_name_are_not_taken_for_a_retry() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, note TEXT)");
    let options = ["--dead-letters", "bad", "--producer", "p"];
    loader.ingest(&[&["s", &loader.file("a.csv", "n,note\nx,a\n")], &options[..]].concat());
    let other = loader.file("b.csv", "n,note\ny,b\n");
    assert!(loader.refusal(&[&["s", &other], &options[..]].concat()).contains("input differs"));
}

#[test]
fn a_killed_load_stores_good_and_bad_rows_once() {
    let loader = Loader::start();
    loader.node.sql("CREATE STREAM s (n BIGINT, note TEXT) PARTITION BY (n) WITH (partitions = 3)");
    let file = loader.file("a.csv", every_tenth_bad(50_000));
    let args = ["s", &file, "--dead-letters", "bad", "--producer", "p", "--batch-rows", "700"];
    for _ in 0..2 {
        let mut ingest = alluvium()
            .args(["ingest", "--addr", loader.node.address("client"), "--rate", "10000"])
            .args(args)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut said = BufReader::new(ingest.stderr.take().unwrap()).lines().map_while(Result::ok);
        let is_under_way = said.any(|line| line.contains("events/s"));
        ingest.kill().unwrap();
        ingest.wait().unwrap();
        assert!(is_under_way);
    }
    let summary = loader.ingest(&args);
    assert!(summary.starts_with("50,000 rows read") && summary.contains("already"), "{summary}");
    assert_eq!(loader.rows("SELECT count(*), count(DISTINCT n) FROM s"), "45000,45000\n");
    assert_eq!(loader.rows("SELECT count(*), count(DISTINCT position) FROM bad"), "5000,5000\n");
}
