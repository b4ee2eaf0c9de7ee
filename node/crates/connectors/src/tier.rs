//! The client of the store that `tier_url` names.
//!
//! Views wait for reads on threads that other views need too. After a read has found the store
//! unreachable, further ones therefore fail at once, until a probe gets an answer.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::error::root_cause;
use crate::files::{Existing, ImportDir};
use crate::{ConnectorError, Result, blocking, cloud};

/// The time limit of a request, to which each MiB adds a second.
const REQUEST_TIME: Duration = Duration::from_secs(5);

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Tiered storage.
#[derive(Debug)]
pub struct TierClient {
    backend: Backend,
    runtime: Handle,
    /// The error of the last read, while the store is unreachable.
    outage: Mutex<Option<ConnectorError>>,
    /// The bytes read since the node started.
    pub read_bytes: AtomicU64,
    /// The bytes written since the node started.
    pub written_bytes: AtomicU64,
}

#[derive(Clone, Debug)]
enum Backend {
    /// `object_store` does not sync the files that it writes.
    Directory(ImportDir),
    Objects(Arc<dyn ObjectStore>),
}

impl TierClient {
    /// Opens the store. Blocking reads will run on the current runtime.
    pub async fn open(url: &str) -> Result<TierClient> {
        let backend = match url.split_once("://").unwrap_or(("file", url)) {
            ("file", path) => Backend::Directory(ImportDir::open("tier_url", path.as_ref())?),
            (scheme, rest) => {
                let (store, prefix) = cloud::find(scheme, rest).await?;
                Backend::Objects(Arc::new(PrefixStore::new(store, prefix)))
            }
        };
        let (read_bytes, written_bytes) = Default::default();
        Ok(TierClient {
            backend,
            runtime: Handle::current(),
            outage: Mutex::default(),
            read_bytes,
            written_bytes,
        })
    }

    /// Reads a range of an object from a thread that may block.
    pub fn read_blocking(self: &Arc<Self>, key: &str, range: Range<u64>) -> Result<Bytes> {
        if let Some(error) = self.outage.lock().clone() {
            return Err(error);
        }
        let (client, key, (sender, outcome)) =
            (Arc::clone(self), key.to_owned(), std::sync::mpsc::channel());
        self.runtime.spawn(async move {
            let read = client.read(&key, Some(range)).await;
            let is_first_failure = matches!(&read, Err(error @ ConnectorError::Unavailable(_))
                if client.outage.lock().replace(error.clone()).is_none());
            // The reader has gone only if its thread has panicked.
            let _ = sender.send(read);
            if is_first_failure {
                while let Err(ConnectorError::Unavailable(_)) = client.read(&key, Some(0..1)).await
                {
                    tokio::time::sleep(PROBE_INTERVAL).await;
                }
                *client.outage.lock() = None;
            }
        });
        outcome.recv().map_err(|_| ConnectorError::Unavailable("the node is stopping".into()))?
    }

    /// Reads a range of an object, or all of a small one.
    pub async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let length = range.as_ref().map_or(0, |range| range.end - range.start);
        let bytes = match (self.backend.clone(), range) {
            (Backend::Objects(store), Some(range)) => {
                timed(length, store.get_range(&key.into(), range)).await
            }
            (Backend::Objects(store), None) => {
                timed(0, async { store.get(&key.into()).await?.bytes().await }).await
            }
            (Backend::Directory(dir), range) => {
                let key = key.to_owned();
                blocking(move || read_file(&dir, &key, range)).await
            }
        }?;
        self.read_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    /// Writes an object durably, by one request: the parts of an interrupted upload would linger.
    pub async fn write(&self, key: &str, bytes: Bytes) -> Result<()> {
        let (key, length) = (key.to_owned(), bytes.len() as u64);
        match self.backend.clone() {
            Backend::Directory(dir) => {
                blocking(move || dir.put(&key, &bytes[..], Existing::Replace)).await?
            }
            Backend::Objects(store) => {
                timed(length, store.put(&key.into(), bytes.into())).await.map(drop)?
            }
        }
        self.written_bytes.fetch_add(length, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the keys of all objects below a directory.
    pub async fn list(&self, directory: &str) -> Result<Vec<String>> {
        let (directory, mut keys) = (directory.to_owned(), Vec::new());
        match self.backend.clone() {
            Backend::Directory(dir) => {
                blocking(move || {
                    let mut add = |key: &str| {
                        keys.push(key.to_owned());
                        Ok(())
                    };
                    dir.walk(&directory, &mut add).map(|()| keys)
                })
                .await
            }
            Backend::Objects(store) => {
                let objects =
                    store.list(Some(&Path::from(directory))).map_err(|error| failed(&error));
                objects.map_ok(|object| object.location.into()).boxed().try_collect().await
            }
        }
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, key: String) -> Result<()> {
        let deleted = match self.backend.clone() {
            Backend::Directory(dir) => blocking(move || dir.remove(&key)).await,
            Backend::Objects(store) => timed(0, store.delete(&key.into())).await,
        };
        if matches!(deleted, Err(ConnectorError::NotFound(_))) { Ok(()) } else { deleted }
    }
}

fn read_file(dir: &ImportDir, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
    let file = dir.file(key)?;
    let read = || {
        let range = range.map_or_else(|| file.metadata().map(|it| 0..it.len()), Ok)?;
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
    };
    read().map_err(|error| ConnectorError::of_io(key, error))
}

async fn timed<T>(bytes: u64, request: impl Future<Output = object_store::Result<T>>) -> Result<T> {
    let limit = REQUEST_TIME + Duration::from_secs(bytes >> 20);
    match tokio::time::timeout(limit, request).await {
        Ok(outcome) => outcome.map_err(|error| failed(&error)),
        Err(_) => {
            Err(ConnectorError::Unavailable(format!("the store did not answer in {limit:?}")))
        }
    }
}

fn failed(error: &object_store::Error) -> ConnectorError {
    match error {
        object_store::Error::NotFound { .. } => {
            ConnectorError::NotFound("the store does not have it".into())
        }
        _ => ConnectorError::Unavailable(root_cause(error)),
    }
}
