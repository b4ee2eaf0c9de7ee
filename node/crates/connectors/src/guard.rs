//! Resolves a host name to the addresses that a node may connect to.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::config::AllowList;

use crate::{ConnectorError, Result};

/// The time limit for resolving a name, and for opening a connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(crate) struct Guard(Arc<AllowList>);

impl Guard {
    pub(crate) fn new(allowed: AllowList) -> Guard {
        Guard(Arc::new(allowed))
    }

    /// Returns at least one address. The caller must connect to these and not resolve `host` again.
    pub(crate) async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>> {
        let denied = || {
            ConnectorError::Denied(format!(
                "this node may not connect to {host}:{port}; add it to --connect-allow"
            ))
        };
        let bare = host.trim_matches(['[', ']']);
        if !self.0.may_allow(bare, port) {
            return Err(denied());
        }
        let found = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::lookup_host((bare, port)));
        let found = found.await.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
            ConnectorError::Unavailable(format!("cannot resolve {host}: {error}"))
        })?;
        let allowed: Vec<_> = found.filter(|address| self.0.allows(bare, *address)).collect();
        if allowed.is_empty() { Err(denied()) } else { Ok(allowed) }
    }
}
