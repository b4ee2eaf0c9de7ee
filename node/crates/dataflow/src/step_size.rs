//! Chooses the size of a copy's next step from the outcomes of the earlier ones.
//!
//! A step that needs too much memory has no effect, and is tried again in a smaller form:
//!
//! 1. It takes fewer events, down to one.
//! 2. Its operators defer more of their work, down to one row each.
//! 3. It runs as the *smallest* step, whose few rows may exceed the budget.

/// The most events in a step whose operators defer work for lack of memory. A larger step takes
/// fewer events instead, which spares storing the inputs of its operators.
const SLICED_EVENTS_MAX: u64 = 1_024;

/// The number of slices into which the memory of a step is divided, at least and at most. The rest
/// is for the operators and indexes that the rows of a slice pass through.
const SLICES_MIN: usize = 8;
const SLICES_MAX: usize = 4_096;

/// The size of the next step.
#[derive(Clone, Copy, Debug)]
pub struct StepSize {
    /// The most events that it takes.
    pub events_max: u64,
    /// True if no smaller step exists.
    pub is_smallest: bool,
    slices: usize,
    events_limit: u64,
}

impl StepSize {
    /// Begins with the largest step, which has `events_limit` events.
    #[must_use]
    pub fn new(events_limit: u64) -> StepSize {
        StepSize { events_max: events_limit, is_smallest: false, slices: SLICES_MIN, events_limit }
    }

    /// Returns the memory of a slice, in a step of `events` that has `bytes` in all.
    #[must_use]
    pub fn slice_bytes(&self, events: u64, bytes: usize) -> usize {
        if SLICED_EVENTS_MAX < events { usize::MAX } else { bytes / self.slices }
    }

    /// Lets the next step be larger, after one has succeeded.
    pub fn grow(&mut self) {
        if self.is_smallest {
            self.is_smallest = false;
            return;
        }
        self.slices = (self.slices / 2).max(SLICES_MIN);
        self.events_max = (2 * self.events_max).min(self.events_limit);
    }

    /// Makes the next step smaller than one of `events` that did not fit. `can_defer` says whether
    /// any operator can defer work. Returns false if no smaller step exists.
    pub fn shrink(&mut self, events: u64, can_defer: bool) -> bool {
        if self.is_smallest {
            return false;
        }
        self.events_max = events.div_ceil(4).max(1);
        if events <= 1 {
            self.is_smallest = !can_defer || self.slices == SLICES_MAX;
            self.slices = (8 * self.slices).min(SLICES_MAX);
        }
        true
    }
}
