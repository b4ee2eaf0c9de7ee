//! What the operators of one step share: its limits and its quarantined rows.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::time::Time;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::graph::Operator;
use super::state::StorageError;
use crate::aggregate::StateError;
use crate::fold::FoldError;

/// The maximum length of the reason for which a row is quarantined, in characters.
const REASON_CHARS_MAX: usize = 300;

/// The part of a step's memory that the stored rows of one partition may take before they spill.
const PARTITION_SHARE: usize = 4;

/// The limits of one step.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The approximate memory for the rows that the step reads, computes and writes.
    pub bytes_max: usize,
    /// The memory after which an operator [defers](super::deferred) the rest of its work.
    pub slice_bytes: usize,
    /// True if the step cannot be made smaller. Its few rows then do not count towards
    /// `bytes_max`, however large they are.
    pub is_smallest: bool,
    /// True if subscribers get the rows that the retention of the result drops.
    pub reports_drops: bool,
    /// False while an older release may take over the state. It would not keep the subtotals of
    /// running totals up to date, and cannot read packs.
    pub writes_new_forms: bool,
    /// Ends the step early once it is set.
    pub stop: Arc<AtomicBool>,
    /// Only tests set it, to show that they detect a faulty operator.
    pub mutant: Option<Mutant>,
    /// The same for the schedules of a view with a horizon.
    pub sweep_mutant: Option<SweepMutant>,
}

impl Limits {
    /// Returns limits that no step reaches.
    pub(super) fn none() -> Limits {
        Limits {
            bytes_max: usize::MAX,
            slice_bytes: usize::MAX,
            is_smallest: true,
            reports_drops: false,
            writes_new_forms: false,
            stop: Arc::default(),
            mutant: None,
            sweep_mutant: None,
        }
    }
}

/// Alters the output of an operator.
pub type Mutant = fn(&Operator, &mut Changes);

/// Alters the horizon up to which a sweep takes the entries of schedules.
pub type SweepMutant = fn(Time) -> Time;

/// The message of [`StepError::TooManyCopies`].
const TOO_MANY_COPIES: &str = "a join gives 2^63 rows or more; add a condition to the join";

/// Adds numbers of copies, which joins may have multiplied.
pub(super) fn add_copies(one: i64, other: i64) -> Result<i64, StepError> {
    one.checked_add(other).ok_or(StepError::TooManyCopies)
}

/// The reason a step had no effect.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// The step exceeds [`Limits::bytes_max`]. One with fewer events may not.
    #[error("the step needs too much memory")]
    TooLarge,
    /// The copies of a row, or the rows of a group, do not fit into 64 bits.
    #[error("{TOO_MANY_COPIES}")]
    TooManyCopies,
    /// A view from before cluster version 11 has a frame that only a larger node can hold.
    #[error(
        "the values of a window frame need too much memory; raise memory_bytes, or create the \
         view again, which quarantines such rows"
    )]
    FrameTooLarge,
    /// [`Limits::stop`] was set.
    #[error("the view was stopped")]
    Stopped,
    /// The state could not be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The state of an aggregate could not be updated.
    #[error(transparent)]
    Aggregate(#[from] StateError),
    /// A fold could not be continued.
    #[error(transparent)]
    Fold(#[from] FoldError),
    /// A kernel failed.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

/// The memory that a step has spent, and the rows that it has quarantined. An operator undoes an
/// attempt by going back to a clone.
#[derive(Clone)]
pub(super) struct Context<'a> {
    limits: &'a Limits,
    spent: usize,
    /// False if the step must not fail for lack of memory.
    has_budget: bool,
    /// The change in the number of quarantined rows, by reason.
    pub quarantined: BTreeMap<String, i64>,
    /// True while a join gets the retractions of an erasure, whose matches may be freed.
    pub lacks_matches: bool,
}

impl<'a> Context<'a> {
    pub fn new(limits: &'a Limits) -> Context<'a> {
        Context {
            limits,
            spent: 0,
            has_budget: !limits.is_smallest,
            quarantined: BTreeMap::new(),
            lacks_matches: false,
        }
    }

    /// Returns the time up to which a sweep goes. Only a mutant makes it differ from `horizon`.
    pub fn sweep_end(&self, horizon: Time) -> Time {
        self.limits.sweep_mutant.map_or(horizon, |mutant| mutant(horizon))
    }

    /// Accounts for memory that is about to be used, and checks that the step may go on.
    pub fn spend(&mut self, bytes: usize) -> Result<(), StepError> {
        self.check(bytes)?;
        self.spent += if self.has_budget { bytes } else { 0 };
        Ok(())
    }

    /// Checks that the step could spend this much, and may go on.
    pub fn check(&self, bytes: usize) -> Result<(), StepError> {
        if self.limits.stop.load(Ordering::Relaxed) {
            return Err(StepError::Stopped);
        }
        if self.has_budget && self.bytes_left() < bytes { Err(StepError::TooLarge) } else { Ok(()) }
    }

    /// Treats the step as the smallest. The caller must limit what it does.
    pub fn waive_budget(&mut self) {
        self.has_budget = false;
    }

    /// Returns the memory beyond which the stored rows that a change alters in a window spill.
    pub fn partition_bytes(&self) -> usize {
        self.limits.slice_bytes.min(self.limits.bytes_max / PARTITION_SHARE)
    }

    /// Returns the memory for the cache of a window function that has spilled.
    pub fn cache_bytes(&self) -> usize {
        PARTITION_SHARE * self.partition_bytes()
    }

    /// See [`Limits::bytes_max`].
    pub fn step_bytes(&self) -> usize {
        self.limits.bytes_max
    }

    /// Returns the memory that may still be spent.
    pub fn bytes_left(&self) -> usize {
        self.limits.bytes_max.saturating_sub(self.spent)
    }

    /// Returns the memory after which an operator defers the rest of its work.
    pub fn slice_bytes(&self) -> usize {
        self.limits.slice_bytes
    }

    /// See [`Limits::writes_new_forms`].
    pub fn writes_new_forms(&self) -> bool {
        self.limits.writes_new_forms
    }

    /// Counts a row that could not be computed. Its retraction fails alike, and undoes the count.
    pub fn quarantine(&mut self, reason: &str, weight: i64) {
        let reason = reason.chars().take(REASON_CHARS_MAX).collect();
        *self.quarantined.entry(reason).or_default() += weight;
    }
}

/// Runs `attempt` on a range of rows, and on the halves of any range on which it fails. Returns the
/// outcomes in row order; each failure covers one row.
pub(super) fn bisect<T, E>(
    rows: Range<usize>,
    mut attempt: impl FnMut(Range<usize>) -> Result<T, E>,
) -> Vec<(Range<usize>, Result<T, E>)> {
    let mut stack = vec![rows];
    let mut outcomes = Vec::new();
    while let Some(rows) = stack.pop() {
        if rows.is_empty() {
            continue;
        }
        match attempt(rows.clone()) {
            Err(_) if 1 < rows.len() => {
                let middle = rows.start + rows.len() / 2;
                // The first half goes on top, which keeps the outcomes in row order.
                stack.extend([middle..rows.end, rows.start..middle]);
            }
            outcome => outcomes.push((rows, outcome)),
        }
    }
    outcomes
}
