//! Serves and trims the [journal](RoundJournal) of a shard, and reads those of all shards.
//!
//! The response to [`RoundRequest::Changes`] is the copy's progress, then an update for each page
//! of changes, and last an update without frontiers. It ends after the progress if that shows that
//! the changes are gone. All copies trim alike, so the reader then asks no other.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::meta::rounds::{RoundId, Run};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Changes, EntryPage, KeyRange, Progress, RoundJournal, Stored};
use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{sleep, timeout};

use super::driver::Shard;
use super::reads::{PAUSE, RETRY_PERIOD, is_transient};
use super::round::amend;
use crate::advance::WriteGuard;
use crate::copies::{StateStore, blocking};
use crate::feed::Update;
use crate::maintainer::changed;
use crate::offers::response;
use crate::pins::FragmentOutput;
use crate::plan::DataflowPlan;
use crate::request::{decode_update, encode_update};
use crate::round_request::RoundRequest;
use crate::rounds::{ChosenRound, Rounds};
use crate::rows::Batches;
use crate::sharded_inputs::{Pages, ShardChanges, ShardReads, ShardRows, ShardedSource};
use crate::shards::{Shards, first};
use crate::trimming::has_room;

/// The size of a page, unless it has one larger entry.
const PAGE_BYTES: usize = 256 << 10;

/// The shards whose first pages a reader fetches at once.
const OPEN_SHARDS_MAX: usize = 16;

/// The longest wait for the first pages of a response, after which another copy is asked.
const FIRST_SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// The longest wait for a later page, which no other copy can supply.
const SILENCE_MAX: Duration = Duration::from_secs(10);

impl Shard {
    /// Sends the changes that lead from the rows after one round to those after another.
    pub(super) async fn send_changes(
        &self,
        after: RoundId,
        until: u64,
    ) -> Result<FragmentOutput, SqlError> {
        self.reach(RoundId { number: until, ..after }, 0).await?;
        let store = self.copy.store.snapshot();
        let stored = store.progress().map_err(SqlError::unavailable)?.unwrap_or_default();
        let progress = Progress::decode(&stored).map_err(SqlError::unavailable)?;
        if progress.round.as_ref().is_none_or(|at| at.run != after.run || at.round < until) {
            return Err(changed(&self.of.view));
        }
        if !has_changes(&progress, after) {
            return Ok(response(Some(stored.into())));
        }
        let pages = pages(Arc::clone(&self.plan), store, RoundJournal::range(after.number, until));
        let end = encode_update(&Update::Reached(Arc::default()));
        Ok(response(Some(stored.into())).chain(pages).chain(response(Some(end))).boxed())
    }

    /// Deletes the changes that no reader needs from an open state. Without readers, it stops
    /// keeping them.
    pub(super) async fn trim_journal(
        &self,
        mut state: WriteGuard,
        run: &Run,
    ) -> Result<WriteGuard, SqlError> {
        let progress = self.progress(&mut state)?;
        let Some(journal) = progress.round_mut().journal else { return Ok(state) };
        let mut needed = run.readers.first_needed();
        if !has_room(progress, journal.bytes) {
            needed = needed.map(|_| u64::MAX);
        }
        let position = progress.round_mut();
        if position.is_changing || !position.has_spare_changes(needed) {
            return Ok(state);
        }
        let trim = move |stored: &dyn Stored, progress: &mut Progress| {
            let position = progress.round_mut();
            let mut journal = journal;
            let writes = journal.trim(stored, position.last_spare_round(needed))?;
            let goes_on = needed.is_some() || journal.trimmed < position.round;
            position.journal = goes_on.then_some(journal);
            Ok(writes)
        };
        let state = amend(state, trim).await?;
        let erased_through = self.copy.rounds.erased_through.load(Ordering::Relaxed);
        state.status().has_leftovers |= journal.trimmed < erased_through;
        Ok(state)
    }
}

/// Returns true if the copy with this progress has all changes after a round.
fn has_changes(progress: &Progress, after: RoundId) -> bool {
    let journal = progress.round.as_ref().and_then(|position| position.journal);
    journal.is_some_and(|journal| journal.complete_after <= after.number)
}

/// Sends the entries in a range of a journal.
fn pages(plan: Arc<DataflowPlan>, store: Arc<dyn StateStore>, range: KeyRange) -> FragmentOutput {
    let read = Arc::new(move |start: Vec<u8>| {
        let EntryPage { entries, next } =
            EntryPage::read(&*store, &start, Some(&range.end), PAGE_BYTES)
                .map_err(SqlError::unavailable)?;
        if entries.is_empty() {
            return Ok(None);
        }
        let changes = plan.graph.output.changes_in(entries.iter().map(|(_, entry)| &entry[..]));
        let update = Update::Rows(Arc::new(changes.map_err(SqlError::unavailable)?));
        Ok(Some((encode_update(&update), next)))
    });
    let pages = stream::try_unfold(Some(range.start), move |start| {
        let read = Arc::clone(&read);
        async move {
            let Some(start) = start else { return Ok(None) };
            blocking(move || read(start)).await?
        }
    });
    pages.boxed()
}

#[async_trait]
impl ShardReads for Shards {
    async fn rows(&self, round: ChosenRound) -> Result<ShardRows, SqlError> {
        let rows = self.read_chosen(round).await?.ok_or_else(|| changed(&self.view))?;
        let (_, shards) = rows.begin(0, &[self.plan.graph.output.all()]).await?;
        let Progress { rows: count, quarantined, .. } = rows.progress();
        let batches = counted(stream::iter(shards).flatten().boxed(), count);
        Ok(ShardRows { quarantined, batches })
    }

    fn changes(
        &self,
        after: RoundId,
        until: u64,
    ) -> BoxStream<'static, Result<ShardChanges, SqlError>> {
        let of = self.clone();
        let each = stream::iter(self.numbers()).map(move |shard| {
            let of = of.clone();
            async move { Box::pin(of.changes_of(shard, after, until)).await }
        });
        each.buffered(OPEN_SHARDS_MAX).boxed()
    }
}

impl Shards {
    /// Returns the view as the input of another. Fails if an erasure has followed its round.
    pub(crate) fn source_at(self, rounds: &Rounds) -> Result<ShardedSource, SqlError> {
        let token = self.known_run().map(|run| run.readers.token);
        let round = rounds.of(self.view.id).filter(|round| Some(round.token) == token);
        let round = round.ok_or_else(|| changed(&self.view))?;
        Ok(ShardedSource::new(Arc::new(self), round))
    }

    async fn changes_of(
        &self,
        shard: u32,
        after: RoundId,
        until: u64,
    ) -> Result<ShardChanges, SqlError> {
        let mut period = None;
        let mut silence_max = FIRST_SILENCE_MAX;
        loop {
            let error = match self.begin_changes(shard, after, until, silence_max).await {
                Err(error) if is_transient(&error) => error,
                outcome => return outcome,
            };
            if !self.is_in_catalog() || self.known_run().is_none_or(|run| run.id != after.run) {
                return Err(changed(&self.view));
            }
            let period = period.get_or_insert_with(|| Box::pin(sleep(RETRY_PERIOD)));
            if timeout(PAUSE, period).await.is_ok() {
                return Err(error);
            }
            silence_max = SILENCE_MAX.min(2 * silence_max);
        }
    }

    /// Asks one copy. A short response is read to its end here, where another can still be asked.
    async fn begin_changes(
        &self,
        shard: u32,
        after: RoundId,
        until: u64,
        silence_max: Duration,
    ) -> Result<ShardChanges, SqlError> {
        let (_, mut response) = self.ask_first(shard, RoundRequest::Changes(after, until)).await?;
        let begin = async {
            let progress = Progress::decode(&first(&mut response).await?);
            let progress = progress.map_err(SqlError::unavailable)?;
            if !has_changes(&progress, after) {
                return Err(SqlError::out_of_range("a shard no longer has its earlier changes"));
            }
            let mut rest = decoded(Arc::clone(&self.plan), response).fuse();
            let read: Vec<Changes> = rest.by_ref().take(2).try_collect().await?;
            let pages = stream::iter(read.into_iter().map(Ok)).chain(rest).boxed();
            Ok(ShardChanges { quarantined: progress.quarantined, pages })
        };
        timeout(silence_max, begin).await.map_err(SqlError::unavailable)?
    }
}

/// Reads the updates of a response. It is an error if they end before the last.
fn decoded(plan: Arc<DataflowPlan>, response: FragmentOutput) -> Pages {
    let pages = stream::try_unfold((plan, response), |(plan, mut response)| async move {
        let message = timeout(SILENCE_MAX, first(&mut response)).await;
        let message = message.map_err(SqlError::unavailable)??;
        match decode_update(&message, plan.graph.output.schema()).map_err(SqlError::unavailable)? {
            Update::Rows(changes) => Ok(Some((Arc::unwrap_or_clone(changes), (plan, response)))),
            Update::Reached(_) => Ok(None),
            Update::Dropped(_) | Update::Overflow | Update::Interrupted(_) => {
                Err(SqlError::unavailable("a shard has sent an unexpected update"))
            }
        }
    });
    pages.boxed()
}

/// Makes a scan fail if it falls silent, or ends before it has had `count` rows.
fn counted(batches: Batches, count: i64) -> Batches {
    let counted = stream::try_unfold((batches, count), |(mut batches, left)| async move {
        let next =
            timeout(SILENCE_MAX, batches.try_next()).await.map_err(SqlError::unavailable)??;
        let Some(rows) = next else {
            let early = || SqlError::unavailable("the scan of a shard has ended early; try again");
            return if left == 0 { Ok(None) } else { Err(early()) };
        };
        let left = left - rows.num_rows() as i64;
        Ok(Some((rows, (batches, left))))
    });
    counted.boxed()
}
