//! Keeps what the log database writes out of the page cache.
//!
//! Every event goes through its files, and nobody reads them but at a start. Left alone they take
//! as much of the cache each second as is appended, at the cost of segments, and free it by the
//! hundred megabytes. Dropped as they are written, the same few pages serve again and again.

use std::collections::BTreeMap;
use std::fs::File;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, Mode, OFlags, fadvise, open};

/// Pages go in steps of this: the most that the kernel keeps in one piece. The last one, which is
/// being written, stays.
const STEP_BYTES: u64 = 2 << 20;

/// Whether files in this folder can be written past the cache, which not every file system allows.
pub(crate) fn can_be_bypassed(dir: &Path) -> bool {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    open(dir, flags, Mode::WUSR).is_ok()
}

/// How far each file is dropped.
#[derive(Debug, Default)]
pub(crate) struct Dropped(BTreeMap<PathBuf, u64>);

impl Dropped {
    /// Drops what was added to the files of the log database; whether there was anything.
    pub(crate) fn catch_up(&mut self, files: impl Iterator<Item = PathBuf>) -> bool {
        let holds_entries =
            |path: &PathBuf| path.extension().is_some_and(|it| it == "log" || it == "blob");
        let now = files.filter(holds_entries).filter_map(|path| {
            let end = std::fs::metadata(&path).ok()?.len() / STEP_BYTES * STEP_BYTES;
            Some((path, end))
        });
        let before = std::mem::replace(&mut self.0, now.collect());
        // What is seen for the first time may be what a start is reading.
        let grown =
            self.0.iter().filter(|(path, end)| before.get(*path).is_some_and(|it| it < end));
        grown.filter_map(|(path, end)| drop_up_to(path, *end)).count() != 0
    }
}

/// From the beginning, for the sake of pages that were not on the disk yet the last time. It is
/// advice: where it is not taken, nothing is wrong.
fn drop_up_to(path: &Path, end: u64) -> Option<()> {
    fadvise(File::open(path).ok()?, 0, Some(NonZeroU64::new(end)?), Advice::DontNeed).ok()
}
