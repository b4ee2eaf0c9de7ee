//! Opens the stored state of a copy, and writes steps to it. Everything here blocks.
//!
//! The state has two fingerprints. That of the graph is an entry of its own, and decides whether a
//! plan can use the state. The stored progress has that of the plan's text, which is all that
//! releases up to cluster version 10 read and write. In memory, the progress has that of the graph.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    self, IndexWork, Limits, Progress, StepError, Stepped, Stored, StoredFingerprint, Supplied,
    Writes, delete_entries, index_slice,
};
use arrow::array::RecordBatch;
use bytes::Bytes;

use crate::copies::{Dataflows, State};
use crate::feed::{Feed, Update};
use crate::plan::DataflowPlan;

/// Returns a token for a place in a journal.
#[must_use]
pub fn random_token() -> u64 {
    RandomState::new().hash_one(())
}

impl State {
    /// Returns the progress if the state is open, intact and that of `plan`.
    pub(crate) fn progress_of(&self, plan: &DataflowPlan) -> Option<&Progress> {
        let progress = self.progress.as_ref().filter(|it| plan.has_written(it));
        progress.filter(|_| !self.store.is_damaged())
    }

    /// Makes an open state that of a plan which differs only in its indexes. Returns false if the
    /// state must be opened instead. Nothing is written, so it does not block.
    pub(super) fn change_indexes(&mut self, plan: &DataflowPlan) -> bool {
        let Some(progress) = &mut self.progress else { return false };
        if progress.fingerprint != plan.fingerprint || self.store.is_damaged() {
            return false;
        }
        progress.set_indexes(&plan.graph.indexes);
        let progress = progress.clone();
        self.status().progress = progress;
        true
    }

    /// Makes a [narrower](DataflowPlan::narrower) state with this stored progress that of the plan.
    /// Its subscriptions end, because they have the former columns.
    pub(super) fn add_columns(
        &mut self,
        plan: &DataflowPlan,
        stored: &Progress,
    ) -> Result<(), StepError> {
        let progress = self.progress.take();
        self.close();
        self.feed = Feed::default();
        let mut writes = Writes::default();
        writes.put_fingerprint(plan.fingerprint);
        self.write(plan, &writes, stored)?;
        self.progress = progress.map(|it| Progress { fingerprint: plan.fingerprint, ..it });
        Ok(())
    }

    /// Makes the next user open the state again.
    pub(super) fn close(&mut self) {
        (self.progress, self.is_readable) = (None, false);
        self.cache = None;
    }

    /// Deletes any state, which may have rows that are due to be erased.
    pub(super) fn discard(&mut self) -> Result<(), SqlError> {
        let had_state = self.store.progress() != Ok(None);
        self.clear()?;
        self.status().has_leftovers |= had_state;
        Ok(())
    }

    /// Replaces the state with the chunks of another node's. It must be opened afterwards.
    pub(super) fn import(
        &mut self,
        chunks: &mut dyn Iterator<Item = Bytes>,
    ) -> Result<(), SqlError> {
        self.discard()?;
        let mut chunks = chunks.take_while(|_| !self.stop.load(Ordering::Relaxed));
        self.store.import(&mut chunks).map_err(SqlError::unavailable)
    }

    /// Reads the stored progress if the plan can use the state, and discards nothing.
    pub(super) fn open_if_usable(&mut self, plan: &DataflowPlan) -> Result<(), SqlError> {
        self.close();
        let stored = match self.store.progress() {
            _ if self.store.is_damaged() => None,
            stored => stored.map_err(SqlError::unavailable)?,
        };
        if let Some(progress) = stored.and_then(|bytes| Progress::decode(&bytes).ok())
            && self.adopt(plan, &progress).map_err(SqlError::unavailable)?
        {
            self.progress = Some(Progress { fingerprint: plan.fingerprint, ..progress });
        }
        Ok(())
    }

    /// Reads the stored progress, and discards state that the plan cannot use.
    pub(super) fn open(&mut self, plan: &DataflowPlan) -> Result<(), SqlError> {
        self.open_if_usable(plan)?;
        let progress = self.progress.take();
        if progress.is_none() && (self.store.is_damaged() || self.store.progress() != Ok(None)) {
            let streams = plan.streams.iter().map(|stream| stream.definition.name.as_str());
            let streams = streams.collect::<Vec<_>>().join(", ");
            tracing::info!(streams, "discarding the stored state of a dataflow");
            self.clear()?;
        }
        let empty = || Progress { fingerprint: plan.fingerprint, ..Progress::default() };
        let mut progress = progress.unwrap_or_else(empty);
        progress.set_indexes(&plan.graph.indexes);
        // Nothing records whether the files have been rewritten since the last erasure.
        self.status().has_leftovers |= progress.erased != 0;
        let borrowing = plan.table_nodes().filter(|it| progress.links.borrowing.contains(&it.node));
        self.status().tables = borrowing.map(|it| (it.node, it.table.id)).collect();
        self.status().progress.clone_from(&progress);
        self.progress = Some(progress);
        Ok(())
    }

    /// Returns true if the plan can use the state with this stored progress. Gives the state of an
    /// older release the fingerprint of the graph.
    fn adopt(&self, plan: &DataflowPlan, stored: &Progress) -> Result<bool, StepError> {
        match StoredFingerprint::compare(&*self.store, plan.fingerprint)? {
            StoredFingerprint::Equal => return Ok(true),
            StoredFingerprint::Different => return Ok(false),
            StoredFingerprint::Absent => {}
        }
        if stored.fingerprint != plan.text_fingerprint || plan.has_narrower_keys(&*self.store)? {
            return Ok(false);
        }
        let mut writes = Writes::default();
        writes.put_fingerprint(plan.fingerprint);
        self.write(plan, &writes, stored)?;
        Ok(true)
    }

    /// Does one slice of the work on indexes, within `bytes_max` of memory.
    pub(super) fn work_on_indexes(
        &mut self,
        plan: &DataflowPlan,
        bytes_max: usize,
    ) -> Result<(), StepError> {
        let Some(mut progress) = self.progress_of(plan).cloned() else { return Ok(()) };
        let removals = removal_count(&progress);
        let writes = index_slice(&plan.graph, &*self.store, &mut progress, bytes_max)?;

        // If the write fails, only the store knows whether it had an effect.
        let was_readable = self.is_readable;
        self.close();
        self.write(plan, &writes, &progress)?;
        self.status().has_leftovers |= removal_count(&progress) < removals;
        self.status().progress.clone_from(&progress);
        self.progress = Some(progress);
        self.is_readable = was_readable;
        Ok(())
    }

    /// Stores the writes that `work` computes from an open state, and returns its other result. The
    /// rows change although the frontiers do not, so the subscriptions end.
    pub(super) fn rewrite<T>(
        &mut self,
        plan: &DataflowPlan,
        work: impl FnOnce(&dyn Stored, &mut Progress) -> Result<(Writes, T), StepError>,
    ) -> Result<T, StepError> {
        let mut progress = self.progress.clone().ok_or(StepError::Stopped)?;
        let (writes, result) = work(&*self.store, &mut progress)?;
        progress.links.journal.iter_mut().for_each(|journal| journal.interrupt(random_token()));

        // If the write fails, only the store knows whether it had an effect.
        self.close();
        self.feed = Feed::default();
        self.write(plan, &writes, &progress)?;
        self.status().progress.clone_from(&progress);
        self.progress = Some(progress);
        Ok(result)
    }

    /// Stores the writes that `work` computes from an open state, which leave its rows as they are.
    /// If steps read those entries, the caller must drop the cache.
    pub(super) fn amend(
        &mut self,
        work: impl FnOnce(&dyn Stored, &mut Progress) -> Result<Writes, StepError>,
    ) -> Result<(), SqlError> {
        let open = self.progress.clone().zip(self.plan.clone());
        let (mut progress, plan) = open.ok_or_else(|| SqlError::unavailable(StepError::Stopped))?;
        let writes = work(&*self.store, &mut progress).map_err(SqlError::unavailable)?;

        // Other copies read without the lock, and then check the status.
        self.status().progress.clone_from(&progress);
        if let Err(error) = self.write(&plan, &writes, &progress) {
            self.close();
            return Err(SqlError::unavailable(error));
        }
        self.progress = Some(progress);
        Ok(())
    }

    /// Deletes up to this many slices of the first map of a node. It is empty if that is enough.
    pub(super) fn delete_entries(&mut self, node: u16, slices: usize) -> Result<(), SqlError> {
        // The cursor only spares single slices the tombstones of those before.
        let known = self.deleting.take().filter(|(known, _)| *known == node && slices == 1);
        let mut next = Some(known.map(|(_, cursor)| cursor).unwrap_or_default());
        self.cache = None;
        for _ in 0..slices {
            let Some(cursor) = next.take() else { break };
            self.amend(|stored, progress| {
                let mut writes = Writes::default();
                let usage = &mut progress.usage[usize::from(node)];
                next = delete_entries(stored, node, &cursor, &mut writes, usage)?;
                Ok(writes)
            })?;
        }
        self.deleting = next.map(|cursor| (node, cursor));
        Ok(())
    }

    pub(super) fn write(
        &self,
        plan: &DataflowPlan,
        writes: &Writes,
        progress: &Progress,
    ) -> Result<(), StepError> {
        Ok(self.store.write(writes, &self.stored_form(plan, progress)?)?)
    }

    /// Encodes the progress of a write. Fails if the copy is stopped.
    fn stored_form(&self, plan: &DataflowPlan, progress: &Progress) -> Result<Vec<u8>, StepError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(StepError::Stopped);
        }
        Ok(Progress { fingerprint: plan.text_fingerprint, ..progress.clone() }.encode())
    }

    /// Waits until the store has all steps.
    pub(super) fn finish_writing(&mut self) -> Result<(), SqlError> {
        self.behind.finish().inspect_err(|_| self.close()).map_err(SqlError::unavailable)
    }

    /// Applies events, after which the frontiers are those of `progress`.
    pub(super) fn step(
        &mut self,
        plan: &DataflowPlan,
        events: &[RecordBatch],
        supplied: &Supplied,
        mut progress: Progress,
        limits: &Limits,
        dataflows: &Dataflows,
    ) -> Result<(), StepError> {
        let was_inheriting = self.progress.as_ref().is_some_and(|it| it.inherited.is_some());
        let is_first =
            progress.usage.is_empty() || (was_inheriting && progress.inherited.is_none());
        let mut loan = if self.is_fork() {
            None
        } else {
            dataflows.caches.lend(&mut self.cache, dataflows.steps.count())
        };
        let Stepped { mut writes, mut lent, changes, is_dropping, emitted } = match &mut loan {
            Some(loan) => {
                let cached = loan.cache.over(&*self.store, &progress)?;
                dataflow::step_supplied(
                    &plan.graph,
                    events,
                    supplied,
                    &cached,
                    &mut progress,
                    limits,
                )?
            }
            None => dataflow::step_supplied(
                &plan.graph,
                events,
                supplied,
                &*self.store,
                &mut progress,
                limits,
            )?,
        };
        if is_first {
            writes.put_fingerprint(plan.fingerprint);
        }
        if let Some(journal) = &mut progress.links.journal {
            journal.append(&plan.graph.output, &changes, random_token(), &mut lent)?;
        }
        if let Some(position) = &mut progress.round {
            position.add_to_journal(&plan.graph.output, &changes, &mut lent)?;
        }
        let is_sent = !changes.weights.is_empty() && (!is_dropping || limits.reports_drops);

        // A step that has only moved the time leaves subscribers nothing to hear of.
        let stays_readable = self.is_readable
            && !is_sent
            && supplied.changes.is_empty()
            && progress.deferred.is_empty()
            && self.progress.as_ref().is_some_and(|known| known.frontiers == progress.frontiers);

        // Only the copy's next step may see a write that is not finished.
        let rows = events.iter().map(RecordBatch::num_rows).sum::<usize>() as u64;
        let is_backlog = dataflows.step_events_max <= 2 * rows || !progress.deferred.is_empty();
        let is_unseen = !plan.is_table && !plan.has_stages() && !self.feed.has_subscribers();
        let may_lag = is_backlog && is_unseen && !stays_readable && !self.is_fork();

        // If the write fails, only the store knows whether it had an effect.
        let cache = self.cache;
        self.close();
        let feed = std::mem::take(&mut self.feed);
        let own_puts = writes.puts.len();
        writes.puts.append(lent.puts);
        let writes = Arc::new(writes);
        self.behind.finish()?;
        if may_lag && let Some(permit) = dataflows.steps.spare() {
            self.behind.begin(Arc::clone(&writes), self.stored_form(plan, &progress)?, permit)?;
        } else {
            self.write(plan, &writes, &progress)?;
        }
        if let Some(loan) = &mut loan {
            loan.cache.write(&writes.deletes, writes.puts.iter().take(own_puts));
        }
        self.cache = cache;
        self.feed = feed;
        self.status().rates.add(&emitted, dataflows.now());
        if is_sent {
            let update = if is_dropping { Update::Dropped } else { Update::Rows };
            self.feed.send(|| update(Arc::new(changes)));
        }
        self.status().progress.clone_from(&progress);
        self.progress = Some(progress);
        self.is_readable = stays_readable;
        Ok(())
    }

    /// Records that the copy stands at the frontiers at which its streams were pinned.
    pub(super) fn reached(&mut self, progress: Progress) {
        if !self.is_readable {
            self.feed.send(|| Update::Reached(Arc::new(progress.frontiers.clone())));
        }
        self.status().progress.frontiers.clone_from(&progress.frontiers);
        self.progress = Some(progress);
        self.is_readable = true;
        let mut status = self.status();
        status.is_built = true;
        status.error = None;
    }
}

/// Returns the number of indexes whose outdated entries are being removed.
fn removal_count(progress: &Progress) -> usize {
    let is_removal = |work: &&IndexWork| match work {
        IndexWork::Removal(_) | IndexWork::Clearing(_) => true,
        IndexWork::Build(_) => false,
    };
    progress.index_work.values().filter(is_removal).count()
}
