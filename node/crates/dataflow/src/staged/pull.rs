//! Fills the inbox of a shard with the blocks that all shards have sent to one of its stages.
//!
//! Each attempt sends one request to each node that it needs. A sender whose copy is missing or not
//! ready is asked for on its next node.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::rounds::RoundId;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Progress, Stored, Writes};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{sleep, timeout};

use super::driver::Shard;
use super::rotation::Rotation;
use super::round::amend;
use crate::advance::WriteGuard;
use crate::maintainer::changed;
use crate::round_request::{Delivery, Pull, RoundRequest, Supply};

/// The longest wait for one message, in the first attempts.
const SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// The pause after an attempt in which no copy of some sender was found, and the number of such
/// attempts in a row after which the round fails. Together they outlast a failover.
const PAUSE: Duration = Duration::from_millis(25);
const ABSENCES_MAX: usize = 400;

/// The size of the received blocks that are stored with one write.
const WRITE_BYTES: usize = 1 << 20;

/// A shard whose blocks have not all arrived.
#[derive(Default)]
struct Sender {
    rotation: Rotation,
    /// True once some of its blocks have arrived.
    has_begun: bool,
}

impl Shard {
    pub(super) async fn receive(
        &self,
        mut state: WriteGuard,
        stage: u16,
    ) -> Result<WriteGuard, SqlError> {
        // No other copy can continue a response that has broken off, so everything begins again.
        let mut silence_max = SILENCE_MAX;
        loop {
            if !self.position(&mut state)?.inbox.is_empty() {
                state = amend(state, |_, progress| Ok(empty_inbox(progress))).await?;
            }
            let is_complete;
            (state, is_complete) = self.try_receive(state, stage, silence_max).await?;
            if is_complete {
                return Ok(state);
            }
            silence_max += SILENCE_MAX;
        }
    }

    /// Returns false if a response has ended within the blocks of a sender.
    async fn try_receive(
        &self,
        mut state: WriteGuard,
        stage: u16,
        silence_max: Duration,
    ) -> Result<(WriteGuard, bool), SqlError> {
        let position = self.position(&mut state)?;
        let after = RoundId { view: self.of.view.id, run: position.run, number: position.round };
        let pull = Pull { after, actions: position.action, stage, senders: Vec::new() };
        let mut senders =
            BTreeMap::from_iter((0..self.stages().shards).map(|shard| (shard, Sender::default())));
        let mut blocks = Vec::new();
        while !senders.is_empty() {
            let run = self
                .of
                .known_run()
                .filter(|run| run.id == after.run && run.settled <= after.number);
            if run.is_none() || state.stop.load(Ordering::Relaxed) {
                return Err(changed(&self.of.view));
            }
            self.pause(&senders).await?;

            let mut deliveries = self.ask_next(&mut senders, &pull, silence_max);
            while let Some((node, delivery)) = deliveries.next().await {
                let Some(sender) = senders.get_mut(&delivery.sender) else { continue };
                match delivery.supply {
                    Supply::Absent => {}
                    Supply::Working => sender.rotation.found_working(),
                    Supply::More => sender.has_begun = true,
                    Supply::Complete => {
                        senders.remove(&delivery.sender);
                        self.copy.rounds.sources.lock().insert(delivery.sender, node);
                    }
                }
                blocks.extend(delivery.blocks);
                if WRITE_BYTES < blocks.iter().map(Vec::len).sum() {
                    state = add_to_inbox(state, std::mem::take(&mut blocks)).await?;
                }
            }
            if senders.values().any(|sender| sender.has_begun) {
                return Ok((state, false));
            }
        }
        Ok((add_to_inbox(state, blocks).await?, true))
    }

    /// Waits before an attempt if the last two have found no copy of some sender.
    async fn pause(&self, senders: &BTreeMap<u32, Sender>) -> Result<(), SqlError> {
        let worst =
            senders.iter().map(|(shard, sender)| (sender.rotation.absences(), *shard)).max();
        match worst {
            Some((ABSENCES_MAX.., shard)) => {
                return Err(SqlError::unavailable(format!(
                    "no copy of shard {shard} of view \"{}\" can advance; system.views on its \
                     nodes shows the cause",
                    self.of.view.definition.name
                )));
            }
            Some((2.., _)) => sleep(PAUSE).await,
            Some(_) | None => {}
        }
        Ok(())
    }

    /// Asks the next node of each sender. The response of a node ends at its first failure.
    fn ask_next(
        &self,
        senders: &mut BTreeMap<u32, Sender>,
        pull: &Pull,
        silence_max: Duration,
    ) -> BoxStream<'_, (Option<NodeId>, Delivery)> {
        let mut by_node: BTreeMap<Option<NodeId>, Vec<u32>> = BTreeMap::new();
        let mut cycles = 0;
        for (shard, sender) in senders {
            let nodes = self.sources(*shard, pull.after);
            cycles = cycles.max(sender.rotation.absences() / nodes.len());
            let node = sender.rotation.next(&nodes, |node| self.of.is_silent(node));
            by_node.entry(node).or_default().push(*shard);
        }
        // If no node has responded in time, the cause may be a slow link.
        let silence_max = silence_max * (1 + cycles.min(8) as u32);
        let responses = by_node.into_iter().map(|(node, senders)| {
            let request = RoundRequest::Pull(Pull { senders, ..pull.clone() });
            let response = stream::once(self.of.ask_copy(node, self.plan.shard, request));
            let deliveries =
                stream::unfold(response.try_flatten().boxed(), move |mut response| async move {
                    let next = timeout(silence_max, self.of.unless_silent(node, response.next()));
                    let message = next.await.ok()?.ok()??.ok()?;
                    Some(((node, Delivery::decode(&message).ok()?), response))
                });
            deliveries.boxed()
        });
        stream::select_all(responses).boxed()
    }

    /// Returns the nodes that may have a sender: this one if its copy keeps up, the last that has
    /// supplied it, its holders, and all others.
    fn sources(&self, sender: u32, after: RoundId) -> Vec<Option<NodeId>> {
        let recent = RoundId { number: after.number.saturating_sub(1), ..after };
        let local = self.dataflows.existing_shard(after.view, sender);
        let keeps_up = local.is_some_and(|copy| copy.rounds.signal.borrow().has_passed(recent, 0));
        let last = self.copy.rounds.sources.lock().get(&sender).copied();
        let mut nodes = self.of.possible_holders(sender);
        nodes.sort_by_key(|node| (!keeps_up || node.is_some(), Some(*node) != last));
        nodes
    }
}

fn empty_inbox(progress: &mut Progress) -> Writes {
    let mut writes = Writes::default();
    while !progress.round_mut().inbox.is_empty() {
        progress.round_mut().consume(&mut writes);
    }
    writes
}

async fn add_to_inbox(state: WriteGuard, blocks: Vec<Vec<u8>>) -> Result<WriteGuard, SqlError> {
    if blocks.is_empty() {
        return Ok(state);
    }
    let add = move |_: &dyn Stored, progress: &mut Progress| {
        let mut writes = Writes::default();
        blocks.into_iter().for_each(|block| progress.round_mut().receive(block, &mut writes));
        Ok(writes)
    };
    amend(state, add).await
}
