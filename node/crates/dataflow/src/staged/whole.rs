//! The rounds that send entries of the state instead of changes.
//!
//! The shards of a view together have the state of the view without shards. So:
//!
//! - For other shards, each new one reads some of the former ones, and sends their entries on.
//! - For an erasure, shard 0 runs the code of a whole copy on the state of all, and sends the
//!   entries that have changed.
//! - For further aggregates, it likewise derives a whole copy, and sends all entries of that.
//!
//! All copies of a shard start from the same round, and so send the same.

use std::sync::Arc;

use alluvium_core::meta::rounds::{Round, RoundId, RoundKind};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    Block, Closed, EntryPage, Merged, Progress, Stored, Writes, delete_sent, quarantine,
};
use futures::future::BoxFuture;

use super::driver::Shard;
use super::overlay::{Overlay, patched};
use super::reads::is_transient;
use super::round::amend;
use crate::advance::{Stepper, WriteGuard};
use crate::copies::{StateStore, blocking};
use crate::heir::Former;
use crate::maintainer::{changed, frontiers};
use crate::pins::Freshness;
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
use crate::remote::RemoteRows;
use crate::remote_entries::RemoteEntries;
use crate::round_request::RoundRequest;
use crate::shards::{Shards, first};
use crate::state::random_token;

/// The size of the entries that are sent with one write.
const PAGE_BYTES: usize = 2 << 20;

/// The most reasons for quarantined rows that are passed on. Their total is exact even so.
const REASONS_MAX: usize = 1_000;

/// The state of a generation after one round.
pub(super) struct Whole {
    /// Its plan without shards.
    plan: Arc<DataflowPlan>,
    shards: Vec<Arc<dyn Stored>>,
    progress: Progress,
}

impl Whole {
    fn of(rows: RemoteRows) -> Whole {
        let mut progress = Progress { round: None, ..rows.progress() };
        for part in &rows.parts[1..] {
            for (sum, usage) in progress.usage.iter_mut().zip(&part.grant.progress.usage) {
                sum.entries += usage.entries;
                sum.bytes += usage.bytes;
            }
        }
        let plan = Arc::clone(rows.of.plan.whole());
        progress.fingerprint = plan.fingerprint;
        progress.indexes.clear();
        Whole { plan, shards: RemoteEntries::of_each(&Arc::new(rows)), progress }
    }

    fn with(&self, patches: Arc<dyn StateStore>) -> Arc<dyn StateStore> {
        Arc::new(Overlay { base: Arc::new(Merged(self.shards.clone())), patches })
    }
}

impl Shards {
    /// Returns the generation before this one, while that has state from which this one follows.
    fn former(&self) -> Result<Option<Shards>, SqlError> {
        let Some(lineage) = &self.view.lineage else { return Ok(None) };
        let (_, views) = self.host.catalogs();
        let entry = views.values().find(|entry| entry.current.id == lineage.predecessor);
        let former = entry.map(|entry| self.maintainer().shards_of(&entry.current)).transpose()?;
        Ok(former.filter(|former| {
            former.plan.whole().fingerprint == self.plan.whole().fingerprint
                || self.plan.heritage.is_some()
        }))
    }

    /// Returns the round with which a run takes the state of the generation before, if it can.
    pub(super) async fn inheriting_round(&self) -> Result<Option<Round>, SqlError> {
        let Some(former) = self.former()? else { return Ok(None) };
        let acknowledged = self.host.pin_inputs(&former.plan, &Freshness::Linearizable).await?;
        let (id, progress) = former.kept_round(&acknowledged).await?;

        // Further aggregates may read further tables.
        let mut cut = progress.frontiers.clone();
        if former.plan.whole().fingerprint != self.plan.whole().fingerprint {
            let pins = self.maintainer().pin_beyond(&self.plan, &progress, &acknowledged).await?;
            cut = frontiers(&self.plan, &pins);
        }
        Ok(Some(Round { kind: RoundKind::Inherit(id), cut, closed: progress.marks.closed.until }))
    }

    /// Returns a round that includes `pins` and whose snapshots exist. The future is boxed because
    /// it can begin the run of another generation.
    fn kept_round<'a>(
        &'a self,
        pins: &'a Pins,
    ) -> BoxFuture<'a, Result<(RoundId, Progress), SqlError>> {
        Box::pin(async move {
            if self.plan.has_stages() {
                let (id, rows) = self.read_round(&frontiers(&self.plan, pins)).await?;
                return Ok((id, rows.progress()));
            }
            // The copies of a view without shards have no frontier in common, so one must keep it.
            let mut failure = changed(&self.view);
            for node in self.host.shard_holders(&self.view, 0) {
                let id = RoundId { view: self.view.id, run: random_token(), number: 0 };
                match self.ask_copy(node, 0, RoundRequest::Keep(id.run)).await {
                    Ok(mut response) => {
                        let progress = Progress::decode(&first(&mut response).await?);
                        return Ok((id, progress.map_err(SqlError::unavailable)?));
                    }
                    Err(error) => failure = error,
                }
            }
            Err(failure)
        })
    }
}

impl Shard {
    /// Returns the state that the view inherits, or `None` if some shard of it is gone.
    pub(super) async fn predecessor(&self, id: RoundId) -> Result<Option<Whole>, SqlError> {
        let Some(former) = self.of.former()? else { return Ok(None) };
        match former.lease_round(id).await {
            Err(error) if is_transient(&error) => Ok(None),
            rows => Ok(Some(Whole::of(rows?))),
        }
    }

    pub(super) async fn inherit(
        &self,
        state: WriteGuard,
        former: Whole,
        round: &Round,
    ) -> Result<WriteGuard, SqlError> {
        let mut state = self.empty_outbox(state).await?;
        if former.plan.fingerprint != self.plan.whole().fingerprint {
            return Box::pin(self.derive(state, former, round)).await;
        }
        let numbers = self.plan.shard as usize..former.shards.len();
        for number in numbers.step_by(self.stages().shards as usize) {
            state = self
                .send_entries(state, Arc::clone(&former.shards[number]), |value| Some(value))
                .await?;
        }
        if self.plan.shard == 0 {
            state =
                self.send_totals(state, Arc::new(Merged(former.shards)), former.progress).await?;
        }
        Ok(state)
    }

    async fn derive(
        &self,
        state: WriteGuard,
        former: Whole,
        round: &Round,
    ) -> Result<WriteGuard, SqlError> {
        if self.plan.shard != 0 {
            return Ok(state);
        }
        let pins = self.pin_all(round).await?;
        let scratch = cleared(Arc::clone(&self.copy.scratch).write_owned().await).await?;
        let closed = Some(Closed { until: round.closed, ..former.progress.marks.closed });
        let stepper = Stepper { plan: self.plan.whole(), closed, ..self.stepper() };
        let store = former.with(scratch.store.snapshot());
        let former = Arc::new(Former { plan: former.plan, store, progress: former.progress });
        let scratch = Box::pin(stepper.derive_from(scratch, &former, &pins, 0)).await?;
        let (scratch, _) = stepper.open(scratch).await?;
        let mut scratch = Box::pin(stepper.advance(scratch, &pins)).await?;

        let progress = self.progress(&mut scratch)?.clone();
        let state = self.send_entries(state, scratch.store.clone(), |value| Some(value)).await?;
        let state = self.send_totals(state, scratch.store.clone(), progress).await?;
        cleared(scratch).await.map(|_| state)
    }

    pub(super) async fn erase(
        &self,
        mut state: WriteGuard,
        erasure: u64,
        round: &Round,
    ) -> Result<WriteGuard, SqlError> {
        if self.plan.shard != 0 {
            return Ok(state);
        }
        // The streams of the plan must hide the deleted events.
        self.of.host.refresh_catalog().await?;
        let shard = self.planned_again()?;
        let stepper = Stepper { plan: shard.plan.whole(), ..shard.stepper() };
        let history = stepper.history()?.ok_or_else(|| changed(&self.of.view))?;
        let erasure = history.erasures.after(0).find(|pending| pending.id == erasure).cloned();
        let erasure = erasure.ok_or_else(|| changed(&self.of.view))?;
        let pins = shard.pin_all(round).await?;

        let position = self.position(&mut state)?;
        let id = RoundId { view: self.of.view.id, run: position.run, number: position.round };
        let whole = Whole::of(shard.of.lease_round(id).await?);
        let scratch = cleared(Arc::clone(&self.copy.scratch).write_owned().await).await?;
        let store = whole.with(Arc::clone(&scratch.store));
        let mut erased = self.copy.detached(Arc::clone(&store)).await;
        erased.progress = Some(whole.progress);
        erased.plan = Some(whole.plan);
        let mut erased = Box::pin(stepper.apply_erasure(erased, &erasure, &pins)).await?;

        let state = self.empty_outbox(state).await?;
        let state = self.send_entries(state, scratch.store.clone(), patched).await?;
        let state = self.send_totals(state, store, self.progress(&mut erased)?.clone()).await?;
        cleared(scratch).await.map(|_| state)
    }

    async fn pin_all(&self, round: &Round) -> Result<Pins, SqlError> {
        let exact = Freshness::AsOf(round.cut.clone().into_iter().collect());
        self.of.host.pin_inputs(&self.plan, &exact).await
    }

    /// Deletes what an interrupted attempt has sent. It may be the first write of the copy.
    async fn empty_outbox(&self, state: WriteGuard) -> Result<WriteGuard, SqlError> {
        let fingerprint = self.plan.fingerprint;
        let delete = move |stored: &dyn Stored, progress: &mut Progress| {
            let round = progress.round_mut().round + 1;
            let mut writes = delete_sent(stored, round..round + 1)?;
            writes.put_fingerprint(fingerprint);
            Ok(writes)
        };
        amend(state, delete).await
    }

    /// Sends each entry of a store to its shard, with the value that `value_of` finds in it.
    async fn send_entries(
        &self,
        mut state: WriteGuard,
        from: Arc<dyn Stored>,
        value_of: fn(&[u8]) -> Option<&[u8]>,
    ) -> Result<WriteGuard, SqlError> {
        let shard = self.clone();
        let send = move || {
            for range in shard.plan.graph.divided_ranges() {
                let mut next = Some(range.start);
                while let Some(start) = next.take() {
                    state.amend(|_, progress| {
                        let page = EntryPage::read(&*from, &start, Some(&range.end), PAGE_BYTES)?;
                        next = page.next;
                        let entries =
                            page.entries.iter().map(|(key, value)| (&key[..], value_of(value)));
                        shard.stages().send_entries(
                            &shard.plan.graph,
                            &Vec::from_iter(entries),
                            progress.round_mut(),
                        )
                    })?;
                }
            }
            Ok(state)
        };
        blocking(send).await?
    }

    /// Sends the watermarks of a whole state to all shards, and its quarantined rows to shard 0.
    async fn send_totals(
        &self,
        state: WriteGuard,
        from: Arc<dyn Stored>,
        whole: Progress,
    ) -> Result<WriteGuard, SqlError> {
        let shards = self.stages().shards;
        let send = move |_: &dyn Stored, progress: &mut Progress| {
            let all = quarantine(&*from, REASONS_MAX)?;
            let mut reasons =
                Vec::from_iter(all.iter().map(|(reason, rows)| (reason.as_str(), *rows)));
            let mut quarantined = whole.quarantined;
            let mut writes = Writes::default();
            for shard in 0..shards {
                let block = Block::Totals {
                    marks: whole.marks.clone(),
                    quarantined: std::mem::take(&mut quarantined),
                    reasons: std::mem::take(&mut reasons),
                };
                progress.round_mut().send(0, shard, &block, &mut writes);
            }
            Ok(writes)
        };
        amend(state, send).await
    }
}

async fn cleared(mut scratch: WriteGuard) -> Result<WriteGuard, SqlError> {
    blocking(move || scratch.clear().map(|()| scratch)).await?
}
