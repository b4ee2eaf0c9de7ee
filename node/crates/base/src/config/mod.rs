//! Node configuration. The sources are a TOML file, `ALLUVIUM_…` variables and flags; a later
//! source overrides an earlier one.
//!
//! Only this module reads the configuration file and the environment. [`keys::KEYS`] defines the
//! flags, file keys, variables, defaults and help. [`load`] returns a [`Config`] that is complete
//! and validated.
//!
//! An unknown key is an error in every source, and the error suggests the closest known key. A
//! misspelt key that was silently ignored would be noticed only in production.

mod connect;
pub mod environment;
mod exposure;
pub mod jwt;
pub mod keys;
mod limits;
pub mod seeds;
pub mod size;
#[cfg(test)]
mod tests;
pub mod tls;
mod validate;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use alluvium_core::meta::access::caller::Secret;
use config::{Environment, FileFormat, Source, Value, ValueKind};

use self::jwt::JwtConfig;
use self::tls::TlsFiles;

pub use self::connect::AllowList;
pub use self::environment::Variables;
pub use self::limits::Limits;
pub use self::seeds::Discovery;
pub use self::size::Memory;
pub use self::validate::split_addr;

/// The complete, validated configuration of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The directory that holds the node's events and identity.
    pub data_dir: PathBuf,
    /// The node's name.
    pub name: String,
    /// False if no flag, variable or file sets the name.
    pub is_name_configured: bool,
    /// The cluster's name, if configured.
    pub cluster_name: Option<String>,
    /// The address for gRPC clients. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The address for other nodes.
    pub peer_listen: SocketAddr,
    /// The address for the HTTP API, health checks and metrics.
    pub http_listen: SocketAddr,
    /// The address for the PostgreSQL protocol.
    pub pg_listen: SocketAddr,
    /// The address for Kafka's protocol.
    pub kafka_listen: Option<SocketAddr>,
    /// The `HOST:PORT` at which Kafka clients reach this node, if it differs from the default.
    pub kafka_advertise: Option<String>,
    /// The connection limit of the Kafka listener, unless it is that of the other listeners.
    pub kafka_connections: Option<usize>,
    /// The same for the connections from one remote host.
    pub kafka_host_connections: Option<usize>,
    /// The URL of the schema registry for the values of Kafka producers.
    pub kafka_schema_registry: Option<String>,
    /// A further address for health checks and metrics, which serves nothing else.
    pub metrics_listen: Option<SocketAddr>,
    /// The node's location, widest tier first: `region=eu,zone=a`.
    pub locality: Vec<(String, String)>,
    /// The peer addresses of the seed nodes. A node without seeds or discoveries creates a
    /// single-node cluster that others may join.
    pub seeds: Vec<String>,
    /// Further seeds that must be discovered.
    pub discoveries: Vec<Discovery>,
    /// The paths of certificates and keys.
    pub tls: TlsFiles,
    /// The token with which the node fetches a certificate if it has none.
    pub join_token: Option<JoinToken>,
    /// The keys of the listeners that other machines can reach without TLS, as `insecure` allows.
    pub insecure: Vec<&'static str>,
    /// The host at which others reach this node, if it differs from the listen address.
    pub advertise: Option<String>,
    /// True if clients must authenticate.
    pub auth_required: bool,
    /// The external token issuer, if any.
    pub jwt: Option<JwtConfig>,
    /// A file with the password of the first admin, used if no user exists.
    pub admin_password_file: Option<PathBuf>,
    /// True if a node that was removed from its cluster may rejoin as a new node, and a node
    /// that lost its data directory replaces its former self.
    pub rejoin: bool,
    /// True if the node may start although its data directory may have lost synced writes.
    pub accept_outdated: bool,
    /// The time after which a dead node's replicas are recreated on other nodes.
    pub dead_after: Duration,
    /// The cluster version above which this node does not let the cluster go.
    pub hold_cluster_version: Option<u32>,
    /// A file to which the node writes its bound addresses once it serves requests.
    pub ready_file: Option<PathBuf>,
    /// The log filter and format.
    pub log: LogConfig,
    /// Trace export, if enabled.
    pub tracing: Option<TracingConfig>,
    /// The memory budget.
    pub memory: Memory,
    /// The bytes that the scrub reads per second, or 0 if it is off.
    pub scrub_bytes: u64,
    /// The time for which a dropped stream can be brought back.
    pub undrop_window: Duration,
    /// The directory below which SQL may read and write files.
    pub import_dir: Option<PathBuf>,
    /// The addresses to which SQL may connect.
    pub connect_allow: AllowList,
    /// The file with the key that encrypts secrets.
    pub secret_key_file: Option<PathBuf>,
    /// The object store or directory for tiered storage.
    pub tier_url: Option<String>,
    /// The size at which a partition's tail is sealed into a segment.
    pub segment_bytes: u64,
    /// The age at which a tail is sealed regardless of its size.
    pub segment_age: Duration,
    /// The limits of statements and connections.
    pub limits: Limits,
    /// A view that is made to panic, to test the effect on it and on other views.
    pub inject_view_panic: Option<String>,
}

impl Config {
    /// Returns the keys and addresses of the listeners that are off unless they are set.
    pub fn optional_listeners(&self) -> impl Iterator<Item = (&'static str, SocketAddr)> {
        let all = [("kafka_listen", self.kafka_listen), ("metrics_listen", self.metrics_listen)];
        all.into_iter().filter_map(|(key, address)| Some((key, address?)))
    }
}

/// The settings with which a new machine fetches its node certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinToken {
    /// The single-use token.
    pub token: Secret,
    /// The directory that receives the certificate and its related files.
    pub certs_dir: PathBuf,
}

/// Log settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `info`, `debug`, or directives such as `warn,alluvium=debug`.
    pub filter: String,
    /// The format of each line.
    pub format: LogFormat,
}

/// Trace export settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingConfig {
    /// The OTLP/gRPC collector: `http://HOST:PORT` or `https://HOST:PORT`.
    pub otlp_endpoint: String,
    /// The sampling ratio for traces that start at this node, in parts per million.
    pub sampled_ppm: u32,
    /// The `service.name` attribute of exported spans.
    pub service_name: String,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The source of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The configuration file at this path.
    File(PathBuf),
    /// An environment variable.
    Environment,
    /// A command-line flag.
    Flag,
}

/// Unparsed flag values by key or alias. A flag without a value has the value `true`.
pub type Flags = BTreeMap<&'static str, String>;

/// An error in loading the configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file named by `--config` cannot be read.
    #[error("read the configuration file {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("the configuration file {} is not TOML: {reason}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The parser's message, with the position.
        reason: String,
    },
    /// A key is not known.
    #[error("unknown key {key} in {location}{}", nearest(near.as_deref()))]
    UnknownKey {
        /// The key as the user wrote it.
        key: String,
        /// The file, or "the environment".
        location: String,
        /// The most similar known key, spelled for the same source.
        near: Option<String>,
    },
    /// A value is invalid.
    #[error("{key} = \"{value}\": {reason}")]
    Invalid {
        /// The key as the user wrote it: `--listen`, `ALLUVIUM_LISTEN`, …
        key: String,
        /// The value, with secrets redacted.
        value: String,
        /// The problem and its remedy.
        reason: String,
    },
}

fn nearest(near: Option<&str>) -> String {
    near.map(|near| format!("; did you mean {near}?")).unwrap_or_default()
}

/// Reads the file (if a flag or variable names one), the variables and the flags, and validates the
/// result.
pub fn load(flags: &Flags, variables: &Variables) -> Result<Config, ConfigError> {
    let mut settings = Settings::default();
    let file = flags.get(keys::CONFIG).map(String::as_str);
    if let Some(path) = file.or(variables.get("ALLUVIUM_CONFIG")) {
        settings.add_file(Path::new(path))?;
    }
    settings.add_variables(variables)?;
    settings.add_flags(flags)?;
    validate::check(&settings)
}

/// The unvalidated settings: the last value of each key and its source, stored under the name that
/// the user wrote. At most one of a key and its alias is present.
#[derive(Default)]
struct Settings {
    values: BTreeMap<&'static str, (Value, Origin)>,
}

impl Settings {
    fn add_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| ConfigError::Read { path: path.into(), source })?;
        let syntax = |error: config::ConfigError| ConfigError::Syntax {
            path: path.into(),
            reason: error.to_string(),
        };
        let map = config::File::from_str(&text, FileFormat::Toml).collect().map_err(syntax)?;
        self.add(map, &Origin::File(path.into()))
    }

    fn add_variables(&mut self, variables: &Variables) -> Result<(), ConfigError> {
        let source = Environment::with_prefix("ALLUVIUM").source(Some(variables.node_variables()));
        let syntax = |error: config::ConfigError| ConfigError::Syntax {
            path: "the environment".into(),
            reason: error.to_string(),
        };
        self.add(source.collect().map_err(syntax)?, &Origin::Environment)
    }

    fn add_flags(&mut self, flags: &Flags) -> Result<(), ConfigError> {
        let mut map = config::Map::new();
        for (&key, value) in flags {
            map.insert(key.to_owned(), Value::from(value.as_str()));
        }
        self.add(map, &Origin::Flag)
    }

    /// Sets a key or alias, overriding an earlier source whichever of the two names it used.
    fn set(
        &mut self,
        name: &'static str,
        value: Value,
        origin: &Origin,
    ) -> Result<(), ConfigError> {
        if let Some(synonym) = keys::synonym(name)
            && let Some((_, earlier)) = self.values.remove(synonym)
            && earlier == *origin
        {
            let reason = format!("{} is the same setting; use only one", origin.spell(synonym));
            let text = validate::text_of(&value).unwrap_or_default();
            return Err(validate::refuse(name, origin, &text, reason));
        }
        self.values.insert(name, (value, origin.clone()));
        Ok(())
    }

    fn add(&mut self, map: config::Map<String, Value>, origin: &Origin) -> Result<(), ConfigError> {
        // The keys are sorted, so the same unknown key is reported on every run.
        for (key, value) in flatten_sections(map) {
            match keys::names().find(|name| *name == key) {
                Some(name) => self.set(name, value, origin)?,
                // `config` is valid only outside the file: nested files are not read.
                None if key == keys::CONFIG && !matches!(origin, Origin::File(_)) => {}
                None => return Err(origin.unknown(&key)),
            }
        }
        Ok(())
    }
}

/// The sections that a file may have. `cert` in `[tls]` is the key `tls_cert`.
const SECTIONS: [&str; 2] = ["tls", "tracing"];

/// Replaces each section by its keys, prefixed with the section's name.
fn flatten_sections(map: config::Map<String, Value>) -> BTreeMap<String, Value> {
    let mut keys = BTreeMap::new();
    for (key, value) in map {
        match value.kind {
            ValueKind::Table(section) if SECTIONS.contains(&key.as_str()) => {
                let section = section.into_iter();
                keys.extend(section.map(|(name, value)| (format!("{key}_{name}"), value)));
            }
            _ => {
                keys.insert(key, value);
            }
        }
    }
    keys
}

impl Origin {
    /// Returns a key as it is spelled in this source.
    fn spell(&self, key: &str) -> String {
        match self {
            Origin::Default | Origin::File(_) => key.to_owned(),
            Origin::Environment => format!("ALLUVIUM_{}", key.to_uppercase()),
            Origin::Flag => format!("--{}", key.replace('_', "-")),
        }
    }

    fn unknown(&self, key: &str) -> ConfigError {
        ConfigError::UnknownKey {
            key: self.spell(key),
            location: self.to_string(),
            near: keys::nearest(key).map(|near| self.spell(near)),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("the defaults"),
            Origin::File(path) => write!(f, "{}", path.display()),
            Origin::Environment => f.write_str("the environment"),
            Origin::Flag => f.write_str("the command line"),
        }
    }
}
