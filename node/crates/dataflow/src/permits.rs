//! Divides the memory for steps, so that writes to tables do not wait for views.
//!
//! The budget is twice the largest step. Tables have two permits of a quarter of that step: one for
//! small steps and one for backlogs. The rest is divided into shared permits, one for each core.
//!
//! A window that spills keeps its evaluation in memory between steps. If that is large, it needs a
//! [`SpillPermit`], so that this memory does not grow with the number of views.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The fewest and the most permits that any step may take.
pub(crate) const SHARED_PERMITS_MIN: usize = 2;
const SHARED_PERMITS_MAX: usize = 12;

/// A further core gets a permit only if each then has this much memory.
const SHARED_BYTES_MIN: usize = 32 << 20;

const TABLE_PERMITS: usize = 2;

/// A node has one permit for large spills, and another for each this many bytes of a step.
const STEP_BYTES_PER_SPILL: usize = 64 << 20;

/// Decides which permits a step may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// A step of a view.
    View,
    /// The few events that a table lacks.
    SmallTable,
    /// A part of a table's backlog.
    BulkTable,
    /// One event that did not fit. It takes a shared permit and the one for backlogs.
    Oversized,
}

/// The permits of one node.
#[derive(Debug)]
pub struct StepPermits {
    shared: Arc<Semaphore>,
    small: Arc<Semaphore>,
    bulk: Arc<Semaphore>,
    spills: Arc<Semaphore>,
    step_bytes_max: usize,
    shared_count: usize,
    shared_bytes: usize,
}

/// The right to run one step.
#[derive(Debug)]
pub struct StepPermit {
    /// The memory that the step may use.
    pub bytes: usize,
    held: Vec<OwnedSemaphorePermit>,
}

/// The right to keep a large spill in memory. Its holder may wait for nothing but steps.
pub(crate) type SpillPermit = Option<OwnedSemaphorePermit>;

impl StepPermits {
    /// Creates the permits for steps of up to `step_bytes_max`.
    #[must_use]
    pub fn new(step_bytes_max: usize, cores: usize) -> StepPermits {
        let bytes = SHARED_PERMITS_MIN * (step_bytes_max - step_bytes_max / 4);
        let shared_count =
            cores.min(bytes / SHARED_BYTES_MIN).clamp(SHARED_PERMITS_MIN, SHARED_PERMITS_MAX);
        StepPermits {
            shared: Arc::new(Semaphore::new(shared_count)),
            small: Arc::new(Semaphore::new(1)),
            bulk: Arc::new(Semaphore::new(1)),
            spills: Arc::new(Semaphore::new(1 + step_bytes_max / STEP_BYTES_PER_SPILL)),
            step_bytes_max,
            shared_count,
            shared_bytes: bytes / shared_count,
        }
    }

    /// Returns the number of steps that can run at once.
    pub(crate) fn count(&self) -> usize {
        self.shared_count + TABLE_PERMITS
    }

    /// Waits for a permit.
    ///
    /// # Errors
    /// Fails once the node is stopping.
    pub async fn acquire(&self, kind: StepKind) -> Result<StepPermit, SqlError> {
        let quarter = self.step_bytes_max / 4;
        let shared = take(&self.shared, self.shared_bytes);
        let reserved = match kind {
            StepKind::View => return shared.await,
            StepKind::SmallTable => &self.small,
            StepKind::BulkTable => &self.bulk,
            StepKind::Oversized => {
                let mut permit = shared.await?;
                let rest = take(&self.bulk, quarter).await?;
                permit.bytes += rest.bytes;
                permit.held.extend(rest.held);
                return Ok(permit);
            }
        };
        // A table takes the first permit that is free, and prefers the larger.
        tokio::select! {
            biased;
            permit = shared => permit,
            permit = take(reserved, quarter) => permit,
        }
    }

    /// Returns a shared permit if one is free, which means that a core is idle.
    #[must_use]
    pub fn spare(&self) -> Option<StepPermit> {
        let permit = Arc::clone(&self.shared).try_acquire_owned().ok()?;
        Some(StepPermit { bytes: self.shared_bytes, held: vec![permit] })
    }

    /// Returns the permit that a state needs after a step, if any. `held` is the one before it.
    pub(crate) async fn for_spill(
        &self,
        progress: Option<&Progress>,
        held: SpillPermit,
    ) -> Result<SpillPermit, SqlError> {
        let Some(progress) = progress.filter(|it| it.has_large_spill()) else { return Ok(None) };
        if let Some(permit) = held.or_else(|| Arc::clone(&self.spills).try_acquire_owned().ok()) {
            return Ok(Some(permit));
        }
        progress.spills.release();
        Ok(take(&self.spills, 0).await?.held.pop())
    }

    /// Fails all waiting and later steps.
    pub(crate) fn close(&self) {
        self.shared.close();
        self.small.close();
        self.bulk.close();
        self.spills.close();
    }
}

async fn take(semaphore: &Arc<Semaphore>, bytes: usize) -> Result<StepPermit, SqlError> {
    let permit = Arc::clone(semaphore).acquire_owned().await;
    let permit = permit.map_err(|_| SqlError::unavailable("the node is stopping; try again"))?;
    Ok(StepPermit { bytes, held: vec![permit] })
}
