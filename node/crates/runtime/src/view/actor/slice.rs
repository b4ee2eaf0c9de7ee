//! One slice: reads events from the log and folds them, on any thread.

use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_base::panic::contain;
use alluvium_core::ids::Offset;
use alluvium_store::{EventBatch, EventReader, StoreError};
use alluvium_views::fold::FoldError;

use super::pacing::rest_after;
use crate::view::{Headroom, ViewPart};

/// The offset of an injected panic: late enough that the view has state to lose.
const INJECTED_PANIC_AT: Offset = Offset(1_000);

/// The result of a slice, or `None` if there were no more events.
pub(super) type Sliced = Result<Option<Slice>, StoreError>;

/// A batch of events and the result of folding it.
pub(super) struct Slice {
    pub events: EventBatch,
    /// The outer error is the message of a panic.
    pub folded: Result<Result<Headroom, FoldError>, String>,
    /// The CPU time of the fold.
    pub cost: Duration,
    /// The time that a throttled view rests afterwards.
    pub rest: Duration,
}

impl Slice {
    /// Reads and folds up to `rows_max` events. `watch` has been running since the slice was due.
    pub(super) fn fold(
        reader: &mut EventReader,
        limit: Offset,
        rows_max: usize,
        part: &ViewPart,
        panics: bool,
        watch: Stopwatch,
    ) -> Sliced {
        let begun = clock::thread_time();
        let Some(events) = reader.next_before(limit, rows_max)? else { return Ok(None) };
        let panics = panics && (events.first..events.end).contains(&INJECTED_PANIC_AT);
        let read = clock::thread_time();
        let folded = contain(|| {
            assert!(!panics, "injected by the key inject_view_panic");
            part.fold(&events)
        });
        let done = clock::thread_time();
        let rest = rest_after(done - begun, watch.elapsed());
        Ok(Some(Slice { events, folded, cost: done - read, rest }))
    }
}
