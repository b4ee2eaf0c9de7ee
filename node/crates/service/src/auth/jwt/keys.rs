//! Loads and refreshes the issuer's key set from a file or URL.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::config::jwt::JwksSource;
use alluvium_net::http_client::fetch_ok;
use hyper::header::ACCEPT;
use hyper::{Request, Uri};
use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::oneshot;

use super::{Jwt, Keys};

/// The minimum interval between reloads, however many tokens name unknown keys.
const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(10);

/// The interval after which a URL is fetched even if no key is missing, to notice revoked keys.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// A JSON Web Key Set (RFC 7517, section 5).
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

async fn read_keys(source: &JwksSource) -> Result<String, String> {
    match source {
        JwksSource::File(path) => {
            let text = tokio::fs::read_to_string(path).await;
            text.map_err(|error| format!("read {}: {error}", path.display()))
        }
        JwksSource::Url(url) => text(url).await,
    }
}

/// Fetches the body at `url`.
pub(crate) async fn text(url: &Uri) -> Result<String, String> {
    let asked = Request::get(url.clone()).header(ACCEPT, "application/json").body(String::new());
    let asked = asked.map_err(|error| error.to_string())?;
    fetch_ok(asked, None).await.map_err(|error| format!("{error:#}"))
}

impl Jwt {
    /// Keeps the key set up to date. Signals `first` after the first attempt to load it.
    pub(super) async fn watch(self: Arc<Jwt>, first: oneshot::Sender<()>) {
        let (mut before, mut first) = (None, Some(first));
        loop {
            let read = read_keys(&self.config.keys).await;
            let is_read = read.is_ok();
            if before.as_ref() != Some(&read) {
                self.take(&read);
                before = Some(read);
            }
            // The receiver may have been dropped.
            let _ = first.take().map(|first| first.send(()));
            tokio::time::sleep(RELOAD_INTERVAL_MIN).await;
            match &self.config.keys {
                JwksSource::Url(_) if is_read => {
                    // Reload when a token names an unknown key or the interval expires.
                    let _ = tokio::time::timeout(REFRESH_INTERVAL, self.missing.notified()).await;
                }
                JwksSource::Url(_) | JwksSource::File(_) => {}
            }
        }
    }

    /// Replaces the keys and clears the cache of verified tokens. Keeps both if `read` is invalid.
    pub(super) fn take(&self, read: &Result<String, String>) {
        let set = read.as_ref().map_err(Clone::clone).and_then(|text| {
            serde_json::from_str::<KeySet>(text)
                .map_err(|error| format!("invalid key set: {error}"))
        });
        match set {
            Ok(KeySet { keys }) => {
                // Skip keys of unsupported types.
                let parsed = keys.into_iter().filter_map(|key| serde_json::from_value(key).ok());
                let is_known = |key: &Jwk| !matches!(key.algorithm, AlgorithmParameters::Other(_));
                let all: Vec<Jwk> = parsed.filter(is_known).collect();
                tracing::info!(keys = all.len(), "loaded the JWT keys");
                self.keys.store(Arc::new(Keys { all, ..Keys::default() }));
            }
            Err(error) => {
                tracing::error!(error, "cannot load the JWT keys; keeping the previous ones")
            }
        }
    }
}
