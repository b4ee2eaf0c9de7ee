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
//!
//! A copy with mirrors may have a history, and is never built again for its inputs. Whatever has
//! happened to the input or to the copy, such a node backfills `rows of the input − its mirror`.
//!
//! An input with shards has no copy here, and is read through [`crate::sharded_inputs`]. Its former
//! generation cannot be scanned, so its replacement is a gap like any other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{InputPosition, Journal, Progress, Supplied, Writes};
use tokio::sync::Mutex;

use crate::advance::{Stepper, Work, WriteGuard};
use crate::aim::{Aim, Target};
use crate::copies::{State, blocking};
use crate::feed::Feed;
use crate::input_reads::{Backfill, Next, Scan, Source};
use crate::layers::Locked;
use crate::maintainer::changed;
use crate::plan::{Input, Upstream};
use crate::rounds::Rounds;
use crate::rows::{begin_all, begin_mirror};
use crate::sharded_inputs::ShardedSource;
use crate::shards::Shards;
use crate::state::random_token;
use crate::step_size::StepSize;

/// The longest wait for the lock of an input that was replaced.
const FORMER_WAIT_MAX: Duration = Duration::from_secs(10);

impl Stepper<'_> {
    /// Records how far the nodes of an open state must read. Its inputs are among `advanced`,
    /// or have `rounds`.
    pub(crate) async fn aim(
        &self,
        mut state: WriteGuard,
        advanced: &mut BTreeMap<usize, Locked>,
        rounds: &Rounds,
    ) -> Result<WriteGuard, SqlError> {
        // An outdated plan would take the copy back to a former generation.
        let inputs = &self.plan.layers.inputs;
        let ids = |inputs: &[Input]| Vec::from_iter(inputs.iter().map(|it| it.source.view.id));
        if ids(&self.host.plan_of(self.view)?.layers.inputs) != ids(inputs) {
            return Err(changed(self.view));
        }
        let mut targets = Vec::new();
        for Upstream { view, plan } in inputs.iter().map(|input| &input.source) {
            targets.push(if plan.has_stages() {
                let of = Shards::new(self.host.shared(), Arc::clone(view), Arc::clone(plan));
                Target::Shards(of.source_at(rounds)?)
            } else {
                Target::Whole(with_journal(advanced, view.id).await?)
            });
        }

        // Let each node go on, or else all begin again.
        let mut aims = BTreeMap::new();
        for (input, target) in inputs.iter().zip(&targets) {
            let aim = if input.is_mirrored {
                Some(self.mirrored(&mut state, input, target).await?)
            } else {
                self.continued(&state, input, target).await?
            };
            aims.extend(aim.map(|aim| (input.node, aim)));
        }
        if aims.len() != inputs.len() {
            state = blocking(move || state.discard().map(|()| state)).await??;
            (state, _) = self.open(state).await?;
            for (input, target) in inputs.iter().zip(&targets) {
                aims.insert(input.node, with_backfill(input, target, None).await?);
            }
        }
        for (view, place) in targets.iter().map(Target::end) {
            state.status().awaited.entry(view).or_insert(place.number);
        }
        state.aims = aims;
        Ok(state)
    }

    /// Returns the aim of a node with a mirror. It forgets a position from which it cannot go on.
    async fn mirrored(
        &self,
        state: &mut State,
        input: &Input,
        target: &Target,
    ) -> Result<Aim, SqlError> {
        let position = state.progress.as_ref().and_then(|it| it.links.inputs.get(&input.node));
        let is_same_view = position.is_some_and(|position| position.view == target.end().0);
        if is_same_view && let Some(aim) = self.continued(state, input, target).await? {
            return Ok(aim);
        }
        forget_position(state, input);
        let rows = begin_mirror(Arc::clone(self.plan), state.store.snapshot(), input.node).await;
        let mirror = Scan::new(None, &input.rows, rows);
        Ok(Aim { is_after_gap: is_same_view, ..with_backfill(input, target, Some(mirror)).await? })
    }

    /// Returns the aim of a node that can go on from its position.
    async fn continued(
        &self,
        state: &State,
        input: &Input,
        target: &Target,
    ) -> Result<Option<Aim>, SqlError> {
        let progress = state.progress.as_ref().ok_or_else(|| changed(self.view))?;
        let Some(position) = progress.links.inputs.get(&input.node) else {
            return with_backfill(input, target, None).await.map(Some);
        };
        let known = state.aims.get(&input.node).filter(|_| position.is_loading);
        let whole = match target {
            Target::Whole(whole) => whole,
            Target::Shards(shards) => return Ok(continued_in_shards(shards, position, known)),
        };
        if position.view == whole.view {
            let backfill = known.and_then(|aim| aim.backfill.clone());
            let goes_on = position.is_loading == backfill.is_some() && whole.continues(position)?;
            let is_after_gap = known.is_some_and(|aim| aim.is_after_gap);
            return Ok(goes_on.then(|| Aim { target: target.clone(), backfill, is_after_gap }));
        }

        // The input was replaced. A statement that still holds the former one may wait for this.
        let copy = self.dataflows.existing_copy(position.view).filter(|_| !position.is_loading);
        let Some(copy) = copy else { return Ok(None) };
        let Ok(held) = tokio::time::timeout(FORMER_WAIT_MAX, copy.state.read()).await else {
            return Ok(None);
        };
        match source_of(position.view, &held) {
            Some(former) if former.continues(position)? => {
                with_backfill(input, target, Some(scan(&former).await)).await.map(Some)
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
                // Deferred work comes first, unless it can wait for the other changes.
                let mut progress = state.progress.clone().ok_or_else(|| changed(self.view))?;
                let mut supplied = Supplied::default();
                if progress.takes_input() {
                    progress.time = progress.time.max(self.time);
                    match self.next(input, &aim, &mut progress, size.events_max as usize).await? {
                        Next::Changes(changes) => supplied.changes.insert(input.node, changes),
                        Next::End if progress.deferred.is_empty() => break,
                        Next::End => {
                            state = self.resume(state, &mut size).await?;
                            continue;
                        }
                        Next::Lost if input.is_mirrored => {
                            forget_position(&mut state, input);
                            return Err(changed(self.view));
                        }
                        Next::Lost => {
                            blocking(move || state.discard()).await??;
                            return Err(changed(self.view));
                        }
                    };
                }
                state = self.step(state, Work::Changes(supplied), progress, &mut size).await?;
            }

            // The former rows may include some that a `DELETE` has erased.
            if let Some(backfill) = aim.backfill {
                let has_former =
                    backfill.lock().await.former.as_ref().is_some_and(|it| it.count != 0);
                state.status().has_leftovers |= has_former;
            }
            if aim.is_after_gap {
                state = interrupt_journal(state).await?;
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
        if let Target::Shards(shards) = &aim.target
            && let Some(next) = Box::pin(shards.read(input, progress, rows_max)).await?
        {
            return Ok(next);
        }
        let positions = &mut progress.links.inputs;
        let mut known = positions.get_mut(&input.node);
        if let (Some(position), Target::Whole(whole)) = (&mut known, &aim.target)
            && position.view == whole.view
            && !position.is_loading
        {
            return whole.read(input, position, rows_max);
        }
        let Some(backfill) = &aim.backfill else { return Ok(Next::Lost) };
        let mut backfill = backfill.lock().await;

        // The rows to retract are those at the end of the former generation's journal.
        if let (Some(position), Some(Scan { source: Some(source), .. })) =
            (&mut known, &backfill.former)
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
        let place = backfill.place;
        let (view, _) = aim.target.end();
        positions.insert(input.node, InputPosition { view, place, rows, is_loading });
        progress.set_quarantined_below(input.node, backfill.quarantined);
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
    if source_of(view, &copy.state).is_none() {
        let begin = move || {
            copy.state.amend(|_, progress| {
                progress.links.journal = Some(Journal::new(random_token()));
                Ok(Writes::default())
            })?;
            Ok::<_, SqlError>(copy)
        };
        copy = blocking(begin).await??;
    }
    let source = source_of(view, &copy.state).ok_or_else(missing);
    advanced.insert(place, copy);
    source
}

/// Returns `None` unless the state is open and has a journal.
fn source_of(view: ViewId, state: &State) -> Option<Source> {
    let progress = state.progress.as_ref()?;
    Some(Source {
        view,
        plan: state.plan.clone()?,
        store: Arc::clone(&state.store),
        journal: progress.links.journal?,
        rows: progress.rows,
    })
}

/// Returns the aim of a node that can go on in an input with shards. `known` is its former aim, if
/// it is loading.
fn continued_in_shards(
    target: &ShardedSource,
    position: &InputPosition,
    known: Option<&Aim>,
) -> Option<Aim> {
    match known {
        _ if !target.continues(position) => None,
        Some(aim @ Aim { target: Target::Shards(former), .. }) => {
            Some(Aim { target: Target::Shards(target.after(former)), ..aim.clone() })
        }
        _ if position.is_loading => None,
        _ => Some(Aim {
            target: Target::Shards(target.clone()),
            backfill: None,
            is_after_gap: false,
        }),
    }
}

/// Returns the aim of a backfill that retracts the `former` rows. A whole target must be locked.
async fn with_backfill(
    input: &Input,
    target: &Target,
    former: Option<Scan>,
) -> Result<Aim, SqlError> {
    let backfill = match target {
        Target::Whole(whole) => Backfill::new(scan(whole).await, whole.journal.end, former),
        Target::Shards(shards) => Box::pin(shards.backfill(input, former)).await?,
    };
    let backfill = Some(Arc::new(Mutex::new(backfill)));
    Ok(Aim { target: target.clone(), backfill, is_after_gap: false })
}

async fn scan(source: &Source) -> Scan {
    let rows = begin_all(Arc::clone(&source.plan), source.store.snapshot()).await;
    Scan::new(Some(source.clone()), &source.plan.graph.output, rows)
}

fn forget_position(state: &mut State, input: &Input) {
    if let Some(progress) = &mut state.progress {
        progress.links.inputs.remove(&input.node);
    }
}

/// Passes a gap on to the readers of a copy, so that they too remove erased rows from disk.
async fn interrupt_journal(mut state: WriteGuard) -> Result<WriteGuard, SqlError> {
    let interrupt = move || {
        state.amend(|_, progress| {
            progress.links.journal.iter_mut().for_each(|it| it.interrupt(random_token()));
            Ok(Writes::default())
        })?;
        Ok(state)
    };
    blocking(interrupt).await?
}
