//! Checks that query results over real events equal DuckDB's.
//!
//! The statements are in `slt/*.slt` and `examples/*/questions.sql`. `slt/duckdb.py` generated the
//! expected results from the same rows. The engine runs them with the events in the tail, in
//! segments, in both, and partly on another node. All files run, and differences are listed at the
//! end.

mod database;
mod feed;
mod show;

use std::path::{Path, PathBuf};

use sqllogictest::{Normalizer, Record, Runner, strict_column_validator};

use self::database::{Database, State};

/// Minimum number of statements, so that the corpus cannot silently become empty.
const STATEMENTS_MIN: usize = 350;

#[tokio::test]
async fn results_equal_duckdb_over_the_tail() {
    run_all(State::TailOnly).await;
}

#[tokio::test]
async fn results_equal_duckdb_over_segments() {
    run_all(State::SealedOnly).await;
}

#[tokio::test]
async fn results_equal_duckdb_over_segments_and_tail() {
    run_all(State::Mixed).await;
}

#[tokio::test]
async fn results_equal_duckdb_with_events_on_another_node() {
    run_all(State::Remote).await;
}

async fn run_all(state: State) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let database = Database::open(folder.path(), state).await;
    let mut failures = Vec::new();
    let mut statement_count = 0;
    for path in scripts() {
        statement_count += run_script(&database, &path, &mut failures).await;
    }
    let mut query_count = 0;
    for example in feed::examples() {
        query_count += run_example_queries(&database, &example, &mut failures).await;
    }
    let differing = failures.len();
    assert!(failures.is_empty(), "{differing} differ, {state:?}:\n\n{}", failures.join("\n\n"));
    assert!(STATEMENTS_MIN <= statement_count, "only {statement_count} statements ran");
    assert_eq!(query_count, 15, "each of the three examples asks five questions");
}

fn scripts() -> Vec<PathBuf> {
    let folder = feed::package_folder().join("slt");
    let entries = folder.read_dir().expect("the slt directory exists");
    let paths = entries.map(|entry| entry.expect("a readable folder").path());
    let mut scripts: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|end| end == "slt")).collect();
    scripts.sort();
    scripts
}

/// Runs one file and returns its number of statements.
async fn run_script(database: &Database, path: &Path, failures: &mut Vec<String>) -> usize {
    let mut runner = Runner::new(|| async { Ok(database.clone()) });
    runner.with_column_validator(strict_column_validator);
    runner.with_validator(same_rows);
    let mut statement_count = 0;
    for record in sqllogictest::parse_file(path).expect("a well-formed script") {
        // A conditional record is a known failure and does not count.
        if let Record::Statement { conditions, .. } | Record::Query { conditions, .. } = &record {
            statement_count += usize::from(conditions.is_empty());
        }
        if let Err(error) = runner.run_async(record).await {
            failures.push(error.display(false).to_string());
        }
    }
    statement_count
}

/// Joins values in the scripts' format and compares them exactly.
fn same_rows(_: Normalizer, actual: &[Vec<String>], expected: &[String]) -> bool {
    actual.iter().map(|row| row.join("|")).eq(expected.iter().cloned())
}

/// Runs the queries of one example and returns their number.
async fn run_example_queries(
    database: &Database,
    example: &Path,
    failures: &mut Vec<String>,
) -> usize {
    let read = |name| std::fs::read_to_string(example.join(name)).expect("a readable file");
    let queries = alluvium_formats::sql::script::split_statements(&read("questions.sql"))
        .expect("statements");
    let answers = read("answers.txt");
    let answers: Vec<&str> = answers.trim_end().split("\n\n").collect();
    assert_eq!(
        queries.len(),
        answers.len(),
        "{} has an answer to each question",
        example.display()
    );
    for (query, expected) in queries.iter().zip(answers) {
        let actual = answer(database, query).await;
        if actual != expected {
            let place = example.display();
            failures.push(format!("{place}\nexpected: {expected}\nactual: {actual}"));
        }
    }
    queries.len()
}

/// Formats a query's comment, column names and rows as in `answers.txt`.
async fn answer(database: &Database, query: &str) -> String {
    let mut lines: Vec<String> =
        query.lines().take_while(|line| line.starts_with("--")).map(String::from).collect();
    match database.run_query(query).await {
        Ok((schema, batches)) => {
            let names: Vec<&str> =
                schema.fields().iter().map(|field| field.name().as_str()).collect();
            lines.push(names.join("|"));
            lines.extend(batches.iter().flat_map(show::rows).map(|row| row.join("|")));
        }
        Err(error) => lines.push(error.to_string()),
    }
    lines.join("\n")
}
