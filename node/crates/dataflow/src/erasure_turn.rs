//! Lets one copy apply an erasure whose result depends on its position. The others import its
//! state.
//!
//! The holders of a shard are in the order of their nodes. A copy erases by itself only if no other
//! has done so, and no holder before it has a copy. If two erase even so, because they cannot
//! reach each other, the catalog [chooses](alluvium_core::meta::holds::History::variant) one.

use std::time::Duration;

use alluvium_core::meta::erasures::Erasure;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Eraser;

use crate::advance::{Stepper, WriteGuard};
use crate::maintainer::changed;
use crate::ranges::Pins;
use crate::transfer::receive;

/// The interval at which a copy asks the others.
const ASK_PAUSE: Duration = Duration::from_millis(200);

/// The number of those rounds, after which the attempt fails. They outlast the pause of a copy
/// whose own attempt has failed.
const ROUNDS_MAX: u32 = 50;

impl Stepper<'_> {
    /// Returns true if copies at different positions may arrive at different state.
    pub(crate) fn is_positional(&self, eraser: &Eraser, erasure: &Erasure) -> bool {
        // The other streams of a union get back only the events that can still be applied.
        let graph = &self.plan.graph;
        let mut scans = erasure.sources.keys().map(|source| &self.plan.scans[usize::from(*source)]);
        let is_united = scans.any(|scan| self.plan.streams[scan.stream].id != erasure.stream);
        eraser.is_positional() || (is_united && (graph.has_horizon() || !graph.can_reread()))
    }

    /// Returns the state if this copy is the one to erase. If it imports the result instead, the
    /// error makes the caller open the state again.
    pub(crate) async fn await_turn(
        &self,
        state: WriteGuard,
        erasure: &Erasure,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        for _ in 0..ROUNDS_MAX {
            // All holders are alive, so the first that is no peer is this node.
            let peers = self.host.live_peers();
            let history = self.history()?.ok_or_else(|| changed(self.view))?;
            let holders = history.holders.iter().filter(|copy| copy.shard == self.plan.shard);
            let earlier = holders.map(|copy| copy.node).take_while(|node| peers.contains(node));
            let earlier = Vec::from_iter(earlier);

            let mut must_wait = false;
            for node in peers {
                let Ok((progress, chunks)) = self.ask_state(node).await else { continue };
                if erasure.id <= progress.erased && self.obstacle(&progress, pins).is_none() {
                    receive(state, chunks).await?.1?;
                    return Err(changed(self.view));
                }
                must_wait |= earlier.contains(&node);
            }
            if !must_wait {
                return Ok(state);
            }
            tokio::time::sleep(ASK_PAUSE).await;
        }
        Err(SqlError::unavailable("another node is applying a DELETE to its state; try again"))
    }
}
