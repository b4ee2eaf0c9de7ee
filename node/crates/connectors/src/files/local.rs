//! The import directory. The kernel resolves every path below it, so no link leads out of it.
//!
//! All methods block.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use alluvium_base::clock::random_id;
use alluvium_core::time::Time;
use alluvium_formats::files::path_of;
use rustix::fs::{
    AtFlags, Mode, OFlags, ResolveFlags, linkat, mkdirat, openat2, renameat, unlinkat,
};
use rustix::io::Errno;

use super::{Existing, FileEntry};
use crate::{ConnectorError, Result};

#[derive(Clone, Debug)]
pub(crate) struct ImportDir {
    /// The absolute path as configured, and with its links resolved.
    paths: [PathBuf; 2],
    root: Arc<File>,
}

impl ImportDir {
    pub(crate) fn open(setting: &str, path: &Path) -> Result<ImportDir> {
        let open = || {
            let paths = [std::path::absolute(path)?, path.canonicalize()?];
            io::Result::Ok(ImportDir { paths, root: Arc::new(File::open(path.join("."))?) })
        };
        open()
            .map_err(|error| ConnectorError::of_io(&format!("{setting} {}", path.display()), error))
    }

    /// Returns a path without this directory's own, if it is absolute.
    pub(crate) fn relative(&self, path: &str) -> Result<String> {
        if !path.starts_with('/') {
            return Ok(path.to_owned());
        }
        let below = self.paths.iter().find_map(|own| Path::new(path).strip_prefix(own).ok());
        let outside = || ConnectorError::of_io(path, Errno::XDEV);
        Ok(below.ok_or_else(outside)?.to_string_lossy().into_owned())
    }

    /// Opens a regular file for reading.
    pub(crate) fn file(&self, path: &str) -> Result<File> {
        // Without `NONBLOCK`, opening a named pipe would wait for a writer.
        let file = self.beneath(path, OFlags::RDONLY | OFlags::NONBLOCK)?;
        match file.metadata().is_ok_and(|metadata| metadata.is_file()) {
            true => Ok(file),
            false => Err(ConnectorError::NotFound(format!("{path} is not a regular file"))),
        }
    }

    pub(super) fn entry(&self, path: &str) -> Result<FileEntry> {
        let metadata = self.file(path)?.metadata();
        let metadata = metadata.map_err(|error| ConnectorError::of_io(path, error))?;
        Ok(FileEntry {
            path: path.into(),
            size: metadata.len(),
            version: version(&metadata),
            written_by: Time(
                metadata
                    .mtime()
                    .saturating_mul(1_000_000)
                    .saturating_add(metadata.mtime_nsec() / 1_000),
            ),
            tag: None,
        })
    }

    /// Opens a listed file, unless it has changed since.
    pub(super) fn unchanged(&self, entry: &FileEntry) -> Result<File> {
        let file = self.file(&entry.path)?;
        match file.metadata().is_ok_and(|metadata| version(&metadata) == entry.version) {
            true => Ok(file),
            false => Err(super::store::changed(&entry.path)),
        }
    }

    /// Visits the paths of all files below a directory. Links to directories are not followed.
    pub(crate) fn walk(&self, base: &str, visit: &mut dyn FnMut(&str) -> Result<()>) -> Result<()> {
        let mut left = vec![base.to_owned()];
        while let Some(directory) = left.pop() {
            let failed = |error| ConnectorError::of_io(&directory, error);
            let opened = match self.beneath(&directory, OFlags::RDONLY | OFlags::DIRECTORY) {
                Err(ConnectorError::NotFound(_)) => continue,
                opened => opened?,
            };
            for entry in std::fs::read_dir(path_of(&opened)).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let path = Path::new(&directory).join(entry.file_name());
                match entry.file_type().map_err(failed)?.is_dir() {
                    true => left.push(path.to_string_lossy().into_owned()),
                    false => visit(&path.to_string_lossy())?,
                }
            }
        }
        Ok(())
    }

    /// Stores a file durably. It has its name only once it is whole.
    pub(crate) fn put(
        &self,
        path: &str,
        mut content: impl io::Read,
        existing: Existing,
    ) -> Result<()> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let (directory, draft) =
            (self.create_directory(parent)?, format!(".{name}.{:x}.tmp", random_id()));
        let mut write = || {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mode = Mode::from_raw_mode(0o666);
            let mut file = File::from(rustix::fs::openat(&directory, &draft, flags, mode)?);
            io::copy(&mut content, &mut file)?;
            file.sync_all()?;
            match existing {
                Existing::Replace => renameat(&directory, &draft, &directory, name)?,
                Existing::Keep => linkat(&directory, &draft, &directory, name, AtFlags::empty())?,
            }
            directory.sync_all()
        };
        let written = write();
        // The draft is gone already if it was renamed.
        let _ = unlinkat(&directory, &draft, AtFlags::empty());
        written.map_err(|error| ConnectorError::of_io(path, error))
    }

    pub(crate) fn remove(&self, path: &str) -> Result<()> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let directory = self.beneath(parent, OFlags::RDONLY | OFlags::DIRECTORY)?;
        unlinkat(&directory, name, AtFlags::empty())
            .map_err(|error| ConnectorError::of_io(path, error))
    }

    fn create_directory(&self, path: &str) -> Result<File> {
        let open = || self.beneath(path, OFlags::RDONLY | OFlags::DIRECTORY);
        let Err(ConnectorError::NotFound(_)) = open() else { return open() };
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = if path.is_empty() { open()? } else { self.create_directory(parent)? };
        match mkdirat(&parent, name, Mode::from_raw_mode(0o777)) {
            Ok(()) | Err(Errno::EXIST) => parent.sync_all(),
            Err(error) => Err(error.into()),
        }
        .map_err(|error| ConnectorError::of_io(path, error))?;
        open()
    }

    fn beneath(&self, path: &str, flags: OFlags) -> Result<File> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let (path, flags) = (if path.is_empty() { "." } else { path }, flags | OFlags::CLOEXEC);
        match openat2(&*self.root, path, flags, Mode::empty(), resolve) {
            Ok(opened) => Ok(File::from(opened)),
            Err(Errno::NOTDIR) => Err(ConnectorError::of_io(path, Errno::NOENT)),
            Err(error) => Err(ConnectorError::of_io(path, error)),
        }
    }
}

fn version(metadata: &Metadata) -> String {
    format!("{}-{}.{}", metadata.len(), metadata.mtime(), metadata.mtime_nsec())
}
