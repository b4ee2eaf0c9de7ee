//! Events that this node does not read itself: the nodes that hold them do, and send what a query
//! needs of them.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{NodeId, Offset};
use alluvium_query::SqlError;
use alluvium_query::host::{Elsewhere, SentRows};
use async_trait::async_trait;
use bytes::Bytes;
use tracing::Span;

use crate::actors::partition::PartitionHandle;
use crate::grpc::peer::ErrandError;
use crate::trace;

/// How often all nodes that hold a partition are asked: once more when none of them could, since by
/// then another may own it.
const ROUNDS: u32 = 2;

/// Between them, unless something changes before: about what a new owner takes to be found.
const ROUND_WAIT: Duration = Duration::from_secs(2);

/// One partition, as other nodes have it.
#[derive(Debug)]
pub(super) struct ElsewherePartition {
    handle: Arc<PartitionHandle>,
    /// Errands leave from threads that do not know what for.
    statement: Span,
}

impl ElsewherePartition {
    /// For the statement that this is called in.
    pub fn new(handle: Arc<PartitionHandle>) -> ElsewherePartition {
        ElsewherePartition { handle, statement: trace::current() }
    }

    /// The owner first, then the others that hold it.
    fn nodes(&self) -> Vec<NodeId> {
        let cluster = self.handle.peers.cluster();
        let owner = self.handle.owner().filter(|owner| *owner != cluster.me());
        let others = cluster.candidates(self.handle.group).into_iter();
        owner.into_iter().chain(others.filter(|node| Some(*node) != owner)).collect()
    }
}

#[async_trait]
impl Elsewhere for ElsewherePartition {
    fn place(&self) -> String {
        self.nodes().first().map_or_else(|| "no node".into(), NodeId::to_string)
    }

    async fn carry_out(
        &self,
        errand: Bytes,
        start: Offset,
        end: Offset,
    ) -> Result<SentRows, SqlError> {
        let PartitionHandle { peers, group, number, .. } = self.handle.as_ref();
        let mut changes = peers.cluster().changes();
        let reason = format!("partition {number} is on no node that is known; try again");
        let mut failed = SqlError::Unavailable { reason };
        for round in 1..=ROUNDS {
            changes.mark_unchanged();
            for node in self.nodes() {
                let span = trace::errand(&self.statement, node, *number);
                match peers.carry_out(node, *group, (start, end), errand.clone(), span).await {
                    Ok(rows) => return Ok(rows),
                    Err(ErrandError::Query(error)) => return Err(error),
                    Err(error @ (ErrandError::Node(_) | ErrandError::Busy { .. })) => {
                        tracing::debug!(%error, %node, partition = %number, "an errand failed");
                        failed = error.into();
                    }
                }
            }
            if round < ROUNDS {
                // Its own end says nothing: they are asked again either way.
                let _ = tokio::time::timeout(ROUND_WAIT, changes.changed()).await;
            }
        }
        Err(failed)
    }
}
