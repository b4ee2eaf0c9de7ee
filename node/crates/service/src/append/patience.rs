//! Decides how long an append that was not admitted goes on waiting.

use std::time::Duration;

use alluvium_runtime::error::AppendError;

/// The longest time for which an append waits for memory. Sealing frees some much sooner unless the
/// node is overloaded, and the client should hear of that within ten seconds.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(8);

/// The waiting of one append.
#[derive(Debug)]
pub(super) struct Patience {
    wait_max: Duration,
    /// The time since which every refusal was for lack of memory.
    busy_since: Option<Duration>,
}

impl Patience {
    /// Starts an append that waits at most `wait_max` in total.
    pub fn new(wait_max: Duration) -> Patience {
        Patience { wait_max, busy_since: None }
    }

    /// Returns true if an append that was refused `elapsed` after its start should try again.
    pub fn waits_after(&mut self, refusal: &AppendError, elapsed: Duration) -> bool {
        let may_pass = if matches!(refusal, AppendError::Busy { .. }) {
            elapsed.saturating_sub(*self.busy_since.get_or_insert(elapsed)) < MEMORY_WAIT_MAX
        } else {
            self.busy_since = None;
            matches!(refusal, AppendError::OverQuota { .. })
        };
        may_pass && elapsed <= self.wait_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: AppendError = AppendError::Busy { reason: "it is" };
    const QUOTA: AppendError = AppendError::OverQuota { retry_after: Duration::from_secs(1) };

    fn waits<const N: usize>(refusals: [(AppendError, u64); N]) -> [bool; N] {
        let mut patience = Patience::new(Duration::from_secs(60));
        refusals.map(|(refusal, at)| patience.waits_after(&refusal, Duration::from_secs(at)))
    }

    #[test]
    fn an_append_waits_briefly_for_memory_and_long_for_its_quota() {
        assert_eq!(waits([(BUSY, 0), (BUSY, 7), (BUSY, 9)]), [true, true, false]);
        assert_eq!(waits([(QUOTA, 10), (QUOTA, 60), (QUOTA, 61)]), [true, true, false]);
        assert_eq!(
            waits([(BUSY, 0), (QUOTA, 30), (BUSY, 31), (BUSY, 40)]),
            [true, true, true, false]
        );
        assert_eq!(waits([(AppendError::DiskFull, 0)]), [false]);
    }
}
