//! Notices that a source is behind although no late transaction tells it so.
//!
//! The server may hang, or take long to decode its log. So the source notes the end of that log at
//! each inspection, and is current as of the last end that it has reached.

use std::collections::VecDeque;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::time::Time;
use parking_lot::Mutex;

use crate::connector::task::Task;

/// The age from which an end counts as lag. Inspections may be 10 s apart, and an idle server may
/// take 15 s to flush the rest of a record.
const AGE_MIN: Duration = Duration::from_secs(30);

/// The most ends that are kept. Leaving one out only overstates the lag.
const ENDS_MAX: usize = 4_096;

/// The time between two looks at the lag.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Lag {
    /// The copy has all that the server had at this time.
    current_at: Time,
    /// The ends that were not reached yet, each with the time at which it was seen.
    ends: VecDeque<(u64, Time)>,
}

impl Lag {
    pub fn new(current_at: Time) -> Lag {
        Lag { current_at, ends: VecDeque::new() }
    }

    /// Notes the end of the server's log.
    pub fn observe(&mut self, log_end: u64, now: Time) {
        if self.ends.len() < ENDS_MAX {
            self.ends.push_back((log_end, now));
        }
    }

    /// Notes the position that the source has committed.
    pub fn reach(&mut self, position: u64) {
        while let Some((log_end, seen)) = self.ends.front().copied()
            && log_end <= position
        {
            self.current_at = seen;
            self.ends.pop_front();
        }
    }

    /// Returns the time as of which the copy is current, if that is long ago.
    pub fn behind_since(&self, now: Time) -> Option<Time> {
        (AGE_MIN <= now.since(self.current_at)).then_some(self.current_at)
    }
}

/// Reports the lag, also while the source itself is waiting for an answer.
pub(super) async fn watch(task: &Task, lag: &Mutex<Lag>) -> ! {
    loop {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let behind_since = lag.lock().behind_since(clock::now());
        if let Some(since) = behind_since {
            task.behind(since);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_current_as_of_the_last_end_that_it_has_reached() {
        let at = |seconds: i64| Time(seconds * 1_000_000);
        let mut lag = Lag::new(at(0));
        lag.observe(100, at(10));
        lag.observe(200, at(20));
        assert_eq!(lag.behind_since(at(29)), None);
        assert_eq!(lag.behind_since(at(60)), Some(at(0)));
        lag.reach(199);
        assert_eq!(lag.behind_since(at(60)), Some(at(10)));
        lag.observe(200, at(60));
        lag.reach(200);
        assert_eq!(lag.behind_since(at(60)), None);
    }
}
