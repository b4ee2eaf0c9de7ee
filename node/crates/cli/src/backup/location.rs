//! The storage interface for backups, implemented by [`Disk`] and [`Cloud`].
//!
//! Names are relative to the location and use `/` as the separator.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;

use super::cloud::Cloud;
use super::disk::Disk;
use crate::error::CliError;

/// Name prefix of a backup's folder.
pub const BACKUP: &str = "backup-";

/// Name of the manifest in a backup's folder.
pub const MANIFEST: &str = "manifest.json";

/// The folder of shared data files.
pub const FILES: &str = "files";

/// Name of the lock that a writer holds.
pub const LOCK: &str = "LOCK";

/// A directory or object store prefix that holds backups.
#[async_trait]
pub trait Location: Send + Sync {
    /// Returns the full path or URL of `name`, for messages.
    fn show(&self, name: &str) -> String;

    /// Excludes other writers until [`Location::unlock`], creating the location if it is missing.
    /// Fails if another process holds the lock.
    async fn lock(&mut self) -> Result<(), CliError>;

    /// Releases the lock.
    async fn unlock(&mut self);

    /// Returns the top-level folders, sorted.
    async fn folders(&self) -> Result<Vec<String>, CliError>;

    /// Returns the files two levels below `folder`, as `stream/file`, with their lengths in bytes.
    async fn files(&self, folder: &str) -> Result<BTreeMap<String, u64>, CliError>;

    /// Reads a small file as text.
    async fn text(&self, name: &str) -> Result<String, CliError>;

    /// Reads a byte range, which must lie within the file.
    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, CliError>;

    /// Creates a file, which stays invisible until it is finished.
    async fn write(&self, name: &str) -> Result<Box<dyn FileWriter>, CliError>;

    /// Atomically adds a backup's folder with its manifest. On return, the manifest and all files
    /// finished before it are durable.
    async fn add(&self, backup: &str, manifest: String) -> Result<(), CliError>;

    /// Removes files.
    async fn remove(&self, names: Vec<String>) -> Result<(), CliError>;
}

/// A file that is being written.
#[async_trait]
pub trait FileWriter: Send {
    /// Appends bytes.
    async fn add(&mut self, bytes: Bytes) -> Result<(), CliError>;

    /// Completes the file and makes it visible.
    async fn finish(self: Box<Self>) -> Result<(), CliError>;

    /// Discards the file.
    async fn abort(self: Box<Self>);
}

/// Resolves a directory path, or a URL such as `s3://BUCKET/PREFIX`.
pub async fn find(named: &Path) -> Result<Box<dyn Location>, CliError> {
    match named.to_str().and_then(|named| named.split_once("://")) {
        Some(("file", path)) => Ok(Box::new(Disk::new(Path::new(path)))),
        Some((scheme, rest)) => Ok(Box::new(Cloud::find(scheme, rest).await?)),
        None => Ok(Box::new(Disk::new(named))),
    }
}
