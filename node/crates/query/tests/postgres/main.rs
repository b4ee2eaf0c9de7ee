//! Checks that statements give the results that PostgreSQL gives.
//!
//! Each `*.slt` file in this directory is a [sqllogictest] script that creates its own streams. It
//! runs on a fresh engine twice: with its events in the tail, and with them sealed after every
//! statement. A failure lists all records that differ.
//!
//! ```text
//! cargo test -p alluvium-query --test postgres -- PART_OF_A_FILE_NAME
//! ```
//!
//! # Adding a statement
//!
//! Write `query _`, the statement and an empty line. Then let a real PostgreSQL fill in the rows,
//! with a Python that has psycopg, such as that of `clients-venv`:
//!
//! ```text
//! python record.py "host=127.0.0.1 port=5432 user=postgres" FILE.slt...
//! ```
//!
//! - `query _ rowsort` ignores the order of rows.
//! - `query _ names` and `query _ rowsort names` put the column names in the first row.
//! - `statement error REGEX` and `query error REGEX` match our message. PostgreSQL must fail too,
//!   in any words.
//! - `onlyif alluvium` above a record marks an intended difference or syntax of our own. Write its
//!   rows by hand. `onlyif postgres` marks a record that only `record.py` runs.
//! - `SET TIME ZONE '…'`, `SET search_path = …` and `SET alluvium.column_names = 'postgres'` apply
//!   to the records below them.
//!
//! Values have PostgreSQL's text and are joined by `|`; [`values`] has the details.
//!
//! [sqllogictest]: https://github.com/risinglightdb/sqllogictest-rs
#![forbid(unsafe_code)]

mod database;
mod values;

use std::path::{Path, PathBuf};

use database::{Database, Events, Rows};
use sqllogictest::harness::{Arguments, Failed, Trial, run};
use sqllogictest::{
    Condition, DefaultColumnType, ExpectedError, QueryExpect, Record, SortMode, StatementExpect,
};

/// Planning recurses, and unoptimized frames are large.
const STACK_BYTES: usize = 16 << 20;

fn main() {
    let mut trials = Vec::new();
    for path in scripts() {
        let stem = path.file_stem().expect("a script has a name").to_string_lossy().into_owned();
        for (events, name) in [(Events::InTail, "tail"), (Events::Sealed, "segments")] {
            let path = path.clone();
            trials.push(Trial::test(format!("{stem}::{name}"), move || run_script(path, events)));
        }
    }
    assert!(!trials.is_empty(), "no script was found");
    run(&Arguments::from_args(), trials).exit();
}

fn scripts() -> Vec<PathBuf> {
    // The compile-time value can be wrong, because several clones may share one build cache.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo names the package's folder");
    let entries = Path::new(&package).join("tests/postgres").read_dir().expect("the folder exists");
    let mut paths: Vec<PathBuf> =
        entries.map(|entry| entry.expect("a readable folder").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == "slt"));
    paths.sort();
    paths
}

fn run_script(path: PathBuf, events: Events) -> Result<(), Failed> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).thread_stack_size(STACK_BYTES).enable_all().build()?;
    let differences = runtime.block_on(runtime.spawn(differences(path, events)))?;
    if differences.is_empty() {
        return Ok(());
    }
    Err(format!("{} records differ\n\n{}", differences.len(), differences.join("\n\n")).into())
}

/// Runs a script, and describes each record whose outcome is not the expected one.
async fn differences(path: PathBuf, events: Events) -> Vec<String> {
    let records = sqllogictest::parse_file::<DefaultColumnType>(&path);
    let mut database = Database::new(events);
    let mut differences = Vec::new();
    for record in records.unwrap_or_else(|error| panic!("{error}")) {
        let (Record::Statement { loc, conditions, sql, .. }
        | Record::Query { loc, conditions, sql, .. }) = &record
        else {
            continue;
        };
        if conditions.iter().all(applies)
            && let Err(difference) = check(&record, database.run(sql).await)
        {
            let file = path.file_name().unwrap_or_default().display();
            differences.push(format!("{file}:{}\n{sql}\n{difference}", loc.line()));
        }
    }
    differences
}

fn applies(condition: &Condition) -> bool {
    match condition {
        Condition::OnlyIf { label } => label == "alluvium",
        Condition::SkipIf { label } => label != "alluvium",
    }
}

fn check(record: &Record<DefaultColumnType>, outcome: database::Outcome) -> Result<(), String> {
    let outcome = outcome.map_err(|panic| format!("panicked: {panic}"))?;
    match record {
        Record::Statement { expected: StatementExpect::Error(expected), .. }
        | Record::Query { expected: QueryExpect::Error(expected), .. } => {
            check_error(expected, outcome)
        }
        Record::Query {
            expected: QueryExpect::Results { sort_mode, label, results, .. }, ..
        } => {
            let rows = outcome.map_err(|error| format!("failed: {error}"))?;
            let any_order = matches!(sort_mode, Some(SortMode::RowSort));
            check_rows(results, &rows, any_order, label.as_deref() == Some("names"))
        }
        _ => outcome.map(drop).map_err(|error| format!("failed: {error}")),
    }
}

fn check_error(expected: &ExpectedError, outcome: Result<Rows, String>) -> Result<(), String> {
    match outcome {
        Err(error) if expected.is_match(&error, None) => Ok(()),
        Err(error) => Err(format!("expected: {expected}\nfailed: {error}")),
        Ok(rows) => Err(format!("expected an error, but got:\n{}", indented(&rows.lines))),
    }
}

fn check_rows(
    mut expected: &[String],
    rows: &Rows,
    any_order: bool,
    has_names: bool,
) -> Result<(), String> {
    if has_names {
        let names: Vec<&str> = rows.schema.fields().iter().map(|it| it.name().as_str()).collect();
        let names = names.join("|");
        match expected.split_first() {
            Some((first, rest)) if *first == names => expected = rest,
            _ => return Err(format!("expected names: {:?}\nactual: {names}", expected.first())),
        }
    }
    let comparable = |lines: &[String]| {
        let mut lines: Vec<String> =
            lines.iter().map(|line| values::comparable(line, &rows.schema)).collect();
        if any_order {
            lines.sort();
        }
        lines
    };
    if comparable(expected) == comparable(&rows.lines) {
        return Ok(());
    }
    Err(format!("expected:\n{}\nactual:\n{}", indented(expected), indented(&rows.lines)))
}

fn indented(lines: &[String]) -> String {
    format!("    {}", lines.join("\n    "))
}
