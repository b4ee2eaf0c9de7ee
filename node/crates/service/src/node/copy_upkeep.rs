//! The task that keeps one copy of a table or dataflow current, so that reads find little left to
//! do. It sleeps until a partition has new events or its assignment is renewed.
//!
//! The first node whose copy has caught up makes a new generation the current one. Other
//! nodes then read that copy until their own has caught up. The catalog lets an heir wait for all.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::Offset;
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::holds::InputVersion;
use alluvium_core::meta::rounds::Run;
use alluvium_core::view::View;
use alluvium_dataflow::copies::{CopyStatus, Dataflows};
use alluvium_query::{ErrorKind, SqlError};
use alluvium_runtime::partition::Serving;
use alluvium_views::dataflow::Closed;
use futures::future::select_all;
use tokio::sync::watch;

use super::Node;
use crate::read::ends::POLL_INTERVAL;
use crate::view::dataflow_lag::Lag;

/// The least time between two attempts. The events of one interval share a step.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// The least time while the copy has work on indexes, or subscribers, which unlike statements
/// cannot advance it. It keeps the task from spinning on events that no cut includes yet.
const URGENT_INTERVAL: Duration = Duration::from_millis(2);

/// The interval at which a view with `now()` follows the clock.
const TIME_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which a copy deletes what its readers have had, or asks a table to lend.
const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// The age of the task before it first trims. After a start, the readers must open their state.
const FIRST_TRIM: Duration = Duration::from_secs(5);

/// A companion without subscribers rests this many times as long as it has worked, up to a limit.
/// Its fold thus keeps most of its speed, and each step combines more changes.
const COMPANION_REST: u32 = 3;
const COMPANION_REST_MAX: Duration = Duration::from_secs(2);

/// The least time between two rounds that shard 0 or a reader adds, without and with subscribers.
/// That of shard 0 grows by as much with each [`ROUNDS_PER_INTERVAL`] rounds that are not settled.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
const URGENT_ROUND_INTERVAL: Duration = Duration::from_millis(10);
const ROUNDS_PER_INTERVAL: u64 = 128;

/// The pause after a failure in a round, for which other shards may wait.
const ROUND_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The pause after a failure. A read does not wait for it, but tries at once.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// What the catalog says about a copy.
#[derive(Clone)]
pub(super) struct Assignment {
    pub view: Arc<View>,
    /// True if the generation is built and current.
    pub is_switched: bool,
    /// The version of what it reads.
    pub inputs: InputVersion,
}

/// The state of the task.
pub(super) struct CopyUpkeep {
    node: Arc<Node>,
    dataflows: Arc<Dataflows>,
    shard: u32,
    /// True if the copy had subscribers when it was last found unlocked.
    has_subscribers: bool,
    /// The ends of the partitions without a replica here.
    remote_ends: Vec<watch::Receiver<Range<Offset>>>,
    /// True if one of them has closed since the last attempt. The next one reports a lost owner.
    has_lost_end: bool,
    /// Runs since the task began, and the time by it at which the next trim is due.
    age: Stopwatch,
    trim_at: Duration,
}

/// The last attempt to advance the copy.
struct Attempt {
    view: Arc<View>,
    inputs: InputVersion,
    took: Duration,
    /// Runs since the attempt began, or since it failed.
    since: Stopwatch,
    has_failed: bool,
}

/// The condition for the next attempt. Intervals count from the last one.
enum Due {
    /// After an interval, whatever events arrive.
    After(Duration),
    /// Once there are new events, or after an interval if there is one.
    OnEvents(Option<Duration>),
    /// Once the rounds of the view change.
    OnRounds,
}

impl CopyUpkeep {
    pub fn new(node: Arc<Node>, dataflows: Arc<Dataflows>, shard: u32) -> CopyUpkeep {
        CopyUpkeep {
            node,
            dataflows,
            shard,
            has_subscribers: false,
            remote_ends: Vec::new(),
            has_lost_end: false,
            age: Stopwatch::start(),
            trim_at: FIRST_TRIM,
        }
    }

    /// Maintains the copy until the channel closes or the node stops.
    pub async fn run(mut self, mut assignments: watch::Receiver<Assignment>) {
        let first = assignments.borrow_and_update().clone();
        let mut last = self.attempt(first).await;
        while !self.node.is_stopping() && assignments.has_changed().is_ok() {
            let assignment = assignments.borrow_and_update().clone();
            let mut statuses = self.dataflows.statuses(assignment.view.id).into_iter();
            let (_, status) = statuses.find(|(shard, _)| *shard == self.shard).unwrap_or_default();

            let trim_in =
                status.has_untrimmed().then(|| self.trim_at.saturating_sub(self.age.elapsed()));
            if trim_in == Some(Duration::ZERO) {
                // A store that cannot be written also fails the next step, which reports that.
                drop(self.dataflows.trim(assignment.view.id).await);
                self.trim_at = self.age.elapsed() + TRIM_INTERVAL;
                continue;
            }

            // Subscribe before the lag is measured, so that no event falls between the two.
            let mut runs = self.node.cluster.runs();
            let run = runs.borrow().of(assignment.view.id).cloned();
            let has_stages = assignment.view.definition.options.has_stages();
            let mut ends = self.local_ends(&status);
            // The former receivers keep their pollers running until the new ones exist.
            let former = std::mem::take(&mut self.remote_ends);
            self.has_lost_end |= former.iter().any(|end| end.has_changed().is_err());
            let due = match &run {
                Some(run) => self.due_in_run(run, &assignment, &status, &last),
                None => self.due(&assignment, &status, &last),
            };
            drop(former);
            let interval = match due {
                Due::OnRounds => {
                    ends.clear();
                    None
                }
                Due::After(interval) => {
                    ends.clear();
                    Some(interval)
                }
                Due::OnEvents(interval) => interval,
            };

            let wait = interval.map(|interval| interval.saturating_sub(last.since.elapsed()));
            if wait == Some(Duration::ZERO) {
                self.has_lost_end = false;
                last = self.attempt(assignment).await;
                continue;
            }
            let wait = wait.into_iter().chain(trim_in).min();
            let id = assignment.view.id;
            let extent =
                |run: &Arc<Run>| (run.id, run.settled, run.newest(), run.readers.first_needed());
            let known = run.as_ref().map(extent);
            let rounds =
                async { runs.wait_for(|runs| runs.of(id).map(extent) != known).await.is_ok() };
            tokio::select! {
                () = self.node.stopping.cancelled() => {}
                _ = assignments.changed() => {}
                true = rounds, if has_stages => {}
                _ = any_changed(&mut ends) => {}
                is_open = any_changed(&mut self.remote_ends) => {
                    // An owner that does not respond must not be asked in a tight loop.
                    if !is_open {
                        tokio::time::sleep(BATCH_INTERVAL).await;
                    }
                }
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
            }
        }
    }

    /// Subscribes to the end of each local replica that the copy reads.
    fn local_ends(&self, status: &CopyStatus) -> Vec<watch::Receiver<Offset>> {
        let ids = status.progress.frontiers.keys();
        let sources = Vec::from_iter(ids.filter_map(|id| self.node.streams.with_id(*id)));
        let partitions = sources.iter().flat_map(|served| &served.partitions);
        let partitions = partitions.filter(|partition| status.reads(partition.number));
        let ends = partitions.filter_map(|partition| match &partition.serving {
            Serving::Running { advanced, .. } => Some(advanced.subscribe()),
            Serving::Damaged { .. } | Serving::Remote => None,
        });
        ends.collect()
    }

    /// Watches the remote partitions that the copy reads. Returns true if one has new events.
    fn watch_remote(&mut self, view: &View, status: &CopyStatus) -> bool {
        let found = self.dataflows.has_subscribers(view.id, self.shard);
        self.has_subscribers = found.unwrap_or(self.has_subscribers);
        let progress = &status.progress;
        let mut has_events = false;
        for id in progress.frontiers.keys() {
            let Some(served) = self.node.streams.with_id(*id) else { continue };
            let partitions = served.partitions.iter().filter(|it| status.reads(it.number));
            for partition in partitions.filter(|partition| !partition.is_here()) {
                let ends = if self.has_subscribers {
                    self.node.remote_ends.watch(partition)
                } else {
                    self.node.remote_ends.watch_patiently(partition)
                };
                let held = ends.borrow().clone();
                has_events |= progress.next(*id, partition.number).max(held.start) < held.end;
                self.remote_ends.push(ends);
            }
        }
        has_events
    }

    /// Like [`CopyUpkeep::due`], for a shard with stages. Only shard 0 looks for new events.
    fn due_in_run(
        &mut self,
        run: &Run,
        assignment: &Assignment,
        status: &CopyStatus,
        last: &Attempt,
    ) -> Due {
        if last.has_failed {
            return Due::After(ROUND_RETRY_DELAY);
        }
        let position = status.progress.round.as_ref().filter(|position| position.run == run.id);
        let is_current = position.is_some_and(|at| {
            run.newest() <= at.round
                && run.settled <= at.trimmed
                && !at.has_spare_changes(run.readers.first_needed())
        });
        let has_changed = last.view != assignment.view || last.inputs != assignment.inputs;
        if has_changed || !status.progress.index_work.is_empty() || !is_current && run.newest() != 0
        {
            return Due::After(URGENT_INTERVAL);
        }
        if run.is_erasing() || self.shard != 0 && status.is_built && status.error.is_none() {
            return Due::OnRounds;
        }
        let due = self.due(assignment, status, last);
        let Due::After(interval) = due else { return due };
        let least = if self.has_subscribers { URGENT_ROUND_INTERVAL } else { ROUND_INTERVAL };
        let factor = 1 + (run.newest() - run.settled) / ROUNDS_PER_INTERVAL;
        Due::After(interval.max(least * factor as u32))
    }

    fn due(&mut self, assignment: &Assignment, status: &CopyStatus, last: &Attempt) -> Due {
        // A change of the definition may have added an index, or removed the cause of a failure.
        if last.view != assignment.view || last.inputs != assignment.inputs {
            return Due::After(Duration::ZERO);
        }
        if last.has_failed {
            return Due::After(RETRY_DELAY);
        }
        if !status.is_built || status.error.is_some() || !assignment.is_switched {
            return Due::After(POLL_INTERVAL);
        }
        let progress = &status.progress;
        let holds = Arc::clone(&self.node.cluster.known().holds);
        let history = holds.history(assignment.view.id);
        let lacks_erasure = history.is_some_and(|history| {
            progress.erased < history.erasures.newest || progress.is_superseded(history, self.shard)
        });
        let has_rows = |node: &u16| progress.usage[usize::from(*node)].entries != 0;
        let has_spare_rows = progress.links.borrowing.iter().any(has_rows);
        if lacks_erasure || has_spare_rows || status.must_drain() || !progress.index_work.is_empty()
        {
            return Due::After(URGENT_INTERVAL);
        }

        // The lag includes the deferred work that a cancelled statement can leave behind.
        let lag = Lag::of(&self.node.streams, status, self.node.cluster.clock().physical());
        let has_remote_events = lag.has_remote && self.watch_remote(&assignment.view, status);
        let runs = Arc::clone(&self.node.cluster.runs().borrow());
        let has_unread = self.dataflows.has_unread(status, &runs);
        if has_remote_events || lag.events != 0 || has_unread {
            let reads_rounds = progress.links.inputs.values().any(|it| runs.of(it.view).is_some());
            let found = self.dataflows.has_subscribers(assignment.view.id, self.shard);
            self.has_subscribers = found.unwrap_or(self.has_subscribers);
            let rest = (COMPANION_REST * last.took).min(COMPANION_REST_MAX);
            return Due::After(match assignment.view.id.companion() {
                _ if self.has_subscribers && reads_rounds => URGENT_ROUND_INTERVAL,
                _ if self.has_subscribers => URGENT_INTERVAL,
                _ if reads_rounds => ROUND_INTERVAL,
                // Remote events can wait behind a transaction, and each attempt costs requests.
                _ if lag.events == 0 && !has_unread => POLL_INTERVAL,
                Some(_) => BATCH_INTERVAL.max(last.took + rest),
                None => BATCH_INTERVAL,
            });
        }
        if progress.time.is_some() || progress.marks.closed != Closed::default() {
            return Due::OnEvents(Some(TIME_INTERVAL));
        }
        if status.tables.len() != progress.links.borrowing.len() {
            return Due::OnEvents(Some(TRIM_INTERVAL));
        }
        Due::OnEvents(self.has_lost_end.then_some(POLL_INTERVAL))
    }

    async fn attempt(&self, assignment: Assignment) -> Attempt {
        let since = Stopwatch::start();
        let mut outcome = self.advance(&assignment).await;
        // The view or one of its inputs has changed meanwhile, which is no failure.
        let has_changed = |error: &SqlError| error.kind() == ErrorKind::NotFound;
        if outcome.as_ref().is_err_and(has_changed) {
            outcome = self.advance(&assignment).await;
        }
        let Assignment { view, inputs, .. } = assignment;
        let took = since.elapsed();
        let Err(error) = outcome else {
            return Attempt { view, inputs, took, since, has_failed: false };
        };

        // The message may hold a value of a row, even outside its quotes.
        let kind = error.kind();
        let name = &view.definition.name;
        if !has_changed(&error) || self.node.views.generation(view.id.generation()).is_some() {
            tracing::warn!(
                view = name,
                ?kind,
                "the view cannot advance; system.views shows the cause"
            );
        }
        Attempt { view, inputs, took, since: Stopwatch::start(), has_failed: true }
    }

    /// Catches up, and then makes a new generation the current one.
    async fn advance(&self, assignment: &Assignment) -> Result<(), SqlError> {
        let view = &assignment.view;
        let engine = self.node.statements.engine(&Caller::Unrestricted);
        // A new replica is still empty, so its rows count as built only after the owner was asked.
        let is_placed = self.node.cluster.known().table_placement.slice_count(view.id).is_some();
        if is_placed && !self.dataflows.is_built(view.id, self.shard) {
            engine.catch_up(view, self.shard).await?;
        }
        engine.maintain(view, self.shard).await?;
        if assignment.is_switched {
            return Ok(());
        }

        if view.definition.options.sharding.is_some() {
            engine.build_shards(view).await?;
        }
        let name = &view.definition.name;
        let switch = MetaCommand::SwitchView { name: name.clone(), id: view.id };
        if let Err(error) = self.node.meta.change(switch).await {
            tracing::warn!(view = name, %error, "cannot record that the view has caught up");
        }
        Ok(())
    }
}

/// Completes when one of the ends moves, or with false when its replica is gone.
async fn any_changed<T>(ends: &mut [watch::Receiver<T>]) -> bool {
    if ends.is_empty() {
        return std::future::pending().await;
    }
    let changes = Vec::from_iter(ends.iter_mut().map(|end| Box::pin(end.changed())));
    select_all(changes).await.0.is_ok()
}
