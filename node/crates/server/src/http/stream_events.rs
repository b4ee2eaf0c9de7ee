//! `GET /v1/streams/{name}/events`: a subscription to a stream as server-sent events.
//!
//! The first event is `columns`. Each `events` event has rows, and as its id the frontier that they
//! reach, so a browser's `EventSource` resumes by itself. `missed` tells of events that retention
//! has deleted, and `failure` ends the stream.

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_formats::print::{Format, to_text};
use alluvium_query::SqlError;
use alluvium_service::client::ClientContext;
use alluvium_service::subscription::{self, Message, Position, StreamRequest, Subscription};
use alluvium_service::view::Begin;
use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use serde::Deserialize;
use serde_json::json;
use tokio_stream::wrappers::ReceiverStream;

use super::failure::Failure;
use super::sql::column;
use crate::state::ServerState;

/// The query string of the request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventsQuery {
    /// A SQL condition over the stream's columns.
    #[serde(default, rename = "where")]
    condition: String,
    /// A JSON array with the values of `$1`, `$2`, … in the condition.
    #[serde(default)]
    parameters: String,
    /// `now`, `start`, a time or a frontier.
    #[serde(default)]
    from: String,
    consumer: Option<String>,
}

/// Streams a stream's events until the client disconnects.
pub async fn subscribe(
    State(state): State<Arc<ServerState>>,
    Extension(requester): Extension<ClientContext>,
    Path(name): Path<String>,
    Query(EventsQuery { condition, parameters, from, consumer }): Query<EventsQuery>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    let node = super::node(&state)?;
    let failed = |error: SqlError| Failure::of_run("", &error.into());
    let Some(served) = subscription::stream_named(node, &name).await else {
        node.allowed(&requester, Privilege::Select, &name).await.map_err(|it| failed(it.into()))?;
        let text = format!("there is no stream \"{name}\"; views and tables are under /v1/views");
        return Err(Failure::new(StatusCode::NOT_FOUND, "42P01", text));
    };
    let parameters = super::parameters::parse(&parameters)?;
    let resumed = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let consumer = consumer.filter(|_| resumed.is_none());
    let request = StreamRequest { condition, from: position(resumed.unwrap_or(&from))?, consumer };
    let Subscription { schema, messages } =
        subscription::subscribe_with(node, &requester, served, request, &parameters)
            .await
            .map_err(failed)?;
    let columns = json!({ "columns": Vec::from_iter(schema.fields().iter().map(|it| column(it))) });
    let first = Event::default().event("columns").data(columns.to_string());
    let rest = ReceiverStream::new(messages).map(move |message| {
        let failure =
            |it: Failure| Event::default().event("failure").data(it.document().to_string());
        message.map_err(failed).and_then(event).unwrap_or_else(failure)
    });
    let events = Sse::new(futures::stream::iter([first]).chain(rest).map(Ok::<_, !>));
    Ok(([(header::CACHE_CONTROL, "no-store")], events.keep_alive(KeepAlive::new())).into_response())
}

fn position(from: &str) -> Result<Position, Failure> {
    let invalid = || {
        let text = format!("\"{from}\" is not a frontier, such as rides=0:41230,1:41199");
        Failure::new(StatusCode::BAD_REQUEST, "22023", text)
    };
    Ok(match from {
        "" | "now" => Position::Begin(Begin::Now),
        "start" => Position::Begin(Begin::Snapshot),
        _ if from.contains('=') => Position::Begin(Begin::after(from).ok_or_else(invalid)?),
        time => Position::Time(time.to_owned()),
    })
}

fn event(message: Message) -> Result<Event, Failure> {
    Ok(match message {
        Message::Events(rows, reached) => {
            let text =
                to_text(Format::NdJson, &rows.schema(), &[rows]).map_err(Failure::internal)?;
            let rows = text.trim_end().replace('\n', ",");
            let frontier = reached.map(|reached| reached.to_string());
            let data = format!("{{\"rows\":[{rows}],\"frontier\":{}}}", json!(frontier));
            let event = Event::default().event("events");
            match frontier {
                Some(frontier) => event.id(frontier).data(data),
                None => event.data(data),
            }
        }
        Message::Missed(missed) => {
            let (partition, offsets) = (missed.partition.0, missed.offsets);
            let data =
                json!({ "partition": partition, "first": offsets.start.0, "end": offsets.end.0 });
            Event::default().event("missed").data(data.to_string())
        }
    })
}
