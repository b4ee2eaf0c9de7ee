//! Streams the changes of a view to a subscriber.
//!
//! A subscription's only state is a frontier, after which it repeatedly reads the changed groups. A
//! client that knows the frontier can therefore resume it. A slow subscriber costs no memory; it
//! sees fewer, later versions of each group.
//!
//! Invariant: a client that applies all changes up to a frontier by key holds the view's groups as
//! of that frontier or later.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::Frontier;
use alluvium_formats::wire;
use alluvium_query::host::Freshness;
use alluvium_views::fold::{Evaluate, EvaluateError, Keys};
use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use tokio::sync::mpsc;

use super::finality::Finality;
use super::groups::{ViewGroups, cast, keep, mask, nullable};
use super::reader::{GroupsChanged, GroupsRead, ViewAccessError, ViewReader, Wait};

/// The maximum number of groups per poll, which is a few milliseconds of work.
const GROUPS_MAX: usize = 10_000;

/// The pause between polls. It coalesces frequent changes to a group and is too short for a person
/// to notice.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The maximum size of a chunk, below the default 4 MiB message limit of gRPC libraries.
const CHUNK_BYTES: usize = 2 << 20;

/// The name of the column that marks a row as an upsert or a removal.
pub const CHANGE: &str = "_change";
const UPSERT: &str = "upsert";
const REMOVE: &str = "remove";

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
    /// The schema, as an Arrow IPC stream without rows. It is always the first message.
    Schema(Bytes),
    /// A chunk of changed rows.
    Changes {
        /// An Arrow IPC stream with one batch, or empty if there are no rows.
        batch: Bytes,
        /// The source stream and the frontier reached. Set only on the last chunk of a poll.
        frontier: Option<(String, Frontier)>,
        /// The view generation to which the rows belong.
        view: ViewId,
    },
}

/// The channel to a subscriber. A send fails once the subscriber has disconnected.
pub type Parts = mpsc::Sender<Result<SubscriptionMessage, ViewAccessError>>;

struct Subscription {
    view: Arc<ViewGroups>,
    condition: Option<Arc<dyn Evaluate>>,
    /// The `_change` column, followed by the view's columns.
    schema: SchemaRef,
    parts: Parts,
}

/// The subscriber has disconnected.
struct Disconnected;

/// Streams a view's changes until the subscriber disconnects or the view is dropped or replaced. A
/// [`ViewAccessError`] is sent to `parts` as the last message.
pub async fn subscribe(reader: &dyn ViewReader, request: &Subscribe, parts: Parts) {
    let done = begin(reader, request, &parts);
    if let Err(error) = done.await {
        // The send fails only if the subscriber is gone.
        let _ = parts.send(Err(error)).await;
    }
}

async fn begin(
    reader: &dyn ViewReader,
    request: &Subscribe,
    parts: &Parts,
) -> Result<(), ViewAccessError> {
    let view = reader.groups(&request.view)?;
    if let Some(hidden) = view.hidden_key() {
        let reason =
            format!("leaves out \"{hidden}\", which is needed to identify a changed group");
        return Err(ViewAccessError::NeedsSql { name: view.name.clone(), reason });
    }
    let condition = match request.condition.trim() {
        "" => None,
        sql => Some(reader.condition(&view.schema, sql)?),
    };
    let schema = schema(&view);
    let subscription = Subscription { view, condition, schema, parts: parts.clone() };
    match subscription.follow(reader, &request.from).await? {
        Ok(()) | Err(Disconnected) => Ok(()),
    }
}

impl Subscription {
    async fn follow(
        &self,
        reader: &dyn ViewReader,
        from: &Begin,
    ) -> Result<Result<(), Disconnected>, ViewAccessError> {
        let needs_sql = |reason: &str| ViewAccessError::NeedsSql {
            name: self.view.name.clone(),
            reason: reason.into(),
        };
        let mut finality = Finality::of(&self.view.definition).map_err(needs_sql)?;
        // Validate the starting point before sending anything.
        let start = self.start(reader, from).await?;
        let schema = SubscriptionMessage::Schema(wire::encode_schema(&self.schema));
        if self.parts.send(Ok(schema)).await.is_err() {
            return Ok(Err(Disconnected));
        }
        let mut since = match start {
            Start::At(frontier) => frontier,
            Start::With(read) => {
                let GroupsRead { groups, frontier, watermark, .. } = read;
                let changed = GroupsChanged { groups, removed: Vec::new(), frontier, watermark };
                // The subscriber has no rows yet, so the snapshot needs no removals.
                let before = Frontier::default();
                let sent = self.publish(reader, changed, &before, finality.as_mut(), false).await?;
                match sent {
                    Ok(frontier) => frontier,
                    Err(Disconnected) => return Ok(Err(Disconnected)),
                }
            }
        };
        loop {
            let changed = tokio::select! {
                biased;
                () = self.parts.closed() => return Ok(Err(Disconnected)),
                changed = reader.changed(&self.view, &since, GROUPS_MAX) => changed?,
            };
            since = match self.publish(reader, changed, &since, finality.as_mut(), true).await? {
                Ok(frontier) => frontier,
                Err(Disconnected) => return Ok(Err(Disconnected)),
            };
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends the changes after `before`, except those held back until they are final. Returns the
    /// frontier from which to poll next.
    async fn publish(
        &self,
        reader: &dyn ViewReader,
        mut changed: GroupsChanged,
        before: &Frontier,
        finality: Option<&mut Finality>,
        removes: bool,
    ) -> Result<Result<Frontier, Disconnected>, ViewAccessError> {
        let mut sent = changed.frontier.clone();
        if let Some(finality) = finality {
            let watermark = changed.watermark;
            finality.forget(&changed.removed);
            for groups in &mut changed.groups {
                let ready = finality.take(&self.view, groups, before, watermark);
                *groups = ready.map_err(|error| self.computed(error))?;
            }
            let due = finality.due(watermark);
            if !due.is_empty() {
                let reached = vec![(self.view.stream.id, changed.frontier.clone())];
                let wait = Wait::For(Freshness::AtLeast(reached));
                let read = reader.read(&self.view, &wait, Keys::These(due)).await?;
                changed.groups.extend(read.groups);
            }
            sent = finality.sent(&changed.frontier);
        }
        let rows = match removes {
            true => self.changes(&changed),
            false => changed.groups.iter().map(|groups| self.upserts(groups)).collect(),
        };
        let rows = rows.map_err(|error| self.computed(error))?;
        Ok(match self.send(&rows, &sent).await {
            Ok(()) => Ok(changed.frontier),
            Err(Disconnected) => Err(Disconnected),
        })
    }

    async fn start(&self, reader: &dyn ViewReader, from: &Begin) -> Result<Start, ViewAccessError> {
        let latest = Wait::For(Freshness::Linearizable);
        match from {
            Begin::Now => {
                let read = reader.read(&self.view, &latest, Keys::These(Vec::new())).await?;
                Ok(Start::At(read.frontier))
            }
            Begin::Snapshot => Ok(Start::With(reader.read(&self.view, &latest, Keys::All).await?)),
            Begin::Frontier { stream, frontier, view } => {
                // The subscriber would keep stale rows for groups that this generation lacks.
                if view.is_some_and(|view| view != self.view.id) {
                    return Err(ViewAccessError::Replaced { view: self.view.name.clone() });
                }
                self.check(stream, frontier)?;
                Ok(Start::At(frontier.clone()))
            }
        }
    }

    fn check(&self, stream: &str, frontier: &Frontier) -> Result<(), ViewAccessError> {
        let folded = &self.view.stream;
        let former_names = folded.definition.schema.former_stream_names();
        if stream != folded.definition.name && !former_names.iter().any(|name| *name == stream) {
            let name = &folded.definition.name;
            let reason = format!(
                "the frontier is for stream \"{stream}\", but view \"{}\" reads stream \"{name}\"",
                self.view.name
            );
            return Err(ViewAccessError::Invalid { reason });
        }
        let count = folded.groups.len();
        match frontier.0.keys().find(|partition| count <= partition.0 as usize) {
            None => Ok(()),
            Some(partition) => Err(ViewAccessError::Invalid {
                reason: format!(
                    "stream \"{stream}\" has {count} partitions and no partition {partition}"
                ),
            }),
        }
    }

    /// Returns the view's rows for `groups` that satisfy the subscription's condition.
    fn visible_rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        let rows = self.view.rows(groups)?;
        match &self.condition {
            None => Ok(rows),
            Some(condition) => keep(&rows, &mask(condition.as_ref(), &rows)?),
        }
    }

    fn upserts(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        let rows = self.visible_rows(groups)?;
        self.marked(UPSERT, rows.columns().to_vec(), rows.num_rows())
    }

    fn changes(&self, changed: &GroupsChanged) -> Result<Vec<RecordBatch>, EvaluateError> {
        let mut batches = Vec::new();
        if !changed.removed.is_empty() {
            batches.push(self.removed(&self.view.groups_of(&changed.removed)?)?);
        }
        for groups in &changed.groups {
            let rows = self.visible_rows(groups)?;
            // Sent rows are not tracked, so every filtered-out group is sent as a removal.
            let others = self.view.without_row(groups, &rows)?;
            batches.push(self.removed(&others)?);
            batches.push(self.marked(UPSERT, rows.columns().to_vec(), rows.num_rows())?);
        }
        Ok(batches)
    }

    /// Returns removal rows for `groups`, in which only the key columns are set.
    fn removed(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        let fields = self.view.schema.fields();
        let columns = fields.iter().zip(&self.view.shows).map(|(field, group)| match group {
            Some(group) => cast(groups.column(*group), field.data_type()),
            None => Ok(new_null_array(field.data_type(), groups.num_rows())),
        });
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        self.marked(REMOVE, columns, groups.num_rows())
    }

    fn marked(
        &self,
        change: &str,
        mut columns: Vec<ArrayRef>,
        rows: usize,
    ) -> Result<RecordBatch, EvaluateError> {
        columns.insert(0, Arc::new(StringArray::from_iter_values(vec![change; rows])));
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(SchemaRef::clone(&self.schema), columns, &options)
            .map_err(|error| EvaluateError(error.to_string()))
    }

    /// Sends rows in chunks. The last chunk carries the frontier.
    async fn send(&self, rows: &[RecordBatch], frontier: &Frontier) -> Result<(), Disconnected> {
        let rows = rows.iter().filter(|batch| batch.num_rows() != 0);
        let mut pieces: Vec<Bytes> =
            rows.flat_map(|batch| wire::encode_batch_in_pieces(batch, CHUNK_BYTES)).collect();
        let last = pieces.pop().unwrap_or_default();
        let view = self.view.id;
        for batch in pieces {
            self.send_one(SubscriptionMessage::Changes { batch, frontier: None, view }).await?;
        }
        let name = self.view.stream.definition.name.clone();
        let frontier = Some((name, frontier.clone()));
        self.send_one(SubscriptionMessage::Changes { batch: last, frontier, view }).await
    }

    async fn send_one(&self, part: SubscriptionMessage) -> Result<(), Disconnected> {
        self.parts.send(Ok(part)).await.map_err(|_| Disconnected)
    }

    fn computed(&self, reason: EvaluateError) -> ViewAccessError {
        ViewAccessError::Computed { view: self.view.name.clone(), reason }
    }
}

enum Start {
    At(Frontier),
    With(GroupsRead),
}

fn schema(view: &ViewGroups) -> SchemaRef {
    let columns = nullable(&view.schema);
    let mut fields = vec![Arc::new(Field::new(CHANGE, DataType::Utf8, false))];
    fields.extend(columns.fields().iter().cloned());
    Arc::new(Schema::new(fields))
}
