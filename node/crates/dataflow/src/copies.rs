//! This node's copies of the dataflows, and the storage that they need.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::slice::Slice;
use alluvium_core::stream::Frontier;
use alluvium_core::time::{Clock, Time};
use alluvium_formats::value::{Value, row_format};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    self, Mutant, Operator, Progress, StepError, StorageError, SweepMutant, Upsert,
};
use arrow::array::{ArrayRef, RecordBatch};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock, Semaphore, mpsc, watch};

use super::aim::Aim;
use super::feed::{BACKLOG_BYTES_MAX, Backlog, Feed, Joining};
use super::fork::Fork;
use super::hot::{Caches, Ticket};
use super::permits::{SHARED_PERMITS_MIN, StepPermits};
use super::plan::DataflowPlan;
use super::ranges::Pins;
use super::rates::{Rates, Timer};
use super::request::Frontiers;
use super::round_status::RoundStatus;
use super::snapshot::{Offer, Snapshot};
pub use super::store::StateStore;
use super::write_behind::WriteBehind;

/// Arrow's 32-bit offsets limit the size of a batch, and so that of a step.
const STEP_BYTES_MAX: usize = 1 << 30;

/// The time for which upkeep may fail before the copy counts as parked. It outlasts a failover.
const FAILURE_TOLERATED: Duration = Duration::from_secs(4);

/// The most events that a copy may lack and still count as near its streams.
const NEAR_EVENTS_MAX: u64 = 32_768;

/// The storage of all copies.
pub trait StateStores: Send + Sync + Debug {
    /// Returns the store of the copy of a shard, or with `scratch` that of its audits.
    fn open(&self, view: ViewId, shard: u32, scratch: bool) -> Arc<dyn StateStore>;
}

/// The copies of all dataflows on one node.
#[derive(Debug)]
pub struct Dataflows {
    stores: Arc<dyn StateStores>,
    /// By view and shard.
    pub(crate) copies: Mutex<BTreeMap<(ViewId, u32), Arc<DataflowCopy>>>,
    /// The shards that are stopped, by the numbers of their leases.
    pub(crate) leases: Mutex<BTreeMap<u64, Arc<tokio::sync::Mutex<Option<LeasedCopy>>>>>,
    /// The tasks that merge the changes of shards for subscribers.
    pub(crate) relays: Mutex<BTreeMap<RelayId, mpsc::UnboundedSender<Joining>>>,
    /// The snapshots that are read through leases, by the numbers of those.
    pub(crate) offers: Mutex<BTreeMap<u64, Offer>>,
    /// The frontiers of open bookmarks, from which tables keep their replaced rows.
    pub(crate) bookmarked: Mutex<Vec<Weak<Frontiers>>>,
    /// Has a permit for each byte that forks may take.
    fork_budget: Arc<Semaphore>,
    /// The companions that other nodes were last found to have current.
    pub current_elsewhere: Mutex<BTreeSet<ViewId>>,
    /// The views whose state has left this node since [`Dataflows::take_leftovers`].
    pub moved_away: Mutex<BTreeSet<ViewId>>,
    pub(crate) steps: StepPermits,
    /// Notified when the copy of a companion is created, which the catalog does not announce.
    pub new_companion: Notify,
    pub(crate) caches: Caches,
    pub(crate) step_bytes_max: usize,
    /// The changes that wait for subscribers.
    pub backlog: Arc<Backlog>,
    pub(crate) step_events_max: u64,
    pub(crate) slice_bytes_max: usize,
    pub(crate) mutant: Option<Mutant>,
    pub(crate) sweep_mutant: Option<SweepMutant>,
    clock: Option<Timer>,
}

/// The lock that a lease holds, with the view and the number of the shard.
pub type LeasedCopy = (OwnedRwLockWriteGuard<State>, ViewId, u32);

/// A view, and the node from which each of its shards is followed.
type RelayId = (ViewId, Vec<Option<NodeId>>);

/// The copy of one generation of a view.
#[derive(Debug)]
pub struct DataflowCopy {
    /// Locked for writing during steps, and for reading while a snapshot is taken.
    pub(crate) state: Arc<RwLock<State>>,
    /// The state in which an audit computes the view again.
    pub scratch: Arc<RwLock<State>>,
    /// The stored state. In a backlog of a view without shards, it may lack the last step.
    pub store: Arc<dyn StateStore>,
    /// Taken in turn by the statements that repeat a write to a table after a conflict.
    pub retries: Arc<tokio::sync::Mutex<()>>,
    /// Taken in turn by those who wait for an index, so that a read is not behind all their slices.
    pub(crate) index_turn: tokio::sync::Mutex<()>,
    pub(crate) status: Arc<Mutex<CopyStatus>>,
    /// The start of the first attempt of upkeep since the last one that succeeded.
    behind_since: Mutex<Option<Duration>>,
    /// The time at which a statement last chose it because it is built.
    read_at: Mutex<Option<Duration>>,
    /// Has a further reference while the copy catches up with the owners of its partitions. On a
    /// new node it has caught up with the empty local replicas long before that ends.
    pub(crate) catching_up: Arc<()>,
    /// Has a receiver for each statement that asks others to let it advance the copy first.
    pub(crate) precedence: watch::Sender<()>,
    pub(crate) rounds: RoundStatus,
    /// Held from before a removal stops the copy until a new copy can take its place.
    pub(crate) removal: tokio::sync::Mutex<()>,
    pub(crate) stop: Arc<AtomicBool>,
}

/// The position of a copy and the means to change it.
#[derive(Debug)]
pub struct State {
    /// The stored state.
    pub store: Arc<dyn StateStore>,
    /// The same store, for the steps of a backlog.
    pub(crate) behind: Arc<WriteBehind>,
    /// What the store holds, or `None` if that has not been read yet.
    pub progress: Option<Progress>,
    /// The plan with which it was last opened.
    pub(crate) plan: Option<Arc<DataflowPlan>>,
    /// How far each node that reads another view must go in the present advance.
    pub(crate) aims: BTreeMap<u16, Aim>,
    /// The node whose entries are being deleted, and the key at which that goes on.
    pub(crate) deleting: Option<(u16, Vec<u8>)>,
    /// True if the streams were pinned at the frontiers of `progress`.
    pub(crate) is_readable: bool,
    /// The cache that agrees with the store.
    pub(crate) cache: Option<Ticket>,
    /// The subscribers.
    pub feed: Feed,
    is_fork: bool,
    pub(crate) stop: Arc<AtomicBool>,
    status: Arc<Mutex<CopyStatus>>,
}

/// What a copy reports about itself.
#[derive(Clone, Debug, Default)]
pub struct CopyStatus {
    /// Its position and size after the last step.
    pub progress: Progress,
    /// The offsets that each partition had when the copy last tried to advance.
    pub pinned: BTreeMap<(StreamId, PartitionNumber), Range<Offset>>,
    /// True if it has caught up since it was opened or discarded.
    pub is_built: bool,
    /// True once a read has asked for some keys of the result, or for its first rows.
    pub is_read_by_key: bool,
    /// The reason its last attempt to advance failed.
    pub error: Option<String>,
    /// True if it has deleted state that may have had rows which are due to be erased, since the
    /// last call of [`Dataflows::take_leftovers`].
    pub has_leftovers: bool,
    /// The number of times that its state was discarded.
    pub clear_count: u64,
    /// The stream and the partition that held back its watermark when it last caught up.
    pub held_by: Option<(String, PartitionNumber)>,
    /// For each view that it is about to read, an entry of the journal that must stay.
    pub awaited: BTreeMap<ViewId, u64>,
    /// The table of each node that borrows rows, or is about to.
    pub tables: BTreeMap<u16, StreamId>,
    /// The changes that its operators pass on.
    pub rates: Rates,
    /// The time for which upkeep has been trying to catch up. [`Dataflows::statuses`] sets it.
    pub behind_for: Duration,
    /// The part of a table that it has, unless that is all. [`Dataflows::statuses`] sets it.
    pub slice: Option<Slice>,
}

impl Dataflows {
    /// Creates the set, whose steps get four fifths of `memory_bytes` and subscribers the rest.
    #[must_use]
    pub fn new(stores: Arc<dyn StateStores>, memory_bytes: usize) -> Dataflows {
        let step_bytes_max = (memory_bytes / 5 * 4 / SHARED_PERMITS_MIN).min(STEP_BYTES_MAX);
        Dataflows {
            stores,
            copies: Mutex::default(),
            new_companion: Notify::new(),
            steps: StepPermits::new(step_bytes_max, 1),
            caches: Caches::new(0),
            step_bytes_max,
            backlog: Backlog::new(memory_bytes / 5),
            step_events_max: 32_768,
            slice_bytes_max: usize::MAX,
            leases: Mutex::default(),
            relays: Mutex::default(),
            offers: Mutex::default(),
            bookmarked: Mutex::default(),
            fork_budget: Arc::new(Semaphore::new(step_bytes_max)),
            current_elsewhere: Mutex::default(),
            moved_away: Mutex::default(),
            mutant: None,
            sweep_mutant: None,
            clock: None,
        }
    }

    /// Runs steps of views on this many cores, as far as the memory allows.
    #[must_use]
    pub fn with_cores(self, cores: usize) -> Dataflows {
        Dataflows { steps: StepPermits::new(self.step_bytes_max, cores), ..self }
    }

    /// Lets a few large rows wait for subscribers, however small the memory is.
    #[must_use]
    pub fn with_room_for_large_rows(self) -> Dataflows {
        Dataflows {
            backlog: Backlog::new(self.backlog.bytes_max.max(BACKLOG_BYTES_MAX / 2)),
            ..self
        }
    }

    /// Returns the limit of the changes that a feed gathers from the shards of a view.
    pub(crate) fn gathered_bytes_max(&self) -> usize {
        self.step_bytes_max.max(self.backlog.bytes_max).min(BACKLOG_BYTES_MAX)
    }

    /// Keeps hot state in this much further memory between steps.
    #[must_use]
    pub fn with_hot_bytes(self, bytes_max: usize) -> Dataflows {
        Dataflows { caches: Caches::new(bytes_max), ..self }
    }

    /// Limits the number of events in one step.
    #[must_use]
    pub fn with_step_events(self, step_events_max: u64) -> Dataflows {
        Dataflows { step_events_max, ..self }
    }

    /// Limits the slices of operators, so that a test sees them defer the work of a few rows.
    #[must_use]
    pub fn with_slice_bytes(self, slice_bytes_max: usize) -> Dataflows {
        Dataflows { slice_bytes_max, ..self }
    }

    /// Limits the memory of forks, so that a test sees statements overtaken.
    #[must_use]
    pub fn with_fork_bytes(self, bytes_max: usize) -> Dataflows {
        Dataflows { fork_budget: Arc::new(Semaphore::new(bytes_max)), ..self }
    }

    /// Takes `now()` from this clock, and measures the rates of operators with it.
    #[must_use]
    pub fn with_clock(self, clock: Arc<dyn Clock>) -> Dataflows {
        Dataflows { clock: Some(Timer(clock)), ..self }
    }

    /// Returns the time of the clock that measures rates and lag.
    pub fn now(&self) -> Duration {
        self.clock.as_ref().map_or(Duration::ZERO, |clock| clock.0.elapsed())
    }

    /// Returns the time of the wall clock, which views take as `now()`.
    pub fn wall_time(&self) -> Time {
        self.clock.as_ref().map_or(Time::default(), |clock| clock.0.now())
    }

    /// Makes an operator faulty. Only tests call it.
    #[must_use]
    pub fn with_mutant(self, mutant: Mutant) -> Dataflows {
        Dataflows { mutant: Some(mutant), ..self }
    }

    /// Makes the sweeps of views with a horizon faulty. Only tests call it.
    #[must_use]
    pub fn with_sweep_mutant(self, mutant: SweepMutant) -> Dataflows {
        Dataflows { sweep_mutant: Some(mutant), ..self }
    }

    /// Returns the copy of a shard, which is created on first use.
    pub fn copy(&self, view: ViewId, shard: u32) -> Arc<DataflowCopy> {
        let create = || {
            if view.companion().is_some() {
                self.new_companion.notify_one();
            }
            let store = self.stores.open(view, shard, false);
            let status = Arc::default();
            let stop = Arc::default();
            let state = State::new(Arc::clone(&store), Arc::clone(&status), Arc::clone(&stop));
            let scratch =
                State::new(self.stores.open(view, shard, true), Arc::default(), Arc::clone(&stop));
            Arc::new(DataflowCopy {
                state,
                scratch,
                store,
                retries: Arc::default(),
                index_turn: tokio::sync::Mutex::default(),
                status,
                behind_since: Mutex::default(),
                read_at: Mutex::default(),
                catching_up: Arc::default(),
                precedence: watch::Sender::default(),
                rounds: RoundStatus::default(),
                removal: tokio::sync::Mutex::default(),
                stop,
            })
        };
        Arc::clone(self.copies.lock().entry((view, shard)).or_insert_with(create))
    }

    /// Returns a state that goes on from a snapshot of a copy, in memory. It must be opened.
    pub(crate) async fn fork(
        &self,
        copy: &DataflowCopy,
        snapshot: Arc<dyn StateStore>,
    ) -> OwnedRwLockWriteGuard<State> {
        copy.detached(Arc::new(Fork::new(snapshot, Arc::clone(&self.fork_budget)))).await
    }

    /// Has the node maintain a companion, for as long as that is requested or read.
    pub fn request(&self, companion: ViewId) {
        *self.copy(companion, 0).read_at.lock() = Some(self.now());
    }

    /// Returns the copy of a table or of a view without shards, if it has been used.
    #[must_use]
    pub fn existing_copy(&self, view: ViewId) -> Option<Arc<DataflowCopy>> {
        self.existing_shard(view, 0)
    }

    /// Returns true if this node has a copy of a shard that has caught up since it was opened.
    #[must_use]
    pub fn is_built(&self, view: ViewId, shard: u32) -> bool {
        let copy = self.existing_shard(view, shard);
        copy.is_some_and(|copy| {
            copy.status.lock().is_built && Arc::strong_count(&copy.catching_up) == 1
        })
    }

    /// Returns something of the status of a copy without shards, if that exists.
    pub fn inspect<T>(&self, view: ViewId, find: impl FnOnce(&CopyStatus) -> T) -> Option<T> {
        self.existing_copy(view).map(|copy| find(&copy.status.lock()))
    }

    /// Returns what `find` returns for the status of each copy.
    pub fn inspect_all<T>(&self, find: impl Fn(&CopyStatus) -> Option<T>) -> Vec<T> {
        self.copies.lock().values().filter_map(|copy| find(&copy.status.lock())).collect()
    }

    /// Returns true if a copy is built, and needs few steps to reach `pins`.
    #[must_use]
    pub fn is_near(&self, view: ViewId, plan: &DataflowPlan, pins: &Pins) -> bool {
        let is_near = |status: &CopyStatus| {
            let progress = &status.progress;
            let backlog = plan.streams.iter().flat_map(|stream| {
                let each = pins[&stream.id].1.iter();
                each.map(|pin| pin.end.0.saturating_sub(progress.next(stream.id, pin.partition).0))
            });
            status.is_built
                && status.error.is_none()
                && plan.fold_backlog(progress, pins).is_some()
                && backlog.sum::<u64>() <= NEAR_EVENTS_MAX
        };
        self.inspect(view, is_near) == Some(true)
    }

    /// Returns true if a statement has chosen the copy of a shard within the last `period`.
    #[must_use]
    pub fn was_read_within(&self, view: ViewId, shard: u32, period: Duration) -> bool {
        let read_at = self.existing_shard(view, shard).and_then(|copy| *copy.read_at.lock());
        read_at.is_some_and(|read_at| self.now() < read_at + period)
    }

    /// Records that a statement has chosen the copy of a shard.
    pub fn record_read(&self, view: ViewId, shard: u32) {
        if let Some(copy) = self.existing_shard(view, shard) {
            *copy.read_at.lock() = Some(self.now());
        }
    }

    /// Records that a read would gain from the order of a view's rows.
    pub fn record_read_by_key(&self, view: ViewId, plan: &DataflowPlan) {
        if plan.graph.output.may_log
            && let Some(copy) = self.existing_copy(view)
        {
            copy.status.lock().is_read_by_key = true;
        }
    }

    /// Returns the stored state of a shard, without creating a copy of it.
    pub(crate) fn store(&self, view: ViewId, shard: u32) -> Arc<dyn StateStore> {
        let copy = self.existing_shard(view, shard);
        copy.map_or_else(|| self.stores.open(view, shard, false), |copy| Arc::clone(&copy.store))
    }

    /// Returns the copy of a shard or slice, if it has been used.
    #[must_use]
    pub fn existing_shard(&self, view: ViewId, shard: u32) -> Option<Arc<DataflowCopy>> {
        self.copies.lock().get(&(view, shard)).cloned()
    }

    /// Returns the fingerprint in the stored progress of a table, if that can be read. Blocks.
    #[must_use]
    pub fn stored_fingerprint(&self, table: ViewId) -> Option<u64> {
        let stored = self.stores.open(table, 0, false).progress().ok()??;
        Some(Progress::decode(&stored).ok()?.fingerprint)
    }

    fn copies_of(&self, view: ViewId) -> Vec<(u32, Arc<DataflowCopy>)> {
        let copies = self.copies.lock();
        let of_view = copies.range((view, 0)..=(view, u32::MAX));
        of_view.map(|((_, shard), copy)| (*shard, Arc::clone(copy))).collect()
    }

    /// Returns the number and the status of each shard of a view that has a copy here.
    #[must_use]
    pub fn statuses(&self, view: ViewId) -> Vec<(u32, CopyStatus)> {
        let copies = self.copies_of(view).into_iter();
        let statuses = copies.map(|(shard, copy)| {
            let behind_for = self.behind_for(&copy);
            (
                shard,
                CopyStatus {
                    behind_for,
                    slice: Slice::of_copy(view, shard),
                    ..copy.status.lock().clone()
                },
            )
        });
        statuses.collect()
    }

    /// Runs one attempt to catch up, and records for how long the copy has been behind and why.
    pub(crate) async fn keep_up(
        &self,
        copy: &DataflowCopy,
        attempt: impl Future<Output = Result<(), SqlError>>,
    ) -> Result<(), SqlError> {
        let waited = self.behind_for(copy);
        copy.behind_since.lock().get_or_insert(self.now());
        let outcome = attempt.await;
        match &outcome {
            Ok(()) => *copy.behind_since.lock() = None,
            // A step that fails records that at once. Reading the events or the state does not.
            Err(error) if FAILURE_TOLERATED <= waited => {
                copy.status.lock().error.get_or_insert_with(|| error.to_string());
            }
            Err(_) => {}
        }
        outcome
    }

    fn behind_for(&self, copy: &DataflowCopy) -> Duration {
        copy.behind_since.lock().map_or(Duration::ZERO, |since| self.now().saturating_sub(since))
    }

    /// Returns up to `limit` reasons for which a view omits rows, each with their number. Blocks.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn quarantine(
        &self,
        view: ViewId,
        limit: usize,
    ) -> Result<Vec<(String, i64)>, StorageError> {
        let copies = self.copies_of(view).into_iter();
        let reasons = copies.map(|(_, copy)| dataflow::quarantine(copy.store.as_ref(), limit));
        Ok(reasons.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Returns the views of which a copy has deleted outdated rows since the last call: an index
    /// that steps no longer kept current, or all of its state because compaction overtook it.
    #[must_use]
    pub fn take_leftovers(&self) -> BTreeSet<ViewId> {
        let mut views = std::mem::take(&mut *self.moved_away.lock());
        for ((view, _), copy) in self.copies.lock().iter() {
            if std::mem::take(&mut copy.status.lock().has_leftovers) {
                views.insert(*view);
            }
        }
        views
    }

    /// Returns whether a copy has a subscriber, unless it is unused or locked for a step.
    #[must_use]
    pub fn has_subscribers(&self, view: ViewId, shard: u32) -> Option<bool> {
        let copy = self.existing_shard(view, shard)?;
        let state = copy.state.try_read().ok()?;
        Some(state.feed.has_subscribers())
    }

    /// Returns the view and the shard of each copy.
    #[must_use]
    pub fn copies(&self) -> Vec<(ViewId, u32)> {
        self.copies.lock().keys().copied().collect()
    }

    /// Ends the steps of all copies for good, before the node stops.
    pub fn stop(&self) {
        self.steps.close();
        self.copies.lock().values().for_each(|copy| copy.stop.store(true, Ordering::Relaxed));
    }
}

impl DataflowCopy {
    /// Returns a fork with this store, which stops with the copy.
    pub(crate) async fn detached(
        &self,
        store: Arc<dyn StateStore>,
    ) -> OwnedRwLockWriteGuard<State> {
        let mut state =
            State::new(store, Arc::default(), Arc::clone(&self.stop)).write_owned().await;
        state.is_fork = true;
        state
    }

    /// Reads the row of one key from the copy of a table, without locking it. The row includes the
    /// events before the returned frontier, and perhaps those of concurrent steps.
    ///
    /// Returns `None` unless the copy is built for `plan` and can be read.
    #[must_use]
    pub fn row(&self, plan: &DataflowPlan, key: &[ArrayRef]) -> Option<(RecordBatch, Frontier)> {
        self.read_table(plan, |upsert, node| upsert.row(&*self.store, node, key).ok())
    }

    /// Like [`DataflowCopy::row`], but returns the values of the first `width` columns, which must
    /// be plain.
    #[must_use]
    pub fn values(
        &self,
        plan: &DataflowPlan,
        key: &[Value],
        width: usize,
    ) -> Option<(Option<Vec<Value>>, Frontier)> {
        let key = row_format::encode_key(key)?;
        self.read_table(plan, |upsert, node| {
            let Some(row) = upsert.encoded_row(&*self.store, node, &key).ok()? else {
                return Some(None);
            };
            row_format::decode(upsert.encoded_columns(), &row, width).map(Some)
        })
    }

    /// Calls `read` with the operator that has the rows of a table, and its index in the graph.
    fn read_table<T>(
        &self,
        plan: &DataflowPlan,
        read: impl Fn(&Upsert, u16) -> Option<T>,
    ) -> Option<(T, Frontier)> {
        let status = self.status.lock();
        let progress = &status.progress;
        if !status.is_built || !plan.has_written(progress) || !progress.loading.is_empty() {
            return None;
        }
        let frontier = progress.frontiers.get(&plan.streams[0].id)?.clone();
        let clear_count = status.clear_count;
        drop(status);

        let row = (0..).zip(&plan.graph.nodes).find_map(|(id, node)| {
            let Operator::Upsert(upsert) = &node.operator else { return None };
            read(upsert, id)
        })?;
        let is_intact = !self.store.is_damaged() && self.status.lock().clear_count == clear_count;
        is_intact.then_some((row, frontier))
    }
}

impl State {
    fn new(
        store: Arc<dyn StateStore>,
        status: Arc<Mutex<CopyStatus>>,
        stop: Arc<AtomicBool>,
    ) -> Arc<RwLock<State>> {
        let progress = None;
        let feed = Feed::default();
        let behind = Arc::new(WriteBehind::new(store));
        Arc::new(RwLock::new(State {
            store: Arc::<WriteBehind>::clone(&behind),
            behind,
            progress,
            plan: None,
            aims: BTreeMap::new(),
            deleting: None,
            is_readable: false,
            cache: None,
            feed,
            is_fork: false,
            stop,
            status,
        }))
    }

    /// Returns the rows and the position of an open state, which later steps do not affect.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            store: self.store.snapshot(),
            progress: self.progress.clone().unwrap_or_default(),
        }
    }

    pub(crate) fn is_fork(&self) -> bool {
        self.is_fork
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, CopyStatus> {
        self.status.lock()
    }

    /// Deletes the state, and ends its subscriptions. Blocks.
    ///
    /// # Errors
    /// Fails if the copy is stopped, because another copy may have its store by now.
    pub fn clear(&mut self) -> Result<(), SqlError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(SqlError::unavailable(StepError::Stopped));
        }
        self.clear_for_removal()
    }

    /// Like [`State::clear`], for the removal that has stopped the copy.
    pub(crate) fn clear_for_removal(&mut self) -> Result<(), SqlError> {
        self.close();
        self.feed = Feed::default();
        self.aims.clear();
        let mut status = self.status();
        *status = CopyStatus {
            has_leftovers: status.has_leftovers,
            clear_count: status.clear_count + 1,
            ..CopyStatus::default()
        };
        drop(status);
        self.store.clear().map_err(SqlError::unavailable)
    }
}

/// Runs blocking work. It completes even if the caller is cancelled.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, SqlError> {
    tokio::task::spawn_blocking(work).await.map_err(SqlError::unavailable)
}
