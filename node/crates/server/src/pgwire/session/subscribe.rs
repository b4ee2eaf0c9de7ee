//! `SUBSCRIBE` as a statement whose result never ends.
//!
//! It can therefore be run directly, in `COPY … TO STDOUT` or behind a cursor. The last column,
//! `_frontier`, is set in the last row of each batch of changes.

use std::convert::Infallible;
use std::sync::Arc;

use alluvium_formats::sql::subscribe::{self, Start};
use alluvium_formats::wire;
use alluvium_query::SqlError;
use alluvium_service::client::ClientContext;
use alluvium_service::node::Node;
use alluvium_service::statement::{RunningStatement, StatementError};
use alluvium_service::view::{self, Begin, Subscribe, SubscriptionMessage, ViewAccessError};
use arrow::array::{RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tokio::sync::mpsc;

/// The command tag.
pub(super) const TAG: &str = "SUBSCRIBE";

const FRONTIER: &str = "_frontier";

type Messages = mpsc::Receiver<Result<SubscriptionMessage, ViewAccessError>>;

/// Starts a subscription, and returns once its columns are known.
pub(super) async fn start(
    node: &Arc<Node>,
    requester: ClientContext,
    statement: Result<subscribe::Subscribe, String>,
) -> Result<RunningStatement, StatementError> {
    let subscribe::Subscribe { view, condition, from } =
        statement.map_err(|reason| SqlError::Syntax { reason })?;
    let from = match from {
        Start::Now => Begin::Now,
        Start::Snapshot => Begin::Snapshot,
        Start::After(text) => Begin::after(&text).ok_or_else(|| SqlError::Syntax {
            reason: format!("\"{text}\" is not a frontier, such as rides=0:41230,1:41199"),
        })?,
    };
    node.check_all_rows_visible(&requester, &view)
        .await
        .map_err(|reason| SqlError::Denied { reason })?;
    if node.views.get(&view).is_none() {
        // The view may just have been created through another node.
        node.statements
            .engine(&requester.caller)
            .host()
            .catch_up()
            .await
            .map_err(SqlError::from)?;
    }
    let (request, reader) =
        (Subscribe { view: view.clone(), condition, from }, node.view_reader.clone());
    let (parts, mut messages) = mpsc::channel(1);
    node.query_runtime
        .spawn(async move { view::subscribe(reader.as_ref(), &request, parts).await });
    let SubscriptionMessage::Schema(columns) = next(&mut messages).await? else {
        return Err(internal("the subscription began without its columns").into());
    };
    let mut fields = wire::decode_batches(columns).map_err(internal)?.0.fields().to_vec();
    fields.push(Arc::new(Field::new(FRONTIER, DataType::Utf8, true)));
    let (schema, (rows, batches)) = (Arc::new(Schema::new(fields)), mpsc::channel(1));
    let (columns, running) = (schema.clone(), node.clone());
    node.query_runtime.spawn(async move {
        let ends = running.ends_subscription(&requester.caller, &view);
        let error = tokio::select! {
            () = rows.closed() => return,
            Err(error) = forward(&mut messages, &columns, &rows) => error,
            () = ends => match running.is_stopping() {
                true => SqlError::Unavailable { reason: "the node is stopping".into() },
                false => SqlError::Denied { reason: format!("you may no longer read \"{view}\"") },
            },
        };
        // The client may have gone away.
        let _ = rows.send(Err(error.into())).await;
    });
    Ok(RunningStatement {
        schema,
        as_of: Vec::new(),
        tag: TAG.into(),
        notices: Vec::new(),
        batches,
    })
}

async fn next(messages: &mut Messages) -> Result<SubscriptionMessage, SqlError> {
    let message = messages.recv().await.ok_or_else(|| internal("the subscription ended"))?;
    message.map_err(|error| {
        let reason = error.to_string();
        match error {
            ViewAccessError::Condition(error) => error,
            ViewAccessError::Host(error) => error.into(),
            ViewAccessError::Unknown { .. } => SqlError::NotFound { reason },
            ViewAccessError::NeedsSql { .. } => SqlError::Unsupported { reason },
            _ => SqlError::InvalidArgument { reason },
        }
    })
}

async fn forward(
    messages: &mut Messages,
    schema: &SchemaRef,
    rows: &mpsc::Sender<Result<RecordBatch, StatementError>>,
) -> Result<Infallible, SqlError> {
    loop {
        let SubscriptionMessage::Changes { batch, frontier, view } = next(messages).await? else {
            continue;
        };
        if batch.is_empty() {
            continue;
        }
        let frontier = frontier.map(|(stream, frontier)| {
            let offsets =
                frontier.0.iter().map(|(partition, end)| format!("{}:{}", partition.0, end.0));
            format!("{stream}={}@{}", Vec::from_iter(offsets).join(","), view.0)
        });
        // A message has one batch.
        for batch in wire::decode_batches(batch).map_err(internal)?.1 {
            let is_last = (1..=batch.num_rows()).map(|count| count == batch.num_rows());
            let marks: StringArray =
                is_last.map(|is_last| frontier.as_ref().filter(|_| is_last)).collect();
            let columns = [batch.columns(), &[Arc::new(marks) as _]].concat();
            let batch = RecordBatch::try_new(schema.clone(), columns)?;
            rows.send(Ok(batch)).await.map_err(|_| SqlError::Cancelled)?;
        }
    }
}

fn internal(reason: impl ToString) -> SqlError {
    SqlError::Internal { reason: reason.to_string() }
}
