//! The requests and messages of subscriptions.

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, NamedFrontier};
use alluvium_views::fold::EvaluateError;
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tokio::sync::mpsc;

use super::chunks;
use super::groups::nullable;
use super::reader::ViewAccessError;

/// The maximum size of a chunk, below the default 4 MiB message limit of gRPC libraries.
pub const CHUNK_BYTES: usize = 2 << 20;

/// The name of the column that marks a row as an upsert or a removal.
pub const CHANGE: &str = "_change";
pub(crate) const UPSERT: &str = "upsert";
pub(crate) const REMOVE: &str = "remove";

/// A subscription request.
#[derive(Clone, Debug)]
pub struct Subscribe {
    /// The view's name.
    pub view: String,
    /// A SQL predicate over the view's columns. Empty means no filter.
    pub condition: String,
    /// The starting point.
    pub from: Begin,
}

/// The starting point of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Begin {
    /// Send only future changes.
    Now,
    /// Send all current groups, then their changes.
    Snapshot,
    /// Resume with the changes after a frontier.
    Frontier {
        /// The frontier's stream, which must be the view's source.
        stream: String,
        /// The last frontier that the client received.
        frontier: Frontier,
        /// The view generation that reported the frontier, if the client supplied it.
        view: Option<ViewId>,
    },
}

/// A message to a subscriber.
#[derive(Clone, Debug)]
pub enum SubscriptionMessage {
    /// The schema. It is always the first message.
    Schema(SchemaRef),
    /// A chunk of changed rows.
    Changes {
        /// The rows, or `None` if there are none.
        batch: Option<RecordBatch>,
        /// The source stream and the frontier reached. Set only on the last chunk of a poll.
        frontier: Option<(String, Frontier)>,
        /// The view generation to which the rows belong, or the epoch of its change log.
        view: ViewId,
    },
}

/// The channel to a subscriber. A send fails once the subscriber has disconnected.
pub type Parts = mpsc::Sender<Result<SubscriptionMessage, ViewAccessError>>;

/// The subscriber has disconnected.
pub(super) struct Disconnected;

/// Sends the messages of one subscription.
pub(super) struct Sender {
    /// The `_change` column, followed by the view's columns.
    schema: SchemaRef,
    pub view: ViewId,
    pub parts: Parts,
}

impl Begin {
    /// Parses a frontier with or without the generation that reported it: `rides=0:41230,1:7@17`.
    #[must_use]
    pub fn after(text: &str) -> Option<Begin> {
        let NamedFrontier { stream, frontier, view } = text.parse().ok()?;
        Some(Begin::Frontier { stream, frontier, view })
    }

    /// Returns the text that [`Begin::after`] parses.
    #[must_use]
    pub fn text_of(stream: &str, frontier: &Frontier, view: ViewId) -> String {
        let places = frontier.0.iter().map(|(number, offset)| format!("{number}:{offset}"));
        format!("{stream}={}@{}", Vec::from_iter(places).join(","), view.0)
    }
}

impl Sender {
    pub fn new(view: ViewId, columns: &SchemaRef, parts: &Parts) -> Sender {
        Sender { schema: marked_schema(columns), view, parts: parts.clone() }
    }

    /// Returns rows of the view with this value of [`CHANGE`].
    pub fn marked(
        &self,
        change: &str,
        columns: Vec<ArrayRef>,
        rows: usize,
    ) -> Result<RecordBatch, EvaluateError> {
        self.marked_each(&vec![change; rows], columns)
    }

    /// Like [`Sender::marked`], with a value for each row.
    pub fn marked_each(
        &self,
        changes: &[&str],
        mut columns: Vec<ArrayRef>,
    ) -> Result<RecordBatch, EvaluateError> {
        columns.insert(0, Arc::new(StringArray::from_iter_values(changes)));
        let options = RecordBatchOptions::new().with_row_count(Some(changes.len()));
        RecordBatch::try_new_with_options(SchemaRef::clone(&self.schema), columns, &options)
            .map_err(|error| EvaluateError::new(error.to_string()))
    }

    pub async fn send_schema(&self) -> Result<(), Disconnected> {
        self.send_one(SubscriptionMessage::Schema(SchemaRef::clone(&self.schema))).await
    }

    /// Sends rows in chunks. The last chunk carries the frontier.
    pub async fn send(
        &self,
        rows: &[RecordBatch],
        frontier: Option<(String, Frontier)>,
    ) -> Result<(), Disconnected> {
        let rows = rows.iter().filter(|batch| batch.num_rows() != 0);
        let mut pieces: Vec<RecordBatch> =
            rows.flat_map(|batch| chunks::split(batch, CHUNK_BYTES)).collect();
        let last = pieces.pop();
        let view = self.view;
        for batch in pieces {
            self.send_one(SubscriptionMessage::Changes {
                batch: Some(batch),
                frontier: None,
                view,
            })
            .await?;
        }
        self.send_one(SubscriptionMessage::Changes { batch: last, frontier, view }).await
    }

    async fn send_one(&self, part: SubscriptionMessage) -> Result<(), Disconnected> {
        self.parts.send(Ok(part)).await.map_err(|_| Disconnected)
    }
}

/// Returns the column [`CHANGE`], followed by those of a view.
pub(super) fn marked_schema(columns: &SchemaRef) -> SchemaRef {
    let mut fields = vec![Arc::new(Field::new(CHANGE, DataType::Utf8, false))];
    fields.extend(nullable(columns).fields().iter().cloned());
    Arc::new(Schema::new(fields))
}
