//! Keeps a stream for each change log of the catalog, and writes the logs that this node owns.
//!
//! The writer runs on the owner of the log's partition, so Raft chooses it and fails it over. A
//! former owner that has not noticed is fenced by the epoch of the log's producer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::change_log::{DATA, LAYOUT, SNAPSHOT, WEIGHT, stream_definition};
use alluvium_core::ids::{GroupId, StreamId};
use alluvium_core::meta::holds::Inputs;
use alluvium_core::stream::Stream;
use alluvium_core::view::{ChangeLog, View};
use alluvium_query::SqlError;
use alluvium_query::change_records::Step;
use alluvium_query::host::HostError;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{engine, trimming, view_of, writer};
use crate::node::Node;

/// The longest time between two rounds. Changes of the catalog and of owners start one at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The bounds of the pause between two attempts, which doubles while they fail.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The time for which a writer may fail before the node warns of it. It outlasts a failover.
const FAILURE_TOLERATED: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut owners = node.cluster.changes();
    let mut catalog = node.views.changes();
    // Dropping a set ends its task.
    let mut tasks: BTreeMap<StreamId, JoinSet<()>> = BTreeMap::new();
    loop {
        let (streams, views) = node.views.catalogs();
        let generations = views.values().flat_map(|it| it.next.iter().chain([&it.current]));
        let wanted = BTreeMap::from_iter(generations.filter_map(|view| {
            Some((view.definition.options.change_log?.stream_name(), view.as_ref()))
        }));
        let existing = Vec::from_iter(streams.values().filter(|stream| is_log(&node, stream)));
        let leads = |group| node.cluster.owner(group) == Some(node.cluster.me());

        let mut former = std::mem::take(&mut tasks);
        for stream in existing.iter().filter(|stream| leads(stream.groups[0])) {
            let mut task = former.remove(&stream.id).unwrap_or_default();
            task.try_join_next();
            if task.is_empty() {
                task.spawn(maintain(Arc::clone(&node), Arc::clone(stream)));
            }
            tasks.insert(stream.id, task);
        }
        drop(former);
        node.log_failures.lock().retain(|name, _| match streams.get(name) {
            Some(stream) => tasks.contains_key(&stream.id),
            None => wanted.contains_key(name),
        });

        if leads(GroupId::META) {
            // A view gets its log before the stream is made, so these belong to none.
            for stream in existing.iter().filter(|it| !wanted.contains_key(&it.definition.name)) {
                if let Err(error) = drop_log(&node, &stream.definition.name).await {
                    tracing::debug!(%error, "cannot drop a change log; will retry");
                }
            }
            for (name, view) in wanted.iter().filter(|(name, _)| !streams.contains_key(*name)) {
                let inputs = Inputs::of(&view.definition.reads, &streams, &views);
                let definition = stream_definition(name.clone(), &inputs.streams);
                if let Err(error) = engine(&node).host().create_stream(definition, true, None).await
                {
                    warn_of(&node, name, view, &error.into());
                }
            }
        }
        tokio::select! {
            () = node.stopping.cancelled() => return,
            Ok(()) = catalog.changed() => {}
            Ok(()) = owners.changed(), if !wanted.is_empty() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if wanted.len() + existing.len() != 0 => {}
        }
    }
}

/// Returns true for the stream of a change log, and false for a user's stream with such a name.
fn is_log(node: &Node, stream: &Stream) -> bool {
    let name = &stream.definition.name;
    let columns = stream.definition.schema.columns().iter().map(|column| column.name.as_str());
    ChangeLog::id_of(name).is_some()
        && columns.take(4).eq([LAYOUT, SNAPSHOT, WEIGHT, DATA])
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
