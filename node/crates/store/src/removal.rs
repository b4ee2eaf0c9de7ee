//! Deletes large files incrementally.
//!
//! A file system frees a large file in one operation, and syncs of other files wait for its journal
//! in the meantime. On ext4, each 64 to 128 MB file that the log database deleted delayed all acks
//! by 30 to 60 ms. A background thread therefore truncates files in steps before it unlinks them.
//!
//! Segments are moved to the `removed` directory. RocksDB deletes its own files at any time, so the
//! thread hard-links each of them into `removed` as soon as it is created, and RocksDB's deletion
//! only drops a link. A file in `removed` is unused unless a database has another link to it.
//!
//! Between steps, the thread also runs the eviction in [`crate::page_cache`].
//!
//! The thread is only an optimization. Without it, files are deleted at once and syncs stall.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use crate::error::StoreError;
use crate::page_cache::Evictor;

/// The subdirectory of the data directory for files that await deletion.
const REMOVED: &str = "removed";

/// The directories of the two databases.
const DATABASES: [&str; 2] = [LOG_DATABASE, "state"];
const LOG_DATABASE: &str = "raft";

/// Bytes truncated per step.
const STEP_BYTES: u64 = 1 << 20;

/// With less free space than this, files are deleted at once, since writers may be waiting for the
/// space.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The pause between steps, which lets other writes through and limits deletion to 500 MB/s.
const PAUSE_MILLIS: u16 = 2;

/// A longer pause for the first `SLOW_STEPS` consecutive steps, which are enough for one log file.
/// A larger backlog means that files may be arriving faster than this rate deletes them.
const SLOW_PAUSE_MILLIS: u16 = 8;
const SLOW_STEPS: u64 = 384;

/// The interval between page cache evictions. It is at the minimum while the log grows, and doubles
/// otherwise.
const DROP_MILLIS_MIN: u16 = 50;
const DROP_MILLIS_MAX: u16 = 800;

/// Owns the removal thread, and stops it when dropped. The next startup deletes any remaining
/// files.
pub(crate) struct Remover {
    /// Closing this socket stops the thread.
    stop: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

struct Worker {
    dir: PathBuf,
    changes: Inotify,
    stop: UnixStream,
    queue: VecDeque<PathBuf>,
    shrinking: Option<Shrinking>,
}

struct Shrinking {
    file: File,
    path: PathBuf,
    bytes: u64,
}

impl Remover {
    /// Creates the database directories and starts watching them. Must be called before the
    /// databases are opened.
    ///
    /// # Errors
    /// If a directory cannot be created or the thread cannot be started.
    pub(crate) fn start(dir: &Path) -> Result<Remover, StoreError> {
        for name in DATABASES.into_iter().chain([REMOVED]) {
            let path = dir.join(name);
            std::fs::create_dir_all(&path).map_err(StoreError::io("create", &path))?;
        }
        let (stop, stopped) = UnixStream::pair().map_err(StoreError::io("watch", dir))?;
        let changes = match watch(dir) {
            Ok(changes) => changes,
            Err(error) => {
                tracing::warn!(%error, "cannot watch the data directory; deleting files at once");
                remove_all_links(dir);
                return Ok(Remover { stop: None, thread: None });
            }
        };
        let worker = Worker {
            dir: dir.to_path_buf(),
            changes,
            stop: stopped,
            queue: VecDeque::new(),
            shrinking: None,
        };
        let thread = std::thread::Builder::new()
            .name("removal".into())
            .spawn(move || worker.run())
            .map_err(StoreError::io("start the removal thread for", dir))?;
        Ok(Remover { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Remover {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the removal thread panicked");
        }
    }
}

/// Deletes a segment file at `segments/<group>/<name>` in the data directory. The file must have no
/// readers.
pub(crate) fn remove_segment(path: &Path) -> io::Result<()> {
    let parts =
        (path.ancestors().nth(3), path.parent().and_then(Path::file_name), path.file_name());
    let (Some(dir), Some(group), Some(name)) = parts else {
        return std::fs::remove_file(path);
    };
    let name = format!("segment-{}-{}", group.display(), name.display());
    let moved = std::fs::rename(path, dir.join(REMOVED).join(name));
    // The directory may be missing, or the file system full.
    moved.or_else(|_| std::fs::remove_file(path))
}

fn watch(dir: &Path) -> nix::Result<Inotify> {
    let changes = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    for name in DATABASES {
        let flags = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE;
        changes.add_watch(&dir.join(name), flags)?;
    }
    changes.add_watch(&dir.join(REMOVED), AddWatchFlags::IN_MOVED_TO)?;
    Ok(changes)
}

impl Worker {
    fn run(mut self) {
        self.scan();
        let (mut evictor, mut drop_millis, mut waited) = (Evictor::default(), DROP_MILLIS_MAX, 0);
        let mut steps = 0;
        loop {
            let is_busy = self.shrinking.is_some() || !self.queue.is_empty();
            steps = if is_busy { steps + 1 } else { 0 };
            let wait = match steps {
                0 => drop_millis,
                1..SLOW_STEPS => SLOW_PAUSE_MILLIS,
                SLOW_STEPS.. => PAUSE_MILLIS,
            };
            let mut ends = [
                PollFd::new(self.stop.as_fd(), PollFlags::POLLIN),
                PollFd::new(self.changes.as_fd(), PollFlags::POLLIN),
            ];
            match poll(&mut ends, wait) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot poll for file changes; deleting files at once");
                    return remove_all_links(&self.dir);
                }
            }
            let [stopped, changed] = ends.map(|end| end.any().unwrap_or(false));
            if stopped {
                return;
            }
            if changed {
                // Discard the events and rescan the directories, so a queue overflow is harmless.
                while self.changes.read_events().is_ok_and(|events| !events.is_empty()) {}
                self.scan();
            } else {
                self.step();
            }
            waited += wait;
            if drop_millis <= waited {
                let grows = evictor.catch_up(files(&self.dir.join(LOG_DATABASE)));
                let longer = DROP_MILLIS_MAX.min(2 * drop_millis);
                (drop_millis, waited) = (if grows { DROP_MILLIS_MIN } else { longer }, 0);
            }
        }
    }

    /// Hard-links new database files into `removed`, and queues the files that are unused.
    fn scan(&mut self) {
        let removed = self.dir.join(REMOVED);
        for database in DATABASES {
            for path in files(&self.dir.join(database)) {
                let is_large = path.extension().is_some_and(|extension| {
                    ["log", "sst", "blob"].iter().any(|known| extension == *known)
                });
                let Some(name) = path.file_name().filter(|_| is_large) else { continue };
                let second = removed.join(format!("{database}-{}", name.display()));
                // Ignore errors: the link may exist already, the file may be gone, or the file
                // system may not support hard links.
                let _ = std::fs::hard_link(&path, second);
            }
        }
        let shrinking = self.shrinking.as_ref().map(|shrinking| shrinking.path.clone());
        self.queue = files(&removed)
            .filter(|path| shrinking.as_ref() != Some(path))
            .filter(|path| self.is_unused(path))
            .collect();
    }

    /// True if no database has a link to a file in `removed`. A link elsewhere, such as in a copy
    /// of the data directory, must not keep its contents in this one.
    fn is_unused(&self, path: &Path) -> bool {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let original = name.split_once('-').filter(|(database, _)| DATABASES.contains(database));
        std::fs::symlink_metadata(path).is_ok_and(|found| found.nlink() == 1)
            || original.is_none_or(|(database, name)| !self.dir.join(database).join(name).exists())
    }

    fn step(&mut self) {
        let Some(mut shrinking) = self.shrinking.take() else {
            self.shrinking = self.queue.pop_front().and_then(Shrinking::begin);
            return;
        };
        let step = if has_space(&shrinking.path) { STEP_BYTES } else { shrinking.bytes };
        shrinking.bytes = shrinking.bytes.saturating_sub(step);
        let shrunk = shrinking.file.set_len(shrinking.bytes);
        if 0 < shrinking.bytes && shrunk.is_ok() {
            self.shrinking = Some(shrinking);
        } else {
            remove(&shrinking.path);
        }
    }
}

impl Shrinking {
    /// Starts truncating a file. Returns `None` if the file was deleted at once instead, for
    /// example because it is small.
    fn begin(path: PathBuf) -> Option<Shrinking> {
        let opened = OpenOptions::new().write(true).open(&path);
        let Ok(file) = opened else {
            remove(&path);
            return None;
        };
        match file.metadata() {
            Ok(found) if found.nlink() == 1 && STEP_BYTES < found.len() && has_space(&path) => {
                Some(Shrinking { bytes: found.len(), file, path })
            }
            Ok(_) | Err(_) => {
                remove(&path);
                None
            }
        }
    }
}

/// Deletes all links in `removed`. Called when the thread cannot run, since they would leak.
fn remove_all_links(dir: &Path) {
    files(&dir.join(REMOVED)).for_each(|path| remove(&path));
}

/// True if there is enough free space to delete slowly.
fn has_space(path: &Path) -> bool {
    rustix::fs::statvfs(path)
        .is_ok_and(|found| FREE_BYTES_MIN <= found.f_bavail.saturating_mul(found.f_frsize))
}

/// Unlinks a path in `removed`. A file that has other links is unaffected.
fn remove(path: &Path) {
    match std::fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(path = %path.display(), %error, "cannot remove a file"),
    }
}

/// Lists the files in a directory, treating an unreadable directory as empty.
fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn wait_until(what: &str, condition: impl Fn() -> bool) {
        let begun = Instant::now();
        while !condition() {
            assert!(begun.elapsed() < Duration::from_secs(60), "{what} did not happen");
            std::thread::yield_now();
        }
    }

    fn names(dir: &Path) -> Vec<String> {
        let name = |path: PathBuf| path.file_name().unwrap().display().to_string();
        let mut names: Vec<_> = files(&dir.join(REMOVED)).map(name).collect();
        names.sort();
        names
    }

    #[test]
    fn truncates_only_unlinked_files() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        let remover = Remover::start(dir).unwrap();
        let (first, second) = (dir.join("raft/1.log"), dir.join("state/2.sst"));
        std::fs::write(&first, vec![7; 5 << 20]).unwrap();
        std::fs::write(&second, vec![8; 3 << 20]).unwrap();
        std::fs::write(dir.join("raft/CURRENT"), "1").unwrap();
        wait_until("linking", || names(dir) == ["raft-1.log", "state-2.sst"]);
        let shrinking = File::open(dir.join(REMOVED).join("raft-1.log")).unwrap();
        std::fs::remove_file(&first).unwrap();
        wait_until("deletion of the first file", || names(dir) == ["state-2.sst"]);
        // The open file was truncated to zero. A plain unlink would have left it 5 MiB long.
        assert_eq!(shrinking.metadata().unwrap().len(), 0);
        assert_eq!(std::fs::read(&second).unwrap(), vec![8; 3 << 20]);
        drop(remover);
    }

    #[test]
    fn a_link_outside_the_databases_neither_keeps_a_file_nor_loses_its_contents() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        let remover = Remover::start(dir).unwrap();
        std::fs::write(dir.join("raft/1.sst"), vec![7; 2 << 20]).unwrap();
        std::fs::hard_link(dir.join("raft/1.sst"), dir.join("copy")).unwrap();
        wait_until("linking", || names(dir) == ["raft-1.sst"]);
        std::fs::remove_file(dir.join("raft/1.sst")).unwrap();
        wait_until("deletion", || names(dir).is_empty());
        assert_eq!(std::fs::read(dir.join("copy")).unwrap(), vec![7; 2 << 20]);
        drop(remover);
    }

    #[test]
    fn deletes_leftovers_at_startup() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path();
        drop(Remover::start(dir).unwrap());
        std::fs::create_dir_all(dir.join("segments/7")).unwrap();
        let segment = dir.join("segments/7/12.parquet");
        std::fs::write(&segment, vec![7; 2 << 20]).unwrap();
        remove_segment(&segment).unwrap();
        assert!(!segment.exists());
        assert_eq!(names(dir), ["segment-7-12.parquet"]);
        let remover = Remover::start(dir).unwrap();
        wait_until("deletion of the segment", || names(dir).is_empty());
        drop(remover);
    }

    #[test]
    fn unlinks_a_segment_directly_without_the_removed_directory() {
        let scratch = tempfile::tempdir().unwrap();
        let segment = scratch.path().join("12.parquet");
        std::fs::write(&segment, "x").unwrap();
        remove_segment(&segment).unwrap();
        assert!(!segment.exists());
    }
}
