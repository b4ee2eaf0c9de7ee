//! Runs a range of seeds on all cores. Runs are independent, so thread scheduling does not affect
//! their results.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use super::coverage::Coverage;
use super::run::{Report, run};
use super::trace::Keep;
use super::{Mutant, Scenario, World};

/// The combined result of a range of seeds.
#[derive(Debug)]
pub struct Summary {
    /// Number of seeds.
    pub seeds: u64,
    /// The seeds that ended in a violation, in ascending order.
    pub failed: Vec<u64>,
    /// The sum of the coverage counters.
    pub coverage: Coverage,
    /// Total simulated time in microseconds.
    pub simulated: u64,
    /// Total number of events appended to the partitions.
    pub event_count: u64,
    /// Wall-clock time in seconds.
    pub seconds: f64,
}

/// Runs a range of seeds of a scenario, and calls `on_failure` as soon as a run fails.
pub fn run_many<S: Scenario>(
    seeds: Range<u64>,
    mutant: Option<Mutant>,
    extend: fn(&mut World<S>),
    mut on_failure: impl FnMut(&Report),
) -> Summary {
    let started = Instant::now();
    let next = AtomicU64::new(seeds.start);
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let (sender, reports) = mpsc::sync_channel::<Report>(threads);
    let mut summary = Summary {
        seeds: seeds.end - seeds.start,
        failed: Vec::new(),
        coverage: Coverage::new(S::COUNTERS),
        simulated: 0,
        event_count: 0,
        seconds: 0.0,
    };
    thread::scope(|scope| {
        for _ in 0..threads {
            let (next, sender) = (&next, sender.clone());
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seeds.end <= seed
                        || sender.send(run::<S>(seed, mutant, extend, Keep::Last)).is_err()
                    {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for report in reports {
            summary.coverage.merge(&report.coverage);
            summary.simulated += report.simulated;
            summary.event_count += report.event_count;
            if report.violation.is_some() {
                on_failure(&report);
                summary.failed.push(report.seed);
            }
        }
    });
    summary.failed.sort_unstable();
    summary.seconds = started.elapsed().as_secs_f64();
    summary
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.simulated as f64 / 3.6e9;
        let (seeds, failed, seconds) = (self.seeds, self.failed.len(), self.seconds);
        write!(
            f,
            "{seeds} seeds, {failed} failed, {hours:.2} simulated hours in {seconds:.1} s, \
             {:.1} seeds/s, {} events; {}",
            seeds as f64 / seconds,
            self.event_count,
            self.coverage,
        )
    }
}
