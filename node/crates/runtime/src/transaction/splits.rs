//! Splits the partitions of a growing stream (ADR 0032). Any node can repeat this at any time.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::partition::Parent;
use alluvium_core::stream::Stream;

use super::owners::join_all;
use super::{TransactionError, Transactions};
use crate::peer::transact::{Request, Response};

/// The least pause before an owner is asked whether a step has taken effect.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);

impl Transactions {
    /// Splits each parent, lets its children inherit from it, and returns the splits. Writes wait
    /// from then on until the catalog has those.
    pub async fn split(&self, stream: &Stream) -> Result<Vec<Offset>, TransactionError> {
        let parents = 0..stream.definition.routed_partitions() as usize;
        let splits = join_all(parents.map(|parent| self.split_one(stream, parent)).collect()).await;
        let mut splits = splits.into_iter().collect::<Result<Vec<_>, _>>()?;
        splits.sort_unstable();
        Ok(splits.into_iter().map(|(_, split)| split).collect())
    }

    async fn split_one(
        &self,
        stream: &Stream,
        parent: usize,
    ) -> Result<(usize, Offset), TransactionError> {
        let definition = &stream.definition;
        let split = Request::Split(Routing(definition.partitions));
        let state = self.adopt_routing(stream.groups[parent], split).await?;

        let family =
            stream.groups[parent..].iter().step_by(definition.routed_partitions() as usize);
        let mut calls = Vec::new();
        for child in family.skip(1) {
            calls.push(self.adopt_routing(*child, Request::Inherit(state.clone())));
        }
        for inherited in join_all(calls).await {
            inherited?;
        }
        Ok((parent, state.end))
    }

    async fn adopt_routing(
        &self,
        group: GroupId,
        request: Request,
    ) -> Result<Box<Parent>, TransactionError> {
        let waited = Stopwatch::start();
        loop {
            let called = self.call(group, request.clone()).await;
            if let Response::Split(state) = called.response {
                return Ok(state);
            }
            self.check_patience(called, waited)?;
            tokio::time::sleep(POLL_INTERVAL_MIN.max(waited.elapsed() / 8)).await;
        }
    }
}
