//! Copies the state of a dataflow to another node or into a backup.
//!
//! The response to [`ShardRequest::Export`] is a [`Progress`], by which the receiver decides
//! whether it can use the state, and then the chunks of [`StateStore::export`]. The sender takes no
//! lock, so two nodes can ask each other. Its chunks are of one step, no earlier than that
//! progress.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::version::FORWARDED_READS;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Progress, StoredFingerprint};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc;

use crate::advance::{Stepper, WriteGuard};
use crate::copies::{StateStore, blocking};
use crate::maintainer::Maintainer;
use crate::pins::{FragmentOutput, Freshness};
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
use crate::request::{ShardId, ShardRequest};

/// The number of chunks that wait between the network and the store.
const CHUNKS_IN_FLIGHT: usize = 2;

/// The longest wait for one message of the sender.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The most events from which a new copy is built although another node may have the state.
const REBUILT_EVENTS_MAX: u64 = 10_000;

/// The outcome of an attempt to import state.
pub(crate) enum Import {
    Done,
    /// No node has supplied it. The text has the reason of each, in parentheses.
    Refused(String),
}

impl Maintainer<'_> {
    /// Returns the progress of this node's stored state, if that is intact and `plan` has written
    /// it. Takes no lock.
    pub async fn stored_progress(
        &self,
        view: &View,
        plan: &DataflowPlan,
    ) -> Result<Option<Progress>, SqlError> {
        let store = self.host.copies()?.store(view.id, plan.shard);
        let fingerprint = plan.fingerprint;
        blocking(move || progress_in(&*store, fingerprint)).await
    }

    /// Begins to send this node's state, if the view can go on from it.
    pub(crate) async fn export(
        &self,
        view: &View,
        plan: &DataflowPlan,
    ) -> Result<FragmentOutput, SqlError> {
        let progress = self.stored_progress(view, plan).await?;
        let progress = progress.ok_or_else(|| SqlError::unavailable("it has no usable state"))?;
        let positions = plan.scanned(&progress.frontiers);
        if self.host.holds().is_some_and(|holds| holds.has_overtaken(&positions)) {
            return Err(SqlError::unavailable("its state needs events that have been deleted"));
        }

        let store = self.host.copies()?.store(view.id, plan.shard);
        Ok(Box::pin(stream::iter([Ok(Bytes::from(progress.encode()))]).chain(chunks_of(store))))
    }
}

impl Stepper<'_> {
    /// Opens the state of a view without a history. A new holder of a large one imports it.
    pub(crate) async fn open_or_import(
        &self,
        state: WriteGuard,
    ) -> Result<(WriteGuard, Progress), SqlError> {
        let (state, progress) = self.open(state).await?;

        // The state of a derived view refers to journals that only its own node has.
        let (_, views) = self.host.catalogs();
        let entry = views.get(&self.view.definition.name);
        let is_served = entry.is_some_and(|entry| entry.built && entry.current.id == self.view.id);
        let is_placed_table =
            self.plan.is_table && self.host.slice_count(self.plan.streams[0].id).is_some();
        if !progress.usage.is_empty()
            || self.plan.is_derived()
            || !(is_served || is_placed_table)
            || self.host.cluster_version() < FORWARDED_READS
            || self.host.live_peers().is_empty()
        {
            return Ok((state, progress));
        }
        // The replicas of a new node are still empty, so their owners are asked.
        let Ok(pins) = self.host.pin_inputs(self.plan, &Freshness::Linearizable).await else {
            return Ok((state, progress));
        };
        let pins = self.plan.scanned(&pins);
        let events = pins.values().flat_map(|(_, pins)| pins).map(|pin| pin.end.since(pin.start));
        if events.sum::<u64>() <= REBUILT_EVENTS_MAX {
            return Ok((state, progress));
        }
        let (state, _) = self.import(state, &pins).await?;
        self.open(state).await
    }

    /// Replaces the state with that of the first node whose copy can advance to `pins`.
    pub(crate) async fn import(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<(WriteGuard, Import), SqlError> {
        let mut refusals = String::new();
        for node in self.host.live_peers() {
            let outcome;
            (state, outcome) = match self.offer(node, pins).await {
                Ok(chunks) => receive(state, chunks).await?,
                Err(error) => (state, Err(error)),
            };
            let Err(error) = outcome else {
                let view = self.view.definition.name.as_str();
                let shard = self.plan.shard;
                tracing::info!(view, shard, %node, "imported the state of a dataflow");
                return Ok((state, Import::Done));
            };
            refusals += &format!(" ({node}: {error})");
        }
        Ok((state, Import::Refused(refusals)))
    }

    /// Returns the progress and the chunks of a node's state.
    pub(crate) async fn ask_state(
        &self,
        node: NodeId,
    ) -> Result<(Progress, FragmentOutput), SqlError> {
        let plan = self.plan;
        let id = ShardId { view: self.view.id, shard: plan.shard, fingerprint: plan.fingerprint };
        let asked = self.host.ask_peer(node, ShardRequest::Export(id).encode());
        let mut response = in_time(asked).await?;
        let first = in_time(response.try_next()).await?.unwrap_or_default();
        Ok((Progress::decode(&first).map_err(SqlError::unavailable)?, response))
    }

    /// Returns the chunks of a node's state, unless this node could not go on with it.
    async fn offer(&self, node: NodeId, pins: &Pins) -> Result<FragmentOutput, SqlError> {
        let (progress, response) = self.ask_state(node).await?;
        if self.lacks_counted_events(&progress) {
            return Err(SqlError::unavailable("its state lacks events that DELETE has hidden"));
        }
        match self.obstacle(&progress, pins) {
            Some(obstacle) => Err(SqlError::unavailable(format!("its state {obstacle}"))),
            None => Ok(response),
        }
    }
}

/// Begins to export a store.
pub(crate) fn chunks_of(store: Arc<dyn StateStore>) -> FragmentOutput {
    let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
    tokio::task::spawn_blocking(move || {
        let exported = store.export(&mut |chunk| {
            let sent = sender.blocking_send(Ok(Bytes::from(chunk)));
            if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if let Err(error) = exported {
            // The receiver may have gone away.
            let _ = sender.blocking_send(Err(SqlError::unavailable(error)));
        }
    });
    let chunks = stream::unfold(receiver, |mut receiver| async move {
        let chunk = receiver.recv().await?;
        Some((chunk, receiver))
    });
    Box::pin(chunks)
}

/// Returns the progress in a store, if the state is intact and has this fingerprint. Blocks.
fn progress_in(store: &dyn StateStore, fingerprint: u64) -> Option<Progress> {
    // The fingerprint comes first, so that the progress is not that of state from before it.
    let stored = StoredFingerprint::compare(store, fingerprint).ok()?;
    let progress = Progress::decode(&store.progress().ok()??).ok()?;
    (stored == StoredFingerprint::Equal && !store.is_damaged()).then_some(progress)
}

/// Writes the chunks in the place of the state. The lock moves into the thread that writes, so a
/// caller that is cancelled leaves all of the state behind or none.
pub(crate) async fn receive(
    mut state: WriteGuard,
    mut chunks: FragmentOutput,
) -> Result<(WriteGuard, Result<(), SqlError>), SqlError> {
    let (sender, mut receiver) = mpsc::channel::<Bytes>(CHUNKS_IN_FLIGHT);
    let write = blocking(move || {
        let mut chunks = std::iter::from_fn(|| receiver.blocking_recv());
        let outcome = state.import(&mut chunks);
        (state, outcome)
    });
    let forward = async move {
        while let Some(chunk) = in_time(chunks.try_next()).await? {
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
        Ok::<_, SqlError>(())
    };
    let (written, forwarded) = futures::future::join(write, forward).await;
    let (state, outcome) = written?;

    // A broken connection is the better explanation of an incomplete import.
    Ok((state, outcome.map_err(|error| forwarded.err().unwrap_or(error))))
}

async fn in_time<T>(answer: impl Future<Output = Result<T, SqlError>>) -> Result<T, SqlError> {
    tokio::time::timeout(SILENCE_MAX, answer).await.map_err(SqlError::unavailable)?
}
