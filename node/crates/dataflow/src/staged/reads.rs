//! Reads all shards of a view with stages as they are after one round.
//!
//! A statement that reads other relations too makes its own cut a round. It is overtaken if another
//! round gets in between, and then keeps the turn to propose while it chooses its next cut.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::rounds::{Round, RoundChange, RoundId, RoundKind, Run};
use alluvium_core::time::Time;
use alluvium_sql::error::{ErrorKind, SqlError};
use futures::future::{join_all, try_join_all};
use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::maintainer::changed;
use crate::pins::FragmentOutput;
use crate::remote::{HEDGE_DELAY, Part, RemoteRows};
use crate::request::{Frontiers, includes};
use crate::round_request::{Report, RoundRequest};
use crate::shards::{Shards, first};

/// The time for which a read is tried again after its first failure. It outlasts the detection of a
/// failed node.
const RETRY_PERIOD: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);

/// The longest wait for the report of a copy.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

/// A round from which on a statement can choose its cut.
pub struct RoundMark {
    /// The cut of that round.
    pub floor: Frontiers,
    of: Shards,
    turn: Mutex<Option<FragmentOutput>>,
}

/// The condition of one holder's copy.
#[derive(Debug)]
pub struct CopyReport {
    /// The number of the shard.
    pub shard: u32,
    /// The holder, unless that is this node.
    pub node: Option<NodeId>,
    /// `None` if it has not responded.
    pub report: Option<Report>,
}

/// Returns true if a failure may end with a failover, or once a catalog has caught up.
pub(super) fn is_transient(error: &SqlError) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NotFound)
}

impl Shards {
    /// Returns a round that includes `floor`, and the snapshots after it.
    pub(crate) async fn read_round(
        &self,
        floor: &Frontiers,
    ) -> Result<(RoundId, RemoteRows), SqlError> {
        let mut period = None;
        loop {
            let id = Box::pin(self.round_from(floor)).await?;
            let error = match Box::pin(self.lease_round(id)).await {
                Ok(rows) => return Ok((id, rows)),
                Err(error) if is_transient(&error) => error,
                Err(error) => return Err(error),
            };
            let present = self.host.plan_of(&self.view)?;
            if !self.is_in_catalog() || present.fingerprint != self.plan.fingerprint {
                return Err(changed(&self.view));
            }
            let period = period.get_or_insert_with(|| Box::pin(sleep(RETRY_PERIOD)));
            if timeout(PAUSE, period).await.is_ok() {
                return Err(error);
            }
        }
    }

    /// Returns the snapshots after a round.
    pub(super) async fn lease_round(&self, id: RoundId) -> Result<RemoteRows, SqlError> {
        let each = (0..self.plan.shards().unwrap_or(1)).map(|shard| async move {
            Part::of(self.ask_first(shard, RoundRequest::Read(id)).await?).await
        });
        Ok(self.with_parts(try_join_all(each).await?))
    }

    /// Returns the first response of a copy. Each node is asked once those before it have failed or
    /// are slow. If all fail, the error is that of the first holder.
    pub(super) async fn ask_first(
        &self,
        shard: u32,
        request: RoundRequest,
    ) -> Result<(Option<NodeId>, FragmentOutput), SqlError> {
        let mut nodes = self.possible_holders(shard).into_iter().enumerate();
        let mut asked = FuturesUnordered::new();
        let mut failure = changed(&self.view);
        loop {
            if let Some((rank, node)) = nodes.next() {
                let response = self.ask_copy(node, shard, request.clone());
                asked.push(async move { (rank, node, response.await) });
            }
            match timeout(HEDGE_DELAY, asked.next()).await {
                Ok(Some((_, node, Ok(response)))) => return Ok((node, response)),
                Ok(Some((0, _, Err(error)))) => failure = error,
                Ok(Some((_, _, Err(_)))) | Err(_) => {}
                Ok(None) if is_transient(&failure) => {
                    let name = &self.view.definition.name;
                    return Err(SqlError::unavailable(format!(
                        "shard {shard} of view \"{name}\": {failure}"
                    )));
                }
                Ok(None) => return Err(failure),
            }
        }
    }

    /// Like [`Shards::bookmark`], for a view with stages.
    pub async fn mark_round(self, has_precedence: bool) -> Result<RoundMark, SqlError> {
        let mut turn = None;
        if has_precedence {
            turn = self.take_turn().await;
            self.host.refresh_catalog().await?;
        }
        let floor = self.open_run().await?.last().cut.clone();
        Ok(RoundMark { floor, of: self, turn: turn.into() })
    }

    /// Returns the chunks of each shard's state after one round that includes `floor`.
    pub async fn export_round(&self, floor: &Frontiers) -> Result<Vec<FragmentOutput>, SqlError> {
        let rows = Arc::new(self.read_round(floor).await?.1);
        let each = (0..rows.parts.len()).map(|shard| {
            let rows = Arc::clone(&rows);
            let response = async move {
                let Part { node, grant, .. } = &rows.parts[shard];
                rows.of.ask_copy(*node, shard as u32, RoundRequest::Export(grant.lease)).await
            };
            stream::once(response).try_flatten().boxed()
        });
        Ok(each.collect())
    }

    pub(super) async fn report(
        &self,
        node: Option<NodeId>,
        shard: u32,
    ) -> Result<Report, SqlError> {
        let asked =
            async { first(&mut self.ask_copy(node, shard, RoundRequest::Describe).await?).await };
        let report = timeout(REPORT_WAIT_MAX, asked).await.map_err(SqlError::unavailable)??;
        Report::decode(&report).map_err(SqlError::unavailable)
    }

    /// Asks every holder of every shard for the condition of its copy.
    pub async fn reports(&self) -> Vec<CopyReport> {
        let mut each = Vec::new();
        for shard in 0..self.plan.shards().unwrap_or(1) {
            for node in self.host.shard_holders(&self.view, shard) {
                each.push(async move {
                    CopyReport { shard, node, report: self.report(node, shard).await.ok() }
                });
            }
        }
        join_all(each).await
    }
}

impl RoundMark {
    /// Returns the snapshots at exactly `cut`, or `None` if the statement has been overtaken.
    pub async fn read_at(self, cut: &Frontiers) -> Result<Option<RemoteRows>, SqlError> {
        let RoundMark { of, turn, .. } = self;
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
        let Some(number) = number_at(&run, cut) else { return Ok(None) };
        match Box::pin(of.lease_round(of.round_id(&run, number))).await {
            Err(error) if is_transient(&error) => Ok(None),
            rows => rows.map(Some),
        }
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
