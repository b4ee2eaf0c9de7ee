//! Streams the changes of a table or dataflow to a subscriber.
//!
//! A removal has all columns of the row that goes, and precedes the row that takes its place.
//! Changes are not stored, so a subscription resumes only if nothing has changed meanwhile.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_dataflow::feed::Update;
use alluvium_dataflow::routing::Key;
use alluvium_query::{Engine, Followed, SqlError, StoredRows, SubscriptionFilter};
use alluvium_views::dataflow::Changes;
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{RecordBatch, UInt64Array};
use arrow::compute::take_record_batch;
use futures::TryStreamExt;

use super::changes::{Begin, Disconnected, Parts, REMOVE, Sender, Subscribe, UPSERT};
use super::groups::{keep, mask};
use super::policy::visible_changes;
use super::reader::ViewAccessError;

/// The most rows that are encoded at once. One change can stand for any number of copies.
const BATCH_ROWS: usize = 8_192;

struct Subscription<'a> {
    name: &'a str,
    rows: &'a StoredRows,
    /// Applied before the condition, which must not see a hidden row.
    filter: Option<Arc<SubscriptionFilter>>,
    condition: Option<Arc<dyn Evaluate>>,
    sender: Sender,
    /// The latest rows. They wait for the frontier, so that it comes with rows if any changed.
    held: Option<RecordBatch>,
}

/// The reason a subscription has ended.
enum End {
    Disconnected,
    Failed(ViewAccessError),
}

impl From<Disconnected> for End {
    fn from(_: Disconnected) -> End {
        End::Disconnected
    }
}

impl From<SqlError> for End {
    fn from(error: SqlError) -> End {
        End::Failed(error.into())
    }
}

pub(super) async fn follow(
    (engine, rows): (&Engine, &StoredRows),
    request: &Subscribe,
    filter: Option<Arc<SubscriptionFilter>>,
    condition: Option<Arc<dyn Evaluate>>,
    parts: &Parts,
) -> Result<(), ViewAccessError> {
    let (name, sender) = (request.view.as_str(), Sender::new(rows.id(), &rows.schema, parts));
    let mut subscription = Subscription { name, rows, filter, condition, sender, held: None };
    tokio::select! {
        () = parts.closed() => Ok(()),
        Err(end) = subscription.run(engine, &request.from) => match end {
            End::Disconnected => Ok(()),
            End::Failed(error) => Err(error),
        },
    }
}

impl Subscription<'_> {
    async fn run(&mut self, engine: &Engine, from: &Begin) -> Result<Infallible, End> {
        let condition = self.condition.as_deref();
        let key = condition.and_then(|condition| Key::of(condition, &self.rows.schema, Some));
        let Followed { mut snapshot, frontiers, mut updates } =
            engine.follow_key(self.rows, key.as_ref()).await?;
        self.check_current(engine).await?;
        let view = self.name.to_owned();
        if let Begin::Frontier { frontier, view: generation, .. } = from {
            if generation.is_some_and(|it| it != self.rows.id()) {
                return Err(End::Failed(ViewAccessError::Replaced { view }));
            }
            let has_erasures = self.rows.has_erasures(engine.host().as_ref());
            if !frontiers.values().eq([frontier]) || self.rows.reads_time() || has_erasures {
                return Err(End::Failed(ViewAccessError::Forgotten { view }));
            }
        }
        self.sender.send_schema().await?;
        if *from == Begin::Snapshot {
            while let Some(rows) = snapshot.try_next().await? {
                self.add(UPSERT, &rows).await?;
            }
            self.finish(&frontiers).await?;
        }
        drop(snapshot);
        let mut has_routed_rows = false;
        loop {
            match updates.next().await {
                Some(Update::Rows(changes)) => {
                    self.check_current(engine).await?;
                    self.add_changes(&changes).await?;
                    has_routed_rows = key.is_some();
                }
                Some(Update::Reached(frontiers)) => {
                    self.check_current(engine).await?;
                    // A frontier without rows would reveal that a hidden row has the key.
                    if !has_routed_rows || self.held.is_some() {
                        self.finish(&frontiers).await?;
                    }
                    has_routed_rows = false;
                }
                Some(Update::Overflow) => {
                    return Err(End::Failed(ViewAccessError::Forgotten { view }));
                }
                Some(Update::Interrupted(cause)) => {
                    let cause = cause.trim_end_matches("; try again");
                    let reason = format!("view \"{view}\": {cause}; begin again FROM SNAPSHOT");
                    return Err(SqlError::unavailable(reason).into());
                }
                None => return Err(End::Failed(ViewAccessError::Ended { view })),
            }
        }
    }

    async fn check_current(&mut self, engine: &Engine) -> Result<(), End> {
        if self.rows.is_current(engine.host().as_ref()).await? {
            return Ok(());
        }
        Err(End::Failed(ViewAccessError::Ended { view: self.name.to_owned() }))
    }

    async fn add_changes(&mut self, changes: &Changes) -> Result<(), End> {
        for (change, sign) in [(REMOVE, -1), (UPSERT, 1)] {
            let mut copies = (0..)
                .zip(&changes.weights)
                .flat_map(move |(row, weight)| (0..sign * weight).map(move |_| row));
            loop {
                let indexes = UInt64Array::from(Vec::from_iter(copies.by_ref().take(BATCH_ROWS)));
                if indexes.is_empty() {
                    break;
                }
                self.add(
                    change,
                    &take_record_batch(&changes.rows, &indexes).map_err(SqlError::from)?,
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn add(&mut self, change: &str, rows: &RecordBatch) -> Result<(), End> {
        let rows = visible_changes(self.filter.as_deref(), self.rows.shown(rows)?).await?;
        let marked = self.marked(change, rows);
        let computed = |reason| ViewAccessError::Computed { view: self.name.to_owned(), reason };
        let marked = marked.map_err(|reason| End::Failed(computed(reason)))?;
        if marked.num_rows() != 0
            && let Some(earlier) = self.held.replace(marked)
        {
            self.sender.send(&[earlier], None).await?;
        }
        Ok(())
    }

    fn marked(&self, change: &str, mut rows: RecordBatch) -> Result<RecordBatch, EvaluateError> {
        if let Some(condition) = &self.condition {
            rows = keep(&rows, &mask(condition.as_ref(), &rows)?)?;
        }
        self.sender.marked(change, rows.columns().to_vec(), rows.num_rows())
    }

    /// Ends a batch of changes. The protocol has room for the frontier of one stream.
    async fn finish(&mut self, frontiers: &BTreeMap<StreamId, Frontier>) -> Result<(), End> {
        let stream = &self.rows.streams()[0];
        let frontier = (stream.definition.name.clone(), frontiers[&stream.id].clone());
        Ok(self.sender.send(self.held.take().as_slice(), Some(frontier)).await?)
    }
}
