//! `SUBSCRIBE` as a statement whose result never ends.
//!
//! It can therefore be run directly, in `COPY … TO STDOUT` or behind a cursor. The last column,
//! `_frontier`, is set in the last row of each batch of changes.

use std::sync::Arc;

use alluvium_formats::sql::subscribe::{self, Start};
use alluvium_query::{CommandTag, ErrorKind, SqlError};
use alluvium_service::change_log::subscribe_to_view;
use alluvium_service::client::ClientContext;
use alluvium_service::node::Node;
use alluvium_service::statement::{RunningStatement, StatementError, StatementRequest};
use alluvium_service::subscription::{self, Message, Position, StreamRequest, Subscription};
use alluvium_service::view::{self, Begin, Subscribe, SubscriptionMessage, ViewAccessError};
use arrow::array::{RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tokio::sync::mpsc;

const FRONTIER: &str = "_frontier";

type Messages = mpsc::Receiver<Result<SubscriptionMessage, ViewAccessError>>;

/// Starts a subscription, and returns once its columns are known.
pub(super) async fn start(
    node: &Arc<Node>,
    request: StatementRequest,
    statement: Result<subscribe::Subscribe, String>,
) -> Result<RunningStatement, StatementError> {
    let subscribe::Subscribe { view, has_schema, condition, from, consumer } =
        statement.map_err(SqlError::syntax)?;
    let view = if has_schema { view } else { find_relation(node, &request, view).await? };
    let requester = request.requester;
    let from = match from {
        Start::Now => Position::Begin(Begin::Now),
        Start::Snapshot => Position::Begin(Begin::Snapshot),
        Start::Time(time) => Position::Time(time),
        Start::After(text) => Position::Begin(Begin::after(&text).ok_or_else(|| {
            SqlError::syntax(format!("\"{text}\" is not a frontier, such as rides=0:41230,1:41199"))
        })?),
    };
    match (subscription::stream_named(node, &view).await, from, consumer) {
        (Some(served), from, consumer) => {
            let request = StreamRequest { condition, from, consumer };
            Ok(of_stream(subscription::subscribe(node, &requester, served, request).await?).await?)
        }
        (None, Position::Begin(from), None) => {
            of_view(node, requester, Subscribe { view, condition, from }).await
        }
        (None, ..) => Err(subscription::not_a_stream(&view).into()),
    }
}

/// Looks a name up along the session's search path. If the path lacks it, it names `public`.
async fn find_relation(
    node: &Node,
    request: &StatementRequest,
    name: String,
) -> Result<String, SqlError> {
    let engine = node.statements.engine_for(request);
    if let Some(found) = engine.find_relation(&name) {
        return Ok(found);
    }
    engine.host().catch_up().await?;
    Ok(engine.find_relation(&name).unwrap_or(name))
}

/// Converts the messages of a stream to rows. What was missed before the start is a notice. The
/// protocol has none between rows, so a later loss ends the subscription.
async fn of_stream(
    Subscription { schema, mut messages }: Subscription,
) -> Result<RunningStatement, SqlError> {
    let mut notices = Vec::new();
    while let Some(Message::Missed(missed)) = messages.recv().await.transpose()? {
        notices.push(missed.to_string());
    }
    let (schema, (rows, batches)) = (with_frontier(&schema), mpsc::channel(1));
    let columns = schema.clone();
    tokio::spawn(async move {
        let forward = async {
            while let Some(message) = messages.recv().await {
                let batch = match message {
                    Ok(Message::Events(events, _)) if events.num_rows() == 0 => continue,
                    Ok(Message::Events(events, at)) => {
                        marked(&columns, &events, at.map(|at| at.to_string()).as_deref())
                    }
                    Ok(Message::Missed(missed)) => {
                        Err(SqlError::out_of_range(format!("{missed}; subscribe again to go on")))
                    }
                    Err(error) => Err(error),
                };
                let is_last = batch.is_err();
                if rows.send(batch.map_err(Into::into)).await.is_err() || is_last {
                    break;
                }
            }
        };
        tokio::select! {
            () = rows.closed() => {}
            () = forward => {}
        }
    });
    Ok(RunningStatement {
        schema,
        values: Vec::new(),
        as_of: Vec::new(),
        tag: CommandTag::Subscribe,
        notices,
        batches,
    })
}

async fn of_view(
    node: &Arc<Node>,
    requester: ClientContext,
    request: Subscribe,
) -> Result<RunningStatement, StatementError> {
    let view = request.view.clone();
    let view::VisibleRows { allowed, filter } = node.visible_rows(&requester, &view).await?;
    if node.views.get(&view).is_none() {
        // The view may just have been created through another node.
        node.statements
            .engine(&requester.caller)
            .host()
            .catch_up()
            .await
            .map_err(SqlError::from)?;
    }
    let serving = node.clone();
    let (parts, mut messages) = mpsc::channel(1);
    node.query_runtime
        .spawn(async move { subscribe_to_view(&serving, &request, &[], filter, parts).await });
    let SubscriptionMessage::Schema(columns) = next(&mut messages).await? else {
        return Err(internal("the subscription began without its columns").into());
    };
    let schema = with_frontier(&columns);
    let (rows, batches) = mpsc::channel(1);
    let (columns, running) = (schema.clone(), node.clone());
    node.query_runtime.spawn(async move {
        let ends = running.ends_subscription(&requester, &view, &allowed);
        let error = tokio::select! {
            () = rows.closed() => return,
            Err(error) = forward(&mut messages, &columns, &rows) => error,
            () = ends => match running.is_stopping() {
                true => SqlError::unavailable("the node is stopping"),
                false => SqlError::denied(format!(
                        "you may no longer read \"{view}\" as before; subscribe again FROM SNAPSHOT"
                    )),
            },
        };
        // The client may have gone away.
        let _ = rows.send(Err(error.into())).await;
    });
    Ok(RunningStatement {
        schema,
        values: Vec::new(),
        as_of: Vec::new(),
        tag: CommandTag::Subscribe,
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
            ViewAccessError::Unknown { .. } => SqlError::not_found(reason),
            ViewAccessError::NeedsSql { .. } => SqlError::new(ErrorKind::Unsupported, reason),
            ViewAccessError::Computed { reason: cause, .. } => {
                SqlError::new(ErrorKind::InvalidArgument, reason).with_code(cause.code)
            }
            ViewAccessError::Forgotten { .. }
            | ViewAccessError::Replaced { .. }
            | ViewAccessError::Ended { .. } => SqlError::new(ErrorKind::InvalidArgument, reason),
            _ => SqlError::new(ErrorKind::InvalidArgument, reason).classified(),
        }
    })
}

async fn forward(
    messages: &mut Messages,
    schema: &SchemaRef,
    rows: &mpsc::Sender<Result<RecordBatch, StatementError>>,
) -> Result<!, SqlError> {
    loop {
        let SubscriptionMessage::Changes { batch, frontier, view } = next(messages).await? else {
            continue;
        };
        let Some(batch) = batch else { continue };
        let frontier = frontier.map(|(stream, at)| view::Begin::text_of(&stream, &at, view));
        let batch = marked(schema, &batch, frontier.as_deref())?;
        rows.send(Ok(batch)).await.map_err(|_| SqlError::cancelled())?;
    }
}

fn with_frontier(columns: &Schema) -> SchemaRef {
    let frontier = Arc::new(Field::new(FRONTIER, DataType::Utf8, true));
    Arc::new(Schema::new([columns.fields(), &[frontier][..]].concat()))
}

/// Adds the column of the frontier, which only the last row has.
fn marked(
    schema: &SchemaRef,
    rows: &RecordBatch,
    frontier: Option<&str>,
) -> Result<RecordBatch, SqlError> {
    let mark = |count| frontier.filter(|_| count == rows.num_rows());
    let marks: StringArray = (1..=rows.num_rows()).map(mark).collect();
    Ok(RecordBatch::try_new(schema.clone(), [rows.columns(), &[Arc::new(marks) as _]].concat())?)
}

fn internal(reason: impl ToString) -> SqlError {
    SqlError::internal(reason.to_string())
}
