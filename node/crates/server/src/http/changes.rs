//! `GET /v1/views/{name}/changes`: a view subscription as server-sent events.
//!
//! This is the same subscription as in gRPC ([`alluvium_service::view`]) in another encoding. The
//! first event is `columns`, in which `key` marks the columns that identify a group. Each `changes`
//! event carries rows and the frontier they reach. A `failure` event ends the stream with an error.
//! An invalid request is rejected before any event is sent.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;

use alluvium_core::stream::Frontier;
use alluvium_formats::print::{Format, to_text};
use alluvium_query::SqlError;
use alluvium_service::change_log::subscribe_to_view;
use alluvium_service::client::ClientContext;

use alluvium_service::view::{
    Begin, Subscribe, SubscriptionMessage, ViewAccessError, ViewReader, VisibleRows,
};
use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::failure::Failure;
use super::sql::column;
use crate::state::ServerState;
use crate::subscription_end;

/// The messages buffered between the view and the socket. A slow reader skips intermediate states.
const PARTS_BUFFERED: usize = 2;

/// The keep-alive interval, which stops proxies from closing an idle connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The query string of the request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangesQuery {
    /// A SQL condition over the view's columns.
    #[serde(default, rename = "where")]
    condition: String,
    /// A JSON array with the values of `$1`, `$2`, … in the condition.
    #[serde(default)]
    parameters: String,
    /// `now`, `snapshot`, or a frontier with the generation of the view that reported it:
    /// `rides=0:41230,1:41199@17`.
    #[serde(default)]
    from: String,
    /// True to give events their frontiers as ids, so that an `EventSource` resumes by itself.
    /// Without that, it repeats the request, and pages rely on getting another snapshot.
    #[serde(default)]
    resume: bool,
}

/// How a subscriber identifies the row that a change applies to.
#[derive(Debug, Default)]
struct RowKey {
    /// True for each column of the events that is part of the key.
    columns: Vec<bool>,
    /// True if a repeated `upsert` is the same group again, and not another copy of a row.
    by_groups: bool,
}

/// Streams a view's changes until the client disconnects.
pub async fn changes(
    State(state): State<Arc<ServerState>>,
    Extension(requester): Extension<ClientContext>,
    Path(view): Path<String>,
    Query(request): Query<ChangesQuery>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let node = super::node(&state)?;
    let visible = node.visible_rows(&requester, &view).await;
    let VisibleRows { allowed, filter } =
        visible.map_err(|error| Failure::of_run("", &error.into()))?;
    let has_ids = request.resume;
    let resumed = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let from = begin(resumed.filter(|_| has_ids).unwrap_or(&request.from))?;
    let parameters = super::parameters::parse(&request.parameters)?;
    if node.views.get(&view).is_none() {
        // The view may just have been created through another node.
        let caught_up = node.statements.engine(&requester.caller).host().catch_up().await;
        caught_up.map_err(|error| Failure::of_run("", &SqlError::from(error).into()))?;
    }
    let request = Subscribe { view, condition: request.condition, from };
    let (name, condition) = (request.view.clone(), request.condition.clone());
    let (parts, mut received) = mpsc::channel(PARTS_BUFFERED);
    let serving = node.clone();
    let keys = keys(node.view_reader.as_ref(), &name)
        .map_err(|error| Failure::of_view(&condition, error))?;
    node.query_runtime.spawn(async move {
        subscribe_to_view(&serving, &request, &parameters, filter, parts).await
    });
    let begun = match received.recv().await {
        Some(Ok(part)) => event(Ok(part), &keys, &condition),
        Some(Err(error)) => return Err(Failure::of_view(&condition, error)),
        None => return Err(Failure::internal("the subscription ended before it began")),
    };
    let rest = ReceiverStream::new(received).map(move |part| {
        let id = part.as_ref().ok().filter(|_| has_ids).and_then(event_id);
        id.into_iter().fold(event(part, &keys, &condition), Event::id)
    });
    let events = futures::stream::once(async move { begun }).chain(rest);
    let node = node.clone();
    let events = subscription_end::until(events, async move {
        node.ends_subscription(&requester, &name, &allowed).await;
        let error = node.policy_change(&requester, &name, &allowed)?;
        Some(event(Err(error.into()), &RowKey::default(), ""))
    });
    let events = Sse::new(events.map(Ok::<Event, !>));
    let events = events.keep_alive(KeepAlive::new().interval(KEEP_ALIVE_INTERVAL));
    Ok(([(header::CACHE_CONTROL, "no-store")], events).into_response())
}

/// Returns the key of a view or table.
fn keys(reader: &dyn ViewReader, view: &str) -> Result<RowKey, ViewAccessError> {
    let stored = reader.stored(view)?;
    let own: Vec<bool> = match &stored {
        Some((_, rows)) => {
            (0..rows.schema.fields().len()).map(|it| rows.key.contains(&it)).collect()
        }
        None => reader.groups(view)?.shows.iter().map(Option::is_some).collect(),
    };
    // `_change` comes before the view's own columns.
    Ok(RowKey { columns: [vec![false], own].concat(), by_groups: stored.is_none() })
}

/// Parses the `from` parameter.
fn begin(from: &str) -> Result<Begin, Failure> {
    match from {
        "" | "now" => Ok(Begin::Now),
        "snapshot" => Ok(Begin::Snapshot),
        frontier => Begin::after(frontier).ok_or_else(|| {
            let text = format!(
                "from must be now, snapshot or a frontier such as rides=0:41230,1:41199, not \
                 \"{frontier}\""
            );
            Failure::new(StatusCode::BAD_REQUEST, "22023", text)
        }),
    }
}

fn event(
    part: Result<SubscriptionMessage, ViewAccessError>,
    keys: &RowKey,
    condition: &str,
) -> Event {
    let named = match part {
        Ok(SubscriptionMessage::Schema(schema)) => Ok(("columns", columns(&schema, keys))),
        Ok(SubscriptionMessage::Changes { batch, frontier, view }) => {
            rows(batch, frontier, view).map(|text| ("changes", text))
        }
        Err(error) => Err(Failure::of_view(condition, error)),
    };
    let failed = |failure: Failure| ("failure", failure.document().to_string());
    let (name, text) = named.unwrap_or_else(failed);
    Event::default().event(name).data(text)
}

/// Returns the frontier of a message as `from` takes it.
fn event_id(message: &SubscriptionMessage) -> Option<String> {
    let SubscriptionMessage::Changes { frontier, view, .. } = message else { return None };
    frontier.as_ref().map(|(stream, frontier)| Begin::text_of(stream, frontier, *view))
}

fn columns(schema: &Schema, keys: &RowKey) -> String {
    let columns = schema.fields().iter().zip(keys.columns.iter().chain(std::iter::repeat(&false)));
    let columns = columns.map(|(field, is_key)| {
        let mut column = column(field);
        column["key"] = json!(is_key);
        column
    });
    let columns: Vec<Value> = columns.collect();
    json!({ "columns": columns, "by_groups": keys.by_groups }).to_string()
}

fn rows(
    batch: Option<RecordBatch>,
    frontier: Option<(String, Frontier)>,
    view: ViewId,
) -> Result<String, Failure> {
    let mut rows = String::new();
    if let Some(batch) = batch {
        let text = to_text(Format::NdJson, &batch.schema(), &[batch]).map_err(Failure::internal)?;
        // Splice the rows in as text, because parsing and reserializing would round some numbers.
        rows = text.lines().collect::<Vec<_>>().join(",");
    }
    Ok(format!("{{\"rows\":[{rows}],\"as_of\":{},\"view\":{}}}", as_of(frontier), view.0))
}

/// Encodes a frontier as in a statement's result. Null means that the same change continues in the
/// next event.
fn as_of(frontier: Option<(String, Frontier)>) -> Value {
    let Some((stream, frontier)) = frontier else {
        return Value::Null;
    };
    let offsets = frontier.0.iter();
    let offsets = offsets.map(|(number, offset)| (number.0.to_string(), json!(offset.0)));
    json!({ stream: Value::Object(offsets.collect()) })
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::{Offset, PartitionNumber};

    use super::*;

    #[test]
    fn the_from_parameter_is_parsed() {
        assert_eq!(begin("").unwrap(), Begin::Now);
        assert_eq!(begin("now").unwrap(), Begin::Now);
        assert_eq!(begin("snapshot").unwrap(), Begin::Snapshot);
        let offsets = [(PartitionNumber(0), Offset(7)), (PartitionNumber(3), Offset(0))];
        let frontier = Frontier(offsets.into());
        for (text, view) in [("rides=0:7,3:0", None), ("rides=0:7,3:0@17", Some(ViewId(17)))] {
            let (stream, frontier) = ("rides".into(), frontier.clone());
            assert_eq!(begin(text).unwrap(), Begin::Frontier { stream, frontier, view });
        }
        for bad in ["then", "rides=", "rides=0", "rides=0:x", "rides=0:1,", "rides=0:1@x"] {
            assert!(begin(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_frontier_is_encoded_as_in_a_result() {
        let frontier = Frontier([(PartitionNumber(1), Offset(9))].into());
        assert_eq!(as_of(Some(("rides".into(), frontier))), json!({ "rides": { "1": 9 } }));
        assert_eq!(as_of(None), Value::Null);
    }
}
