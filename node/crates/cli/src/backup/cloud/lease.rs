//! A lease that admits one writer at a time to a location in an object store.
//!
//! Object stores have no locks, but they support conditional writes. The holder rewrites a lock
//! object every few seconds. If the object stops changing, its holder is presumed dead and another
//! process takes over.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use object_store::path::Path;
use object_store::{
    Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, UpdateVersion,
};
use tokio::task::JoinHandle;

use crate::error::say;

/// Interval between renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);

/// Time without a renewal after which the lease expires. It allows for a few delayed renewals.
const EXPIRY: Duration = Duration::from_secs(30);

/// A held lease, renewed by a background task.
pub struct Lease {
    object: Object,
    renewal: JoinHandle<()>,
}

/// One process's handle to the lock object.
#[derive(Clone)]
struct Object {
    store: Arc<dyn ObjectStore>,
    path: Path,
    /// The prefix of the object's contents while this process holds the lease.
    holder: String,
}

impl Lease {
    /// Acquires the lease, or returns `None` if another process holds it. If a lock object exists,
    /// this takes 30 seconds.
    pub async fn take(store: Arc<dyn ObjectStore>, path: Path) -> Result<Option<Lease>, Error> {
        let object = Object { store, path, holder: format!("{:032x}", clock::random_wide()) };
        let is_taken = match object.write(PutMode::Create).await {
            Ok(()) => true,
            // Azure may answer 412 instead of 409 if the object exists.
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
                object.take_over().await?
            }
            Err(error) => return Err(error),
        };
        if !is_taken {
            return Ok(None);
        }
        let renewal = tokio::spawn(object.clone().renew());
        Ok(Some(Lease { object, renewal }))
    }

    /// Returns true if no other process has taken over the lease.
    pub async fn is_held(&self) -> Result<bool, Error> {
        Ok(self.object.own_version().await?.is_some())
    }

    /// Releases the lease. If that fails, the lease expires.
    pub async fn release(self) {
        self.renewal.abort();
        if let Ok(Some(_)) = self.object.own_version().await {
            let _ = self.object.store.delete(&self.object.path).await;
        }
    }
}

impl Object {
    /// Takes over an expired lease. Returns false if the object changes during the wait.
    async fn take_over(&self) -> Result<bool, Error> {
        let left = match self.store.head(&self.path).await {
            Ok(left) => left,
            // The holder has just released the lease.
            Err(Error::NotFound { .. }) => return Ok(false),
            Err(error) => return Err(error),
        };
        let seconds = EXPIRY.as_secs();
        say(&format!("waiting {seconds} s to check whether another backup is in progress"));
        tokio::time::sleep(EXPIRY).await;
        match self.write(PutMode::Update(version(&left))).await {
            Ok(()) => Ok(true),
            Err(Error::Precondition { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Renews the lease until it is lost. Failed renewals are retried.
    async fn renew(self) {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            match self.own_version().await {
                Ok(Some(version)) => {
                    let _ = self.write(PutMode::Update(version)).await;
                }
                Ok(None) => return,
                Err(_) => {}
            }
        }
    }

    async fn write(&self, mode: PutMode) -> Result<(), Error> {
        // The contents must differ on every write, because stores derive versions from them.
        let text = format!("{} {:016x}\n", self.holder, clock::random_id());
        self.store.put_opts(&self.path, text.into(), PutOptions::from(mode)).await?;
        Ok(())
    }

    /// Returns the object's current version if this process wrote it.
    async fn own_version(&self) -> Result<Option<UpdateVersion>, Error> {
        let found = match self.store.get(&self.path).await {
            Ok(found) => found,
            Err(Error::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let version = version(&found.meta);
        let text = found.bytes().await?;
        Ok(text.starts_with(self.holder.as_bytes()).then_some(version))
    }
}

fn version(object: &ObjectMeta) -> UpdateVersion {
    UpdateVersion { e_tag: object.e_tag.clone(), version: object.version.clone() }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use object_store::memory::InMemory;

    use super::*;

    fn object(store: &Arc<InMemory>, holder: &str) -> Object {
        Object { store: store.clone(), path: Path::from("LOCK"), holder: holder.into() }
    }

    #[tokio::test]
    async fn conditional_writes_protect_the_lease() {
        let store = Arc::new(InMemory::new());
        let (ann, bob) = (object(&store, "ann"), object(&store, "bob"));
        ann.write(PutMode::Create).await.unwrap();
        let error = bob.write(PutMode::Create).await.unwrap_err();
        assert_matches!(error, Error::AlreadyExists { .. }, "{error}");
        let seen = ann.own_version().await.unwrap().unwrap();
        assert!(bob.own_version().await.unwrap().is_none());
        // The holder renews in time.
        ann.write(PutMode::Update(seen.clone())).await.unwrap();
        let error = bob.write(PutMode::Update(seen)).await.unwrap_err();
        assert_matches!(error, Error::Precondition { .. }, "{error}");
        // The holder stops renewing.
        let seen = ann.own_version().await.unwrap().unwrap();
        bob.write(PutMode::Update(seen.clone())).await.unwrap();
        assert!(ann.own_version().await.unwrap().is_none());
        assert!(ann.write(PutMode::Update(seen)).await.is_err());
    }

    /// The mock refuses the write with 412 and then says that the lock is gone, which spares the
    /// wait for its expiry.
    #[tokio::test]
    async fn azure_may_report_an_existing_lock_with_412() {
        use std::io::{BufRead, BufReader, Write};
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for status in ["412 Precondition Failed", "404 Not Found"] {
                let mut stream = listener.accept().unwrap().0;
                let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
                lines.find(|line| line.as_ref().unwrap().is_empty());
                let headers = "content-length: 0\r\nconnection: close";
                write!(stream, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n").unwrap();
                lines.map_while(Result::ok).for_each(drop);
            }
        });
        let store = object_store::azure::MicrosoftAzureBuilder::new()
            .with_account("account")
            .with_container_name("backups")
            .with_endpoint(endpoint)
            .with_allow_http(true)
            .with_skip_signature(true);
        let taken = Lease::take(Arc::new(store.build().unwrap()), Path::from("LOCK")).await;
        assert!(taken.unwrap().is_none());
    }

    #[tokio::test]
    async fn a_released_lease_can_be_acquired() {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let path = Path::from("backups/LOCK");
        for _ in 0..2 {
            let lease = Lease::take(store.clone(), path.clone()).await.unwrap().unwrap();
            assert!(lease.is_held().await.unwrap());
            lease.release().await;
            assert_matches!(store.head(&path).await, Err(Error::NotFound { .. }));
        }
    }
}
