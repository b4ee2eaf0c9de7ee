//! Begins the runs of a view, and adds the rounds that readers and new events need.
//!
//! Any node may propose, and the catalog decides. Proposers also take turns at the first holder of
//! shard 0, so that many readers share a round. Nothing but speed depends on that.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{NodeId, Offset};
use alluvium_core::meta::holds::offset_in;
use alluvium_core::meta::rounds::{Round, RoundChange, RoundId, RoundKind, Run};
use alluvium_core::time::Time;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Payload;
use futures::StreamExt;
use tokio::time::timeout;

use crate::maintainer::{Maintainer, changed, frontiers};
use crate::pins::{FragmentOutput, Freshness};
use crate::ranges::{Pins, starts};
use crate::request::{Frontiers, ShardRequest, merge};
use crate::round_request::RoundRequest;
use crate::shards::Shards;
use crate::state::random_token;

/// The proposals after which a reader gives up. Each that fails has lost to another.
const ATTEMPTS_MAX: usize = 32;

/// The time after which a proposer goes on without a node that does not respond.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(250);

/// The longest turn. One ends sooner if a node falls silent.
pub(super) const TURN_MAX: Duration = Duration::from_secs(1);

/// The longest wait for a turn.
const TURN_WAIT_MAX: Duration = Duration::from_secs(2);

/// The longest wait for all holders to flush a round. It outlasts the replacement of a dead one.
const SETTLE_WAIT_MAX: Duration = Duration::from_secs(60);

/// The steps that each shard takes in a round of a backlog, and the most such rounds at once. They
/// bound the blocks that are stored at a time.
const ROUND_STEPS: u64 = 8;
const PARTS_MAX: u64 = 32;

/// The most events that a step sends on. It needs about fifty times their size.
const SENT_EVENTS_MAX: u64 = 8_192;

impl Shards {
    pub(super) fn maintainer(&self) -> Maintainer<'_> {
        Maintainer { host: self.host.as_ref(), time: None, closed: None }
    }

    pub(super) fn round_id(&self, run: &Run, number: u64) -> RoundId {
        RoundId { view: self.view.id, run: run.id, number }
    }

    /// Returns the most events that a shard reads in one step. Only aggregates that are combined
    /// before their exchange gain from large steps.
    pub(super) fn events_per_step(&self) -> Result<u64, SqlError> {
        let is_combined = self.plan.graph.stages.iter().any(|stages| {
            let mut partial = stages.exchanges.iter().filter(|it| it.payload == Payload::Partials);
            partial.any(|exchange| stages.stage_of(exchange.from) == 0)
        });
        let most = self.host.copies()?.step_events_max;
        Ok(if is_combined { most } else { most.min(SENT_EVENTS_MAX) })
    }

    /// Sends a request to the copy of a shard on a node.
    pub(super) async fn ask_copy(
        &self,
        node: Option<NodeId>,
        shard: u32,
        request: RoundRequest,
    ) -> Result<FragmentOutput, SqlError> {
        self.ask(node, ShardRequest::Round(self.wanted(shard)?, request)).await
    }

    /// Returns the run of the plan, as far as this node knows it.
    pub(super) fn known_run(&self) -> Option<Arc<Run>> {
        let run = self.host.runs().borrow().of(self.view.id).cloned();
        run.filter(|run| run.fingerprint == self.plan.fingerprint)
    }

    /// Returns the run of the plan, and begins one if there is none.
    pub(super) async fn run(&self) -> Result<Arc<Run>, SqlError> {
        if let Some(run) = self.known_run() {
            return Ok(run);
        }
        // The catalog has the run, another plan, or a run of a former plan.
        let former = self.host.runs().borrow().of(self.view.id).map(|run| run.id);
        self.host.refresh_catalog().await?;
        if self.host.plan_of(&self.view)?.fingerprint != self.plan.fingerprint {
            return Err(changed(&self.view));
        }
        if self.known_run().is_none() {
            Box::pin(self.start(former, "is missing, or of a release that plans it otherwise"))
                .await?;
        }
        self.known_run().ok_or_else(|| changed(&self.view))
    }

    /// Replaces the run `former`, whose state has this obstacle, so that all shards begin again.
    pub(super) async fn start(&self, former: Option<u64>, obstacle: &str) -> Result<(), SqlError> {
        let first = match Box::pin(self.inheriting_round()).await? {
            Some(round) => round,
            None => Round {
                kind: RoundKind::Part,
                cut: self.origins(obstacle).await?,
                closed: Time::default(),
            },
        };
        let start = RoundChange::Start {
            view: self.view.id,
            former,
            id: random_token(),
            fingerprint: self.plan.fingerprint,
            first,
        };
        self.host.change_rounds(start).await
    }

    /// Returns the first events of the view, if its streams still have them.
    async fn origins(&self, obstacle: &str) -> Result<Frontiers, SqlError> {
        if self.host.holds().is_some_and(|holds| holds.lost(self.view.id).is_some()) {
            let name = &self.view.definition.name;
            return Err(SqlError::unavailable(format!(
                "view \"{name}\" has stopped: its state {obstacle}, retention has deleted events \
                 that it includes, and no other node has supplied the state; start a node that \
                 has it, restore a backup, or give up its history with REBUILD VIEW {name} WITH \
                 (accept_history_loss = true)"
            )));
        }
        let pins = self.host.pin_inputs(&self.plan, &Freshness::Linearizable).await?;
        let maintainer = self.maintainer();
        let stepper = maintainer.stepper(&self.view, &self.plan)?;
        if stepper.has_history(None, &pins).await? {
            return stepper.origins(&pins).await;
        }
        let mut origins = Frontiers::new();
        for (stream, partition, start) in starts(&pins) {
            origins.entry(stream).or_default().0.insert(partition, start);
        }
        Ok(origins)
    }

    /// Returns the run once it takes events, which it does not during an erasure.
    pub(super) async fn open_run(&self) -> Result<Arc<Run>, SqlError> {
        loop {
            let run = self.run().await?;
            if !run.is_erasing() {
                return Ok(run);
            }
            // The erasure may take any time. A shard that fails in it reports the cause.
            let id = self.round_id(&run, run.newest());
            if let Err(error) = Box::pin(self.lease_round(id)).await
                && self.known_run().is_some_and(|run| run.newest() == id.number)
            {
                return Err(error);
            }
            self.await_settled(id).await?;
        }
    }

    /// Waits until every holder has flushed a round, or its run has ended.
    async fn await_settled(&self, id: RoundId) -> Result<(), SqlError> {
        let mut runs = self.host.runs();
        let settled = runs.wait_for(|runs| {
            runs.of(id.view).is_none_or(|run| run.id != id.run || id.number <= run.settled)
        });
        timeout(SETTLE_WAIT_MAX, settled).await.map(drop).map_err(|_| {
            SqlError::unavailable(format!(
                "view \"{}\" follows a DELETE only once all copies of its shards have caught up; \
                 see EXPLAIN VIEW, and try again",
                self.view.definition.name
            ))
        })
    }

    /// Waits until no copy will read the events before `floor` again, so that they can be deleted.
    pub async fn flush_rounds(&self, floor: &Frontiers) -> Result<(), SqlError> {
        let (id, _) = self.read_round(floor).await?;
        self.host.change_rounds(RoundChange::Await(id)).await?;
        self.await_settled(id).await
    }

    /// Returns the newest round, after adding one unless that can be read and includes `floor`.
    pub(super) async fn round_from(&self, floor: &Frontiers) -> Result<RoundId, SqlError> {
        let mut turn = None;
        for _ in 0..ATTEMPTS_MAX {
            let run = self.open_run().await?;
            if run.last().is_readable() && run.last().includes(floor) {
                return Ok(self.round_id(&run, run.newest()));
            }
            if turn.is_none() {
                turn = Some(self.take_turn().await);
                continue;
            }
            self.propose_beyond(&run, floor.clone(), Time::default()).await?;
        }
        Err(SqlError::unavailable(format!(
            "a shard of view \"{}\" is too far behind; see EXPLAIN VIEW, and try again",
            self.view.definition.name
        )))
    }

    /// Adds a round for the events that this node can read now, if there are any new ones.
    pub(super) async fn propose_newest(&self) -> Result<(), SqlError> {
        let (pins, closed) = self.maintainer().pin_newest(&self.view, &self.plan).await?;
        let floor = frontiers(&self.plan, &pins);
        let closed = closed.unwrap_or_default().until;
        let is_behind = |run: &Arc<Run>| {
            let last = run.last();
            !run.is_erasing()
                && (!last.is_readable() || !last.includes(&floor) || last.closed < closed)
        };
        if !is_behind(&self.run().await?) {
            return Ok(());
        }
        let _turn = self.take_turn().await;
        let Some(run) = self.known_run().filter(is_behind) else { return Ok(()) };
        self.propose_beyond(&run, floor, closed).await
    }

    /// Proposes a cut that includes `floor` and the newest round.
    async fn propose_beyond(
        &self,
        run: &Run,
        mut floor: Frontiers,
        closed: Time,
    ) -> Result<(), SqlError> {
        merge(&mut floor, &run.last().cut);
        let freshness = Freshness::AtLeast(floor.into_iter().collect());
        let pins = self.host.pin_inputs(&self.plan, &freshness).await?;
        let steps = ROUND_STEPS * u64::from(self.plan.shards().unwrap_or(1));
        let mut rounds = parts(&run.last().cut, &pins, steps * self.events_per_step()?);
        rounds.push(Round { kind: RoundKind::Cut, cut: frontiers(&self.plan, &pins), closed });
        self.host.change_rounds(RoundChange::Add(self.round_id(run, run.newest()), rounds)).await
    }

    /// Waits for the turn to propose, which lasts until the result is dropped.
    pub(super) async fn take_turn(&self) -> Option<FragmentOutput> {
        let node = *self.holders(0).first()?;
        let asked = timeout(RESPONSE_WAIT_MAX, self.ask_copy(node, 0, RoundRequest::Turn));
        let mut response = asked.await.ok()?.ok()?.skip(1).boxed();
        let granted = timeout(TURN_WAIT_MAX, self.unless_silent(node, response.next())).await;
        granted.ok()?.ok()?.map(|_| response)
    }
}

/// Returns the rounds between `reached` and `pins`, so that each has about `events_max` events.
fn parts(reached: &Frontiers, pins: &Pins, events_max: u64) -> Vec<Round> {
    let mut backlog = Vec::new();
    for (id, (stream, pins)) in pins {
        for pin in pins {
            // The events of a table's snapshot can lie anywhere after the start of its log, and
            // those of a new partition must follow its parent's.
            let next = offset_in(reached, *id, pin.partition);
            let is_whole = next < pin.start && stream.definition.schema.is_table()
                || (stream.definition.first_partitions() as usize) < pins.len();
            backlog.push((*id, pin, if is_whole { 0 } else { pin.end.0.saturating_sub(next.0) }));
        }
    }
    let events: u64 = backlog.iter().map(|(_, _, events)| events).sum();
    let count = events.div_ceil(events_max).min(PARTS_MAX);
    let part = |parts_left: u64| {
        let mut cut = Frontiers::new();
        for (stream, pin, events) in &backlog {
            let end = Offset(pin.end.0 - events * parts_left / count);
            cut.entry(*stream).or_default().0.insert(pin.partition, end);
        }
        Round { kind: RoundKind::Part, cut, closed: Time::default() }
    };
    (1..count).rev().map(part).collect()
}
