//! Questions to nodes that hold a part of the events: the answers are those of a node that holds
//! all of them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_e2e::client::Client;
use cluster_e2e::cluster::{Cluster, status};
use tonic::Code;

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Questions that the corpus must have, so that it cannot quietly become empty.
const QUESTIONS_MIN: usize = 350;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_answer_as_one() {
    let statements = statements();
    assert!(QUESTIONS_MIN <= statements.len(), "only {} statements", statements.len());
    let alone = Cluster::start(1, &[]).await.unwrap();
    feed(&alone).await;
    let expected = answers(&alone, &statements).await;
    drop(alone);
    let mut cluster = Cluster::start(3, &[]).await.unwrap();
    feed(&cluster).await;
    let found = answers(&cluster, &statements).await;
    for ((sql, expected), found) in statements.iter().zip(&expected).zip(&found) {
        assert_eq!(found, expected, "{sql}");
    }
    errands_do_the_work(&cluster).await;
    a_lost_node_is_an_error_and_no_partial_answer(&mut cluster).await;
}

/// Each partition is on one node, so at least two of them have to ask others.
async fn errands_do_the_work(cluster: &Cluster) {
    let mut asking = 0;
    for node in cluster.running() {
        let client = cluster.client(node).await.unwrap();
        let sql =
            "EXPLAIN SELECT carrier, count(*) FROM flights WHERE distance > 500 GROUP BY carrier";
        let plan = client.query(sql).await.unwrap().lines().unwrap().join("\n");
        if plan.contains("ElsewhereExec") {
            asking += 1;
            assert!(plan.contains("there=[filter "), "{plan}");
            assert!(plan.contains("aggregate ["), "{plan}");
        }
    }
    assert!(2 <= asking, "{asking} nodes ask others");
}

async fn a_lost_node_is_an_error_and_no_partial_answer(cluster: &mut Cluster) {
    const COUNT: &str = "SELECT count(*), sum(distance) FROM flights";
    let client = cluster.client(0).await.unwrap();
    let whole = client.query(COUNT).await.unwrap().lines().unwrap();
    let plan = client.query(&format!("EXPLAIN {COUNT}")).await.unwrap().lines().unwrap().join("\n");
    let holds = |node: &usize| plan.contains(&format!(" on {}", cluster.name(*node)));
    let holder = (1..cluster.len()).find(holds).expect("another node holds some of the events");
    cluster.kill(holder).await.unwrap();
    let error = client.query(COUNT).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable, "{error}");
    cluster.restart_dead().await.unwrap();
    let again = status::poll(WAIT_MAX, async || match client.query(COUNT).await {
        Ok(answer) => Ok(Some(answer.lines()?)),
        Err(error) if error.code() == Code::Unavailable => Ok(None),
        Err(error) => Err(error.into()),
    });
    assert_eq!(again.await.unwrap(), whole);
}

/// What the nodes answer, asked in turn: rows as text, or the code of an error.
async fn answers(cluster: &Cluster, statements: &[String]) -> Vec<String> {
    let mut clients: Vec<Client> = Vec::new();
    for node in cluster.running() {
        clients.push(cluster.client(node).await.unwrap());
    }
    let mut answers = Vec::new();
    for (sql, client) in statements.iter().zip(clients.iter().cycle()) {
        answers.push(match client.query(sql).await {
            Ok(answer) => match answer.lines() {
                Ok(mut lines) => {
                    // Rows without an order come as nodes answer.
                    if !sql.contains("ORDER BY") {
                        lines.sort();
                    }
                    lines.join("\n")
                }
                // Lists and structs have no text here.
                Err(error) => format!("{} rows: {error}", answer.row_count()),
            },
            Err(error) => format!("{:?}", error.code()),
        });
    }
    answers
}

/// The examples' streams with one replica of each partition, and their events.
async fn feed(cluster: &Cluster) {
    let client = cluster.client(0).await.unwrap();
    for example in folders(&root().join("examples")) {
        let read = |name| std::fs::read_to_string(example.join(name)).unwrap();
        let script = without_comments(&read("streams.sql"));
        for statement in script.split(';').map(str::trim).filter(|text| !text.is_empty()) {
            client.query(&with_one_replica(statement)).await.unwrap();
        }
        let feeds = read("example.toml");
        let values = |key: &str| {
            let of_key = feeds.lines().filter_map(|line| line.split_once(" = "));
            let of_key = of_key.filter(|(found, _)| *found == key);
            let values = of_key.map(|(_, value)| value.trim_matches('"').to_owned());
            values.collect::<Vec<String>>()
        };
        for (stream, file) in values("stream").iter().zip(values("file")) {
            let file = example.join(file);
            let file = file.to_str().expect("a path of plain text");
            cluster.command(0, &["ingest", "--quiet", stream, file]).await.unwrap();
        }
    }
}

/// All statements of the SQL corpus, and the examples' questions.
fn statements() -> Vec<String> {
    let mut statements = Vec::new();
    let mut scripts: Vec<PathBuf> = std::fs::read_dir(root().join("node/crates/query/slt"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "slt"))
        .collect();
    scripts.sort();
    for script in scripts {
        let text = std::fs::read_to_string(script).unwrap();
        for record in text.split("\n\n") {
            let mut lines = record.lines().filter(|line| !line.starts_with('#')).peekable();
            let kind = lines.next().unwrap_or_default();
            if kind.starts_with("query ") || kind.starts_with("statement ") {
                let sql: Vec<&str> = lines.take_while(|line| *line != "----").collect();
                statements.push(with_one_replica(&without_comments(&sql.join("\n"))));
            }
        }
    }
    for example in folders(&root().join("examples")) {
        let text = std::fs::read_to_string(example.join("questions.sql")).unwrap();
        let text = without_comments(&text);
        let questions = text.split(";\n").map(str::trim).filter(|question| !question.is_empty());
        statements.extend(questions.map(str::to_owned));
    }
    statements
}

/// A stream whose partitions are on one node each.
fn with_one_replica(sql: &str) -> String {
    let is_stream = sql.trim_start().starts_with("CREATE STREAM");
    if is_stream { sql.replace("WITH (", "WITH (replicas = 1, ") } else { sql.to_owned() }
}

fn without_comments(text: &str) -> String {
    let lines = text.lines().map(|line| line.split_once("-- ").map_or(line, |(sql, _)| sql));
    lines.collect::<Vec<_>>().join("\n")
}

fn folders(parent: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(parent).unwrap().map(|entry| entry.unwrap().path());
    let mut folders: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    folders.sort();
    folders
}

/// The repository, as cargo names the package for this run.
fn root() -> PathBuf {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo names the package's folder");
    PathBuf::from(package).join("../..")
}
