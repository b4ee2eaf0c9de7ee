//! Adapts the engine and an in-memory host to the sqllogictest runner.

use std::path::Path;
use std::sync::Arc;

use alluvium_formats::sql::script::split_statements;
use alluvium_query::host::{CatalogHost, Freshness};
use alluvium_query::testing::MemHost;
use alluvium_query::{Engine, EngineOptions, SqlError};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use sqllogictest::{DBOutput, DefaultColumnType};

use super::{feed, show};

/// The location of the events while the statements run.
#[derive(Clone, Copy, Debug)]
pub enum State {
    /// No events are sealed.
    TailOnly,
    /// All events are in segments.
    SealedOnly,
    /// Older events are in segments and newer ones in the tail.
    Mixed,
    /// Like `Mixed`, but another node reads some of the partitions.
    Remote,
}

/// A connection. All connections share the same streams.
#[derive(Clone)]
pub struct Database(Arc<Engine>);

impl Database {
    /// Creates the streams of all examples and loads their events.
    pub async fn open(folder: &Path, state: State) -> Database {
        let host = Arc::new(MemHost::new(folder));
        let options = EngineOptions::new(folder.join("spill"));
        let options = EngineOptions { pulled_events_max: 0, ..options };
        let engine = Engine::new(host.clone(), options).expect("an engine with default options");
        for example in feed::examples() {
            let script = std::fs::read_to_string(example.join("streams.sql")).expect("a script");
            for statement in split_statements(&script).expect("statements") {
                let answer = engine.run(&statement, Freshness::Linearizable).await;
                answer.unwrap_or_else(|error| panic!("{error}\n{statement}"));
            }
            for feed in feed::feeds(&example) {
                fill(&host, &feed, state);
            }
        }
        if matches!(state, State::Remote) {
            let options = EngineOptions::new(folder.join("spill remote"));
            let other = Engine::new(host.clone(), options).expect("another engine like it");
            host.simulate_remote_node(engine.clone(), other);
        }
        Database(Arc::new(engine))
    }

    /// Runs one statement and waits for all of its rows.
    pub async fn run_query(&self, sql: &str) -> Result<(SchemaRef, Vec<RecordBatch>), SqlError> {
        let answer = self.0.run(sql, Freshness::Linearizable).await?;
        let schema = answer.schema.clone();
        Ok((schema, answer.collect().await?))
    }
}

fn fill(host: &MemHost, feed: &feed::Feed, state: State) {
    let stream = host.catalog().get(&feed.stream).cloned().expect("streams.sql creates it");
    let batches = feed::read(&feed.file, &stream.definition.schema);
    // Seal twice per partition, so that segment boundaries are tested too.
    let seal_points = match state {
        State::TailOnly => vec![],
        State::SealedOnly => vec![batches.len() / 2, batches.len() - 1],
        State::Mixed | State::Remote => vec![batches.len() / 3, batches.len() / 2],
    };
    for (number, batch) in batches.into_iter().enumerate() {
        host.append_rows(&feed.stream, &batch).expect("an append in memory");
        if seal_points.contains(&number) {
            host.seal(&feed.stream).expect("a segment in a temporary folder");
        }
    }
}

#[async_trait::async_trait]
impl sqllogictest::AsyncDB for Database {
    type Error = SqlError;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<DefaultColumnType>, SqlError> {
        let (schema, batches) = self.run_query(sql).await?;
        if schema.fields().is_empty() {
            return Ok(DBOutput::StatementComplete(0));
        }
        let types = schema.fields().iter().map(|field| show::letter(field.data_type())).collect();
        Ok(DBOutput::Rows { types, rows: batches.iter().flat_map(show::rows).collect() })
    }

    async fn shutdown(&mut self) {}

    fn engine_name(&self) -> &str {
        "alluvium"
    }
}
