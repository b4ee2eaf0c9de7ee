//! Passes the changes of other views to the nodes of a copy that read them.
//!
//! A node follows the journal of its input. A new node first backfills the input's rows. When the
//! input is replaced, the node reads the former generation's journal to its end, and backfills
//!
//! ```text
//! rows of the new generation − rows of the former one
//! ```
//!
//! in the columns that it reads. Both are scanned side by side, so the rows that have stayed cancel
//! before a step gets them. If a node cannot go on in either way, its copy is built again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    Changes, InputPosition, Journal, Output, Progress, Supplied, Writes,
};
use arrow::array::RecordBatch;
use futures::stream::Fuse;
use futures::{StreamExt, TryStreamExt};
use tokio::sync::Mutex;

use crate::advance::{Stepper, Work, WriteGuard};
use crate::copies::{State, StateStore, blocking};
use crate::feed::Feed;
use crate::layers::Locked;
use crate::maintainer::changed;
use crate::plan::{DataflowPlan, Input};
use crate::rows::{Batches, begin_all};
use crate::state::random_token;
use crate::step_size::StepSize;

/// The longest wait for the lock of an input that was replaced.
const FORMER_WAIT_MAX: Duration = Duration::from_secs(10);

/// How far one node must read.
#[derive(Clone, Debug)]
pub(crate) struct Aim {
    target: Source,
    /// It outlives a statement that is cancelled, but not the process.
    backfill: Option<Arc<Mutex<Backfill>>>,
}

/// The copy of an input, as it was while it was locked.
#[derive(Clone, Debug)]
struct Source {
    view: ViewId,
    plan: Arc<DataflowPlan>,
    store: Arc<dyn StateStore>,
    journal: Journal,
    rows: i64,
}

struct Backfill {
    present: Scan,
    former: Option<Scan>,
    /// Changes that have been read, and the number of those before them.
    ready: Option<Changes>,
    passed: u64,
}

/// A read of all rows of a source.
struct Scan {
    source: Source,
    batches: Fuse<Batches>,
    pending: RecordBatch,
    count: i64,
}

/// The result of a read for one node.
enum Next {
    Changes(Changes),
    /// The node has reached its aim.
    End,
    /// The input no longer has what the node needs.
    Lost,
}

impl Stepper<'_> {
    /// Records how far the nodes of an open state must read. Its inputs are among `advanced`.
    pub(crate) async fn aim(
        &self,
        mut state: WriteGuard,
        advanced: &mut BTreeMap<usize, Locked>,
    ) -> Result<WriteGuard, SqlError> {
        // An outdated plan would take the copy back to a former generation.
        let inputs = &self.plan.layers.inputs;
        let ids = |inputs: &[Input]| Vec::from_iter(inputs.iter().map(|it| it.source.view.id));
        if ids(&self.host.plan_of(self.view)?.layers.inputs) != ids(inputs) {
            return Err(changed(self.view));
        }
        let mut targets = Vec::new();
        for input in inputs {
            targets.push(with_journal(advanced, input.source.view.id).await?);
        }

        // Let each node go on, or else all begin again.
        let mut aims = BTreeMap::new();
        for (input, target) in inputs.iter().zip(&targets) {
            aims.extend(self.continued(&state, input, target).await?.map(|it| (input.node, it)));
        }
        if aims.len() != inputs.len() {
            state = blocking(move || state.discard().map(|()| state)).await??;
            (state, _) = self.open(state).await?;
            for (input, target) in inputs.iter().zip(&targets) {
                aims.insert(input.node, Aim::with_backfill(target, None).await);
            }
        }
        for Source { view, journal, .. } in targets {
            state.status().awaited.entry(view).or_insert(journal.end.number);
        }
        state.aims = aims;
        Ok(state)
    }

    /// Returns the aim of a node that can go on from its position.
    async fn continued(
        &self,
        state: &State,
        input: &Input,
        target: &Source,
    ) -> Result<Option<Aim>, SqlError> {
        let progress = state.progress.as_ref().ok_or_else(|| changed(self.view))?;
        let Some(position) = progress.links.inputs.get(&input.node) else {
            return Ok(Some(Aim::with_backfill(target, None).await));
        };
        if position.view == target.view {
            let known = state.aims.get(&input.node).filter(|_| position.is_loading);
            let backfill = known.and_then(|aim| aim.backfill.clone());
            let goes_on =
                position.is_loading == backfill.is_some() && target.continues(position)?;
            return Ok(goes_on.then(|| Aim { target: target.clone(), backfill }));
        }

        // The input was replaced. A statement that still holds the former one may wait for this.
        let copy = self.dataflows.existing_copy(position.view).filter(|_| !position.is_loading);
        let Some(copy) = copy else { return Ok(None) };
        let Ok(held) = tokio::time::timeout(FORMER_WAIT_MAX, copy.state.read()).await else {
            return Ok(None);
        };
        match Source::of(position.view, &held) {
            Some(former) if former.continues(position)? => {
                Ok(Some(Aim::with_backfill(target, Some(&former)).await))
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Steps an open state until each node has reached its aim.
    pub(crate) async fn read_inputs(&self, mut state: WriteGuard) -> Result<WriteGuard, SqlError> {
        // Subscribers know the view's streams, which a replacement below it can change.
        if let Some(progress) = &mut state.progress {
            let known = progress.frontiers.len();
            progress.frontiers.retain(|id, _| self.plan.streams.iter().any(|it| it.id == *id));
            if progress.frontiers.len() != known {
                state.feed = Feed::default();
            }
        }

        let mut size = StepSize::new(self.dataflows.step_events_max);
        for input in &self.plan.layers.inputs {
            let aim = state.aims.get(&input.node).cloned().ok_or_else(|| changed(self.view))?;
            loop {
                // Deferred work comes first, as in any step.
                let mut progress = state.progress.clone().ok_or_else(|| changed(self.view))?;
                let mut supplied = Supplied::default();
                if progress.deferred.is_empty() {
                    progress.time = progress.time.max(self.time);
                    match self.next(input, &aim, &mut progress, size.events_max as usize).await? {
                        Next::Changes(changes) => supplied.changes.insert(input.node, changes),
                        Next::End => break,
                        Next::Lost => {
                            blocking(move || state.discard()).await??;
                            return Err(changed(self.view));
                        }
                    };
                }
                state = self.step(state, Work::Changes(supplied), progress, &mut size).await?;
            }

            // The former generation may have had rows that a `DELETE` has erased.
            if let Some(backfill) = aim.backfill {
                let has_former = backfill.lock().await.former.is_some();
                state.status().has_leftovers |= has_former;
            }
            state.aims.remove(&input.node);
        }
        state.status().awaited.clear();
        Ok(state)
    }

    /// Reads up to `rows_max` changes for a node, and moves `progress` past them.
    async fn next(
        &self,
        input: &Input,
        aim: &Aim,
        progress: &mut Progress,
        rows_max: usize,
    ) -> Result<Next, SqlError> {
        let positions = &mut progress.links.inputs;
        let mut known = positions.get_mut(&input.node);
        if let Some(position) = &mut known
            && position.view == aim.target.view
            && !position.is_loading
        {
            return aim.target.read(input, position, rows_max);
        }
        let Some(backfill) = &aim.backfill else { return Ok(Next::Lost) };
        let mut backfill = backfill.lock().await;

        // The rows to retract are those at the end of the former generation's journal.
        if let (Some(position), Some(Scan { source, .. })) = (&mut known, &backfill.former)
            && position.view == source.view
            && position.place != source.journal.end
        {
            return source.read(input, position, rows_max);
        }

        let taken = known.filter(|position| position.is_loading).map_or(0, |it| it.rows);
        let Some(changes) = backfill.read(input, taken, rows_max).await? else {
            return Ok(Next::Lost);
        };
        let is_loading = !changes.weights.is_empty();
        let rows = if is_loading { taken + changes.weights.len() as u64 } else { 0 };
        let place = backfill.present.source.journal.end;
        positions
            .insert(input.node, InputPosition { view: aim.target.view, place, rows, is_loading });
        Ok(Next::Changes(changes))
    }
}

/// Returns an input, which keeps a journal from now on.
async fn with_journal(
    advanced: &mut BTreeMap<usize, Locked>,
    view: ViewId,
) -> Result<Source, SqlError> {
    let missing = || SqlError::internal("an input of the view is not locked");
    let (place, mut copy) =
        advanced.extract_if(.., |_, copy| copy.of.view.id == view).next().ok_or_else(missing)?;
    if Source::of(view, &copy.state).is_none() {
        let begin = move || {
            copy.state.amend(|_, progress| {
                progress.links.journal = Some(Journal::new(random_token()));
                Ok(Writes::default())
            })?;
            Ok::<_, SqlError>(copy)
        };
        copy = blocking(begin).await??;
    }
    let source = Source::of(view, &copy.state).ok_or_else(missing);
    advanced.insert(place, copy);
    source
}

impl Source {
    /// Returns `None` unless the state is open and has a journal.
    fn of(view: ViewId, state: &State) -> Option<Source> {
        let progress = state.progress.as_ref()?;
        Some(Source {
            view,
            plan: state.plan.clone()?,
            store: Arc::clone(&state.store),
            journal: progress.links.journal?,
            rows: progress.rows,
        })
    }

    fn output(&self) -> &Output {
        &self.plan.graph.output
    }

    fn continues(&self, position: &InputPosition) -> Result<bool, SqlError> {
        self.journal.continues(&*self.store, position.place).map_err(SqlError::unavailable)
    }

    /// Reads from the journal. Its entries are recent and a read is short, so it runs inline.
    fn read(
        &self,
        input: &Input,
        position: &mut InputPosition,
        rows_max: usize,
    ) -> Result<Next, SqlError> {
        if position.place == self.journal.end {
            return Ok(Next::End);
        }
        let places = position.place..self.journal.end;
        let read = self.output().read_journal(&*self.store, places, position.rows, rows_max);
        let Some(read) = read.map_err(SqlError::unavailable)? else { return Ok(Next::Lost) };
        position.place = read.place;
        position.rows = read.rows;
        Ok(Next::Changes(input.net(vec![read.changes])?))
    }
}

impl Input {
    /// Returns the sum of changes of the input, in the columns that the node reads.
    fn net(&self, parts: Vec<Changes>) -> Result<Changes, SqlError> {
        let parts = parts.into_iter().map(|part| part.project(&self.columns, self.rows.schema()));
        Ok(self.rows.net(parts.collect::<Result<_, _>>()?)?)
    }
}

impl Aim {
    /// Begins the scans of a backfill. Both copies must be locked.
    async fn with_backfill(target: &Source, former: Option<&Source>) -> Aim {
        let mut backfill =
            Backfill { present: Scan::begin(target).await, former: None, ready: None, passed: 0 };
        if let Some(former) = former {
            backfill.former = Some(Scan::begin(former).await);
        }
        Aim { target: target.clone(), backfill: Some(Arc::new(Mutex::new(backfill))) }
    }
}

impl Backfill {
    /// Returns up to `rows_max` changes after the first `taken`, and none at the end. Returns
    /// `None` if a scan has missed rows. Cancelling it loses nothing.
    async fn read(
        &mut self,
        input: &Input,
        taken: u64,
        rows_max: usize,
    ) -> Result<Option<Changes>, SqlError> {
        loop {
            if let Some(Changes { rows, weights }) = &self.ready {
                let Some(first) = taken.checked_sub(self.passed) else { return Ok(None) };
                let unread = weights.get(first as usize..).unwrap_or_default();
                if !unread.is_empty() {
                    let count = unread.len().min(rows_max);
                    let rows = rows.slice(first as usize, count);
                    return Ok(Some(Changes { rows, weights: unread[..count].to_vec() }));
                }
                self.passed += weights.len() as u64;
                self.ready = None;
            }

            self.present.fill().await?;
            let mut count = self.present.pending.num_rows();
            let mut parts = Vec::new();
            if let Some(former) = &mut self.former {
                former.fill().await?;
                let batches = [&former.pending, &self.present.pending];
                // Any division is right. If the columns differ, fewer rows cancel.
                let counts = former.source.output().overlap(batches);
                let counts = counts.unwrap_or_else(|_| batches.map(RecordBatch::num_rows));
                parts.push(former.take(counts[0], -1));
                count = counts[1];
            }
            parts.push(self.present.take(count, 1));
            if parts.iter().all(|part| part.weights.is_empty()) {
                let mut scans = self.former.iter().chain([&self.present]);
                let is_whole = scans.all(|scan| scan.count == scan.source.rows);
                return Ok(Some(input.net(parts)?).filter(|_| is_whole));
            }
            self.ready = Some(input.net(parts)?);
        }
    }
}

impl fmt::Debug for Backfill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backfill").field("passed", &self.passed).finish_non_exhaustive()
    }
}

impl Scan {
    async fn begin(source: &Source) -> Scan {
        let batches = begin_all(Arc::clone(&source.plan), Arc::clone(&source.store)).await.fuse();
        let pending = RecordBatch::new_empty(Arc::clone(source.output().schema()));
        Scan { source: source.clone(), batches, pending, count: 0 }
    }

    async fn fill(&mut self) -> Result<(), SqlError> {
        if self.pending.num_rows() == 0
            && let Some(batch) = self.batches.try_next().await?
        {
            self.pending = batch;
        }
        Ok(())
    }

    fn take(&mut self, count: usize, weight: i64) -> Changes {
        let rows = self.pending.slice(0, count);
        self.pending = self.pending.slice(count, self.pending.num_rows() - count);
        self.count += count as i64;
        Changes { rows, weights: vec![weight; count] }
    }
}
