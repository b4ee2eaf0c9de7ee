//! Copies the offsets that groups have committed for a mirrored topic.
//!
//! A group begins at such an offset where it has none of its own. The mirror copies all groups at
//! an interval, for the time when Kafka is gone. A group that arrives earlier is looked up at that
//! moment, so it repeats nothing before its last commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Stream;
use alluvium_query::SqlError;
use parking_lot::Mutex;

use crate::connector::task::{Result, Task};
use crate::node::Node;
use crate::subscription::consumers::{Commit, Consumer, Consumers};

/// The bounds of the pause between two rounds. Each group costs a connection, so the pause is ten
/// times the length of a round.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The longest wait of a group for Kafka, after which it gets the copied offsets.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns true if a source mirrors a topic into a stream.
#[must_use]
pub fn is_mirror(node: &Node, stream: &Stream) -> bool {
    node.cluster.known().foreign.values().any(|source| source.mirrors(&stream.definition.name))
}

/// Returns the offsets that a group has in the topics of present and former mirrors. Kafka is asked
/// for those in `wanted`, on which the caller has checked the privileges.
pub async fn mirrored_positions(
    node: &Arc<Node>,
    group: &Consumer,
    wanted: &[Arc<Stream>],
) -> std::result::Result<Vec<Commit>, SqlError> {
    let catalog = node.cluster.known().foreign.clone();
    let mut lookups = Vec::new();
    for source in catalog.values().filter(|source| !source.is_paused) {
        if wanted.iter().any(|stream| source.mirrors(&stream.definition.name))
            && let Some(task) = Task::new(node, &catalog, source)
        {
            let lookup = async move { committed(&task, &group.key()[1]).await };
            lookups.push(tokio::time::timeout(LOOKUP_TIMEOUT, lookup));
        }
    }
    let mut latest = Vec::new();
    for found in futures::future::join_all(lookups).await {
        if let Ok(Ok(commits)) = found {
            latest.extend(commits);
        } else {
            tracing::warn!("cannot ask Kafka for a group's offsets; it gets those last copied");
        }
    }
    let consumers = Consumers::of(node);
    consumers.store_mirrored(group, &latest).await?;
    consumers.mirrored(group, latest).await
}

/// Copies the offsets of all groups until it is cancelled. `failure` has the last round's error.
pub(super) async fn follow(task: &Task, failure: &Mutex<Option<String>>) {
    let mut copied = BTreeMap::new();
    loop {
        let watch = Stopwatch::start();
        let error = Box::pin(round(task, &mut copied)).await.err();
        *failure.lock() =
            error.map(|error| format!("records are copied, but not all groups: {error}"));
        tokio::time::sleep((10 * watch.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

async fn round(task: &Task, copied: &mut BTreeMap<String, Vec<Commit>>) -> Result<()> {
    let topic = task.link.remote.to_string();
    let names =
        task.node.connectors.kafka_reader(&task.settings()?, &topic).await?.groups().await?;
    let mut before = std::mem::take(copied);
    let mut outcome = Ok(());
    for name in names {
        let Ok(group) = Consumer::new(&Caller::Unrestricted, &name) else { continue };
        match committed(task, &name).await {
            Ok(commits) => {
                if before.remove(&name).as_ref() != Some(&commits) {
                    Consumers::of(&task.node).store_mirrored(&group, &commits).await?;
                }
                copied.insert(name, commits);
            }
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

async fn committed(task: &Task, group: &str) -> Result<Vec<Commit>> {
    task.check_privileges()?;
    let stream = task.stream()?.id;
    let topic = task.link.remote.to_string();
    let reader = task.node.connectors.kafka_group_reader(&task.settings()?, &topic, group).await?;
    let commits = reader.committed().await?.into_iter().map(|(number, (offset, metadata))| {
        let partition = PartitionNumber(number.cast_unsigned());
        Commit { stream, partition, next: Offset(offset.cast_unsigned()), metadata }
    });
    Ok(commits.collect())
}
