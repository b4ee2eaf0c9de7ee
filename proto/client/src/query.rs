//! SQL queries.

use std::time::Duration;

use alluvium_proto::v1;
use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;

use crate::error::Node;
use crate::rows::{decode, decode_schema};
use crate::{Client, ClientError, Freshness, Frontier};

/// The streaming result of a query.
#[derive(Debug)]
pub struct Answer {
    node: Node,
    parts: Parts,
    is_complete: bool,
    notices: Vec<String>,
}

/// The source of a result's messages.
#[derive(Debug)]
enum Parts {
    Streamed(Box<tonic::Streaming<v1::QueryResponse>>),
    Received(std::vec::IntoIter<v1::QueryResponse>),
}

/// One message of a query result.
#[derive(Clone, Debug)]
pub enum Part {
    /// The schema, which comes first. A statement that returns no rows has none.
    Schema(SchemaRef),
    /// A batch of rows.
    Rows(RecordBatch),
    /// The summary, which ends the result.
    Summary(Summary),
}

/// The summary of a completed query.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The frontier that the result reflects, for each stream that was read.
    pub as_of: Vec<Frontier>,
    /// The number of rows.
    pub row_count: u64,
    /// The execution time on the node.
    pub elapsed: Duration,
    /// The command tag, such as `SELECT` or `CREATE STREAM`.
    pub tag: String,
}

impl Client {
    /// Runs one SQL statement. Rows are streamed as the node computes them.
    ///
    /// # Errors
    /// Fails if the node rejects the statement or is unreachable.
    pub async fn query(&self, sql: &str, freshness: &Freshness) -> Result<Answer, ClientError> {
        let freshness = freshness.to_wire();
        let request = v1::QueryRequest { sql: sql.to_owned(), timeout_ms: 0, freshness };
        let response = self.query_client().query(request).await;
        let response = response.map_err(|status| self.node.unanswered(&status))?;
        let parts = Parts::Streamed(Box::new(response.into_inner()));
        Ok(Answer { node: self.node.clone(), parts, is_complete: false, notices: Vec::new() })
    }
}

impl Answer {
    /// Creates a result whose messages have all arrived.
    pub(crate) fn received(node: Node, parts: Vec<v1::QueryResponse>) -> Answer {
        let parts = Parts::Received(parts.into_iter());
        Answer { node, parts, is_complete: false, notices: Vec::new() }
    }

    /// Returns the next message, or `None` after the summary. A result that ends without a summary
    /// is an error, so a truncated result is never mistaken for a complete one.
    ///
    /// # Errors
    /// Fails if the query fails or the connection breaks.
    pub async fn next(&mut self) -> Result<Option<Part>, ClientError> {
        use v1::query_response::Part as Wire;
        let message = match &mut self.parts {
            Parts::Streamed(parts) => parts.message().await,
            Parts::Received(parts) => Ok(parts.next()),
        };
        let Some(response) = message.map_err(|status| self.node.failed(&status))? else {
            if self.is_complete {
                return Ok(None);
            }
            return Err(self.node.broken("the result is incomplete"));
        };
        match response.part {
            Some(Wire::Schema(bytes)) => Ok(Some(Part::Schema(decode_schema(&self.node, &bytes)?))),
            Some(Wire::Batch(bytes)) => Ok(Some(Part::Rows(decode(&self.node, &bytes)?))),
            Some(Wire::Summary(summary)) => {
                self.is_complete = true;
                self.notices = summary.notices;
                Ok(Some(Part::Summary(Summary {
                    as_of: summary.as_of.into_iter().map(Frontier::from_wire).collect(),
                    row_count: summary.row_count,
                    elapsed: Duration::from_micros(summary.elapsed_us),
                    tag: summary.tag,
                })))
            }
            None => Err(self.node.garbled("a query response is empty")),
        }
    }

    /// Returns the node's warnings about the result, for example that a view leaves out quarantined
    /// events. They arrive with the summary, so read the result with [`Answer::next`] first.
    pub fn notices(&self) -> &[String] {
        &self.notices
    }

    /// Collects all rows in memory.
    ///
    /// # Errors
    /// See [`Answer::next`].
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
