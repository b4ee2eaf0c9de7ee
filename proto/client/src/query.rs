//! Asking SQL.

use std::time::Duration;

use alluvium_proto::v1;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;

use crate::error::Node;
use crate::rows::{decode, decode_schema};
use crate::{Client, ClientError, Freshness, Frontier};

/// An answer on its way.
#[derive(Debug)]
pub struct Answer {
    node: Node,
    parts: tonic::Streaming<v1::QueryResponse>,
    is_whole: bool,
}

/// A piece of an answer.
#[derive(Clone, Debug)]
pub enum Part {
    /// The columns; comes first. None for a statement without rows.
    Schema(SchemaRef),
    /// Rows.
    Rows(RecordBatch),
    /// The end.
    Summary(Summary),
}

/// What is known when all rows are out.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// What the answer reflects, for each stream it read.
    pub as_of: Vec<Frontier>,
    /// How many rows.
    pub row_count: u64,
    /// How long the node took.
    pub elapsed: Duration,
    /// What was done: `SELECT`, `CREATE STREAM`, ….
    pub tag: String,
}

impl Client {
    /// Sends one statement. Its rows come while the node still computes others.
    ///
    /// # Errors
    /// When the node refuses the statement, or cannot be reached.
    pub async fn query(&self, sql: &str, freshness: &Freshness) -> Result<Answer, ClientError> {
        let freshness = freshness.to_wire();
        let request = v1::QueryRequest { sql: sql.to_owned(), timeout_ms: 0, freshness };
        let response = self.asking().query(request).await;
        let response = response.map_err(|status| self.node.unanswered(&status))?;
        let parts = response.into_inner();
        Ok(Answer { node: self.node.clone(), parts, is_whole: false })
    }
}

impl Answer {
    /// The next piece; none after the summary. An answer that ends without one is an error: rows of
    /// half an answer look like a whole one.
    ///
    /// # Errors
    /// When the node gives up, or the connection breaks.
    pub async fn next(&mut self) -> Result<Option<Part>, ClientError> {
        use v1::query_response::Part as Wire;
        let message = self.parts.message().await;
        let Some(response) = message.map_err(|status| self.node.failed(&status))? else {
            if self.is_whole {
                return Ok(None);
            }
            return Err(self.node.broken("the answer ended in the middle"));
        };
        match response.part {
            Some(Wire::Schema(bytes)) => Ok(Some(Part::Schema(decode_schema(&self.node, &bytes)?))),
            Some(Wire::Batch(bytes)) => Ok(Some(Part::Rows(decode(&self.node, &bytes)?))),
            Some(Wire::Summary(summary)) => {
                self.is_whole = true;
                Ok(Some(Part::Summary(Summary {
                    as_of: summary.as_of.into_iter().map(Frontier::from_wire).collect(),
                    row_count: summary.row_count,
                    elapsed: Duration::from_micros(summary.elapsed_us),
                    tag: summary.tag,
                })))
            }
            None => Err(self.node.garbled("a part of an answer is empty")),
        }
    }

    /// All rows, for answers that fit into memory.
    ///
    /// # Errors
    /// As of [`Answer::next`].
    pub async fn collect(mut self) -> Result<(Vec<RecordBatch>, Summary), ClientError> {
        let mut batches = Vec::new();
        let mut whole = Summary::default();
        while let Some(part) = self.next().await? {
            match part {
                Part::Schema(_) => {}
                Part::Rows(batch) => batches.push(batch),
                Part::Summary(summary) => whole = summary,
            }
        }
        Ok((batches, whole))
    }
}
