//! Randomized tests of views against an oracle and against a replay.
//!
//! A seed determines a definition, the events and a schedule. The events pass through
//! [`super::ViewState`] in arbitrary batches, interleaved with checkpoints, evictions and restarts.
//! The stored bytes must then equal those of an uninterrupted fold, and the reads and counts must
//! equal those that [`oracle`] computes row by row.

mod case;
mod distinct;
mod examples;
mod live;
mod oracle;
mod random;
mod selection;
mod tally;
mod watermark;

use super::definition::AggregateColumn;
use crate::aggregate::States;

/// Injected bugs that the tests must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Evicted groups are not reloaded.
    ForgetStored,
}

/// Returns the states of a test-only aggregate column.
pub(super) fn states_of(column: &AggregateColumn) -> Option<Box<dyn States>> {
    let max = column.name.strip_prefix(tally::PREFIX)?.parse().expect("a number of values");
    Some(Box::new(tally::Tally::new(max)))
}
