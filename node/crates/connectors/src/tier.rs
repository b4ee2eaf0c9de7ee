//! The client of the store that `tier_url` names.
//!
//! Views wait for reads on threads that other views need too. After a read has found the store
//! unreachable, further ones therefore fail at once, until a probe gets an answer.

mod owner;

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::error::root_cause;
use crate::files::{Existing, ImportDir};
use crate::{ConnectorError, Result, blocking, cloud};

pub use self::owner::{TierDirectory, TierLease};

/// The time limit of a request, to which each MiB adds a second.
const REQUEST_TIME: Duration = Duration::from_secs(5);

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Tiered storage.
#[derive(Debug)]
pub struct TierClient {
    /// The URL of the store.
    pub url: String,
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
            url: url.to_owned(),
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

    /// Reads a range of an object, or all of a small one. An object that ends early gives fewer
    /// bytes.
    pub async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let bytes = self.get(key, range).await?;
        self.read_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    /// Writes a new object. Fails with [`ConnectorError::Exists`] instead of replacing one.
    pub async fn create(&self, key: &str, bytes: Bytes) -> Result<()> {
        let length = bytes.len() as u64;
        self.put(key, bytes, Existing::Keep).await?;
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

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        match (self.backend.clone(), range) {
            (Backend::Objects(store), Some(range)) => {
                timed(range.end - range.start, read_object(&*store, &key.into(), range)).await
            }
            (Backend::Objects(store), None) => {
                timed(0, async { store.get(&key.into()).await?.bytes().await }).await
            }
            (Backend::Directory(dir), range) => {
                let key = key.to_owned();
                blocking(move || read_file(&dir, &key, range)).await
            }
        }
    }

    /// Writes an object durably, by one request: the parts of an interrupted upload would linger.
    async fn put(&self, key: &str, bytes: Bytes, existing: Existing) -> Result<()> {
        match self.backend.clone() {
            Backend::Directory(dir) => {
                let key = key.to_owned();
                blocking(move || write_file(&dir, &key, &bytes, existing)).await
            }
            Backend::Objects(store) => {
                timed(bytes.len() as u64, write_object(&*store, &key.into(), bytes, existing)).await
            }
        }
    }
}

fn read_file(dir: &ImportDir, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
    let file = dir.file(key)?;
    let read = || {
        let length = file.metadata()?.len();
        let range = range.unwrap_or(0..length);
        let mut bytes = vec![0; range.end.min(length).saturating_sub(range.start) as usize];
        file.read_exact_at(&mut bytes, range.start).map(|()| bytes.into())
    };
    read().map_err(|error| ConnectorError::of_io(key, error))
}

fn write_file(dir: &ImportDir, key: &str, bytes: &[u8], existing: Existing) -> Result<()> {
    match dir.put(key, bytes, existing) {
        // An exclusive write needs hard links, which some shared file systems lack.
        Err(_) if existing == Existing::Keep => match dir.file(key) {
            Ok(_) => Err(ConnectorError::Exists(format!("{key} exists already"))),
            Err(ConnectorError::NotFound(_)) => dir.put(key, bytes, Existing::Replace),
            Err(error) => Err(error),
        },
        written => written,
    }
}

async fn read_object(
    store: &dyn ObjectStore,
    key: &Path,
    range: Range<u64>,
) -> object_store::Result<Bytes> {
    match store.get_range(key, range.clone()).await {
        // A store refuses a range that begins after the end of its object.
        Err(error @ object_store::Error::Generic { .. }) => {
            let is_short = store.head(key).await?.size <= range.start;
            if is_short { Ok(Bytes::new()) } else { Err(error) }
        }
        read => read,
    }
}

async fn write_object(
    store: &dyn ObjectStore,
    key: &Path,
    bytes: Bytes,
    existing: Existing,
) -> object_store::Result<()> {
    use object_store::Error::{AlreadyExists, NotFound, NotImplemented};
    if existing == Existing::Keep {
        match store.put_opts(key, bytes.clone().into(), PutMode::Create.into()).await {
            // The operator has turned conditional writes off, because the store lacks them.
            Err(NotImplemented { .. }) => {}
            written => return written.map(drop),
        }
        match store.head(key).await {
            Ok(_) => return Err(AlreadyExists { path: key.to_string(), source: "found".into() }),
            Err(NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    store.put(key, bytes.into()).await.map(drop)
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
        object_store::Error::AlreadyExists { path, .. } => {
            ConnectorError::Exists(format!("{path} exists already"))
        }
        _ => ConnectorError::Unavailable(root_cause(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn no_object_is_replaced_and_a_short_one_is_no_outage() {
        let dir = tempfile::tempdir().unwrap();
        let url = dir.path().to_str().unwrap();
        let files = TierClient::open(url).await.unwrap();
        let backend = Backend::Objects(Arc::new(InMemory::new()));
        let objects = TierClient { backend, ..TierClient::open(url).await.unwrap() };
        for client in [files, objects] {
            client.create("a/b", "first".into()).await.unwrap();
            let again = client.create("a/b", "second".into()).await;
            assert_matches!(again, Err(ConnectorError::Exists(_)));
            assert_eq!(client.read("a/b", None).await.unwrap(), "first");
            assert_eq!(client.read("a/b", Some(3..9)).await.unwrap(), "st");
            assert_eq!(client.read("a/b", Some(7..9)).await.unwrap(), "");
            let missing = client.read("a/c", Some(0..1)).await;
            assert_matches!(missing, Err(ConnectorError::NotFound(_)));
        }
    }
}
