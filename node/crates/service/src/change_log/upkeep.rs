//! Keeps a stream for each change log of the catalog, and writes the logs that this node owns.
//!
//! The writer runs on the owner of the log's partition, so Raft chooses it and fails it over. A
//! former owner that has not noticed is fenced by the epoch of the log's producer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::change_log::{DATA, LAYOUT, SNAPSHOT, WEIGHT, stream_definition};
use alluvium_core::ids::GroupId;
use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::holds::Inputs;
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::{ChangeLog, View, ViewCatalog};
use alluvium_query::SqlError;
use alluvium_query::change_records::Step;
use alluvium_query::host::HostError;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::{engine, lease, trimming, view_of, writer};
use crate::node::Node;

/// The longest time between two rounds. Changes of the catalog and of owners start one at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of the pause between two attempts, which doubles while they fail.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The time for which a writer may fail before the node warns of it. It outlasts a failover.
const FAILURE_TOLERATED: Duration = Duration::from_secs(10);

/// The logs of one version of the catalogs. It spares idle rounds a search of those.
struct Logs {
    streams: StreamCatalog,
    views: ViewCatalog,
    /// The logs that views have, by id.
    wanted: BTreeMap<u64, (ChangeLog, Arc<View>)>,
    /// The streams of logs, by id, each with the group of its partition.
    existing: BTreeMap<u64, (GroupId, Arc<Stream>)>,
}

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut owners = node.cluster.changes();
    let mut catalog = node.views.changes();
    let leads = |group| node.cluster.owner(group) == Some(node.cluster.me());
    let mut logs = Logs::of(&node);
    let mut leading: Option<Stopwatch> = None;
    // Dropping the set ends its tasks.
    let mut running = JoinSet::new();
    let mut tasks: BTreeMap<GroupId, AbortHandle> = BTreeMap::new();
    loop {
        let (streams, views) = node.views.catalogs();
        if !Arc::ptr_eq(&streams, &logs.streams) || !Arc::ptr_eq(&views, &logs.views) {
            logs = Logs::of(&node);
        }

        // Run a task for each log that this node owns. One that has ended is replaced.
        while let Some(ended) = running.try_join_next_with_id() {
            let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
            tasks.retain(|_, task| task.id() != id);
        }
        let owned = logs.existing.values().filter(|(group, _)| leads(*group));
        let owned = BTreeMap::from_iter(owned.map(|(group, stream)| (*group, stream)));
        if !tasks.keys().eq(owned.keys()) {
            for (_, task) in tasks.extract_if(.., |group, _| !owned.contains_key(group)) {
                task.abort();
            }
            for (group, stream) in owned {
                let start = || running.spawn(maintain(Arc::clone(&node), Arc::clone(stream)));
                tasks.entry(group).or_insert_with(start);
            }
        }
        node.log_failures.lock().retain(|name, _| match logs.streams.get(name) {
            Some(stream) => tasks.contains_key(&stream.groups[0]),
            None => ChangeLog::id_of(name).is_some_and(|id| logs.wanted.contains_key(&id)),
        });

        if leads(GroupId::META) {
            logs.match_streams(&node).await;
            logs.expire(&node, leading.get_or_insert_with(Stopwatch::start).elapsed()).await;
        } else {
            leading = None;
        }
        let has_logs = logs.wanted.len() + logs.existing.len() != 0;
        tokio::select! {
            () = node.stopping.cancelled() => return,
            Ok(()) = catalog.changed() => {}
            Ok(()) = owners.changed(), if has_logs => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if has_logs => {}
        }
    }
}

impl Logs {
    fn of(node: &Node) -> Logs {
        let (streams, views) = node.views.catalogs();
        let generations = views.values().flat_map(|it| it.next.iter().chain([&it.current]));
        let wanted = BTreeMap::from_iter(generations.filter_map(|view| {
            let log = view.definition.options.change_log?;
            Some((log.id, (log, Arc::clone(view))))
        }));
        let existing = BTreeMap::from_iter(streams.values().filter_map(|stream| {
            let id = ChangeLog::id_of(&stream.definition.name).filter(|_| is_log(node, stream))?;
            Some((id, (stream.groups[0], Arc::clone(stream))))
        }));
        Logs { streams, views, wanted, existing }
    }

    /// Creates the streams that logs lack, and drops those of no log.
    async fn match_streams(&self, node: &Node) {
        if self.wanted.keys().eq(self.existing.keys()) {
            return;
        }

        // A view gets its log before the stream is made. It may just have got the same one again.
        for (id, (_, stream)) in &self.existing {
            let name = &stream.definition.name;
            if !self.wanted.contains_key(id)
                && view_of(node, name).is_none()
                && let Err(error) = drop_log(node, name).await
            {
                tracing::debug!(%error, "cannot drop a change log; will retry");
            }
        }
        for (log, view) in self.wanted.values() {
            if self.existing.contains_key(&log.id) || self.streams.contains_key(&log.stream_name())
            {
                continue;
            }
            let inputs = Inputs::of(&view.definition.reads, &self.streams, &self.views);
            let definition = stream_definition(log.stream_name(), &inputs.streams);
            if let Err(error) = engine(node).host().create_stream(definition, true, None).await {
                warn_of(node, &log.stream_name(), view, &error.into());
            }
        }
    }

    /// Takes from one view the implicit log that nobody follows any more. That starts another
    /// round.
    async fn expire(&self, node: &Node, leading: Duration) {
        let Some(now) = node.cluster.clock().for_expiry() else { return };
        let expired = self.wanted.values().find(|(log, _)| lease::has_expired(*log, now, leading));
        let Some((log, view)) = expired else { return };
        let command = SetChangeLog::expire(view.definition.name.clone(), *log);
        if let Err(error) = engine(node).host().set_change_log(command).await {
            tracing::debug!(%error, "cannot remove an unused change log; will retry");
        }
    }
}

/// Returns true for the stream of a change log, and false for a user's stream with such a name.
fn is_log(node: &Node, stream: &Stream) -> bool {
    let name = &stream.definition.name;
    let columns = stream.definition.schema.columns().iter().map(|column| column.name.as_str());
    columns.take(4).eq([LAYOUT, SNAPSHOT, WEIGHT, DATA])
        && node.cluster.known().access.owner(name).is_none()
}

async fn drop_log(node: &Node, stream: &str) -> Result<(), HostError> {
    let engine = engine(node);
    engine.host().drop_producer(stream, true).await?;
    engine.host().drop_stream(stream, true, true).await
}

/// Adds a warning to the node's status. The error may quote a row, so only its outline is kept.
fn warn_of(node: &Node, stream: &str, view: &View, error: &SqlError) {
    let view = &view.definition.name;
    let cause = error.outline();
    let warning = format!("the change log of view \"{view}\" is not written: {cause}");
    if node.log_failures.lock().insert(stream.to_owned(), warning).is_none() {
        tracing::warn!(view, cause, "cannot write a change log; will retry");
    }
}

async fn maintain(node: Arc<Node>, stream: Arc<Stream>) {
    let last = watch::Sender::new(None);
    tokio::select! {
        () = Box::pin(write(&node, &stream, &last)) => {}
        () = Box::pin(trimming::run(&node, &stream, &last)) => {}
    }
}

/// Runs one attempt of the writer after another.
async fn write(node: &Node, stream: &Arc<Stream>, last: &watch::Sender<Option<Step>>) {
    let mut backoff = BACKOFF_MIN;
    let mut healthy = Stopwatch::start();
    loop {
        // The log of a replacement is written only once that is the current generation.
        let mut catalog = node.views.changes();
        let Some(view) = view_of(node, &stream.definition.name) else {
            if catalog.changed().await.is_err() {
                return;
            }
            continue;
        };

        // An attempt has succeeded once it outlives its first step.
        let mut steps = last.subscribe();
        let recovery = async {
            drop(steps.changed().await);
            tokio::time::sleep(CHECK_INTERVAL).await;
            node.log_failures.lock().remove(&stream.definition.name);
        };
        let mut attempt = Box::pin(writer::attempt(node, stream, last));
        let outcome = tokio::select! {
            outcome = &mut attempt => outcome,
            () = recovery => {
                let outcome = attempt.await;
                healthy = Stopwatch::start();
                backoff = BACKOFF_MIN;
                outcome
            }
        };

        match outcome {
            Ok(()) => backoff = BACKOFF_MIN,
            Err(error) if healthy.elapsed() < FAILURE_TOLERATED => {
                tracing::debug!(error = error.outline(), "a change log was interrupted");
            }
            Err(error) => warn_of(node, &stream.definition.name, &view, &error),
        }
        tokio::time::sleep(backoff).await;
        backoff = (2 * backoff).min(BACKOFF_MAX);
    }
}
