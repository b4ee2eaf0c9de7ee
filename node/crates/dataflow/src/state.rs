//! Opens the stored state of a copy, and writes steps to it. Everything here blocks.
//!
//! The state has two fingerprints. That of the graph is an entry of its own, and decides whether a
//! plan can use the state. The stored progress has that of the plan's text, which is all that
//! releases up to cluster version 10 read and write. In memory, the progress has that of the graph.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    self, Changes, Index, Limits, Progress, StepError, Stepped, StoredFingerprint, Usage, Writes,
    remove_index,
};
use arrow::array::RecordBatch;

use crate::copies::{Dataflows, State};
use crate::feed::Update;
use crate::plan::DataflowPlan;

impl State {
    /// Returns the progress if the state is open, intact and that of `plan`.
    pub(crate) fn progress_of(&self, plan: &DataflowPlan) -> Option<&Progress> {
        let progress = self.progress.as_ref().filter(|it| plan.has_written(it));
        progress.filter(|_| !self.store.is_damaged())
    }

    /// Reads the stored progress, discards state that the plan cannot use, and builds the indexes
    /// that are missing.
    pub(super) fn open(&mut self, plan: &DataflowPlan) -> Result<(), SqlError> {
        (self.progress, self.is_readable) = (None, false);
        let stored = match self.store.progress() {
            _ if self.store.is_damaged() => None,
            stored => stored.map_err(SqlError::unavailable)?,
        };
        let is_empty = stored.is_none() && !self.store.is_damaged();
        let progress = stored.and_then(|bytes| Progress::decode(&bytes).ok());
        let progress = match progress {
            Some(progress) if self.adopt(plan, &progress).map_err(SqlError::unavailable)? => {
                Some(Progress { fingerprint: plan.fingerprint, ..progress })
            }
            Some(_) | None => None,
        };
        if progress.is_none() && !is_empty {
            let streams = plan.streams.iter().map(|stream| stream.definition.name.as_str());
            let streams = streams.collect::<Vec<_>>().join(", ");
            tracing::info!(streams, "discarding the stored state of a dataflow");
            self.clear()?;
        }
        let empty = || Progress { fingerprint: plan.fingerprint, ..Progress::default() };
        let mut progress = progress.unwrap_or_else(empty);
        if progress.usage.is_empty() {
            progress.indexes = plan.graph.indexes.iter().map(|index| (index.id, true)).collect();
        }
        self.align_indexes(plan, &mut progress).map_err(SqlError::unavailable)?;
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

    /// Removes the indexes that the plan lacks or that a crash has interrupted, and builds others.
    fn align_indexes(&self, plan: &DataflowPlan, progress: &mut Progress) -> Result<(), StepError> {
        for (id, is_complete) in progress.indexes.clone() {
            if is_complete && plan.graph.indexes.iter().any(|index| index.id == id) {
                continue;
            }
            progress.indexes.insert(id, false);
            while progress.indexes.contains_key(&id) {
                let writes = remove_index(id, &*self.store, result_usage(progress))?;
                if writes.deletes.is_empty() {
                    progress.indexes.remove(&id);
                }
                self.write(plan, &writes, progress)?;
            }
        }
        for index in &plan.graph.indexes {
            if !progress.indexes.contains_key(&index.id) {
                self.build_index(plan, index, progress)?;
            }
        }
        Ok(())
    }

    fn build_index(
        &self,
        plan: &DataflowPlan,
        index: &Index,
        progress: &mut Progress,
    ) -> Result<(), StepError> {
        progress.indexes.insert(index.id, false);
        let mut add = |rows: RecordBatch| {
            let weights = vec![1; rows.num_rows()];
            let mut writes = Writes::default();
            let changes = Changes { rows, weights };
            index.apply(&changes, &*self.store, &mut writes, result_usage(progress))?;
            self.write(plan, &writes, progress)
        };
        let result = &plan.graph.output;
        let mut outcome = Ok(());
        result.read(&*self.store, &result.all(), &mut |rows| {
            outcome = add(rows);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome?;
        progress.indexes.insert(index.id, true);
        self.write(plan, &Writes::default(), progress)
    }

    fn write(
        &self,
        plan: &DataflowPlan,
        writes: &Writes,
        progress: &Progress,
    ) -> Result<(), StepError> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(StepError::Stopped);
        }
        let stored = Progress { fingerprint: plan.text_fingerprint, ..progress.clone() };
        self.forks.preserve(writes)?;
        Ok(self.store.write(writes, &stored.encode())?)
    }

    /// Applies events, after which the frontiers are those of `progress`.
    pub(super) fn step(
        &mut self,
        plan: &DataflowPlan,
        events: &[RecordBatch],
        mut progress: Progress,
        bytes_max: usize,
        dataflows: &Dataflows,
    ) -> Result<(), StepError> {
        let limits = Limits { bytes_max, stop: Arc::clone(&self.stop), mutant: dataflows.mutant };
        let is_first = progress.usage.is_empty();
        let Stepped { mut writes, changes, emitted } =
            dataflow::step(&plan.graph, events, &*self.store, &mut progress, &limits)?;
        if is_first {
            writes.put_fingerprint(plan.fingerprint);
        }
        // If the write fails, only the store knows whether it had an effect.
        (self.progress, self.is_readable) = (None, false);
        let feed = std::mem::take(&mut self.feed);
        self.write(plan, &writes, &progress)?;
        self.feed = feed;
        self.status().rates.add(&emitted, dataflows.now());
        if !changes.weights.is_empty() {
            self.feed.send(|| Update::Rows(Arc::new(changes)));
        }
        self.status().progress.clone_from(&progress);
        self.progress = Some(progress);
        Ok(())
    }
}

/// Returns the size of the result and its indexes.
fn result_usage(progress: &mut Progress) -> &mut Usage {
    progress.usage.last_mut().expect("a state without steps has the indexes of its plan")
}
