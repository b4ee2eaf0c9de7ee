//! Tests that events with wrong times, filtered events and failing events expire no others.

use super::case::{BAD, Event, FAR_FUTURE, Shape};
use super::examples::{event, fold, open, shape};
use super::live::{Stored, read};
use crate::fold::{Keys, ViewState, WindowKind};
use alluvium_core::view::OnError;

const MINUTE: i64 = 60_000_000;
const HOUR: i64 = 60 * MINUTE;
/// The start of 2026.
const NOW: i64 = 1_767_225_600_000_000;

fn appended_now(value: i64, time: i64) -> Event {
    Event { appended: NOW, ..event("a", value, time) }
}

/// Folds `odd` between two timely events, and asserts that both are in the view.
fn fold_around(retention: i64, odd: Event) -> ViewState {
    let window = Some(WindowKind::Tumble { size: MINUTE });
    let shape = Shape {
        window,
        filtered: true,
        retention: Some(retention),
        on_error: OnError::Quarantine,
        ..shape()
    };
    let (mut state, stored) = (open(&shape.definition(), None), Stored::default());
    fold(&mut state, &stored, &[appended_now(1, NOW - 2), odd, appended_now(2, NOW - 1)]);
    assert_eq!(read(&state, &stored, &Keys::All)[0].3[0], "1,2");
    state
}

#[test]
fn an_outlier_does_not_move_the_watermark() {
    for time in [0, FAR_FUTURE, NOW + 24 * HOUR + 1, i64::MAX / 2] {
        let progress = fold_around(HOUR, appended_now(3, time)).progress();
        assert_eq!(progress.watermark, Some(NOW - 1), "{time}");
        assert_eq!(progress.counts.expired, u64::from(time == 0));
    }
}

#[test]
fn a_fast_clock_moves_the_watermark_by_the_allowance() {
    for (retention, allowance) in [(HOUR, MINUTE), (MINUTE, MINUTE / 2)] {
        let state = fold_around(retention, appended_now(3, NOW + 24 * HOUR));
        assert_eq!(state.progress().watermark, Some(NOW + allowance));
    }
}

#[test]
fn with_retention_filtered_and_quarantined_events_do_not_move_the_watermark() {
    let later = |value| event("a", value, NOW + 5 * HOUR);
    assert_eq!(fold_around(HOUR, later(500)).progress().watermark, Some(NOW - 1));
    let state = fold_around(HOUR, later(BAD));
    assert_eq!(state.progress().watermark, Some(NOW - 1));
    let event = &state.quarantined_unstored().next().unwrap().event;
    assert!(
        event.column_by_name("time").is_some() && event.column_by_name("_appended_at").is_none()
    );
}
