//! Orders the cuts at which the shards of a view exchange their changes (ADR 0030).
//!
//! All shards of a view go through the same *rounds*. What a shard sends in a round follows from
//! the rounds so far, so any of its copies can supply that, and one that has crashed can compute it
//! again. A *run* is one sequence of rounds. A view gets another if a shard is lost everywhere.
//!
//! Invariants:
//!
//! - The cut of a round includes that of the round before it.
//! - A round is *settled* once every holder has flushed it. The catalog keeps all later ones, and
//!   the shards keep what they have sent in those.
//! - No round follows [`RoundKind::Erase`] until that is settled.
//! - The shards keep the changes of their result in each round that is added while the run has
//!   [`Readers`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::erasures::Erasure;
use super::holds::{CopyId, Positions, offset_in};
use super::view_placement::ViewPlacement;
use super::{Meta, MetaOutcome};
use crate::ids::{NodeId, Offset, PartitionNumber, StreamId, ViewId};
use crate::time::Time;

/// The most rounds that a run keeps. From half of that on, it waits only for the best copy of each
/// shard, and the others must import its state.
pub const ROUNDS_MAX: usize = 8_192;

/// The present run of each generation with stages that has begun.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Runs(pub(super) BTreeMap<ViewId, Arc<Run>>);

/// A sequence of rounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// A random number, which the state of each shard repeats.
    pub id: u64,
    /// The fingerprint of the plan that the shards run.
    pub fingerprint: u64,
    /// The number of the newest settled round.
    pub settled: u64,
    /// That round and all later ones.
    pub(super) rounds: VecDeque<Arc<Round>>,
    /// The id of the newest erasure that has its round, or that the state has had from the start.
    pub erased: u64,
    /// The holders flush the rounds up to this one without delay.
    pub awaited: u64,
    /// The newest round that each holder has flushed.
    pub flushed: BTreeMap<CopyId, u64>,
    /// The nodes that read the changes of the result.
    pub readers: Readers,
}

/// The nodes that have views over the result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readers {
    /// A random number. It changes when the rows change in a way that no journal shows: by an
    /// erasure, or while there are no readers.
    pub token: u64,
    /// The round after which each node needs the changes.
    pub needs: BTreeMap<NodeId, u64>,
}

/// One step of all shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// What the shards do.
    pub kind: RoundKind,
    /// The frontiers afterwards.
    pub cut: Positions,
    /// A time before which those have all events, if the view has `idle_after`.
    pub closed: Time,
}

/// What the shards do in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoundKind {
    /// They take a part of a backlog, which may end within a transaction. Round 0 is of this kind.
    Part,
    /// They take the events up to a cut.
    Cut,
    /// They take their state from the generation before.
    Inherit(RoundId),
    /// They learn what the erasure with this id changes, and change nothing yet.
    Erase(u64),
    /// They apply those changes.
    Patch,
}

/// Names a round, and the state after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundId {
    /// The generation.
    pub view: ViewId,
    /// The id of the run.
    pub run: u64,
    /// The number of the round.
    pub number: u64,
}

/// A change of the [`Runs`]. One that is outdated has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoundChange {
    /// Begins a run.
    Start {
        /// The generation.
        view: ViewId,
        /// The id of the run that it replaces.
        former: Option<u64>,
        /// Its own id.
        id: u64,
        /// The fingerprint of the plan.
        fingerprint: u64,
        /// A round that inherits state, or else round 0 with the view's first events.
        first: Round,
    },
    /// Adds those of some rounds that go beyond the newest. The proposer has seen the named round.
    Add(RoundId, Vec<Round>),
    /// Asks the holders to flush a round.
    Await(RoundId),
    /// Reports the rounds that some copies have flushed.
    Flushed(Vec<(CopyId, RoundId)>),
    /// Records that a node needs the changes of the result after a round.
    Need {
        /// The node.
        node: NodeId,
        /// The round.
        after: RoundId,
        /// A random number, which becomes the token of the readers if this is the first.
        token: u64,
    },
    /// Records that a node has no view over a generation any more.
    Release(NodeId, ViewId),
}

impl Readers {
    /// Returns the round after which some node needs the changes, if any does.
    #[must_use]
    pub fn first_needed(&self) -> Option<u64> {
        self.needs.values().copied().min()
    }
}

impl Round {
    /// Returns true if statements may read the state after this round.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        matches!(self.kind, RoundKind::Cut | RoundKind::Patch)
    }

    /// Returns true if the cut has all events before `floor`.
    #[must_use]
    pub fn includes(&self, floor: &Positions) -> bool {
        floor.iter().all(|(stream, ends)| {
            ends.0.iter().all(|(partition, end)| *end <= offset_in(&self.cut, *stream, *partition))
        })
    }
}

impl Run {
    /// Returns a run whose only round is settled, and has the number of `id`.
    #[must_use]
    pub fn at(id: RoundId, round: Round, fingerprint: u64, erased: u64) -> Run {
        Run {
            id: id.run,
            fingerprint,
            settled: id.number,
            rounds: [Arc::new(round)].into(),
            erased,
            awaited: 0,
            flushed: BTreeMap::new(),
            readers: Readers::default(),
        }
    }

    /// Returns the number of the newest round.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.settled.saturating_add(self.rounds.len() as u64 - 1)
    }

    /// Returns the newest round.
    #[must_use]
    pub fn last(&self) -> &Round {
        self.rounds.back().expect("a run keeps its settled round")
    }

    /// Returns a round, unless a later one is settled or it does not exist yet.
    #[must_use]
    pub fn round(&self, number: u64) -> Option<&Arc<Round>> {
        self.rounds.get(usize::try_from(number.checked_sub(self.settled)?).ok()?)
    }

    /// Returns true while the run takes no further events, because of an erasure.
    #[must_use]
    pub fn is_erasing(&self) -> bool {
        matches!(self.last().kind, RoundKind::Erase(_))
    }

    fn add(&mut self, rounds: Vec<Round>) {
        if self.is_erasing() || ROUNDS_MAX <= self.rounds.len() {
            return;
        }
        for mut round in rounds {
            let last = self.last();
            round.closed = round.closed.max(last.closed);
            let takes_events = matches!(round.kind, RoundKind::Part | RoundKind::Cut);
            if takes_events && round.includes(&last.cut) && round != *last {
                self.rounds.push_back(Arc::new(round));
            }
        }
    }

    /// Adds a round without events, which the holders flush at once.
    fn add_urgent(&mut self, kind: RoundKind) {
        self.rounds.push_back(Arc::new(Round { kind, ..self.last().clone() }));
        self.awaited = self.newest();
    }

    /// Drops the rounds that the holders have flushed, and goes on with the erasures.
    fn settle(&mut self, holders: &BTreeSet<CopyId>, next_erasure: Option<u64>) {
        self.flushed.retain(|copy, _| holders.contains(copy));
        let pick = if self.rounds.len() < ROUNDS_MAX / 2 { u64::min } else { u64::max };
        let mut by_shard = BTreeMap::new();
        for copy in holders {
            let flushed = self.flushed.get(copy).copied().unwrap_or(0);
            let known = by_shard.entry(copy.shard).or_insert(flushed);
            *known = pick(*known, flushed);
        }
        let settled = by_shard.into_values().min().unwrap_or(0).clamp(self.settled, self.newest());
        self.rounds.drain(..(settled - self.settled) as usize);
        self.settled = settled;

        if self.is_erasing() && self.settled == self.newest() {
            self.add_urgent(RoundKind::Patch);
        }
        if let Some(id) = next_erasure.filter(|_| !self.is_erasing()) {
            self.erased = id;
            self.readers.token = self.readers.token.wrapping_add(1);
            self.add_urgent(RoundKind::Erase(id));
        }
    }
}

impl Runs {
    /// Returns the run of a generation.
    #[must_use]
    pub fn of(&self, view: ViewId) -> Option<&Arc<Run>> {
        self.0.get(&view)
    }

    /// Returns each generation with its run.
    pub fn iter(&self) -> impl Iterator<Item = (ViewId, &Arc<Run>)> {
        self.0.iter().map(|(view, run)| (*view, run))
    }

    /// Returns true if some shard may have yet to inherit the state after a round.
    #[must_use]
    pub fn needs_state_of(&self, id: RoundId) -> bool {
        let unsettled = self.0.values().filter(|run| run.settled == 0);
        unsettled.filter_map(|run| run.round(1)).any(|round| round.kind == RoundKind::Inherit(id))
    }

    /// Applies a change, and settles nothing. A new run has had the erasures up to `erased`.
    pub fn apply(&mut self, change: RoundChange, erased: u64) {
        match change {
            RoundChange::Start { view, former, id, fingerprint, first } => {
                if self.of(view).map(|run| run.id) != former {
                    return;
                }
                let inherits = matches!(first.kind, RoundKind::Inherit(_));
                let cut = if inherits { Positions::new() } else { first.cut.clone() };
                let origin = Round { kind: RoundKind::Part, cut, closed: Time::default() };
                let id = RoundId { view, run: id, number: 0 };
                let mut run = Run::at(id, origin, fingerprint, erased);
                run.rounds.extend(inherits.then(|| Arc::new(first)));
                self.0.insert(view, Arc::new(run));
            }
            RoundChange::Add(seen, rounds) => {
                if let Some(run) = self.with_round(seen) {
                    run.add(rounds);
                }
            }
            RoundChange::Await(id) => {
                if let Some(run) = self.with_round(id) {
                    run.awaited = run.awaited.max(id.number);
                }
            }
            RoundChange::Flushed(copies) => {
                for (copy, id) in copies {
                    if let Some(run) = self.with_round(id) {
                        run.flushed.insert(copy, id.number);
                    }
                }
            }
            RoundChange::Need { node, after, token } => {
                if let Some(Run { readers, .. }) = self.with_round(after) {
                    if readers.needs.is_empty() {
                        readers.token = token;
                    }
                    readers.needs.insert(node, after.number);
                }
            }
            RoundChange::Release(node, view) => {
                if let Some(run) = self.0.get_mut(&view) {
                    Arc::make_mut(run).readers.needs.remove(&node);
                }
            }
        }
    }

    fn with_round(&mut self, id: RoundId) -> Option<&mut Run> {
        let run = self.0.get_mut(&id.view)?;
        (run.id == id.run && id.number <= run.newest()).then(|| Arc::make_mut(run))
    }
}

impl Meta {
    /// Returns the rounds of the views with stages.
    #[must_use]
    pub fn runs(&self) -> &Arc<Runs> {
        &self.runs
    }

    /// Lets a generation go on from the round at which a backup has its shards.
    pub fn restore_run(&mut self, view: ViewId, run: Run) {
        Arc::make_mut(&mut self.runs).0.insert(view, Arc::new(run));
    }

    /// Returns the runs for a recovered cluster. A view that has all its events begins again.
    pub(super) fn recovered_runs(&self) -> Arc<Runs> {
        let mut runs = Runs::clone(&self.runs);
        runs.0.retain(|view, _| self.holds.lost(*view).is_some());
        for run in runs.0.values_mut().map(Arc::make_mut) {
            run.flushed.clear();
            run.readers = Readers::default();
        }
        Arc::new(runs)
    }

    /// Leaves no round beyond the end of a recovered partition.
    pub(super) fn cut_rounds(&mut self, stream: StreamId, partition: PartitionNumber, end: Offset) {
        let runs = Arc::make_mut(&mut self.runs).0.values_mut();
        for round in runs.flat_map(|run| &mut Arc::make_mut(run).rounds) {
            if end < offset_in(&round.cut, stream, partition) {
                Arc::make_mut(round).cut.entry(stream).or_default().0.insert(partition, end);
            }
        }
    }

    pub(super) fn change_rounds(&mut self, change: RoundChange) -> MetaOutcome {
        let mut erased = 0;
        let mut outcome = MetaOutcome::RoundsChanged;
        if let RoundChange::Start { view, former, first, .. } = &change {
            let needs_events = !matches!(first.kind, RoundKind::Inherit(_));
            let is_outdated = self.runs.of(*view).map(|run| run.id) != *former;
            if is_outdated || needs_events && self.holds.lost(*view).is_some() {
                return outcome;
            }

            // Retention must wait for the new state.
            if let Some(history) = Arc::make_mut(&mut self.holds).views.get_mut(view) {
                Arc::make_mut(history).flushed.clear();
                erased = history.erasures.newest;
                outcome = MetaOutcome::HoldsChanged;
            }
        }
        let is_addition = matches!(change, RoundChange::Add(..));
        Arc::make_mut(&mut self.runs).apply(change, erased);
        if !is_addition {
            self.settle_rounds();
        }
        outcome
    }

    /// Makes the runs match the views, their holders and their erasures.
    pub(super) fn settle_rounds(&mut self) {
        if self.runs.0.is_empty() {
            return;
        }
        let mut runs = Runs::default();
        let staged = self.views.generations().filter(|view| view.definition.options.has_stages());
        for view in staged {
            let Some(mut run) = self.runs.of(view.id).map(|run| Run::clone(run)) else { continue };
            let history = self.holds.history(view.id);
            let erasure = history.and_then(|history| history.erasures.after(run.erased).next());
            let holders = self.holders_of(view, &ViewPlacement::default());
            run.settle(&holders, erasure.map(|erasure| erasure.id));
            run.readers.needs.retain(|node, _| {
                self.members().get(node).is_some_and(|member| member.is_member() && member.alive)
            });
            runs.0.insert(view.id, Arc::new(run));
        }
        self.runs = Arc::new(runs);
    }

    /// Returns true if one of some views is computing an earlier erasure. Its copies would disagree
    /// if further events were hidden meanwhile.
    pub(super) fn is_erasing_any(&self, erasures: &BTreeMap<ViewId, Erasure>) -> bool {
        erasures.keys().filter_map(|view| self.runs.of(*view)).any(|run| run.is_erasing())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::stream::Frontier;

    pub const ORIGIN: RoundId = RoundId { view: ViewId(3), run: 7, number: 0 };

    pub fn round(ends: &[u64]) -> Round {
        let ends = (0..).map(PartitionNumber).zip(ends.iter().copied().map(Offset));
        let cut = [(StreamId(1), Frontier(ends.collect()))].into();
        Round { kind: RoundKind::Cut, cut, closed: Time(0) }
    }

    fn run_of(rounds: u64) -> Run {
        let mut run = Run::at(ORIGIN, round(&[0]), 9, 0);
        run.add((1..=rounds).map(|end| round(&[end])).collect());
        run
    }

    /// Settles a run whose two shards have two copies each.
    fn settle(run: &mut Run, flushed: [u64; 4], erasure: Option<u64>) {
        let copies = (0..4).map(|copy| CopyId { node: NodeId(copy.into()), shard: copy / 2 });
        run.flushed = copies.clone().zip(flushed).collect();
        run.settle(&copies.collect(), erasure);
    }

    #[test]
    fn a_round_must_go_beyond_the_newest() {
        let mut run = run_of(2);
        run.add(vec![round(&[2]), round(&[1, 5]), round(&[2, 1])]);
        assert_eq!((run.newest(), run.last()), (3, &round(&[2, 1])));
    }

    #[test]
    fn a_slow_copy_holds_rounds_until_they_are_too_many() {
        for (rounds, settled) in [(20, 2), (5_000, 8)] {
            let mut run = run_of(rounds);
            settle(&mut run, [9, 2, 8, 7], None);
            assert_eq!((run.settled, run.newest()), (settled, rounds));
            assert_eq!(run.round(settled - 1), None);
            assert_eq!(**run.round(settled).unwrap(), round(&[settled]));
        }
    }

    #[test]
    fn an_erasure_is_applied_only_once_every_copy_has_flushed_its_changes() {
        let mut run = run_of(1);
        settle(&mut run, [1; 4], Some(44));
        settle(&mut run, [2, 2, 2, 1], None);
        run.add(vec![round(&[5])]);
        assert_eq!((run.newest(), run.last().kind), (2, RoundKind::Erase(44)));
        settle(&mut run, [2; 4], None);
        assert_eq!((run.newest(), run.last().kind), (3, RoundKind::Patch));
    }

    #[test]
    fn the_token_of_the_readers_lasts_until_the_last_has_gone_or_rows_are_erased() {
        let mut runs = Runs([(ORIGIN.view, Arc::new(run_of(9)))].into());
        let need = |node, number, token| RoundChange::Need {
            node: NodeId(node),
            after: RoundId { number, ..ORIGIN },
            token,
        };
        let release = |node| RoundChange::Release(NodeId(node), ORIGIN.view);
        let steps = [
            (need(1, 4, 70), 70, Some(4)),
            (need(2, 6, 80), 70, Some(4)),
            (need(1, 10, 90), 70, Some(4)),
            (release(1), 70, Some(6)),
            (release(2), 70, None),
            (need(2, 9, 90), 90, Some(9)),
        ];
        for (change, token, needed) in steps {
            runs.apply(change, 0);
            let readers = &runs.of(ORIGIN.view).unwrap().readers;
            assert_eq!((readers.token, readers.first_needed()), (token, needed));
        }
        let mut run = Run::clone(runs.of(ORIGIN.view).unwrap());
        settle(&mut run, [9; 4], Some(44));
        assert_ne!(run.readers.token, 90);
    }

    #[test]
    fn changes_for_another_run_have_no_effect() {
        let start = |former, id| RoundChange::Start {
            view: ORIGIN.view,
            former,
            id,
            fingerprint: 9,
            first: round(&[0]),
        };
        let mut runs = Runs::default();
        let late = RoundChange::Add(ORIGIN, vec![round(&[1])]);
        for change in [start(None, 7), start(Some(7), 8), start(Some(7), 9), late] {
            runs.apply(change, 0);
        }
        assert_eq!(runs.of(ORIGIN.view).map(|run| (run.id, run.newest())), Some((8, 0)));
    }
}
