//! Checks that each correction of DataFusion is still needed.
//!
//! [`SCRIPT`] has a statement for each, and describes its own format. The engine must give the
//! recorded result, and plain DataFusion must not.

#[path = "../postgres/values.rs"]
mod values;

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_query::SqlError;
use alluvium_query::host::Freshness;
use alluvium_sql::settings::{ColumnNames, SessionSettings};
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::error::DataFusionError;
use datafusion::prelude::{SessionConfig, SessionContext};
use futures::FutureExt;
use regex::Regex;

use crate::sources;
use crate::world::World;

const SCRIPT: &str = "query/tests/postgres/corrections.slt";

/// The folders in which the script must account for every module.
const FOLDERS: [&str; 2] = ["dialect/src", "functions/src/numbers"];

/// Planning recurses, and unoptimized frames are large.
const STACK_BYTES: usize = 16 << 20;

#[test]
fn each_correction_has_a_statement_that_datafusion_gets_wrong() {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(mismatches(&sources::read(SCRIPT)))
    });
    let mismatches = thread.unwrap().join().unwrap();
    assert!(mismatches.is_empty(), "in {SCRIPT}:\n\n{}", mismatches.join("\n\n"));
}

#[test]
fn every_module_is_listed() {
    let script = sources::read(SCRIPT);
    let records = script.split("\n\n").filter_map(Record::parse);
    let mut entries: Vec<&str> = records.flat_map(|record| record.corrections).collect();
    entries.extend(script.lines().filter_map(|line| line.strip_prefix("# no statement: ")));

    // An entry is a file, which the name of a rule or setting in that file may follow.
    let mut problems = Vec::new();
    let mut listed = Vec::new();
    for entry in entries {
        let (path, name) = entry.split_once(' ').unwrap_or((entry, ""));
        if !sources::locate(path).is_file() || !sources::read(path).contains(name) {
            problems.push(format!("{entry} does not exist"));
        }
        listed.push(path);
    }
    for path in FOLDERS.into_iter().flat_map(sources::modules) {
        if !listed.contains(&path.as_str()) {
            problems.push(format!("{path} needs a statement"));
        }
    }
    assert!(problems.is_empty(), "in {SCRIPT}:\n{}", problems.join("\n"));
}

/// Runs a script in both engines, and describes each record that does not hold.
async fn mismatches(script: &str) -> Vec<String> {
    let mut engines = Engines::new();
    let mut mismatches = Vec::new();
    for record in script.split("\n\n").filter_map(Record::parse) {
        let sql = &record.sql;

        // A record without a correction prepares tables or settings.
        if record.corrections.is_empty() {
            if record.applies_to("alluvium")
                && let Err(failure) = outcome(Box::pin(engines.run_ours(sql))).await
            {
                mismatches.push(format!("{sql}\nalluvium: {failure}"));
            }
            if record.applies_to("datafusion")
                && let Err(failure) = outcome(Box::pin(engines.run_plain(sql))).await
            {
                mismatches.push(format!("{sql}\ndatafusion: {failure}"));
            }
            continue;
        }

        let ours = outcome(Box::pin(engines.run_ours(sql))).await;
        let plain = outcome(Box::pin(engines.run_plain(sql))).await;
        if let Some(problem) = record.problem(&ours, &plain) {
            mismatches.push(format!(
                "{}: {problem}\n{sql}\nexpected: {}\nalluvium: {}\ndatafusion: {}",
                record.corrections.join(", "),
                record.error.map_or(record.rows.join("; "), |error| format!("error: {error}")),
                record.describe(&ours),
                record.describe(&plain),
            ));
        }
    }
    mismatches
}

/// A statement of the script, with the lines around it.
struct Record<'a> {
    corrections: Vec<&'a str>,
    /// A part of what plain DataFusion gives.
    fault: Option<&'a str>,
    only_engine: Option<&'a str>,
    sql: String,
    /// The pattern of our message, if the statement must fail.
    error: Option<&'a str>,
    /// Whether the first of the rows has the names of the columns.
    has_names: bool,
    rows: Vec<&'a str>,
}

impl<'a> Record<'a> {
    /// Returns `None` for a block that has only comments.
    fn parse(block: &'a str) -> Option<Record<'a>> {
        let tagged =
            |tag: &'static str| block.lines().filter_map(move |line| line.strip_prefix(tag));
        let mut lines = block.lines();
        let head = lines.find(|line| line.starts_with("query") || line.starts_with("statement"))?;
        let sql: Vec<&str> = lines.by_ref().take_while(|line| *line != "----").collect();
        Some(Record {
            corrections: tagged("# correction: ").collect(),
            fault: tagged("# datafusion: ").next(),
            only_engine: tagged("onlyif ").next(),
            sql: sql.join("\n"),
            error: head.split_once(" error ").map(|(_, pattern)| pattern),
            has_names: head == "query _ names",
            rows: lines.collect(),
        })
    }

    fn applies_to(&self, engine: &str) -> bool {
        self.only_engine.is_none_or(|only| only == engine)
    }

    fn problem(&self, ours: &Outcome, plain: &Outcome) -> Option<&'static str> {
        let has_message =
            |pattern: &str| Regex::new(pattern).unwrap().is_match(&self.describe(ours));
        if !self.accepts(ours) || !self.error.is_none_or(has_message) {
            return Some("our result is wrong");
        }
        if self.accepts(plain) {
            return Some("DataFusion is right, so delete the correction or find another statement");
        }
        // An unrelated failure, such as a missing table, does not show that a correction is needed.
        if !self.fault.is_some_and(|fault| self.describe(plain).contains(fault)) {
            return Some("DataFusion is wrong in another way than `# datafusion:` says");
        }
        None
    }

    /// Returns true for the expected rows, and for an expected error in any words.
    fn accepts(&self, outcome: &Outcome) -> bool {
        match outcome {
            Ok(rows) => {
                let comparable = |line: &str| values::comparable(line, &rows.schema);
                let expected = self.rows.iter().copied().map(comparable);
                let actual = self.lines(rows);
                self.error.is_none() && expected.eq(actual.iter().map(|line| comparable(line)))
            }
            Err(Failure::Error(_)) => self.error.is_some(),
            Err(Failure::Panic) => false,
        }
    }

    fn describe(&self, outcome: &Outcome) -> String {
        match outcome.as_ref().map(|rows| self.lines(rows)) {
            Ok(lines) if lines.is_empty() => "no rows".into(),
            Ok(lines) => format!("[{}]", lines.join("; ")),
            Err(failure) => failure.to_string(),
        }
    }

    fn lines(&self, rows: &Rows) -> Vec<String> {
        let mut lines = Vec::new();
        if self.has_names {
            let names = rows.schema.fields().iter().map(|field| field.name().as_str());
            lines.push(names.collect::<Vec<_>>().join("|"));
        }
        lines.extend(rows.batches.iter().flat_map(values::lines));
        lines
    }
}

/// A session of our engine, and one of DataFusion with its JSON functions and nothing of ours.
struct Engines {
    world: World,
    settings: SessionSettings,
    plain: SessionContext,
}

impl Engines {
    fn new() -> Engines {
        let config = SessionConfig::new().with_target_partitions(2);
        let mut plain = SessionContext::new_with_config(config);
        datafusion_functions_json::register_all(&mut plain).unwrap();
        Engines { world: World::new(), settings: SessionSettings::default(), plain }
    }

    async fn run_ours(&mut self, sql: &str) -> Result<Rows, SqlError> {
        // A connection handles `SET` before it reaches the engine.
        if let Some(zone) = sql.strip_prefix("SET TIME ZONE ") {
            self.settings.time_zone = zone.trim_matches('\'').into();
            return Ok(Rows::none());
        }
        if sql == "SET alluvium.column_names = 'postgres'" {
            self.settings.column_names = ColumnNames::Postgres;
            return Ok(Rows::none());
        }

        let settings = Arc::new(self.settings.clone());
        let engine = self.world.engine.for_session(Caller::Unrestricted, settings);
        let result = engine.run(sql, Freshness::Linearizable).await?;
        let schema = Arc::clone(&result.schema);
        Ok(Rows { schema, batches: result.collect().await? })
    }

    async fn run_plain(&self, sql: &str) -> Result<Rows, DataFusionError> {
        let folder = self.world.dir.path().join("datafusion").display().to_string();
        let sql = sql.replace("CREATE STREAM", "CREATE TABLE").replace("__TEST_DIR__", &folder);
        let frame = Box::pin(self.plain.sql(&sql)).await?;
        let planned = Arc::clone(frame.schema().inner());
        let batches = Box::pin(frame.collect()).await?;
        // Type coercion may have changed the planned types.
        let schema = batches.first().map_or(planned, RecordBatch::schema);
        Ok(Rows { schema, batches })
    }
}

type Outcome = Result<Rows, Failure>;

struct Rows {
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
}

impl Rows {
    fn none() -> Rows {
        Rows { schema: Arc::new(Schema::empty()), batches: Vec::new() }
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("error: {0}")]
    Error(String),
    #[error("panic")]
    Panic,
}

async fn outcome<E: fmt::Display>(run: impl Future<Output = Result<Rows, E>>) -> Outcome {
    let result = AssertUnwindSafe(run).catch_unwind().await.map_err(|_| Failure::Panic)?;
    result.map_err(|error| Failure::Error(error.to_string().replace('\n', " ")))
}
