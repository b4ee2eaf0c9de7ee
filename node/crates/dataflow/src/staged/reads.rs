//! Reads all shards of a view with stages as they are after one round.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::rounds::RoundId;
use alluvium_sql::error::{ErrorKind, SqlError};
use futures::future::{join_all, try_join_all};
use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{sleep, timeout};

use crate::maintainer::changed;
use crate::pins::FragmentOutput;
use crate::remote::{HEDGE_DELAY, Part, RemoteRows};
use crate::request::Frontiers;
use crate::round_request::{Report, RoundRequest};
use crate::rounds::{ChosenRound, Rounds};
use crate::shards::{Shards, first};

/// The time for which a read is tried again after its first failure. It outlasts the detection of a
/// failed node.
pub(super) const RETRY_PERIOD: Duration = Duration::from_secs(20);
pub(super) const PAUSE: Duration = Duration::from_millis(100);

/// The longest wait for the report of a copy.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(2);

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

    /// Returns the snapshots after the view's round among `rounds`, or `None` if they are gone.
    pub async fn read_at(&self, rounds: &Rounds) -> Result<Option<RemoteRows>, SqlError> {
        self.read_chosen(rounds.of(self.view.id).ok_or_else(|| changed(&self.view))?).await
    }

    pub(super) async fn read_chosen(
        &self,
        round: ChosenRound,
    ) -> Result<Option<RemoteRows>, SqlError> {
        match Box::pin(self.lease_round(round.id)).await {
            Err(error) if is_transient(&error) => Ok(None),
            rows => rows.map(Some),
        }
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
