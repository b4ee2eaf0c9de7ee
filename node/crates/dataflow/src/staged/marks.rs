//! Makes one cut a round of several views with stages, for a statement or for a view over them.
//!
//! The caller chooses a cut that includes the newest round of each. It is overtaken if another
//! round gets in between, and then keeps the turns to propose while it chooses its next cut.

use std::sync::Arc;

use alluvium_core::meta::rounds::{Round, RoundChange, RoundKind, Run};
use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use futures::future::try_join_all;
use parking_lot::Mutex;

use crate::maintainer::frontiers;
use crate::pins::FragmentOutput;
use crate::ranges::Pins;
use crate::request::{Frontiers, includes};
use crate::rounds::{ChosenRound, Rounds};
use crate::shards::Shards;

/// The rounds from which on a cut can be chosen.
pub struct RoundMarks(Vec<RoundMark>);

struct RoundMark {
    of: Shards,
    /// The cut of the newest round.
    floor: Frontiers,
    turn: Mutex<Option<FragmentOutput>>,
}

impl RoundMarks {
    /// Marks the newest round of each of some views, which may be given several times.
    pub async fn take(mut all: Vec<Shards>, has_precedence: bool) -> Result<RoundMarks, SqlError> {
        // Everyone takes the turns in the same order, so that none waits for another in a cycle.
        all.sort_by_key(|of| of.view.id);
        all.dedup_by_key(|of| of.view.id);
        let mut turns = Vec::new();
        for of in &all {
            turns.push(if has_precedence { of.take_turn().await } else { None });
        }
        if let Some(of) = all.first().filter(|_| has_precedence) {
            of.host.refresh_catalog().await?;
        }
        let mut marks = Vec::new();
        for (of, turn) in all.into_iter().zip(turns) {
            let floor = of.open_run().await?.last().cut.clone();
            marks.push(RoundMark { of, floor, turn: turn.into() });
        }
        Ok(RoundMarks(marks))
    }

    /// Returns each view with the earliest frontiers at which it can be read.
    pub fn floors(&self) -> impl Iterator<Item = (&View, &Frontiers)> {
        self.0.iter().map(|mark| (&*mark.of.view, &mark.floor))
    }

    /// Returns the rounds at exactly `pins`, or else a view that has overtaken those.
    pub async fn rounds_at(self, pins: &Pins) -> Result<Result<Rounds, Arc<View>>, SqlError> {
        let each = self.0.into_iter().map(|mark| async move {
            let view = Arc::clone(&mark.of.view);
            let round = mark.round_at(pins).await?;
            Ok::<_, SqlError>(round.map(|round| (view.id, round)).ok_or(view))
        });
        Ok(try_join_all(each).await?.into_iter().collect::<Result<_, _>>().map(Rounds))
    }
}

impl RoundMark {
    async fn round_at(self, pins: &Pins) -> Result<Option<ChosenRound>, SqlError> {
        let RoundMark { of, turn, .. } = self;
        let cut = &frontiers(&of.plan, pins);
        let mut turn = turn.into_inner();
        let mut run = of.open_run().await?;
        let needs_round =
            |run: &Run| number_at(run, cut).is_none() && includes(cut, &run.last().cut);
        if needs_round(&run) && turn.is_none() {
            turn = of.take_turn().await;
            run = of.open_run().await?;
        }
        if needs_round(&run) {
            let round = Round { kind: RoundKind::Cut, cut: cut.clone(), closed: Time::default() };
            let seen = of.round_id(&run, run.newest());
            of.host.change_rounds(RoundChange::Add(seen, vec![round])).await?;
            run = of.open_run().await?;
        }
        drop(turn);
        Ok(number_at(&run, cut).map(|number| of.chosen(&run, number)))
    }
}

impl Shards {
    pub(super) fn chosen(&self, run: &Run, number: u64) -> ChosenRound {
        ChosenRound { id: self.round_id(run, number), token: run.readers.token }
    }
}

/// Returns the newest round at exactly `cut`, unless an erasure has followed it.
fn number_at(run: &Run, cut: &Frontiers) -> Option<u64> {
    let rounds =
        (run.settled..=run.newest()).rev().filter_map(|number| Some((number, run.round(number)?)));
    let mut later = rounds
        .take_while(|(_, round)| round.includes(cut) && !matches!(round.kind, RoundKind::Erase(_)));
    later
        .find(|(_, round)| round.is_readable() && includes(cut, &round.cut))
        .map(|(number, _)| number)
}
