//! Streams the changes of a fold to a subscriber. `stored_changes` has those of tables.
//!
//! A subscription's only state is a frontier, after which it repeatedly reads the changed groups. A
//! client that knows the frontier can therefore resume it. A slow subscriber costs no memory; it
//! sees fewer, later versions of each group.
//!
//! If the condition fixes columns of `GROUP BY`, the changed groups come from a shared feed
//! (`shared_feeds`) whenever the subscriber keeps up with it.
//!
//! Invariant: a client that applies all changes up to a frontier by key holds the view's groups as
//! of that frontier or later.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::stream::Frontier;
use alluvium_dataflow::routing::Key;
use arrow::datatypes::SchemaRef;

use alluvium_query::host::Freshness;
use alluvium_query::{Literal, RowFilter, SubscriptionFilter};
use alluvium_views::fold::{Evaluate, EvaluateError, Keys};
use arrow::array::RecordBatch;

use super::changes::{Begin, Disconnected, Parts, REMOVE, Sender, Subscribe, UPSERT};
use super::finality::Finality;
use super::groups::{ViewGroups, keep, mask};
use super::policy::{GroupPolicy, under_policies};
use super::reader::{
    GroupsChanged, GroupsRead, ViewAccessError, ViewReader, Wait, optional_condition,
};
use super::row_sender::{RowSender, until_end};
use super::shared_feeds::{KeyedReader, Next};
use super::{keyed_groups, stored_changes};

/// The maximum number of groups per poll, which is a few milliseconds of work.
pub(super) const GROUPS_MAX: usize = 10_000;

/// The pause between polls. It coalesces frequent changes to a group and is too short for a person
/// to notice.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

struct Subscription {
    view: Arc<ViewGroups>,
    /// Applied before the condition, which must not see a hidden row.
    policy: Option<GroupPolicy>,
    condition: Option<Arc<dyn Evaluate>>,
    /// The values that the condition requires of group columns, which never change in a group.
    key: Option<Key>,
    sender: Sender,
}

/// Streams a view's changes until the subscriber disconnects or the view is dropped or replaced. A
/// [`ViewAccessError`] is sent to `parts` as the last message.
pub async fn subscribe(reader: &dyn ViewReader, request: &Subscribe, parts: Parts) {
    subscribe_filtered(reader, request, &[], None, parts).await;
}

/// Like [`subscribe`], for the rows that pass the filter of a subscriber's row policies.
/// `parameters` are the values of `$1`, `$2`, … in the condition.
pub async fn subscribe_filtered(
    reader: &dyn ViewReader,
    request: &Subscribe,
    parameters: &[Literal],
    filter: Option<Arc<RowFilter>>,
    parts: Parts,
) {
    let follow = |filter| begin(reader, request, parameters, filter, &parts);
    under_policies(request, filter, &parts, follow).await;
}

async fn begin(
    reader: &dyn ViewReader,
    request: &Subscribe,
    parameters: &[Literal],
    filter: Option<Arc<SubscriptionFilter>>,
    parts: &Parts,
) -> Result<(), ViewAccessError> {
    let condition =
        |columns: &SchemaRef| optional_condition(reader, columns, &request.condition, parameters);
    if let Some((engine, rows)) = reader.stored(&request.view)? {
        let condition = condition(&rows.schema)?;
        let sender = RowSender::new(&request.view, &rows, filter, condition, parts);
        let subscription = stored_changes::Subscription { engine, sender };
        return until_end(parts, Box::pin(subscription.run(&request.from))).await;
    }
    let view = reader.groups(&request.view)?;
    if let Some(hidden) = view.hidden_key() {
        let reason =
            format!("leaves out \"{hidden}\", which is needed to identify a changed group");
        return Err(ViewAccessError::NeedsSql { name: view.name.clone(), reason });
    }
    let (condition, sender) = (condition(&view.schema)?, Sender::new(view.id, &view.schema, parts));
    let policy = filter.map(|filter| GroupPolicy::new(filter, &view));
    let key_of = |condition| Key::of(condition, &view.schema, |column| view.shows[column]);
    let key = condition.as_deref().and_then(key_of);
    let mut subscription = Subscription { view, policy, condition, key, sender };
    match subscription.follow(reader, &request.from).await? {
        Ok(()) | Err(Disconnected) => Ok(()),
    }
}

impl Subscription {
    async fn follow(
        &mut self,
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
        if self.sender.send_schema().await.is_err() {
            return Ok(Err(Disconnected));
        }
        let mut since = match start {
            Start::At(frontier) => frontier,
            Start::With(read) => {
                let parts = read.groups.parts();
                for part in 0..parts {
                    let changed = read.changes(part).await?;
                    let kind = Published::Snapshot { is_complete: part + 1 == parts };
                    let before = Frontier::default();
                    if self
                        .publish(reader, changed, &before, finality.as_mut(), kind)
                        .await?
                        .is_err()
                    {
                        return Ok(Err(Disconnected));
                    }
                }
                read.frontier
            }
        };
        let mut feed = None;
        loop {
            // Finality needs the watermark of every poll, which the feed does not carry.
            if let Some(key) = self.key.as_ref().filter(|_| feed.is_none() && finality.is_none()) {
                feed = reader.join_feed(&self.view, key).await;
            }
            if self.follow_feed(reader, &mut feed, &mut since).await?.is_err() {
                return Ok(Err(Disconnected));
            }
            let changed = tokio::select! {
                biased;
                () = self.sender.parts.closed() => return Ok(Err(Disconnected)),
                changed = reader.changed(&self.view, &since, GROUPS_MAX) => changed?,
                () = Finality::until_idle(finality.as_ref()) => GroupsChanged::none(since.clone()),
            };
            let sent = self.publish(reader, changed, &since, finality.as_mut(), Published::Changes);
            since = match sent.await? {
                Ok(frontier) => frontier,
                Err(Disconnected) => return Ok(Err(Disconnected)),
            };
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends changes from the feed and advances `since`, until the subscriber must poll itself.
    async fn follow_feed(
        &mut self,
        reader: &dyn ViewReader,
        feed: &mut Option<KeyedReader>,
        since: &mut Frontier,
    ) -> Result<Result<(), Disconnected>, ViewAccessError> {
        while let Some(keyed) = feed.as_mut() {
            let next = tokio::select! {
                biased;
                () = self.sender.parts.closed() => return Ok(Err(Disconnected)),
                next = keyed.next(since) => next,
            };
            match next {
                Next::Changes(changes, frontier) => {
                    let kind =
                        if changes.is_empty() { Published::Changes } else { Published::Routed };
                    let changed = keyed_groups::received(&self.view, &changes, frontier);
                    let changed = changed.map_err(|error| self.computed(error))?;
                    match self.publish(reader, changed, since, None, kind).await? {
                        Ok(frontier) => *since = frontier,
                        Err(Disconnected) => return Ok(Err(Disconnected)),
                    }
                }
                Next::Behind => break,
                Next::Closed => *feed = None,
            }
        }
        Ok(Ok(()))
    }

    /// Sends the changes after `before`, except those held back until they are final. Returns the
    /// frontier from which to poll next.
    async fn publish(
        &mut self,
        reader: &dyn ViewReader,
        mut changed: GroupsChanged,
        before: &Frontier,
        finality: Option<&mut Finality>,
        kind: Published,
    ) -> Result<Result<Frontier, Disconnected>, ViewAccessError> {
        if let Some(key) = self.key.as_ref().filter(|_| kind != Published::Routed) {
            let restricted = keyed_groups::restrict(&self.view, key, &mut changed);
            restricted.map_err(|error| self.computed(error))?;
        }
        let mut sent = changed.frontier.clone();
        if let Some(finality) = finality {
            let watermark = finality.watermark(&changed);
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
                changed.groups.extend(read.part(0).await?);
            }
            sent = finality.sent(&changed.frontier);
        }
        if let Some(policy) = &mut self.policy {
            policy.restrict(&self.view, &mut changed).await?;
        }
        let rows = match kind {
            Published::Changes | Published::Routed => self.changes(&changed),
            Published::Snapshot { .. } => {
                changed.groups.iter().map(|groups| self.upserts(groups)).collect()
            }
        };
        let rows = rows.map_err(|error| self.computed(error))?;
        // A frontier without rows would reveal that a hidden group has the key.
        if kind == Published::Routed && rows.iter().all(|batch| batch.num_rows() == 0) {
            return Ok(Ok(changed.frontier));
        }
        let sent = (self.view.stream.definition.name.clone(), sent);
        let sent = (kind != Published::Snapshot { is_complete: false }).then_some(sent);
        Ok(match self.sender.send(&rows, sent).await {
            Ok(()) => Ok(changed.frontier),
            Err(Disconnected) => Err(Disconnected),
        })
    }

    async fn start(
        &mut self,
        reader: &dyn ViewReader,
        from: &Begin,
    ) -> Result<Start, ViewAccessError> {
        let latest = Wait::For(Freshness::Linearizable);
        let wanted = self.key.as_ref().map_or(Ok(Keys::All), |key| self.view.keys_with(key));
        let wanted = wanted.map_err(|error| self.computed(error))?;
        let remembering = self.policy.as_mut().filter(|policy| policy.remembers_keys());
        match from {
            Begin::Now => {
                let keys = if remembering.is_some() { wanted } else { Keys::These(Vec::new()) };
                let read = reader.read(&self.view, &latest, keys).await?;
                if let Some(policy) = remembering {
                    for part in 0..read.groups.parts() {
                        policy.restrict(&self.view, &mut read.changes(part).await?).await?;
                    }
                }
                Ok(Start::At(read.frontier))
            }
            // Nothing tells which groups the subscriber could see at that frontier.
            Begin::Frontier { .. } if remembering.is_some() => {
                Err(ViewAccessError::Forgotten { view: self.view.name.clone() })
            }
            Begin::Snapshot => Ok(Start::With(reader.read(&self.view, &latest, wanted).await?)),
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
        self.sender.marked(UPSERT, rows.columns().to_vec(), rows.num_rows())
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
            batches.push(self.sender.marked(UPSERT, rows.columns().to_vec(), rows.num_rows())?);
        }
        Ok(batches)
    }

    /// Returns removal rows for `groups`, in which only the key columns are set.
    fn removed(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        self.sender.marked(
            REMOVE,
            self.view.key_rows(groups)?.columns().to_vec(),
            groups.num_rows(),
        )
    }

    fn computed(&self, reason: EvaluateError) -> ViewAccessError {
        ViewAccessError::Computed { view: self.view.name.clone(), reason }
    }
}

/// What a subscriber is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Published {
    /// A part of the first rows, which needs no removals. The last part has the frontier.
    Snapshot {
        is_complete: bool,
    },
    Changes,
    /// Changes that the feed has found by the subscriber's key.
    Routed,
}

enum Start {
    At(Frontier),
    With(GroupsRead),
}
