//! Clients of the systems in which foreign data lives: [`postgres`], [`kafka`] and [`files`].
//!
//! The crate knows neither SQL planning nor this node's storage. Foreign tables, sources and sinks
//! are built on it. [`cloud`] and [`TierClient`] serve the operator's own stores instead.
//!
//! # Invariants
//!
//! - Every connection for SQL goes to an address that `connect_allow` lists. librdkafka
//!   connects by itself, so the brokers that a Kafka cluster names are checked only afterwards.
//! - Every local file that SQL opens is below `import_dir`.
//! - The value of a secret appears in no error and in no `Debug` output.

pub mod cloud;
mod error;
pub mod files;
mod guard;
pub mod kafka;
mod link;
pub mod postgres;
mod secrets;
mod server;
mod settings;
mod tier;
mod webhook;

use std::path::PathBuf;
use std::sync::Arc;

use alluvium_base::config::Config;

use self::files::{Footers, GuardedClient, ImportDir};
use self::guard::Guard;
use self::postgres::Pool;

pub use self::error::{ConnectorError, Result};
pub use self::link::{Method, WebhookOptions};
pub use self::secrets::SecretKey;
pub use self::server::check_server;
pub use self::settings::Settings;
pub use self::tier::{TierClient, TierDirectory, TierLease};
pub use self::webhook::{Endpoint, Undelivered};

/// A node's access to other systems.
#[derive(Debug)]
pub struct Connectors {
    /// The key that encrypts secrets.
    pub secret_key: SecretKey,
    /// The schema registry for the clients of this node's Kafka listener.
    pub listener_registry: Option<kafka::Registry>,
    import_dir: Option<ImportDir>,
    guard: Guard,
    http: GuardedClient,
    pool: Arc<Pool>,
    footers: Footers,
    temp_dir: PathBuf,
    /// The most that one statement downloads into `temp_dir` at a time.
    temp_bytes_max: u64,
}

impl Connectors {
    /// Creates the connectors of a node, which keeps temporary files in `temp_dir`.
    ///
    /// # Errors
    /// Fails if the import directory or the key file cannot be read.
    pub fn new(config: &Config, temp_dir: PathBuf) -> Result<Connectors> {
        let guard = Guard::new(config.connect_allow.clone());
        let http = GuardedClient::new(guard.clone());
        let registry = |url| kafka::Registry::configured(http.clone(), url);
        Ok(Connectors {
            listener_registry: config.kafka_schema_registry.as_deref().map(registry).transpose()?,
            secret_key: SecretKey::load(config.secret_key_file.as_deref())?,
            import_dir: config
                .import_dir
                .as_deref()
                .map(|path| ImportDir::open("import_dir", path))
                .transpose()?,
            http,
            guard,
            pool: Arc::default(),
            footers: Footers::default(),
            temp_dir,
            temp_bytes_max: config.limits.spill_bytes,
        })
    }

    fn import_dir(&self) -> Result<&ImportDir> {
        self.import_dir.as_ref().ok_or_else(|| {
            let reason = "this node gives no access to local files; start it with --import-dir";
            ConnectorError::Denied(reason.into())
        })
    }
}

/// Runs work that blocks or takes long on a thread of its own.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let outcome = tokio::task::spawn_blocking(work).await;
    outcome.map_err(|error| ConnectorError::Unavailable(error.to_string()))?
}
