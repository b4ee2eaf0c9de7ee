//! Answers the [requests](crate::round_request) for this node's shards of views with stages.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::meta::rounds::{RoundId, RoundKind};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{EntryPage, KeyRange, Progress, outbox_range};
use bytes::Bytes;
use futures::future::{join_all, select};
use futures::{FutureExt, StreamExt, stream};
use tokio::time::timeout;

use super::driver::Shard;
use super::proposal::TURN_MAX;
use crate::copies::{StateStore, blocking};
use crate::maintainer::{Maintainer, changed};
use crate::offers::response;
use crate::pins::FragmentOutput;
use crate::round_request::{Delivery, Pull, Report, RoundRequest, Supply};
use crate::serving::encoded;
use crate::shards::Shards;
use crate::silence::any_falls_silent;
use crate::snapshot::{Offer, Snapshot};
use crate::snapshot_request::Wanted;
use crate::transfer::chunks_of;

/// The time for which a pull waits for a copy. The receiver then tries another.
const PATIENCE: Duration = Duration::from_millis(400);

/// The size of a delivery, unless it has one larger block.
const DELIVERY_BYTES: usize = 256 << 10;

impl Maintainer<'_> {
    pub(crate) async fn serve_round(
        &self,
        wanted: Wanted,
        request: RoundRequest,
    ) -> Result<FragmentOutput, SqlError> {
        let (view, plan) = self.wanted(wanted).await?;
        let of = self.shards_of(&view)?;
        let shard = || {
            of.maintained(plan.shard).ok_or_else(|| SqlError::unavailable("its node has no copy"))
        };
        match request {
            RoundRequest::Pull(_) | RoundRequest::Follow(_) | RoundRequest::Changes(..)
                if !plan.has_stages() =>
            {
                Err(changed(&view))
            }
            RoundRequest::Keep(_) if plan.shards().is_some() => Err(changed(&view)),
            RoundRequest::Pull(pull) => Ok(of.deliver(&pull, plan.shard).await),
            RoundRequest::Read(id) => {
                let Snapshot { store, progress } = shard()?.snapshot_after(id).await?;
                let offer = Offer::Rows(Arc::clone(&plan), store);
                self.grant(offer, &plan, progress, stream::pending().boxed())
            }
            RoundRequest::Follow(run) => shard()?.follow(run).await,
            RoundRequest::Changes(after, until) => shard()?.send_changes(after, until).await,
            RoundRequest::Keep(run) => {
                let shard = shard()?;
                let (former, _) = Box::pin(shard.stepper().read_predecessor(&view)).await?;
                let progress = former.progress.encode();
                let snapshot = Snapshot { store: former.store, progress: former.progress };
                shard.keep(RoundId { view: view.id, run, number: 0 }, snapshot);
                Ok(response(Some(progress.into())))
            }
            RoundRequest::Export(lease) => Ok(chunks_of(self.offered(lease)?.1)),
            RoundRequest::Turn => Ok(shard()?.turn()),
            RoundRequest::Describe => {
                let copy = self.host.copies()?.existing_shard(view.id, plan.shard);
                let counters =
                    copy.map(|copy| copy.rounds.counters.lock().clone()).unwrap_or_default();
                let progress = self.stored_progress(&view, &plan).await?;
                Ok(response(Some(Report { progress, counters }.encode())))
            }
        }
    }
}

impl Shards {
    /// Returns this node's copy of a shard, if the node is a holder or still has one.
    fn maintained(&self, shard: u32) -> Option<Shard> {
        let exists = self.host.copies().ok()?.existing_shard(self.view.id, shard).is_some();
        (exists || self.host.shard_holders(&self.view, shard).contains(&None))
            .then(|| self.local(shard).ok())?
    }

    async fn deliver(&self, pull: &Pull, receiver: u32) -> FragmentOutput {
        let outboxes = Vec::from_iter(pull.senders.iter().map(|sender| self.outbox(*sender, pull)));
        let outboxes = join_all(outboxes).await;
        let range = outbox_range(pull.after.number.saturating_add(1), pull.stage, receiver);
        let each = pull.senders.iter().zip(outboxes).map(|(&sender, outbox)| match outbox {
            Ok(store) => deliveries(sender, store, range.clone()),
            Err(supply) => response(Some(Delivery { sender, supply, blocks: Vec::new() }.encode())),
        });
        stream::iter(Vec::from_iter(each)).flatten().boxed()
    }

    /// Returns a snapshot that has all wanted blocks of a sender, or what it can supply instead.
    async fn outbox(&self, sender: u32, pull: &Pull) -> Result<Arc<dyn StateStore>, Supply> {
        let shard = self.maintained(sender).ok_or(Supply::Absent)?;
        let reached = timeout(PATIENCE, shard.reach(pull.after, pull.actions)).await;
        reached.map_err(|_| Supply::Working)?.map_err(|_| Supply::Absent)?;

        // A copy changes its signal, or is stopped, before it deletes or replaces any block.
        let signal = shard.copy.rounds.signal.borrow();
        let store = shard.copy.store.snapshot();
        let has_blocks = signal.has_passed(pull.after, pull.actions)
            && signal.reached.is_some_and(|at| at.trimmed <= pull.after.number)
            && !shard.copy.stop.load(Ordering::Relaxed);
        if has_blocks { Ok(store) } else { Err(Supply::Absent) }
    }
}

/// Sends the blocks in a range of an outbox.
fn deliveries(sender: u32, store: Arc<dyn StateStore>, range: KeyRange) -> FragmentOutput {
    let KeyRange { start, end, .. } = range;
    let pages = stream::try_unfold(Some(start), move |start| {
        let store = Arc::clone(&store);
        let end = end.clone();
        async move {
            let Some(start) = start else { return Ok(None) };
            let read = move || EntryPage::read(&*store, &start, Some(&end), DELIVERY_BYTES);
            let EntryPage { entries, next } =
                blocking(read).await?.map_err(SqlError::unavailable)?;
            let supply = if next.is_some() { Supply::More } else { Supply::Complete };
            let blocks = entries.into_iter().map(|(_, block)| block).collect();
            Ok(Some((Delivery { sender, supply, blocks }.encode(), next)))
        }
    });
    pages.boxed()
}

impl Shard {
    /// Returns the state after a round, once the copy has completed that.
    async fn snapshot_after(&self, id: RoundId) -> Result<Snapshot, SqlError> {
        if self.plan.has_stages() {
            self.reach(id, 0).await?;
            let store = self.copy.store.snapshot();
            let stored = store.progress().map_err(SqlError::unavailable)?.unwrap_or_default();
            let progress = Progress::decode(&stored).map_err(SqlError::unavailable)?;

            // A round that only prepares an erasure leaves the state as it was.
            let next =
                self.of.known_run().and_then(|run| run.round(id.number + 1).map(|next| next.kind));
            let last = id.number + u64::from(matches!(next, Some(RoundKind::Erase(_))));
            let position = progress.round.as_ref().filter(|at| at.run == id.run && !at.is_changing);
            if position.is_some_and(|at| (id.number..=last).contains(&at.round)) {
                return Ok(Snapshot { store, progress });
            }
        }
        let kept = self.copy.rounds.kept.lock().get(&id).cloned();
        kept.ok_or_else(|| SqlError::unavailable("its copy has gone on; try again"))
    }

    async fn follow(&self, run: u64) -> Result<FragmentOutput, SqlError> {
        let mut state = self.copy.state.write().await;
        if !state.status().is_built || self.position(&mut state)?.run != run {
            return Err(SqlError::unavailable("its node has no copy that has caught up"));
        }
        let first = response(Some(self.progress(&mut state)?.encode().into()));
        Ok(first.chain(encoded(state.feed.subscribe(&self.dataflows.backlog))).boxed())
    }

    fn turn(&self) -> FragmentOutput {
        let granted = stream::once(Arc::clone(&self.copy.rounds.turn).lock_owned());
        // The request does not name its sender, so any node that falls silent may be that.
        let has_frozen = any_falls_silent(self.of.host.silent_peers()).boxed();
        let held = granted.zip(stream::iter([has_frozen])).flat_map(|(turn, has_frozen)| {
            // The timer runs in a task of its own, because a local caller does not poll the rest.
            let (ends, ended) = tokio::sync::oneshot::channel::<()>();
            tokio::spawn(async move {
                let _has_expired = timeout(TURN_MAX, select(ended, has_frozen)).await;
                drop(turn);
            });
            response(Some(Bytes::from_static(&[1]))).chain(stream::pending()).inspect(move |_| {
                let _until_the_end = &ends;
            })
        });
        response(Some(Bytes::from_static(&[0]))).chain(held).boxed()
    }
}
