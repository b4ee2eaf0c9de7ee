//! Backup storage in an object store, with one object per file below a prefix.
//!
//! An object is visible only once its upload completes. The store may keep the parts of an
//! unfinished upload until its lifecycle rules remove them.
//!
//! [`cloud`] resolves the store and its credentials, and [`lease`] excludes concurrent writers.

mod lease;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use alluvium_connectors::cloud;
use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt};
use tokio::io::AsyncWriteExt;

use self::lease::Lease;
use super::location::{FileWriter, LOCK, Location, MANIFEST};
use crate::error::CliError;

/// Part size of a multipart upload. Stores accept 10,000 parts of at least 5 MiB, so this allows 80
/// GB, ten times the largest segment.
const PART_BYTES: usize = 8 << 20;

/// Maximum parts in flight. With the part being filled, they take 40 MiB of memory.
const PARTS_MAX: usize = 4;

/// A backup location in an object store.
pub struct Cloud {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// The location's URL, for messages.
    name: String,
    /// The lease, held while writing.
    lease: Option<Lease>,
}

impl Cloud {
    /// Resolves `scheme://rest`. An unreachable store is detected only on first use.
    pub async fn find(scheme: &str, rest: &str) -> Result<Cloud, CliError> {
        let (store, prefix) =
            cloud::find(scheme, rest).await.map_err(|error| CliError::Usage(error.to_string()))?;
        let name = format!("{scheme}://{}", rest.trim_end_matches('/'));
        Ok(Cloud::new(store, prefix, name))
    }

    /// Returns the location at `prefix` in `store`.
    pub fn new(store: Arc<dyn ObjectStore>, prefix: Path, name: String) -> Cloud {
        Cloud { store, prefix, name, lease: None }
    }

    fn path(&self, name: &str) -> Result<Path, CliError> {
        let path = Path::parse(format!("{}/{name}", self.prefix));
        path.map_err(|error| self.failed("find", name)(error.into()))
    }

    /// Returns a function that adds the action and the object's URL to an error.
    fn failed(&self, action: &'static str, name: &str) -> impl FnOnce(Error) -> CliError {
        failed(action, self.show(name))
    }
}

#[async_trait]
impl Location for Cloud {
    fn show(&self, name: &str) -> String {
        format!("{}/{name}", self.name)
    }

    async fn lock(&mut self) -> Result<(), CliError> {
        let path = self.path(LOCK)?;
        let taken = Lease::take(Arc::clone(&self.store), path).await;
        self.lease = taken.map_err(self.failed("write", LOCK))?;
        if self.lease.is_none() {
            return Err(CliError::Failed(format!(
                "another backup is being written to {}",
                self.name
            )));
        }
        Ok(())
    }

    async fn unlock(&mut self) {
        if let Some(lease) = self.lease.take() {
            lease.release().await;
        }
    }

    async fn folders(&self) -> Result<Vec<String>, CliError> {
        let found = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let found = found.map_err(self.failed("list", ""))?;
        let names = found.common_prefixes.iter().filter_map(|folder| folder.filename());
        let mut names: Vec<String> = names.map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    async fn files(&self, folder: &str) -> Result<BTreeMap<String, u64>, CliError> {
        let path = self.path(folder)?;
        let above = format!("{path}/");
        let mut found = self.store.list(Some(&path));
        let mut files = BTreeMap::new();
        while let Some(object) = found.try_next().await.map_err(self.failed("list", folder))? {
            if let Some(name) = object.location.as_ref().strip_prefix(&above) {
                files.insert(name.to_owned(), object.size);
            }
        }
        Ok(files)
    }

    async fn text(&self, name: &str) -> Result<String, CliError> {
        let path = self.path(name)?;
        let found = self.store.get(&path).await.map_err(self.failed("read", name))?;
        let bytes = found.bytes().await.map_err(self.failed("read", name))?;
        let text = String::from_utf8(bytes.into());
        text.map_err(|error| CliError::Failed(format!("read {}: {error}", self.show(name))))
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, CliError> {
        let path = self.path(name)?;
        self.store.get_range(&path, range).await.map_err(self.failed("read", name))
    }

    async fn write(&self, name: &str) -> Result<Box<dyn FileWriter>, CliError> {
        let store = Arc::clone(&self.store);
        let writer = BufWriter::with_capacity(store, self.path(name)?, PART_BYTES);
        let writer = writer.with_max_concurrency(PARTS_MAX);
        Ok(Box::new(Upload { writer, name: self.show(name) }))
    }

    async fn add(&self, backup: &str, manifest: String) -> Result<(), CliError> {
        let name = format!("{backup}/{MANIFEST}");
        let mut writer = self.write(&name).await?;
        writer.add(manifest.into()).await?;
        writer.finish().await?;
        // A process that took over the lease earlier may have removed files that this manifest
        // references. One that takes over later sees the manifest.
        let is_held = match &self.lease {
            Some(lease) => lease.is_held().await,
            None => Ok(false),
        };
        let reason = match is_held {
            Ok(true) => return Ok(()),
            Ok(false) => format!("another backup took over the lock on {}", self.name),
            Err(error) => self.failed("read", LOCK)(error).to_string(),
        };
        self.remove(vec![name]).await?;
        Err(CliError::Failed(format!("{reason}; try again")))
    }

    async fn remove(&self, names: Vec<String>) -> Result<(), CliError> {
        let mut paths = Vec::with_capacity(names.len());
        for name in &names {
            paths.push(Ok(self.path(name)?));
        }
        let mut removed = self.store.delete_stream(stream::iter(paths).boxed());
        while removed.try_next().await.map_err(self.failed("remove files of", ""))?.is_some() {}
        Ok(())
    }
}

/// An upload in progress.
struct Upload {
    writer: BufWriter,
    /// The object's URL, for messages.
    name: String,
}

#[async_trait]
impl FileWriter for Upload {
    async fn add(&mut self, bytes: Bytes) -> Result<(), CliError> {
        self.writer.put(bytes).await.map_err(failed("write", self.name.clone()))
    }

    async fn finish(mut self: Box<Self>) -> Result<(), CliError> {
        let finished = self.writer.shutdown().await;
        finished.map_err(|error| CliError::Failed(format!("write {}: {error}", self.name)))
    }

    async fn abort(mut self: Box<Self>) {
        // Parts that remain after a failed abort are not visible.
        let _ = self.writer.abort().await;
    }
}

fn failed(action: &'static str, name: String) -> impl FnOnce(Error) -> CliError {
    move |error| {
        let advice = match &error {
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                "; check the credentials in this environment"
            }
            _ => "",
        };
        CliError::Failed(format!("{action} {name}: {error}{advice}"))
    }
}
