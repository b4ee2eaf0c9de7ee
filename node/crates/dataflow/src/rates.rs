//! The recent rates at which the operators of a dataflow pass on changes.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::time::Clock;

/// The time after which a change has lost all but 1/e of its weight.
const DECAY_SECONDS: f64 = 10.0;

/// Exponentially weighted rates. Times are readings of a monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Rates(Option<(Duration, Vec<f64>)>);

/// The clock by which rates are measured.
pub(super) struct Timer(pub(super) Arc<dyn Clock>);

impl std::fmt::Debug for Timer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Timer").finish_non_exhaustive()
    }
}

impl Rates {
    /// Adds the number of changes of each operator in a step.
    pub fn add(&mut self, counts: &[usize], now: Duration) {
        let before = self.per_second(now).chain(std::iter::repeat(0.0));
        let after =
            counts.iter().zip(before).map(|(count, rate)| rate + *count as f64 / DECAY_SECONDS);
        self.0 = Some((now, after.collect()));
    }

    /// Returns the changes per second of each operator, or nothing before the first step.
    pub fn per_second(&self, now: Duration) -> impl Iterator<Item = f64> {
        self.0.iter().flat_map(move |(since, rates)| {
            let weight = (-now.saturating_sub(*since).as_secs_f64() / DECAY_SECONDS).exp();
            rates.iter().map(move |rate| rate * weight)
        })
    }
}
