//! Finds and reports the objects that the catalog lists and the store has lost.
//!
//! Readers and eviction find damaged files. A listing at intervals finds missing objects before
//! anybody needs them, which may be while a replica still has their events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_connectors::ConnectorError;
use alluvium_core::meta::TieredFile;
use alluvium_formats::sql::ddl;
use alluvium_store::{PartitionLog, StoreError, Tier, TierStub};
use parking_lot::Mutex;

use super::{TierError, TieredLog, Tiering, keys, tiered_logs};
use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between listings. Each object lengthens it, which bounds the rate of requests.
const LISTING_INTERVAL: Duration = Duration::from_secs(15);
const LISTING_INTERVAL_PER_OBJECT: Duration = Duration::from_millis(20);

/// The most losses that a round logs. Later rounds log the others.
const LOGGED_MAX: usize = 4;

/// The object of an upload that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LostObject {
    /// The Parquet file, and perhaps its stub too.
    File,
    /// Only the stub, without which a replica cannot evict the events.
    Stub,
}

/// The losses that this node knows of.
pub(super) struct Losses {
    /// Has the lost files, since its readers find them too.
    tier: Arc<Tier>,
    /// What is wrong with each lost stub, by upload.
    stubs: Mutex<BTreeMap<u64, String>>,
    /// The uploads whose loss has been logged.
    logged: Mutex<BTreeSet<u64>>,
}

impl Losses {
    pub(super) fn new(tier: Arc<Tier>) -> Losses {
        Losses { tier, stubs: Mutex::default(), logged: Mutex::default() }
    }

    /// Returns the lost object of an upload, if it has one.
    pub(super) fn of(&self, upload: u64) -> Option<LostObject> {
        if self.tier.loss(upload).is_some() {
            return Some(LostObject::File);
        }
        self.stubs.lock().contains_key(&upload).then_some(LostObject::Stub)
    }

    /// Sets the metric, logs new losses, and forgets those of files that the catalog has dropped.
    pub(super) fn report(&self, node: &Node, logs: &[TieredLog]) {
        let catalog = Arc::clone(&node.cluster.known().tier);
        let has_any = self.tier.has_losses() || !self.stubs.lock().is_empty();
        let mut logged = self.logged.lock();
        let logged_max = logged.len() + LOGGED_MAX;
        let mut lost = BTreeSet::new();
        for TieredLog { log, .. } in logs.iter().filter(|_| has_any) {
            for file in catalog.files(log.group()).iter().filter(|file| self.of(file.id).is_some())
            {
                lost.insert(file.id);
                if logged.len() < logged_max && logged.insert(file.id) {
                    self.log(catalog.token, log, file);
                }
            }
        }
        logged.retain(|upload| lost.contains(upload));
        if has_any {
            self.tier.retain_losses(|upload| lost.contains(&upload));
            self.stubs.lock().retain(|upload, _| lost.contains(upload));
        }
        node.metrics.gauges().tier_lost_files.set(i64::try_from(lost.len()).unwrap_or(i64::MAX));
    }

    fn log(&self, token: u64, log: &PartitionLog, file: &TieredFile) {
        let Some(reason) = self.tier.loss(file.id) else {
            let key = keys::stub(token, file.id);
            let reason = self.stubs.lock().get(&file.id).cloned();
            tracing::warn!(key, reason, "tiered storage has lost a stub; will upload it again");
            return;
        };
        let give_up = format!(
            "DELETE FROM {} WHERE _partition = {} AND _offset >= {} AND _offset < {}",
            ddl::table_name(&log.stream().definition.name),
            log.number().0,
            file.first.0,
            file.end.0
        );
        tracing::error!(
            key = keys::file(token, log, file),
            reason,
            %give_up,
            "tiered storage has lost a file; unless a replica uploads its events again, check \
             --tier-url and put the object back, or give the events up"
        );
    }
}

/// Reads the stub of a listed file from the store. Returns `None` if it is lost, and records that.
pub(super) async fn read_stub(
    tiering: Tiering<'_>,
    token: u64,
    log: &PartitionLog,
    file: &TieredFile,
) -> Result<Option<TierStub>, TierError> {
    let is_of_file = |stub: &TierStub| {
        stub.file().upload == file.id
            && stub.file().key == keys::file(token, log, file)
            && stub.offsets() == (file.first..file.end)
    };
    let reason = match tiering.client.read(&keys::stub(token, file.id), None).await {
        Ok(bytes) => match log.decode_stub(bytes) {
            Ok(stub) if is_of_file(&stub) => {
                tiering.losses.stubs.lock().remove(&file.id);
                return Ok(Some(stub));
            }
            Ok(_) => "it describes another file".to_owned(),
            Err(malformed) => malformed.to_string(),
        },
        Err(ConnectorError::NotFound(reason)) => reason,
        Err(error) => return Err(error.into()),
    };
    tiering.losses.stubs.lock().insert(file.id, reason);
    Ok(None)
}

/// Compares the store with the catalog, at the start and then at intervals, until the node stops.
pub(super) async fn watch(tiering: Tiering<'_>) {
    let mut last = Stopwatch::start();
    let mut interval = Duration::ZERO;
    while tiering.node.pause(CHECK_INTERVAL).await {
        if last.elapsed() < interval || !tiering.node.cluster.known().tier.has_files() {
            continue;
        }
        let objects = compare(tiering).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot look for lost objects; will retry");
            0
        });
        let objects = u32::try_from(objects).unwrap_or(u32::MAX);
        interval = LISTING_INTERVAL + LISTING_INTERVAL_PER_OBJECT * objects;
        last = Stopwatch::start();
    }
}

/// Records the missing objects of the local replicas, and forgets the losses of those that are
/// back. Returns the number of objects in the directory.
async fn compare(tiering: Tiering<'_>) -> Result<usize, TierError> {
    let Tiering { node, client, losses, .. } = tiering;
    // The files of this catalog were whole before the listing begins.
    node.meta.catch_up().await?;
    let catalog = Arc::clone(&node.cluster.known().tier);
    let token = catalog.token;
    let objects = BTreeSet::from_iter(client.list(&keys::root(token)).await?);
    for TieredLog { log, .. } in tiered_logs(node) {
        for file in catalog.files(log.group()) {
            if !objects.contains(&keys::file(token, &log, file)) {
                losses.tier.note_missing(file.id);
                continue;
            }
            let loss = losses.of(file.id);
            if loss.is_none() && objects.contains(&keys::stub(token, file.id)) {
                continue;
            }
            let stub = read_stub(tiering, token, &log, file).await?;
            if let Some(stub) = stub.filter(|_| loss == Some(LostObject::File)) {
                match tokio::task::spawn_blocking(move || stub.verify()).await? {
                    Ok(()) => tracing::info!(upload = file.id, "a lost tiered file is back"),
                    Err(StoreError::TierLost { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
    }
    Ok(objects.len())
}
