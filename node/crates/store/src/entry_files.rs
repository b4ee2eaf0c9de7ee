//! Keeps the data of large log entries in files of their own, to which the log refers.
//!
//! The log database would copy that data into a batch, its WAL, a memtable and a blob file, only to
//! drop it at the next seal. Raft still sees whole entries, so replication needs no second rule.
//!
//! Invariant: a file is durable before its reference is written, and is removed only after the
//! deletion of that is durable. A crash can thus leave a file too many, but never one too few.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use alluvium_core::ids::{GroupId, Index};
use alluvium_core::replica::{EntryKind, LogEntry};
use parking_lot::Mutex;

use crate::databases::Databases;
use crate::entry::{self, Reference};
use crate::error::StoreError;
use crate::{files, page_cache};

/// The size from which the copies of an entry cost more than the syncs of a file and its directory.
const ENTRY_BYTES_MIN: usize = 512 << 10;

/// The files of one store.
pub(crate) struct EntryFiles {
    /// A subdirectory of the log database.
    dir: PathBuf,
    /// False while a release that knows no references may still open the directory.
    is_enabled: AtomicBool,
    next_number: AtomicU64,
    /// The files whose references have been written, with their lengths.
    listed: Mutex<BTreeMap<FileName, u64>>,
}

/// The entry of a file, and a number that tells it from the entries that it has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileName {
    group: GroupId,
    index: Index,
    number: u64,
}

/// The files of one batch of the log.
pub(crate) struct NewFiles<'a> {
    owner: &'a EntryFiles,
    written: Vec<(FileName, u64, File)>,
}

impl FileName {
    fn parse(path: &Path) -> Option<FileName> {
        let parts = path.file_name()?.to_str()?.split('-').map(|part| part.parse().ok());
        let [group, index, number] = parts.collect::<Option<Vec<u64>>>()?.try_into().ok()?;
        Some(FileName { group: GroupId(group), index: Index(index), number })
    }
}

impl EntryFiles {
    /// Lists the files of a data directory, and removes those that a crash has left behind.
    pub fn open(data_dir: &Path, databases: &Databases) -> Result<EntryFiles, StoreError> {
        let opened = EntryFiles {
            dir: data_dir.join("raft/entries"),
            is_enabled: AtomicBool::new(false),
            next_number: AtomicU64::new(0),
            listed: Mutex::default(),
        };
        let paths = if opened.dir.exists() { files::list(&opened.dir)? } else { Vec::new() };
        for path in paths {
            let Some(name) = FileName::parse(&path) else {
                tracing::warn!(path = %path.display(), "ignoring an unexpected file");
                continue;
            };
            let length = path.metadata().map_err(StoreError::io("read", &path))?.len();
            opened.next_number.fetch_max(name.number.saturating_add(1), Ordering::Relaxed);
            opened.listed.lock().insert(name, length);
        }
        for group in BTreeSet::from_iter(opened.names().iter().map(|name| name.group)) {
            opened.sweep(databases, group, Index(0));
        }
        Ok(opened)
    }

    /// Lets the following batches have files.
    pub fn enable(&self) -> Result<(), StoreError> {
        std::fs::create_dir_all(&self.dir).map_err(StoreError::io("create", &self.dir))?;
        files::sync_dir(&self.dir.join(".."))?;
        self.is_enabled.store(true, Ordering::Release);
        Ok(())
    }

    pub fn begin(&self) -> NewFiles<'_> {
        NewFiles { owner: self, written: Vec::new() }
    }

    /// Returns the total size of the files.
    pub fn bytes(&self) -> u64 {
        self.listed.lock().values().sum()
    }

    pub fn names(&self) -> Vec<FileName> {
        self.listed.lock().keys().copied().collect()
    }

    /// Decodes a value of the log, and reads and verifies the file to which it may refer.
    pub fn read(&self, group: GroupId, index: Index, value: &[u8]) -> Result<LogEntry, StoreError> {
        let (entry, reference) = entry::decode(group, index, value)?;
        let Some(Reference { number, checksum }) = reference else { return Ok(entry) };
        let path = self.path(FileName { group, index, number });
        let damaged = |reason: &str| {
            let detail = format!("entry {index}: {} {reason}", path.display());
            StoreError::corrupt(group, "the log", detail)
        };
        match std::fs::read(&path) {
            Ok(data) if crc32fast::hash(&data) == checksum => {
                Ok(LogEntry { data: data.into(), ..entry })
            }
            Ok(_) => Err(damaged("does not match its checksum")),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(damaged("is missing")),
            Err(error) => Err(StoreError::io("read", &path)(error)),
        }
    }

    /// Verifies a file that the log may still need, and returns the bytes that were read.
    pub fn verify(&self, databases: &Databases, name: FileName) -> Result<usize, StoreError> {
        let FileName { group, index, .. } = name;
        let Some(value) = databases.log_row(group, index)? else { return Ok(0) };
        match self.read(group, index, &value) {
            Ok(entry) => Ok(entry.data.len()),
            // A seal may have removed the file meanwhile.
            Err(_) if databases.log_row(group, index)? != Some(value) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Removes the files of a group's entries from `first` on, unless the log refers to them. Every
    /// deletion that the log shows must be synced.
    pub fn sweep(&self, databases: &Databases, group: GroupId, first: Index) {
        let name = |index, number| FileName { group, index, number };
        let range = name(first, 0)..=name(Index(u64::MAX), u64::MAX);
        let names = Vec::from_iter(self.listed.lock().range(range).map(|(name, _)| *name));
        for name in names.into_iter().filter(|name| is_unused(databases, *name)) {
            let path = self.path(name);
            if self.listed.lock().remove(&name).is_some()
                && let Err(error) = std::fs::remove_file(&path)
            {
                tracing::warn!(path = %path.display(), %error, "cannot remove a file");
            }
        }
    }

    fn path(&self, FileName { group, index, number }: FileName) -> PathBuf {
        self.dir.join(format!("{}-{}-{number}", group.0, index.0))
    }
}

/// Returns true if the log certainly has no reference to a file.
fn is_unused(databases: &Databases, FileName { group, index, number }: FileName) -> bool {
    match databases.log_row(group, index) {
        Ok(Some(value)) => entry::decode(group, index, &value)
            .is_ok_and(|(_, reference)| reference.is_none_or(|it| it.number != number)),
        Ok(None) => true,
        Err(_) => false,
    }
}

impl NewFiles<'_> {
    /// Returns true if an entry gets a file.
    pub fn takes(&self, entry: &LogEntry) -> bool {
        ENTRY_BYTES_MIN <= entry.data.len()
            && entry.kind == EntryKind::Normal
            && self.owner.is_enabled.load(Ordering::Acquire)
    }

    /// Writes the data of an entry to a file, if it gets one.
    pub fn add(
        &mut self,
        group: GroupId,
        entry: &LogEntry,
    ) -> Result<Option<Reference>, StoreError> {
        if !self.takes(entry) {
            return Ok(None);
        }
        let number = self.owner.next_number.fetch_add(1, Ordering::Relaxed);
        let name = FileName { group, index: entry.index, number };
        let path = self.owner.path(name);
        let mut file = File::create_new(&path).map_err(StoreError::io("create", &path))?;
        file.write_all(&entry.data).map_err(StoreError::io("write", &path))?;
        self.written.push((name, entry.data.len() as u64, file));
        Ok(Some(Reference { number, checksum: crc32fast::hash(&entry.data) }))
    }

    /// Makes the files durable, and returns their total size.
    pub fn sync(&self) -> Result<u64, StoreError> {
        for (name, _, file) in &self.written {
            file.sync_data().map_err(StoreError::io("sync", &self.owner.path(*name)))?;
            page_cache::evict(file);
        }
        if !self.written.is_empty() {
            files::sync_dir(&self.owner.dir)?;
        }
        Ok(self.written.iter().map(|(_, length, _)| length).sum())
    }

    /// Records that the log has the references.
    pub fn finish(self) {
        for (name, length, _) in self.written {
            self.owner.listed.lock().insert(name, length);
        }
    }
}
