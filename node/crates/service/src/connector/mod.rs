//! Runs the sources and sinks, on the leader of the meta group.
//!
//! Each is a [`Task`] that may be cancelled at any point, and is started again after a failure, a
//! change of leader, or a change to anything that it uses. What makes that safe is the task's own:
//!
//! | module | copies | resumes from | excludes its former self by |
//! |---|---|---|---|
//! | `source::postgres` | PostgreSQL into tables | the position in its ledger | the attempt in that ledger, and a lock |
//! | `source::postgres_comparison` | the same, by comparing | nothing | the producer's epoch |
//! | `source::files` | files into a stream | its table of files | the producer's epoch |
//! | `sink::postgres` | a view into PostgreSQL | a comparison | an advisory lock |
//! | `sink::files` | a stream into Parquet | the appends that its files list | files that are never replaced |
//! | `source::kafka` | Kafka into a stream | the positions of its producers | their epochs |
//! | `sink::kafka` | a view into Kafka | a comparison | nothing: it stops when its node does not lead |
//! | `sink::webhook` | a stream or view into requests | its ledger | the producer's epoch, and a check before each request |

mod sink;
mod source;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::foreign::{Definition, ForeignCatalog, ForeignObject, Status};
use alluvium_core::ids::{GroupId, ViewId};
use alluvium_core::meta::version::SCHEMA_SOURCES;
use alluvium_core::meta::{ForeignChange, ForeignCommand, MetaCommand};
use alluvium_core::stream::StreamDefinition;
use tokio::task::{JoinHandle, JoinSet};

use self::task::Task;
use crate::node::Node;

pub(crate) use self::sink::webhook::ledger_of_sink;
pub(crate) use self::source::postgres::PostgresSource;
pub(crate) use self::source::writer::{is_producer_of, stream_of_producer};

/// The interval at which the running tasks are compared with the catalog.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The shortest interval between two reports of mere progress. Each is an entry in the meta log.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Everything that a task takes for granted.
#[derive(PartialEq)]
struct Premises {
    /// Those of the source or sink, its server and its secrets.
    definitions: Vec<Definition>,
    streams: Vec<StreamDefinition>,
    /// True for a source that replicates, once it has gates and transactions.
    has_gates: bool,
    view: Option<ViewId>,
    is_permitted: bool,
}

struct Running {
    task: Arc<Task>,
    premises: Premises,
    handle: JoinHandle<()>,
    reported: Stopwatch,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// Keeps the tasks equal to the catalog's sources and sinks until the node stops.
pub async fn run(node: Arc<Node>) {
    // Dropping the set ends the watch.
    let mut watch = JoinSet::new();
    watch.spawn(source::postgres::slot::watch(Arc::clone(&node)));
    let mut running: BTreeMap<u64, Running> = BTreeMap::new();
    while !node.is_stopping() {
        let (catalog, mut before) =
            (node.cluster.known().foreign.clone(), std::mem::take(&mut running));
        let wanted = catalog.values().filter(|it| is_leader(&node) && !it.is_paused);
        for object in wanted {
            let Some(task) = Task::new(&node, &catalog, object) else { continue };
            let premises = Premises::of(&task, &catalog, object);
            let kept = before
                .remove(&object.id)
                .filter(|it| it.premises == premises && !it.handle.is_finished());
            let mut current = kept.unwrap_or_else(|| {
                let task = Arc::new(task);
                let handle = tokio::spawn(Arc::clone(&task).run());
                Running { task, premises, handle, reported: Stopwatch::start() }
            });
            current.report(&node, object);
            running.insert(object.id, current);
        }
        drop(before);
        // Only running tasks need the timer, which reports their status.
        if running.is_empty() {
            node.wait_for_cluster(|| is_leader(&node) && !node.cluster.known().foreign.is_empty())
                .await;
        }
        node.pause(CHECK_INTERVAL).await;
    }
}

fn is_leader(node: &Node) -> bool {
    node.cluster.owner(GroupId::META) == Some(node.cluster.me())
}

impl Premises {
    fn of(task: &Task, catalog: &ForeignCatalog, object: &ForeignObject) -> Premises {
        let (mut definitions, mut left) = (Vec::new(), vec![object.key()]);
        while let Some(key) = left.pop() {
            let Some(used) = catalog.get(&key) else { continue };
            left.extend(used.definition.uses());
            definitions.push(used.definition.clone());
        }
        let served = task.link.locals().filter_map(|name| task.node.streams.get(name));
        Premises {
            definitions,
            streams: served.map(|served| served.stream.definition.clone()).collect(),
            has_gates: object.replication_link().is_some()
                && SCHEMA_SOURCES <= task.node.cluster.known().version,
            view: task.node.views.catalog().get(&task.link.local).map(|entry| entry.current.id),
            is_permitted: task.check_privileges().is_ok(),
        }
    }
}

impl Running {
    fn report(&mut self, node: &Node, object: &ForeignObject) {
        let (status, known) = (self.task.status(), &object.status);
        let state = |it: &Status| (it.is_failing, it.is_following);
        if status != *known
            && (state(&status) != state(known) || REPORT_INTERVAL <= self.reported.elapsed())
        {
            let change = ForeignChange::Report(object.definition.kind(), object.id, status);
            let (meta, name) = (Arc::clone(&node.meta), object.name.clone());
            // A report that is lost is made again, since the catalog still differs.
            tokio::spawn(async move {
                meta.propose_here(MetaCommand::Foreign(ForeignCommand { name, change })).await
            });
            self.reported = Stopwatch::start();
        }
    }
}
