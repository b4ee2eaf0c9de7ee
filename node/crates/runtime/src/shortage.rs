//! Decides whether an append that cannot be repeated waits out a refusal.
//!
//! A disk that fills during a burst has space again once sealing, compaction or tiering has caught
//! up. The wait is measured from the first refusal of any append, so a disk that stays full soon
//! refuses at once, and waiting appends do not hold the append budget for good.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use parking_lot::Mutex;

/// The longest shortage that is waited out: enough to retry a failed seal or to transfer the
/// leadership of a partition, and less than a part may spend looking for an owner.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// A run of refusals with no accepted append in between.
#[derive(Debug, Default)]
pub struct Shortage {
    since: Mutex<Option<Stopwatch>>,
}

impl Shortage {
    /// Records a refusal. Returns true if the append should be tried again.
    pub fn waits_after_refusal(&self) -> bool {
        self.since.lock().get_or_insert_with(Stopwatch::start).elapsed() < WAIT_MAX
    }

    /// Records that an append was accepted.
    pub fn end(&self) {
        *self.since.lock() = None;
    }
}
