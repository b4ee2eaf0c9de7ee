//! The sizes at which a step is tried.

use alluvium_dataflow::step_size::StepSize;

/// Returns the events and the slice of each attempt, if none fits.
fn attempts(can_defer: bool) -> Vec<(u64, usize, bool)> {
    let mut size = StepSize::new(4_096);
    let mut attempts = Vec::new();
    loop {
        let events = size.events_max;
        attempts.push((events, size.slice_bytes(events, 8_192), size.is_smallest));
        if !size.shrink(events, can_defer) {
            return attempts;
        }
    }
}

#[test]
fn a_step_takes_fewer_events_then_smaller_slices_and_is_then_the_smallest() {
    let attempts = attempts(true);
    assert_eq!(attempts[..2], [(4_096, usize::MAX, false), (1_024, 1_024, false)]);
    let single = [(1, 1_024, false), (1, 128, false), (1, 16, false), (1, 2, false), (1, 2, true)];
    assert_eq!(attempts[6..], single);
}

#[test]
fn a_table_has_no_slices_to_try() {
    assert_eq!(attempts(false)[6..], [(1, 1_024, false), (1, 128, true)]);
}

#[test]
fn steps_that_fit_return_to_the_full_size() {
    let mut size = StepSize::new(4_096);
    while size.shrink(size.events_max, true) {}
    (0..13).for_each(|_| size.grow());
    assert_eq!((size.events_max, size.slice_bytes(1, 8_192)), (4_096, 1_024));
    assert!(!size.is_smallest);
}
