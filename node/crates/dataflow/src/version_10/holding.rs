//! Stops the shards of a view at one frontier, and reads them there.
//!
//! Everyone stops shards in the order of view and shard, so none waits for another in a cycle.

use std::sync::Arc;

use alluvium_core::ids::NodeId;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{KeyRange, Progress};
use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::BoxStream;
use parking_lot::Mutex;

use crate::feed::Update;
use crate::pins::FragmentOutput;
use crate::request::{Frontiers, ShardRequest, decode_rows, decode_update, merge};
use crate::rows::Batches;
use crate::shards::{Shards, first, totals};

/// The updates of one shard, which end when it is discarded.
pub type ShardUpdates = BoxStream<'static, Result<Update, SqlError>>;

/// The shards of a view while they are held.
#[derive(Clone)]
pub struct Leased {
    of: Shards,
    /// The node of each shard, unless that is this one, and the number of its lease.
    leases: Vec<(Option<NodeId>, u64)>,
}

/// Leases that end when this is dropped.
pub struct Leases {
    /// The shards that are held.
    pub leased: Leased,
    /// The position of each shard.
    pub progress: Vec<Progress>,
    _responses: Mutex<Vec<FragmentOutput>>,
}

impl Shards {
    /// Stops every shard somewhere at or beyond `floor`.
    pub async fn hold(&self, floor: &Frontiers) -> Result<Leases, SqlError> {
        let mut leases = Vec::new();
        let mut progress = Vec::new();
        let mut responses = Vec::new();
        for shard in self.numbers() {
            let (node, mut response) =
                self.ask_any(shard, |id| ShardRequest::Hold(id, floor.clone())).await?;
            let first = first(&mut response).await?;
            let (lease, rest) =
                first.split_first_chunk().ok_or_else(|| SqlError::unavailable("no lease"))?;
            leases.push((node, u64::from_le_bytes(*lease)));
            progress.push(Progress::decode(rest).map_err(SqlError::unavailable)?);
            responses.push(response);
        }
        Ok(Leases {
            leased: Leased { of: self.clone(), leases },
            progress,
            _responses: responses.into(),
        })
    }

    /// Stops all shards at one frontier at or beyond `floor`, and returns their totals.
    pub async fn settle(&self, floor: Frontiers) -> Result<(Leases, Progress), SqlError> {
        self.reach(&floor).await?;
        self.hold_together(floor).await
    }

    /// Like [`Shards::settle`], for shards that have reached `floor`.
    pub async fn hold_together(
        &self,
        mut floor: Frontiers,
    ) -> Result<(Leases, Progress), SqlError> {
        let leases = self.hold(&floor).await?;
        leases.progress.iter().for_each(|shard| merge(&mut floor, &shard.frontiers));
        let totals = leases.advance(floor).await?;
        Ok((leases, totals))
    }
}

impl Leases {
    /// Advances every shard to exactly `frontiers`, and returns their totals.
    pub async fn advance(&self, frontiers: Frontiers) -> Result<Progress, SqlError> {
        let Leased { of, leases } = &self.leased;
        let mut each = Vec::new();
        for (node, lease) in leases.iter().copied() {
            let response = of.ask(node, ShardRequest::Advance(lease, frontiers.clone()));
            each.push(async {
                Progress::decode(&first(&mut response.await?).await?).map_err(SqlError::unavailable)
            });
        }
        let each = try_join_all(each).await.map_err(SqlError::under_lease)?;
        Ok(Progress { frontiers, ..totals(&each) })
    }
}

impl Leased {
    /// Returns the node of each shard, unless that is this one.
    pub fn nodes(&self) -> Vec<Option<NodeId>> {
        self.leases.iter().map(|(node, _)| *node).collect()
    }

    async fn ask_each(
        &self,
        request: impl Fn(u64) -> ShardRequest,
    ) -> Result<Vec<FragmentOutput>, SqlError> {
        let mut each = Vec::new();
        for (node, lease) in self.leases.iter().copied() {
            each.push(self.of.ask(node, request(lease)));
        }
        try_join_all(each).await.map_err(SqlError::under_lease)
    }

    /// Begins to read at least these ranges of each shard, in stored order.
    pub async fn begin(&self, ranges: &[KeyRange]) -> Result<Vec<Batches>, SqlError> {
        let responses = self.ask_each(|lease| ShardRequest::Scan(lease, ranges.to_vec())).await?;
        let decoded = responses.into_iter().map(|response| {
            let schema = Arc::clone(self.of.plan.graph.output.schema());
            response.map(move |bytes| decode_rows(bytes?, &schema)).boxed()
        });
        Ok(decoded.collect())
    }

    /// Subscribes to each shard.
    pub async fn follow(&self) -> Result<Vec<ShardUpdates>, SqlError> {
        let decoded = self.ask_each(ShardRequest::Follow).await?.into_iter().map(|response| {
            let schema = Arc::clone(self.of.plan.graph.output.schema());
            response
                .map(move |bytes| decode_update(&bytes?, &schema).map_err(SqlError::unavailable))
                .boxed()
        });
        Ok(decoded.collect())
    }
}

impl std::fmt::Debug for Leases {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Leases").field(&self.leased.leases).finish()
    }
}
