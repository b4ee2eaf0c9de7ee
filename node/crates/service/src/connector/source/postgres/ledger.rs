//! The table in which a source keeps its [`Progress`]. Only admins have access to it.
//!
//! The row `position` also has the number of the newest attempt. Each commit locks and checks it.

use alluvium_core::foreign::progress::Progress;
use alluvium_query::Engine;
use alluvium_query::host::Freshness;
use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{PostgresSource, replaced};
use crate::connector::task::{Result, TaskError};

impl PostgresSource {
    fn ledger(&self) -> String {
        format!("alluvium_source_{}", self.object.id)
    }

    /// Fences the commits of all earlier attempts, and returns the number of the new one.
    pub(super) async fn claim_ledger(&self) -> Result<u64> {
        let name = self.ledger();
        let create = format!(
            "CREATE TABLE IF NOT EXISTS {name} (name TEXT PRIMARY KEY, attempt BIGINT, state TEXT) \
             WITH (partitions = 1, history = '10 minutes')"
        );
        run(&self.engine, &create).await?;
        if self.cluster.known().access.owner(&name).is_some() {
            return Err(TaskError::Other(format!("a user's table is named \"{name}\"; rename it")));
        }
        let position = STANDARD.encode(Progress::default().encode_position());
        let tables = STANDARD.encode(Progress::default().encode_tables());
        let insert = format!(
            "INSERT INTO {name} VALUES ('position', 0, '{position}'), ('tables', 0, '{tables}') \
             ON CONFLICT (name) DO NOTHING"
        );
        run(&self.engine, &insert).await?;
        let known = self.present()?.replication.attempt;
        let claim = format!(
            "UPDATE {name} SET attempt = greatest(attempt, {known}) + 1 WHERE name = 'position' \
             RETURNING attempt"
        );
        attempt_in(&run(&self.engine, &claim).await?).ok_or_else(replaced)
    }

    pub(super) async fn check_attempt(&self, attempt: u64) -> Result<()> {
        let sql = format!("SELECT attempt FROM {} WHERE name = 'position'", self.ledger());
        expect_attempt(&self.engine, &sql, attempt).await
    }

    pub(super) async fn read_progress(&self) -> Result<Progress> {
        let name = self.ledger();
        if !self.engine.host().catalog().contains_key(&name) {
            return Ok(Progress::default());
        }
        let damaged = || TaskError::Other(format!("\"{name}\" is damaged; drop it to start over"));
        let mut bytes = Vec::new();
        for rows in run(&self.engine, &format!("SELECT state FROM {name} ORDER BY name")).await? {
            for text in alluvium_connectors::postgres::texts(rows.column(0))?.into_iter().flatten()
            {
                STANDARD.decode_vec(text, &mut bytes).map_err(|_| damaged())?;
            }
        }
        if bytes.is_empty() {
            return Ok(Progress::default());
        }
        Progress::decode(&bytes).map_err(|_| damaged())
    }

    /// Adds progress to the transaction of `engine`, unless a later attempt has begun.
    pub(super) async fn write_progress(
        &self,
        engine: &Engine,
        attempt: u64,
        progress: &Progress,
        with_tables: bool,
    ) -> Result<()> {
        let update = format!("UPDATE {} SET state =", self.ledger());
        let position = STANDARD.encode(progress.encode_position());
        let sql = format!("{update} '{position}' WHERE name = 'position' RETURNING attempt");
        expect_attempt(engine, &sql, attempt).await?;
        if with_tables {
            let tables = STANDARD.encode(progress.encode_tables());
            run(engine, &format!("{update} '{tables}' WHERE name = 'tables'")).await?;
        }
        Ok(())
    }

    pub(super) async fn drop_ledger(&self) -> Result<()> {
        let name = self.ledger();
        if self.cluster.known().access.owner(&name).is_none() {
            self.engine.host().drop_stream(&name, true, true).await?;
        }
        Ok(())
    }
}

async fn run(engine: &Engine, sql: &str) -> Result<Vec<RecordBatch>> {
    Ok(engine.run(sql, Freshness::Linearizable).await?.collect().await?)
}

async fn expect_attempt(engine: &Engine, sql: &str, attempt: u64) -> Result<()> {
    if attempt_in(&run(engine, sql).await?) == Some(attempt) { Ok(()) } else { Err(replaced()) }
}

fn attempt_in(batches: &[RecordBatch]) -> Option<u64> {
    let rows = batches.iter().find(|rows| rows.num_rows() != 0)?;
    Some(rows.column(0).as_primitive_opt::<Int64Type>()?.value(0).cast_unsigned())
}
