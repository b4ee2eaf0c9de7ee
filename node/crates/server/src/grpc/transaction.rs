//! The gRPC `Transactions` service, in which one call is one interactive transaction.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_proto::v1 as proto;
use alluvium_proto::v1::query_response::Part;
use alluvium_proto::v1::transaction_request::{Statement, Step};
use alluvium_proto::v1::transaction_response::{Failure, Outcome};
use alluvium_proto::v1::transactions_server::Transactions;
use alluvium_query::{Kept, Parameter, Savepoint, SqlError, SqlState};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::transaction::{
    SAVEPOINTS_MAX, TransactionGuard, rollback_outcome,
};
use alluvium_service::statement::{StatementError, StatementRequest, sqlstate};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::status::run_status;
use super::{convert, query, requester};

/// The longest wait for the next request. It frees the locks of a client that has stalled.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// The maximum length of a savepoint's name.
const NAME_BYTES_MAX: usize = 1 << 10;

type Requests = Streaming<proto::TransactionRequest>;
type Reply = Result<proto::TransactionResponse, Status>;

/// The implementation of the `Transactions` service.
#[derive(Clone, Debug)]
pub struct TransactionService {
    node: Arc<Node>,
}

impl TransactionService {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>) -> TransactionService {
        TransactionService { node }
    }
}

#[tonic::async_trait]
impl Transactions for TransactionService {
    type RunStream = ReceiverStream<Reply>;

    async fn run(&self, request: Request<Requests>) -> Result<Response<Self::RunStream>, Status> {
        let requester = requester(&request);
        let transaction = self.node.statements.begin_atomic(&requester);
        let transaction = transaction.map_err(|error| run_status(&error.into()))?;
        let (replies, responses) = mpsc::channel(query::BATCHES_BUFFERED);
        let call = Call {
            node: Arc::clone(&self.node),
            requester,
            replies: replies.clone(),
            transaction,
            savepoints: Vec::new(),
            has_failed: false,
        };
        let served = Box::pin(call.serve(request.into_inner()));
        self.node.query_runtime.spawn(async move {
            let ended = tokio::select! {
                biased;
                // Dropping the call cancels its statement and rolls back.
                () = replies.closed() => return,
                ended = served => ended,
            };
            // The client may have disconnected.
            let _ =
                replies.send(ended.map(summary_response).map_err(|error| run_status(&error))).await;
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

/// The state of one call.
struct Call {
    node: Arc<Node>,
    requester: ClientContext,
    replies: mpsc::Sender<Reply>,
    transaction: TransactionGuard,
    savepoints: Vec<(String, Savepoint)>,
    /// True from an error until a rollback to a savepoint.
    has_failed: bool,
}

impl Call {
    /// Runs the transaction and returns the summary of its commit or rollback.
    async fn serve(mut self, requests: Requests) -> Result<proto::QuerySummary, StatementError> {
        let commits = match self.run_steps(requests).await {
            Ok(commits) => commits,
            Err(error) => return Err(self.transaction.abort(error)),
        };
        if !commits {
            return Ok(rollback_summary(self.transaction.shared().roll_back())?);
        }
        let written = self.node.statements.commit(&self.requester, self.transaction).await?;
        let as_of = written.iter().map(|(stream, frontier)| convert::frontier(stream, frontier));
        Ok(proto::QuerySummary { as_of: as_of.collect(), ..summary("COMMIT") })
    }

    /// Runs requests up to the one that ends the transaction. Returns true if that is a commit.
    async fn run_steps(&mut self, mut requests: Requests) -> Result<bool, StatementError> {
        loop {
            let outcome = match self.next_step(&mut requests).await? {
                Step::Commit(_) => return self.check_not_failed().map(|()| true),
                Step::Rollback(_) => return Ok(false),
                Step::Statement(statement) => self.execute(statement).await,
                Step::Savepoint(name) => self.savepoint(name).await,
                Step::RollbackTo(name) => self.roll_back_to(&name).await,
                Step::Release(name) => self.release(&name).await,
            };
            let Err(error) = outcome else { continue };
            let Some((_, savepoint)) = self.savepoints.last() else { return Err(error) };
            // Others need not wait for the client's rollback, which reports what was kept.
            let _ = self.transaction.shared().roll_back_to(savepoint);
            self.has_failed = true;
            let failure = Failure {
                code: run_status(&error).code().into(),
                sql_state: sqlstate::sql_state(&error).into(),
                message: error.to_string(),
            };
            self.send(proto::TransactionResponse { outcome: Some(Outcome::Failure(failure)) })
                .await?;
        }
    }

    async fn next_step(&self, requests: &mut Requests) -> Result<Step, SqlError> {
        let next = tokio::select! {
            biased;
            () = self.node.stopping.cancelled() => {
                return Err(SqlError::unavailable("the node is stopping and has rolled back"));
            }
            next = tokio::time::timeout(IDLE_MAX, requests.message()) => next,
        };
        match next {
            Ok(Ok(Some(request))) => {
                request.step.ok_or_else(|| SqlError::invalid("the request has no step"))
            }
            Ok(Ok(None)) => {
                Err(SqlError::invalid("the call ended without a commit and was rolled back"))
            }
            Ok(Err(status)) => Err(SqlError::invalid(status.message())),
            Err(_) => {
                let reason =
                    format!("the transaction was idle for {IDLE_MAX:?} and was rolled back");
                Err(SqlError::invalid(reason).with_state(SqlState::IdleInTransactionTimeout))
            }
        }
    }

    async fn execute(&self, statement: Statement) -> Result<(), StatementError> {
        self.check_not_failed()?;
        let watch = Stopwatch::start();
        let mut request = StatementRequest {
            timeout: Some(query::timeout(statement.timeout_ms, Duration::MAX)),
            exact_schema: true,
            transaction: Some(Arc::clone(self.transaction.shared())),
            ..StatementRequest::new(statement.sql, Protocol::Grpc, self.requester.clone())
        };
        let types =
            self.node.statements.parameter_types(&request, statement.parameters.len()).await?;
        for (column_type, value) in types.into_iter().zip(statement.parameters) {
            request.parameters.push(Parameter { column_type, text: value.text });
        }
        let running = self.node.statements.run(request).await?;
        query::encode(running, watch, &self.replies, result_response).await
    }

    async fn savepoint(&mut self, name: String) -> Result<(), StatementError> {
        self.check_not_failed()?;
        if SAVEPOINTS_MAX <= self.savepoints.len() || NAME_BYTES_MAX < name.len() {
            let reason = format!(
                "a transaction may have at most {SAVEPOINTS_MAX} savepoints, with names of at most \
                 {NAME_BYTES_MAX} bytes"
            );
            return Err(SqlError::exhausted(reason).with_state(SqlState::LimitExceeded).into());
        }
        self.savepoints.push((name, self.transaction.shared().savepoint()));
        self.send(summary_response(summary("SAVEPOINT"))).await
    }

    async fn roll_back_to(&mut self, name: &str) -> Result<(), StatementError> {
        let index = self.find(name)?;
        self.savepoints.truncate(index + 1);
        self.has_failed = false;
        let kept = self.transaction.shared().roll_back_to(&self.savepoints[index].1);
        self.send(summary_response(rollback_summary(kept)?)).await
    }

    async fn release(&mut self, name: &str) -> Result<(), StatementError> {
        self.check_not_failed()?;
        let index = self.find(name)?;
        self.savepoints.truncate(index);
        self.send(summary_response(summary("RELEASE"))).await
    }

    /// Returns the index of the latest savepoint with this name.
    fn find(&self, name: &str) -> Result<usize, SqlError> {
        self.savepoints.iter().rposition(|(known, _)| known == name).ok_or_else(|| {
            SqlError::invalid(format!("savepoint \"{name:.100}\" does not exist"))
                .with_state(SqlState::InvalidSavepoint)
        })
    }

    fn check_not_failed(&self) -> Result<(), StatementError> {
        if self.has_failed {
            let reason = "current transaction is aborted; roll it back, wholly or to a savepoint";
            return Err(SqlError::invalid(reason).with_state(SqlState::InFailedTransaction).into());
        }
        Ok(())
    }

    async fn send(&self, response: proto::TransactionResponse) -> Result<(), StatementError> {
        self.replies.send(Ok(response)).await.map_err(|_| StatementError::Cancelled)
    }
}

fn summary(tag: &str) -> proto::QuerySummary {
    proto::QuerySummary { tag: tag.into(), ..proto::QuerySummary::default() }
}

fn rollback_summary(kept: Kept) -> Result<proto::QuerySummary, SqlError> {
    let notices = Vec::from_iter(rollback_outcome(kept)?.map(str::to_owned));
    Ok(proto::QuerySummary { notices, ..summary("ROLLBACK") })
}

fn summary_response(summary: proto::QuerySummary) -> proto::TransactionResponse {
    result_response(proto::QueryResponse { part: Some(Part::Summary(summary)) })
}

fn result_response(result: proto::QueryResponse) -> proto::TransactionResponse {
    proto::TransactionResponse { outcome: Some(Outcome::Result(result)) }
}
