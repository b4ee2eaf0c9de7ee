//! Interactive transactions.

use std::time::Duration;

use alluvium_proto::v1;
use alluvium_proto::v1::query_response::Part;
use alluvium_proto::v1::transaction_request::{End, Parameter, Statement, Step};
use alluvium_proto::v1::transaction_response::Outcome;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::error::{Node, refused};
use crate::{Answer, Client, ClientError, Frontier, Summary};

/// A `READ COMMITTED` transaction. Dropping it, or the future of one of its steps, rolls it back.
///
/// An error ends the transaction, unless it has a savepoint to [return to](Self::rollback_to).
#[derive(Debug)]
pub struct Transaction {
    node: Node,
    /// `None` once the transaction has ended.
    call: Option<Call>,
}

#[derive(Debug)]
struct Call {
    requests: mpsc::Sender<v1::TransactionRequest>,
    responses: Streaming<v1::TransactionResponse>,
}

/// The error of a step of a transaction.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{cause}")]
#[non_exhaustive]
pub struct TransactionError {
    /// The SQLSTATE, if there is one. `40003` means that the transaction may have committed.
    pub sql_state: Option<String>,
    /// The error. Its [retry policy](ClientError::retry) applies to the whole transaction.
    pub cause: ClientError,
}

impl Client {
    /// Begins a transaction.
    ///
    /// # Errors
    /// Fails if the node is unreachable, or if the cluster's version has no transactions.
    pub async fn transaction(&self) -> Result<Transaction, ClientError> {
        let (requests, queue) = mpsc::channel(1);
        let response = self.transactions().run(ReceiverStream::new(queue)).await;
        let responses = response.map_err(|status| self.node.unanswered(&status))?.into_inner();
        Ok(Transaction { node: self.node.clone(), call: Some(Call { requests, responses }) })
    }
}

impl Transaction {
    /// Runs a statement and receives its whole result. `parameters` are the values of `$1`, `$2`
    /// and so on, in PostgreSQL's text format, with `None` for NULL.
    pub async fn query(
        &mut self,
        sql: &str,
        parameters: &[Option<&str>],
    ) -> Result<Answer, TransactionError> {
        let parameters =
            parameters.iter().map(|text| Parameter { text: text.map(str::to_owned) }).collect();
        self.step(Step::Statement(Statement { sql: sql.into(), parameters, timeout_ms: 0 })).await
    }

    /// Like [`Self::query`], but returns only the summary, with a tag such as `UPDATE 1`.
    pub async fn execute(
        &mut self,
        sql: &str,
        parameters: &[Option<&str>],
    ) -> Result<Summary, TransactionError> {
        Ok(self.query(sql, parameters).await?.collect().await?.1)
    }

    /// Sets a savepoint.
    pub async fn savepoint(&mut self, name: &str) -> Result<(), TransactionError> {
        self.step(Step::Savepoint(name.into())).await.map(drop)
    }

    /// Forgets a savepoint and all later ones.
    pub async fn release(&mut self, name: &str) -> Result<(), TransactionError> {
        self.step(Step::Release(name.into())).await.map(drop)
    }

    /// Undoes what followed a savepoint. Returns warnings about what cannot be undone.
    pub async fn rollback_to(&mut self, name: &str) -> Result<Vec<String>, TransactionError> {
        notices(self.step(Step::RollbackTo(name.into())).await?).await
    }

    /// Rolls back, unless an error already has. Returns warnings about what cannot be undone.
    pub async fn rollback(mut self) -> Result<Vec<String>, TransactionError> {
        if self.call.is_none() {
            return Ok(Vec::new());
        }
        notices(self.step(Step::Rollback(End {})).await?).await
    }

    /// Commits, and returns a frontier for each stream that was written.
    ///
    /// # Errors
    /// With SQLSTATE `40003` if the outcome is unknown. After any other error, nothing committed.
    pub async fn commit(mut self) -> Result<Vec<Frontier>, TransactionError> {
        match self.step(Step::Commit(End {})).await {
            Ok(answer) => Ok(answer.collect().await?.1.as_of),
            // Only the node knows the outcome, and each of its errors has a SQLSTATE.
            Err(error) if error.sql_state.is_none() => {
                let message = format!("the transaction may or may not have committed: {error}");
                Err(TransactionError::new(Code::Unknown, "40003", &message))
            }
            Err(error) => Err(error),
        }
    }

    /// Sends a request and receives its responses. The future owns the call meanwhile, so the
    /// responses to an abandoned step cannot be taken for those of the next.
    async fn step(&mut self, step: Step) -> Result<Answer, TransactionError> {
        let Some(mut call) = self.call.take() else {
            let message =
                "the transaction has failed and was rolled back; end it and begin another";
            return Err(TransactionError::new(Code::InvalidArgument, "25P02", message));
        };
        // If the call has ended, its responses say why.
        let _ = call.requests.send(v1::TransactionRequest { step: Some(step) }).await;
        let mut parts = Vec::new();
        let outcome = loop {
            let response = call.responses.message().await.map_err(|status| self.failed(&status))?;
            match response.and_then(|response| response.outcome) {
                Some(Outcome::Result(result)) => {
                    let is_last = matches!(result.part, Some(Part::Summary(_)));
                    parts.push(result);
                    if is_last {
                        break Ok(Answer::received(self.node.clone(), parts));
                    }
                }
                Some(Outcome::Failure(failure)) => {
                    break Err(TransactionError::new(
                        failure.code.into(),
                        &failure.sql_state,
                        &failure.message,
                    ));
                }
                None => return Err(self.node.broken("the result is incomplete").into()),
            }
        };
        self.call = Some(call);
        outcome
    }

    fn failed(&self, status: &Status) -> TransactionError {
        match status.metadata().get("alluvium-sqlstate").and_then(|state| state.to_str().ok()) {
            Some(state) if status.code() == Code::Aborted => {
                TransactionError::new(Code::Aborted, state, status.message())
            }
            state => TransactionError {
                sql_state: state.map(str::to_owned),
                cause: self.node.failed(status),
            },
        }
    }
}

async fn notices(mut answer: Answer) -> Result<Vec<String>, TransactionError> {
    while answer.next().await?.is_some() {}
    Ok(answer.notices().to_vec())
}

impl TransactionError {
    fn new(code: Code, sql_state: &str, message: &str) -> TransactionError {
        // The loser of a conflict may run again at once, since it then waits for the winner.
        let retry_after = (code == Code::Aborted).then_some(Duration::ZERO);
        TransactionError {
            sql_state: Some(sql_state.into()),
            cause: refused(code, message, retry_after),
        }
    }
}

impl From<ClientError> for TransactionError {
    fn from(cause: ClientError) -> TransactionError {
        TransactionError { sql_state: None, cause }
    }
}
