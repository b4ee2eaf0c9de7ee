//! Keeps the ceiling of the node's clock in the store, so that closed times survive a restart.

use std::sync::Arc;
use std::time::Duration;

use alluvium_store::{Store, StoreError};

use super::Cluster;

/// The pause after a failed write.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Restarts the clock from the stored ceiling, and syncs later ones in the background. Call it
/// before any replica starts.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn start_clock(
    io: &tokio::runtime::Handle,
    cluster: Arc<Cluster>,
    store: Arc<Store>,
) -> Result<(), StoreError> {
    cluster.clock().restart(store.clock_ceiling()?.unwrap_or_default());
    io.spawn(sync_ceilings(cluster, store));
    Ok(())
}

async fn sync_ceilings(cluster: Arc<Cluster>, store: Arc<Store>) {
    let clock = cluster.clock();
    loop {
        let ceiling = clock.next_ceiling().await;
        loop {
            let store = Arc::clone(&store);
            let saving = tokio::task::spawn_blocking(move || store.save_clock_ceiling(ceiling));
            // The task fails only while the runtime shuts down.
            let Ok(saved) = saving.await else { return };
            let Err(error) = saved else { break };
            tracing::error!(%error, "failed to store the cluster's time; check the disk");
            // The reads of a single node end with its process, so they can do without the write.
            if clock.is_alone() {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        clock.ceiling_synced(ceiling);
    }
}
