//! A session on an engine over an in-memory host.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, LazyLock};

use alluvium_core::meta::access::caller::Caller;
use alluvium_query::host::{CatalogHost, Freshness};
use alluvium_query::settings::{ColumnNames, SessionSettings};
use alluvium_query::testing::MemHost;
use alluvium_query::{Engine, EngineOptions, SqlError};
use arrow::datatypes::{Schema, SchemaRef};
use futures::FutureExt;
use regex::Regex;
use tempfile::TempDir;

use crate::values;

/// The statements that a connection handles before they reach the engine.
static SET: LazyLock<Regex> = LazyLock::new(|| {
    let names = r"time zone|timezone|search_path|alluvium\.column_names";
    Regex::new(&format!(r"(?i)^SET ({names})\s*(?:=|TO )?\s*(.*?);?$")).expect("a valid pattern")
});

/// Where a query finds the events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Events {
    /// Nothing is sealed.
    InTail,
    /// Each `INSERT` becomes a segment in each partition that it reaches.
    Sealed,
}

/// The result of a statement, with a line of text for each row.
pub struct Rows {
    pub schema: SchemaRef,
    pub lines: Vec<String>,
}

/// The rows or the error message of a statement. The outer error is the message of a panic.
pub type Outcome = Result<Result<Rows, String>, String>;

/// An engine without streams, and the settings of its only session.
pub struct Database {
    engine: Engine,
    host: Arc<MemHost>,
    events: Events,
    settings: SessionSettings,
    _folder: TempDir,
}

impl Database {
    pub fn new(events: Events) -> Database {
        let folder = TempDir::new().expect("a temporary folder");
        let host = Arc::new(MemHost::new(folder.path()));
        let mut options = EngineOptions::new(folder.path().join("spill"));
        options.target_partitions = 2;
        let engine = Engine::new(Arc::<MemHost>::clone(&host), options).expect("valid options");
        Database { engine, host, events, settings: SessionSettings::default(), _folder: folder }
    }

    /// Runs one statement and waits for all of its rows.
    pub async fn run(&mut self, sql: &str) -> Outcome {
        if let Some(set) = SET.captures(sql) {
            self.set(&set[1].to_lowercase(), &set[2]);
            return Ok(Ok(Rows { schema: Arc::new(Schema::empty()), lines: Vec::new() }));
        }
        match AssertUnwindSafe(self.run_in_engine(sql)).catch_unwind().await {
            Ok(result) => Ok(result.map_err(|error| error.to_string())),
            Err(panic) => Err(panic.downcast_ref::<String>().cloned().unwrap_or_default()),
        }
    }

    fn set(&mut self, name: &str, value: &str) {
        let unquoted = |text: &str| text.trim().trim_matches('\'').to_string();
        match (name, unquoted(value).as_str()) {
            ("search_path", _) => {
                self.settings.search_path = value.split(',').map(unquoted).collect();
            }
            ("alluvium.column_names", "postgres") => {
                self.settings.column_names = ColumnNames::Postgres;
            }
            ("alluvium.column_names", _) => self.settings.column_names = ColumnNames::default(),
            (_, zone) => self.settings.time_zone = zone.into(),
        }
    }

    async fn run_in_engine(&self, sql: &str) -> Result<Rows, SqlError> {
        let engine = self.engine.for_session(Caller::Unrestricted, Arc::new(self.settings.clone()));
        let result = engine.run(sql, Freshness::Linearizable).await?;
        let schema = Arc::clone(&result.schema);
        let lines = result.collect().await?.iter().flat_map(values::lines).collect();
        if self.events == Events::Sealed {
            for stream in self.host.catalog().keys() {
                self.host.seal(stream).expect("a segment in a temporary folder");
            }
        }
        Ok(Rows { schema, lines })
    }
}
