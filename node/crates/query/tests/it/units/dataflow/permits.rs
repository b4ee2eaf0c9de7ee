//! The steps that may run side by side.

use alluvium_dataflow::permits::StepKind::{self, BulkTable, Oversized, SmallTable, View};
use alluvium_dataflow::permits::StepPermits;
use futures::FutureExt;

/// Starts steps that never end. Returns the memory of each, or zero if it would have to wait.
fn granted(kinds: &[StepKind]) -> Vec<usize> {
    let permits = StepPermits::new(100, 2);
    let mut running = Vec::new();
    for kind in kinds {
        running.push(permits.acquire(*kind).now_or_never().map(Result::unwrap));
    }
    running.iter().map(|permit| permit.as_ref().map_or(0, |permit| permit.bytes)).collect()
}

#[test]
fn tables_do_not_wait_for_views() {
    assert_eq!(granted(&[View, View, View, BulkTable, SmallTable]), [75, 75, 0, 25, 25]);
}

#[test]
fn a_small_step_does_not_wait_for_the_backlogs_of_other_tables() {
    let kinds = [BulkTable, BulkTable, BulkTable, BulkTable, SmallTable];
    assert_eq!(granted(&kinds), [75, 75, 25, 0, 25]);
}

#[test]
fn one_event_can_have_half_of_the_budget() {
    assert_eq!(granted(&[Oversized, View, BulkTable, SmallTable]), [100, 75, 0, 25]);
}

#[tokio::test]
async fn further_cores_run_further_steps_in_the_same_memory() {
    for (step_mib, cores, expected) in [(256, 1, 2), (256, 8, 8), (64, 8, 3), (1_024, 64, 12)] {
        let permits = StepPermits::new(step_mib << 20, cores);
        let held = Vec::from_iter(std::iter::from_fn(|| {
            permits.acquire(StepKind::View).now_or_never()?.ok()
        }));
        assert_eq!(held.len(), expected);
        assert_eq!(held.iter().map(|permit| permit.bytes).sum::<usize>(), (step_mib * 3 / 2) << 20);
    }
}
