//! A folder of backups that share their data files.
//!
//! ```text
//! backup-20261218T031500.123Z/manifest.json  one folder for each backup
//! files/rides/0-0-41230-8d7f0a1c.parquet     partition, first offset, end, checksum
//! files/fares/0-7-41000-5be2c911.view        partition, generation, end, checksum
//! ```
//!
//! A file becomes visible once it is complete and synced, and a backup once all its files are. An
//! interrupted run leaves no backup, but the next run reuses its files. After a backup's folder is
//! deleted, the next `create` removes the files that no other backup references.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;

use super::location::{self, BACKUP, FILES, FileWriter, Location, MANIFEST};
use super::manifest::{FileEntry, Manifest};
use crate::error::{CliError, say};

/// Bytes per read. Large reads save round trips to a remote store.
const READ_BYTES: u64 = 8 << 20;

/// An open backup folder.
pub struct Folder {
    location: Box<dyn Location>,
    /// The data files and their lengths when the folder was opened.
    files: BTreeMap<String, u64>,
}

/// A backup listed in a folder.
#[derive(Debug)]
pub struct ListedBackup {
    /// The name of the backup's folder.
    pub id: String,
    /// The manifest, or the reason why it is unreadable.
    pub manifest: Result<Manifest, String>,
}

impl Folder {
    /// Opens a folder for reading.
    pub async fn open(named: &Path) -> Result<Folder, CliError> {
        Folder::at(location::find(named).await?).await
    }

    /// Opens a folder for writing, and locks it until [`Folder::close`].
    pub async fn create(named: &Path) -> Result<Folder, CliError> {
        let mut location = location::find(named).await?;
        location.lock().await?;
        Folder::at(location).await
    }

    async fn at(location: Box<dyn Location>) -> Result<Folder, CliError> {
        let files = location.files(FILES).await?;
        Ok(Folder { location, files })
    }

    /// Releases the lock.
    pub async fn close(mut self) {
        self.location.unlock().await;
    }

    /// Returns all backups, oldest first.
    pub async fn backups(&self) -> Result<Vec<ListedBackup>, CliError> {
        let mut found = Vec::new();
        for id in self.location.folders().await? {
            if !id.starts_with(BACKUP) {
                continue;
            }
            let name = format!("{id}/{MANIFEST}");
            let manifest = match self.location.text(&name).await {
                Ok(text) => Manifest::parse(&text)
                    .map_err(|error| format!("{}: {error}", self.location.show(&name))),
                Err(error) => Err(error.to_string()),
            };
            found.push(ListedBackup { id, manifest });
        }
        Ok(found)
    }

    /// Returns the requested backup, or the newest. An unreadable backup is an error and is never
    /// skipped in favor of an older one.
    pub async fn choose(&self, asked: Option<&str>) -> Result<Manifest, CliError> {
        let mut backups = self.backups().await?;
        let found = match asked {
            Some(asked) => backups.into_iter().find(|found| found.id == asked),
            None => backups.pop(),
        };
        match found {
            Some(found) => found.manifest.map_err(CliError::Failed),
            None => Err(CliError::Failed(match asked {
                Some(asked) => {
                    format!("there is no backup {asked}; alluvium backup list shows them")
                }
                None => "there is no backup in this folder".into(),
            })),
        }
    }

    /// Returns true if the file exists and has the expected length.
    pub fn has(&self, file: &FileEntry) -> bool {
        self.files.get(&file.file) == Some(&file.bytes)
    }

    /// Opens a data file for reading.
    pub fn read<'a>(&'a self, file: &'a FileEntry) -> Result<FileReader<'a>, CliError> {
        let name = format!("{FILES}/{}", file.file);
        let fault = match self.files.get(&file.file) {
            Some(length) if *length == file.bytes => {
                let (location, crc) = (&*self.location, crc32fast::Hasher::new());
                return Ok(FileReader { location, name, file, at: 0, crc });
            }
            Some(_) => "is damaged: its length does not match",
            None => "is missing",
        };
        Err(CliError::Failed(format!("{} {fault}", self.location.show(&name))))
    }

    /// Creates a data file.
    pub async fn write(&self, file: &FileEntry) -> Result<Box<dyn FileWriter>, CliError> {
        self.location.write(&format!("{FILES}/{}", file.file)).await
    }

    /// Describes the damage to a file, if any. Verifies the checksum only if `is_read` is true.
    async fn damage_of(&self, file: &FileEntry, is_read: bool) -> Option<String> {
        let mut reader = match self.read(file) {
            Ok(reader) => reader,
            Err(error) => return Some(error.to_string()),
        };
        if !is_read {
            return None;
        }
        loop {
            match reader.next().await {
                Ok(Some(_)) => {}
                Ok(None) => return None,
                Err(error) => return Some(error.to_string()),
            }
        }
    }

    /// Returns the damage to each backup. Shared files are checked once.
    pub async fn damage(&self, backups: &[ListedBackup], is_read: bool) -> Vec<Vec<String>> {
        let mut known: BTreeMap<(&str, u32), Option<String>> = BTreeMap::new();
        let mut damage = Vec::with_capacity(backups.len());
        for found in backups {
            let manifest = match &found.manifest {
                Ok(manifest) => manifest,
                Err(error) => {
                    damage.push(vec![error.clone()]);
                    continue;
                }
            };
            let mut of_one = Vec::new();
            for file in manifest.files() {
                let of_file = match known.entry((file.file.as_str(), file.crc32)) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(unknown) => unknown.insert(self.damage_of(file, is_read).await),
                };
                of_one.extend(of_file.clone());
            }
            damage.push(of_one);
        }
        damage
    }

    /// Commits a backup by writing its manifest, then removes unreferenced files. Removes nothing
    /// if any manifest is unreadable.
    pub async fn finish(&self, manifest: &Manifest) -> Result<(), CliError> {
        self.location.add(&manifest.id, manifest.to_text()).await?;
        let mut named = BTreeSet::new();
        for found in self.backups().await? {
            match found.manifest {
                Ok(manifest) => named.extend(manifest.files().map(|file| file.file.clone())),
                Err(error) => {
                    say(&format!("cannot remove unreferenced files: {error}"));
                    return Ok(());
                }
            }
        }
        let files = self.location.files(FILES).await?;
        let unnamed = files.into_keys().filter(|file| !named.contains(file));
        self.location.remove(unnamed.map(|file| format!("{FILES}/{file}")).collect()).await
    }
}

/// A reader of a data file. It returns the last chunk only if the checksum matches.
pub struct FileReader<'a> {
    location: &'a dyn Location,
    name: String,
    file: &'a FileEntry,
    at: u64,
    crc: crc32fast::Hasher,
}

impl FileReader<'_> {
    /// Returns the next chunk, or `None` at the end of the file.
    pub async fn next(&mut self) -> Result<Option<Bytes>, CliError> {
        let length = self.file.bytes;
        if self.at == length {
            return Ok(None);
        }
        let end = length.min(self.at + READ_BYTES);
        let piece = self.location.read(&self.name, self.at..end).await?;
        self.crc.update(&piece);
        let is_short = piece.len() as u64 != end - self.at;
        if is_short || (end == length && self.crc.clone().finalize() != self.file.crc32) {
            let name = self.location.show(&self.name);
            let reason = format!("{name} is damaged: its checksum does not match");
            return Err(CliError::Failed(reason));
        }
        self.at = end;
        Ok(Some(piece))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::memory::InMemory;

    use super::*;
    use crate::backup::cloud::Cloud;
    use crate::backup::disk::Disk;
    use crate::backup::manifest::{PartitionEntry, StreamEntry};

    /// Longer than one read and than one part of a multipart upload.
    const LONG: usize = 20 << 20;

    fn entry(file: &str, bytes: &[u8]) -> FileEntry {
        let (bytes, crc32) = (bytes.len() as u64, crc32fast::hash(bytes));
        FileEntry { file: file.into(), first: 0, end: 1, bytes, crc32, row: String::new() }
    }

    fn manifest(id: &str, files: &[&FileEntry]) -> Manifest {
        let files = files.iter().map(|file| (*file).clone()).collect();
        let (group, index, term, state) = (1, 1, 1, String::new());
        let partition =
            PartitionEntry { partition: 0, start: 0, end: 1, files, group, index, term, state };
        let (name, statement, frontier) = ("rides".into(), String::new(), String::new());
        let mut manifest = Manifest::new(id.into(), "now".into(), "c0ffee".into());
        manifest.streams.push(StreamEntry {
            name,
            statement,
            frontier,
            partitions: vec![partition],
        });
        manifest
    }

    async fn write(folder: &Folder, file: &FileEntry, bytes: &[u8]) {
        let mut writer = folder.write(file).await.unwrap();
        for piece in bytes.chunks(1 << 20) {
            writer.add(Bytes::copy_from_slice(piece)).await.unwrap();
        }
        writer.finish().await.unwrap();
    }

    async fn open(mut location: Box<dyn Location>) -> Folder {
        location.lock().await.unwrap();
        Folder::at(location).await.unwrap()
    }

    /// Writes two backups that share a file, and deletes the first by passing its id to `remove`.
    async fn check(location: impl Fn() -> Box<dyn Location>, remove: impl AsyncFn(&str)) {
        let long: Vec<u8> = (0..LONG).map(|n| (n % 251) as u8).collect();
        let shared = entry("rides/0-0-1-a.parquet", &long);
        let (old, new) =
            (entry("rides/0-1-2-b.parquet", b"b"), entry("rides/0-1-3-c.parquet", b"c"));
        let folder = open(location()).await;
        write(&folder, &shared, &long).await;
        write(&folder, &old, b"b").await;
        let mut given_up = folder.write(&new).await.unwrap();
        given_up.add(Bytes::copy_from_slice(&long)).await.unwrap();
        given_up.abort().await;
        folder.finish(&manifest("backup-1", &[&shared, &old])).await.unwrap();
        folder.close().await;

        let folder = open(location()).await;
        assert!(folder.has(&shared) && folder.has(&old) && !folder.has(&new));
        write(&folder, &new, b"c").await;
        remove("backup-1").await;
        folder.finish(&manifest("backup-2", &[&shared, &new])).await.unwrap();
        folder.close().await;

        let folder = Folder::at(location()).await.unwrap();
        let found = folder.backups().await.unwrap();
        let ids: Vec<&str> = found.iter().map(|found| found.id.as_str()).collect();
        assert_eq!(ids, ["backup-2"]);
        assert_eq!(folder.damage(&found, true).await, [Vec::<String>::new()]);
        assert!(folder.has(&shared) && !folder.has(&old) && folder.has(&new));
        let other = FileEntry { crc32: 7, ..shared };
        let damage = folder.damage_of(&other, true).await.unwrap();
        assert!(damage.contains("0-0-1-a.parquet is damaged"), "{damage}");
        assert_eq!(folder.damage_of(&other, false).await, None, "its length is right");
        assert!(folder.damage_of(&old, false).await.unwrap().ends_with("b.parquet is missing"));
    }

    #[tokio::test]
    async fn disk_backups_share_files_and_unreferenced_files_are_removed() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().join("backups");
        let remove = async |id: &str| std::fs::remove_dir_all(dir.join(id)).unwrap();
        check(|| Box::new(Disk::new(&dir)), remove).await;
    }

    #[tokio::test]
    async fn backups_in_an_object_store_do_the_same() {
        let store = Arc::new(InMemory::new());
        let cloud = |prefix: &str| {
            let name = format!("s3://all/{prefix}");
            Cloud::new(store.clone(), prefix.into(), name)
        };
        for prefix in ["", "of/ours"] {
            let remove = async |id: &str| {
                let manifest = format!("{id}/{MANIFEST}");
                cloud(prefix).remove(vec![manifest]).await.unwrap();
            };
            check(|| Box::new(cloud(prefix)), remove).await;
        }
    }
}
