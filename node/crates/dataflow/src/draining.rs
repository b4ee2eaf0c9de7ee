//! Decides for how long an append-only result keeps its new rows in a [log](ResultLog).
//!
//! The log opens when the result has become large. It closes for good when something needs the rows
//! in order: a read by key, an index, an erasure or an heir. Reads never wait for it to be drained.

use alluvium_core::meta::version::SHARED_STATE;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Progress, ResultLog, Writes};

use crate::advance::{Stepper, WriteGuard};
use crate::copies::{CopyStatus, State, blocking};
use crate::permits::StepKind;

/// The size up to which a result is stored in order in any case.
const SORTED_ROWS_MAX: i64 = 10_000;

impl CopyStatus {
    /// Returns true if the copy has logged rows that are needed in order.
    #[must_use]
    pub fn must_drain(&self) -> bool {
        let is_needed = self.is_read_by_key || !self.progress.index_work.is_empty();
        self.progress.result_log.is_some_and(|log| log.has_rows() && (log.is_closed || is_needed))
    }
}

impl Stepper<'_> {
    /// Opens or closes the log for the next step.
    pub(crate) fn update_log(&self, state: &State, progress: &mut Progress) {
        let graph = &self.plan.graph;
        let is_large = SORTED_ROWS_MAX < progress.rows && progress.inherited.is_none();
        if graph.output.may_log && is_large && SHARED_STATE <= self.host.cluster_version() {
            let log = progress.result_log.get_or_insert_default();
            log.is_closed |= state.status().is_read_by_key || !graph.indexes.is_empty();
        }
    }

    /// Stores all rows of an open state in order, now and from now on.
    pub(crate) async fn drain(&self, mut state: WriteGuard) -> Result<WriteGuard, SqlError> {
        let is_in_use = |log: ResultLog| log.has_rows() || !log.is_closed;
        while state
            .progress
            .as_ref()
            .is_some_and(|progress| progress.result_log.is_some_and(is_in_use))
        {
            state = self.drain_slice(state).await?;
        }
        Ok(state)
    }

    pub(crate) async fn drain_slice(&self, mut state: WriteGuard) -> Result<WriteGuard, SqlError> {
        let permit = self.dataflows.steps.acquire(StepKind::View).await?;
        let slice = move || {
            state.cache = None;
            state.amend(|stored, progress| {
                match (&mut progress.result_log, progress.usage.last_mut()) {
                    (Some(log), Some(usage)) => log.drain(stored, usage),
                    _ => Ok(Writes::default()),
                }
            })?;
            drop(permit);
            Ok(state)
        };
        blocking(slice).await?
    }
}
