//! Notices that somebody else has emptied or replaced the PostgreSQL table of a sink.
//!
//! The table's storage is checked often, which is cheap. Its rows are also counted, which finds a
//! `DELETE` or a truncated partition but reads the whole table.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_connectors::postgres::{Connection, Storage, Target};

use crate::connector::task::Result;

/// The interval between two checks of the storage.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The wait after a count, as a multiple of its duration. Counting thus takes 2% of the time.
const COUNT_PAUSE_FACTOR: u32 = 50;

/// What a table looks like if only the sink has changed it.
pub(super) struct TargetWatch {
    identity: String,
    row_count: i64,
    checked: Stopwatch,
    counted: Stopwatch,
    count_pause: Duration,
}

impl TargetWatch {
    /// Starts from the table as the connection sees it.
    pub(super) async fn start(target: &Target, connection: &Connection) -> Result<TargetWatch> {
        let mut watch = TargetWatch {
            identity: target.storage(connection).await?.identity,
            row_count: 0,
            checked: Stopwatch::start(),
            counted: Stopwatch::start(),
            count_pause: Duration::ZERO,
        };
        watch.row_count = watch.count(target, connection).await?;
        Ok(watch)
    }

    /// Notes that the sink has added rows, or removed some if `count` is negative.
    pub(super) fn add_rows(&mut self, count: i64) {
        self.row_count += count;
    }

    /// Returns a text that differs if the table has been replaced, or has lost or gained rows.
    pub(super) fn description(&self) -> String {
        format!("{} {}", self.identity, self.row_count)
    }

    /// Runs the checks that are due. Returns false if the table has to be compared again.
    pub(super) async fn is_intact(
        &mut self,
        target: &Target,
        connection: &Connection,
    ) -> Result<bool> {
        if self.checked.elapsed() < CHECK_INTERVAL {
            return Ok(true);
        }
        let Storage { identity, is_empty } = target.storage(connection).await?;
        self.checked = Stopwatch::start();
        if identity != self.identity || is_empty != (self.row_count == 0) {
            return Ok(false);
        }
        let is_due = self.count_pause <= self.counted.elapsed();
        Ok(!is_due || self.count(target, connection).await? == self.row_count)
    }

    async fn count(&mut self, target: &Target, connection: &Connection) -> Result<i64> {
        let counting = Stopwatch::start();
        let count = target.count(connection).await?;
        self.count_pause = COUNT_PAUSE_FACTOR * counting.elapsed();
        self.counted = Stopwatch::start();
        Ok(count)
    }
}
