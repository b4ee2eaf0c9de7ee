//! Runs this node's [share](alluvium_core::foreign::placement) of the sources and sinks.
//!
//! Each is a [`Task`] that may be cancelled at any point, and is started again after a failure, a
//! move to another node, or a change to anything that it uses. A node that is frozen or cut off
//! learns of a move late, and runs the task meanwhile. What makes that safe is the task's own:
//!
//! | module | copies | resumes from | excludes its former self by |
//! |---|---|---|---|
//! | `source::postgres` | PostgreSQL into tables | the position in its ledger | the attempt in that ledger, and a lock |
//! | `source::postgres_comparison` | the same, by comparing | nothing | the producer's epoch |
//! | `source::files` | files into a stream | its table of files | the producer's epoch |
//! | `sink::postgres` | a view into PostgreSQL | the position that it commits there, or a comparison | the attempt beside that position, and an advisory lock |
//! | `sink::files` | a stream into Parquet | the appends that its files list | files that are never replaced |
//! | `source::kafka` | Kafka into a stream | the positions of its producers | their epochs |
//! | `source::mirror` | the same, with its offsets | the ends of the stream | the producer's epoch |
//! | `sink::records` | a raw stream into Kafka | the offsets of its group | its transactional id |
//! | `sink::kafka` | a view into Kafka | a comparison | a check before each write |
//! | `sink::webhook` | a stream or view into requests | its ledger | the producer's epoch, and a check before each request |

mod sink;
mod source;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::foreign::{Definition, ForeignCatalog, ForeignObject, Status};
use alluvium_core::ids::ViewId;
use alluvium_core::meta::version::{CHANGE_LOGS, SCHEMA_SOURCES};
use alluvium_core::meta::{ForeignChange, ForeignCommand, MetaCommand};
use alluvium_core::stream::StreamDefinition;
use alluvium_core::time::Time;
use tokio::task::{JoinHandle, JoinSet};

use self::task::Task;
use crate::change_log::log_of;
use crate::node::Node;

pub(crate) use self::sink::webhook::ledger_of_sink;
pub use self::source::mirrored_groups::{is_mirror, mirrored_positions};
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
    change_log: Option<u64>,
    /// True for a sink, once subscriptions resume.
    resumes: bool,
    is_permitted: bool,
    /// The last change to this node's liveness or state. Another node may have run the task before
    /// that, even if this one has noticed no move.
    member_since: Option<Time>,
    /// The number of stand-ins so far, for the same reason.
    stand_ins: u64,
}

struct Running {
    task: Arc<Task>,
    premises: Premises,
    handle: JoinHandle<()>,
    reported: Stopwatch,
    /// The report that is under way, if any.
    reporting: JoinSet<()>,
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
        // A task starts from the status in the catalog, which is old on a node that has been away.
        let may_take_over = has_unstarted(&node, &running)
            && node.availability().is_ok()
            && node.meta.catch_up().await.is_ok();
        let (catalog, mut before) =
            (node.cluster.known().foreign.clone(), std::mem::take(&mut running));
        for object in catalog.values().filter(|object| runs_here(&node, object)) {
            if !may_take_over && !before.contains_key(&object.id) {
                continue;
            }
            let Some(task) = Task::new(&node, &catalog, object) else { continue };
            let premises = Premises::of(&task, &catalog, object);
            let kept = before
                .remove(&object.id)
                .filter(|it| it.premises == premises && !it.handle.is_finished());
            let mut current = kept.unwrap_or_else(|| {
                let task = Arc::new(task);
                let handle = tokio::spawn(Arc::clone(&task).run());
                let reporting = JoinSet::new();
                Running { task, premises, handle, reported: Stopwatch::start(), reporting }
            });
            current.report(object);
            running.insert(object.id, current);
        }
        drop(before);
        // Only running tasks need the timer, which reports their status.
        if running.is_empty() {
            node.wait_for_cluster(|| has_unstarted(&node, &BTreeMap::new())).await;
        }
        node.pause(CHECK_INTERVAL).await;
    }
}

/// Returns true for a source or sink that this node is to run, as far as it knows.
fn runs_here(node: &Node, object: &ForeignObject) -> bool {
    object.definition.link().is_some()
        && !object.is_paused
        && node.cluster.link_runner(object) == Some(node.cluster.me())
}

fn has_unstarted(node: &Node, running: &BTreeMap<u64, Running>) -> bool {
    let known = node.cluster.known();
    known
        .foreign
        .values()
        .any(|object| !running.contains_key(&object.id) && runs_here(node, object))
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
        let cluster = &task.node.cluster;
        Premises {
            definitions,
            streams: served.map(|served| served.stream.definition.clone()).collect(),
            has_gates: object.replication_link().is_some()
                && SCHEMA_SOURCES <= cluster.known().version,
            view: task.node.views.catalog().get(&task.link.local).map(|entry| entry.current.id),
            change_log: log_of(&task.node, &task.link.local).map(|log| log.id),
            resumes: matches!(object.definition, Definition::Sink(..))
                && CHANGE_LOGS <= cluster.known().version,
            is_permitted: task.check_privileges().is_ok(),
            member_since: cluster.known().members.get(&cluster.me()).map(|me| me.changed_at),
            stand_ins: object.stand_in.count,
        }
    }
}

impl Running {
    fn report(&mut self, object: &ForeignObject) {
        self.reporting.try_join_next();
        if !self.reporting.is_empty() {
            return;
        }
        let (status, known) = (self.task.status(), &object.status);
        let state = |it: &Status| (it.is_failing, it.is_following);
        if status != *known
            && (state(&status) != state(known) || REPORT_INTERVAL <= self.reported.elapsed())
        {
            let change = ForeignChange::Report(object.definition.kind(), object.id, status);
            let command =
                MetaCommand::Foreign(ForeignCommand { name: object.name.clone(), change });
            let task = Arc::clone(&self.task);
            // A report that is lost, or overwritten by a former runner's last one, is made again,
            // since the catalog then differs.
            self.reporting.spawn(async move {
                if task.check_in_charge().await.is_ok() {
                    let _ = Box::pin(task.node.meta.change(command)).await;
                }
            });
            self.reported = Stopwatch::start();
        }
    }
}
