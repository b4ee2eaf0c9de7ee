//! Stores the plans that dataflows lack, whenever the catalog has changed. See
//! [`alluvium_query::Engine::store_plans`].

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version::STORED_PLANS;
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::ViewCatalog;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut checked: Option<(StreamCatalog, ViewCatalog)> = None;
    while node.pause(CHECK_INTERVAL).await {
        let (streams, views) = node.views.catalogs();
        let is_checked = checked
            .as_ref()
            .is_some_and(|old| Arc::ptr_eq(&old.0, &streams) && Arc::ptr_eq(&old.1, &views));
        if is_checked || node.cluster.known().version < STORED_PLANS {
            continue;
        }
        let engine = node.statements.engine(&Caller::Unrestricted);
        match engine.store_plans().await {
            Ok(()) => checked = Some((streams, views)),
            Err(error) => tracing::debug!(%error, "cannot store the plan of a view; will retry"),
        }
    }
}
