//! The run loop for one seed.

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use alluvium_core::invariant::Invariant;

use super::coverage::Coverage;
use super::trace::Keep;
use super::{Event, Mutant, Result, Scenario, Violation, World};

/// Step limit of a run. It is far above any normal run, so reaching it indicates a livelock.
const STEPS_MAX: u64 = 20_000_000;

/// Steps between convergence checks, which inspect every node.
const CONVERGENCE_CHECK_STEPS: u64 = 64;

/// The result of one run.
#[derive(Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The violation that ended the run, if any.
    pub violation: Option<Violation>,
    /// The coverage counters.
    pub coverage: Coverage,
    /// Simulated time in microseconds.
    pub simulated: u64,
    /// Total number of events appended to the partitions.
    pub event_count: u64,
    /// The hash and line count of the whole trace.
    pub digest: (u64, u64),
    /// The retained lines of the trace.
    pub lines: Vec<String>,
}

/// Runs one seed of a scenario. `extend` adds optional load to the new world.
pub fn run<S: Scenario>(
    seed: u64,
    mutant: Option<Mutant>,
    extend: fn(&mut World<S>),
    keep: Keep,
) -> Report {
    let mut world = World::<S>::new(seed, mutant, keep);
    extend(&mut world);
    let violation = catch_panic(|| run_to_convergence(&mut world)).err();
    Report {
        seed,
        violation,
        coverage: world.coverage,
        simulated: world.now,
        event_count: world.groups.values().map(|group| group.oracle.event_count()).sum(),
        digest: world.trace.digest(),
        lines: world.trace.into_lines(),
    }
}

/// Processes events until the faults have ended and the system has converged.
fn run_to_convergence<S: Scenario>(world: &mut World<S>) -> Result {
    world.trace.log(0, format_args!("{:?}", world.config));
    S::set_up(world)?;
    world.schedule(world.config.faults_end, Event::EndFaults);
    let deadline = world.config.faults_end + S::TUNING.converges_within;
    let mut steps = 0;
    loop {
        world.step()?;
        steps += 1;
        let expired = deadline < world.now || STEPS_MAX < steps;
        if expired || world.faults_ended && steps % CONVERGENCE_CHECK_STEPS == 0 {
            let Some(reason) = S::unconverged(world) else { return Ok(()) };
            if expired {
                let details = format!("no convergence after the faults ended: {reason}");
                return Err(Violation::new(Invariant::Converges, details));
            }
        }
    }
}

thread_local! {
    static SIMULATING: Cell<bool> = const { Cell::new(false) };
}

/// Converts a panic in the code under test to a violation, and suppresses the panic message.
fn catch_panic(work: impl FnOnce() -> Result) -> Result {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if !SIMULATING.get() {
                default_hook(info);
            }
        }));
    });
    SIMULATING.set(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    SIMULATING.set(false);
    result.unwrap_or_else(|cause| {
        let text = cause
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| cause.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(Violation::fatal(text.unwrap_or_else(|| String::from("no message"))))
    })
}
