//! Whether the disk has room for more.
//!
//! The reserve keeps what must go on when writes are refused: sealing, which ends in less space
//! used because the log is truncated after it, and the databases' own files. What these will write
//! without asking is *owed*, and kept free beside it: where one of their writes fails, all do.
//!
//! An owner refuses events as soon as the reserve is touched. A follower takes them until half of
//! it is gone: what frees space stands behind them in the log.
//!
//! Room is promised to nobody. Whoever writes a segment asks before, and again and again while it
//! grows: events have come in meanwhile, and they go first.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::error::StoreError;
use crate::options::Clock;

/// Reserve of a disk that is not small: half of it holds the largest memtable of the log.
const RESERVE_BYTES: u64 = 512 << 20;

/// A smaller disk reserves this part of itself.
const RESERVE_PART: u64 = 20;

/// How long an answer of the system is good for, at most.
const CHECK_MICROS_MAX: u64 = 100_000;

/// What is written in a microsecond by a fast disk: an answer is good for as long as a quarter of
/// the reserve lasts, half of what followers leave.
const BYTES_A_MICRO: u64 = 1_000;

/// Free space of the file system below a directory.
pub(crate) struct Room {
    dir: PathBuf,
    reserve_bytes: u64,
    clock: Arc<dyn Clock>,
    checked_at_micros: AtomicU64,
    enough: AtomicBool,
    enough_to_follow: AtomicBool,
}

impl Room {
    pub(crate) fn new(
        dir: &Path,
        reserve_bytes: Option<u64>,
        clock: Arc<dyn Clock>,
    ) -> Result<Room, StoreError> {
        let space = space(dir)?;
        let reserve_bytes =
            reserve_bytes.unwrap_or_else(|| RESERVE_BYTES.min(space.total_bytes / RESERVE_PART));
        let checked_at_micros = AtomicU64::new(micros(&*clock));
        let enough = AtomicBool::new(reserve_bytes <= space.free_bytes);
        let enough_to_follow = AtomicBool::new(reserve_bytes / 2 <= space.free_bytes);
        let dir = dir.to_path_buf();
        Ok(Room { dir, reserve_bytes, clock, checked_at_micros, enough, enough_to_follow })
    }

    /// What is kept free.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    /// Whether more than the reserve and what is owed is free, as of a moment ago.
    pub(crate) fn is_enough(&self, owed_bytes: u64) -> bool {
        self.check_if_due(owed_bytes);
        self.enough.load(Ordering::Relaxed)
    }

    /// Whether more than half of the reserve is free; otherwise as [`Room::is_enough`].
    pub(crate) fn is_enough_to_follow(&self, owed_bytes: u64) -> bool {
        self.check_if_due(owed_bytes);
        self.enough_to_follow.load(Ordering::Relaxed)
    }

    /// Whether `bytes` more would leave the reserve untouched, asked now.
    pub(crate) fn is_enough_for(&self, bytes: u64, owed_bytes: u64) -> bool {
        self.check(owed_bytes);
        let kept = self.reserve_bytes.saturating_add(owed_bytes);
        space(&self.dir).is_ok_and(|space| kept.saturating_add(bytes) <= space.free_bytes)
    }

    /// Whether `bytes` of a segment may be cut, asked now: cuts go on when writes are refused, but
    /// leave what flushes of the log take, which would be the end of all writes if one failed.
    pub(crate) fn is_enough_to_cut(&self, bytes: u64, flush_bytes: u64, owed_bytes: u64) -> bool {
        let left = flush_bytes.min(self.reserve_bytes / 2).max(owed_bytes);
        space(&self.dir).is_ok_and(|space| left.saturating_add(bytes) <= space.free_bytes)
    }

    /// Free bytes, and bytes free or used; zeroes when the system does not say. What the file
    /// system keeps for others is neither.
    pub(crate) fn space(&self) -> (u64, u64) {
        space(&self.dir)
            .map_or((0, 0), |space| (space.free_bytes, space.free_bytes + space.used_bytes))
    }

    fn check_if_due(&self, owed_bytes: u64) {
        let now = micros(&*self.clock);
        let checked_at = self.checked_at_micros.load(Ordering::Relaxed);
        let good_for = (self.reserve_bytes / 4 / BYTES_A_MICRO).min(CHECK_MICROS_MAX);
        if checked_at.saturating_add(good_for) <= now {
            self.checked_at_micros.store(now, Ordering::Relaxed);
            self.check(owed_bytes);
        }
    }

    fn check(&self, owed_bytes: u64) {
        let free_bytes = match space(&self.dir) {
            Ok(space) => Some(space.free_bytes),
            Err(error) => {
                tracing::error!(%error, "cannot ask for free space; writes are refused");
                None
            }
        };
        let is_free = |bytes: u64| {
            let kept = bytes.saturating_add(owed_bytes);
            free_bytes.is_some_and(|free_bytes| kept <= free_bytes)
        };
        let enough_to_follow = is_free(self.reserve_bytes / 2);
        if self.enough_to_follow.swap(enough_to_follow, Ordering::Relaxed) && !enough_to_follow {
            tracing::warn!("disk full; events of other owners wait until there is room");
        }
        let enough = is_free(self.reserve_bytes);
        if self.enough.swap(enough, Ordering::Relaxed) != enough {
            if enough {
                tracing::info!(reserve_bytes = self.reserve_bytes, "the disk has room again");
            } else {
                tracing::error!(
                    reserve_bytes = self.reserve_bytes,
                    "disk full; writes are refused"
                );
            }
        }
    }
}

struct Space {
    free_bytes: u64,
    used_bytes: u64,
    total_bytes: u64,
}

fn space(dir: &Path) -> Result<Space, StoreError> {
    let stat = rustix::fs::statvfs(dir)
        .map_err(|error| StoreError::io("ask for free space of", dir)(error.into()))?;
    Ok(Space {
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        used_bytes: stat.f_blocks.saturating_sub(stat.f_bfree).saturating_mul(stat.f_frsize),
        total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
    })
}

fn micros(clock: &dyn Clock) -> u64 {
    u64::try_from(clock.elapsed().as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use alluvium_core::time::Time;

    use super::*;

    struct Still;

    impl Clock for Still {
        fn now(&self) -> Time {
            Time(0)
        }

        fn elapsed(&self) -> Duration {
            Duration::ZERO
        }
    }

    #[test]
    fn followers_go_on_for_longer_than_owners() {
        let dir = tempfile::tempdir().unwrap();
        let free_bytes = space(dir.path()).unwrap().free_bytes;
        // Others use the disk too, but nobody writes or frees a quarter of it meanwhile.
        let cases = [
            (free_bytes / 2, (true, true)),
            (free_bytes / 2 * 3, (false, true)),
            (free_bytes * 3, (false, false)),
        ];
        for (reserve_bytes, expected) in cases {
            let room = Room::new(dir.path(), Some(reserve_bytes), Arc::new(Still)).unwrap();
            let found = || (room.is_enough(0), room.is_enough_to_follow(0));
            assert_eq!(found(), expected, "at the beginning");
            room.check(free_bytes * 2);
            assert_eq!(found(), (false, false), "what is owed takes more than there is");
            room.check(0);
            assert_eq!(found(), expected, "there is room again");
        }
    }
}
