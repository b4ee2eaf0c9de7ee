//! Admission control based on free disk space.
//!
//! A reserve is kept for the work that must continue while writes are rejected: sealing, which
//! frees space by truncating the log, and the databases' own files. The *pending* bytes that the
//! databases will write without a space check are kept free in addition, because one failed
//! database write stops all writes. All work but sealing also leaves the space to seal the tails.
//!
//! A partition's owner (its leader) rejects events as soon as the reserve is touched. A follower
//! accepts them until half of it is used, because the entries that free space come after them in
//! the log. The size of an entry is not checked, so on a small disk both stop earlier by a *margin*
//! that holds a large one.
//!
//! Space is never allocated in advance. A segment writer checks before it starts and repeatedly as
//! the file grows, since events that arrive in the meantime take precedence.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::error::StoreError;
use crate::options::Clock;

/// The default reserve. Half of it holds the largest log memtable.
const RESERVE_BYTES: u64 = 512 << 20;

/// A small disk reserves 1/N of its size instead.
const RESERVE_DIVISOR: u64 = 20;

/// The space that an entry of 4 MiB takes in the WAL, in the log and in its segment.
const ENTRY_SPACE_BYTES: u64 = 12 << 20;

/// The maximum time for which a free space reading is cached.
const CHECK_MICROS_MAX: u64 = 100_000;

/// The write throughput of a fast disk. A reading is cached for as long as such a disk takes to
/// fill a quarter of the reserve, which is half of the space that followers leave free.
const BYTES_PER_MICRO: u64 = 1_000;

/// Tracks the free space of the file system that contains a directory.
pub(crate) struct DiskSpace {
    dir: PathBuf,
    reserve_bytes: u64,
    clock: Arc<dyn Clock>,
    checked_at_micros: AtomicU64,
    enough: AtomicBool,
    enough_to_follow: AtomicBool,
}

impl DiskSpace {
    pub(crate) fn new(
        dir: &Path,
        reserve_bytes: Option<u64>,
        clock: Arc<dyn Clock>,
    ) -> Result<DiskSpace, StoreError> {
        let space = space(dir)?;
        let reserve_bytes =
            reserve_bytes.unwrap_or_else(|| RESERVE_BYTES.min(space.total_bytes / RESERVE_DIVISOR));
        let checked_at_micros = AtomicU64::new(micros(&*clock));
        let free_bytes = space.free_bytes.saturating_sub(margin_bytes(reserve_bytes));
        let enough = AtomicBool::new(reserve_bytes <= free_bytes);
        let enough_to_follow = AtomicBool::new(reserve_bytes / 2 <= free_bytes);
        let dir = dir.to_path_buf();
        Ok(DiskSpace { dir, reserve_bytes, clock, checked_at_micros, enough, enough_to_follow })
    }

    /// Returns the size of the reserve.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes
    }

    /// True if the reserve, the margin and `pending_bytes` are free, according to a cached reading.
    pub(crate) fn is_enough(&self, pending_bytes: u64) -> bool {
        self.check_if_due(pending_bytes);
        self.enough.load(Ordering::Relaxed)
    }

    /// Like [`DiskSpace::is_enough`], but requires only half of the reserve.
    pub(crate) fn is_enough_to_follow(&self, pending_bytes: u64) -> bool {
        self.check_if_due(pending_bytes);
        self.enough_to_follow.load(Ordering::Relaxed)
    }

    /// True if writing `bytes` would leave the reserve and `pending_bytes` free. Not cached.
    pub(crate) fn is_enough_for(&self, bytes: u64, pending_bytes: u64) -> bool {
        self.check(pending_bytes);
        let kept = self.reserve_bytes.saturating_add(pending_bytes);
        space(&self.dir).is_ok_and(|space| kept.saturating_add(bytes) <= space.free_bytes)
    }

    /// True if a seal may write `bytes`. Not cached. Seals continue while appends are rejected, but
    /// leave space for log flushes, because a failed flush stops all writes.
    pub(crate) fn is_enough_to_seal(
        &self,
        bytes: u64,
        flush_bytes: u64,
        pending_bytes: u64,
    ) -> bool {
        let left = flush_bytes.min(self.reserve_bytes / 2).max(pending_bytes);
        space(&self.dir).is_ok_and(|space| left.saturating_add(bytes) <= space.free_bytes)
    }

    /// Returns the free bytes and the sum of free and used bytes, or zeros on error. Blocks that
    /// the file system reserves for privileged users count as neither.
    pub(crate) fn space(&self) -> (u64, u64) {
        space(&self.dir)
            .map_or((0, 0), |space| (space.free_bytes, space.free_bytes + space.used_bytes))
    }

    fn check_if_due(&self, pending_bytes: u64) {
        let now = micros(&*self.clock);
        let checked_at = self.checked_at_micros.load(Ordering::Relaxed);
        let good_for = (self.reserve_bytes / 4 / BYTES_PER_MICRO).min(CHECK_MICROS_MAX);
        if checked_at.saturating_add(good_for) <= now {
            self.checked_at_micros.store(now, Ordering::Relaxed);
            self.check(pending_bytes);
        }
    }

    fn check(&self, pending_bytes: u64) {
        let free_bytes = match space(&self.dir) {
            Ok(space) => Some(space.free_bytes.saturating_sub(margin_bytes(self.reserve_bytes))),
            Err(error) => {
                tracing::error!(%error, "cannot read free disk space; rejecting writes");
                None
            }
        };
        let is_free = |bytes: u64| {
            let kept = bytes.saturating_add(pending_bytes);
            free_bytes.is_some_and(|free_bytes| kept <= free_bytes)
        };
        let enough_to_follow = is_free(self.reserve_bytes / 2);
        if self.enough_to_follow.swap(enough_to_follow, Ordering::Relaxed) && !enough_to_follow {
            tracing::warn!("disk full; pausing replication to this node until space is freed");
        }
        let enough = is_free(self.reserve_bytes);
        if self.enough.swap(enough, Ordering::Relaxed) != enough {
            if enough {
                tracing::info!(reserve_bytes = self.reserve_bytes, "disk space is available again");
            } else {
                tracing::error!(reserve_bytes = self.reserve_bytes, "disk full; rejecting writes");
            }
        }
    }
}

/// Returns what half of the reserve lacks to hold a large entry, but at most two reserves.
fn margin_bytes(reserve_bytes: u64) -> u64 {
    ENTRY_SPACE_BYTES.saturating_sub(reserve_bytes / 2).min(reserve_bytes.saturating_mul(2))
}

struct Space {
    free_bytes: u64,
    used_bytes: u64,
    total_bytes: u64,
}

fn space(dir: &Path) -> Result<Space, StoreError> {
    let stat = rustix::fs::statvfs(dir)
        .map_err(|error| StoreError::io("read free space of", dir)(error.into()))?;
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

    struct FrozenClock;

    impl Clock for FrozenClock {
        fn now(&self) -> Time {
            Time(0)
        }

        fn elapsed(&self) -> Duration {
            Duration::ZERO
        }
    }

    #[test]
    fn only_a_small_disk_has_a_margin() {
        let margins = [0, 1, 8, 24, 512].map(|reserve_mib| margin_bytes(reserve_mib << 20) >> 20);
        assert_eq!(margins, [0, 2, 8, 0, 0]);
    }

    #[test]
    fn followers_accept_writes_longer_than_owners() {
        let dir = tempfile::tempdir().unwrap();
        let free_bytes = space(dir.path()).unwrap().free_bytes;
        // Other processes use the disk too, but will not write or free a quarter of it during the
        // test.
        let cases = [
            (free_bytes / 2, (true, true)),
            (free_bytes / 2 * 3, (false, true)),
            (free_bytes * 3, (false, false)),
        ];
        for (reserve_bytes, expected) in cases {
            let disk_space =
                DiskSpace::new(dir.path(), Some(reserve_bytes), Arc::new(FrozenClock)).unwrap();
            let found = || (disk_space.is_enough(0), disk_space.is_enough_to_follow(0));
            assert_eq!(found(), expected, "at the beginning");
            disk_space.check(free_bytes * 2);
            assert_eq!(found(), (false, false), "pending writes exceed the free space");
            disk_space.check(0);
            assert_eq!(found(), expected, "space is available again");
        }
    }
}
