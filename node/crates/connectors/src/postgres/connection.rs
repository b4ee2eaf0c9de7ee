//! Opens connections, and reports their errors.

use std::fs::File;
use std::net::SocketAddr;
use std::time::Duration;

use alluvium_formats::files::path_of;
use alluvium_net::tls::database::{self, Verify};
use pgwire_replication::{ReplicationConfig, SslMode, TlsConfig};
use tokio::task::AbortHandle;
use tokio_postgres::config::SslMode as Encryption;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::Row;
use super::rows::row_of;
use super::tunnel::Tunnel;
use crate::error::root_cause;
use crate::guard::CONNECT_TIMEOUT;
use crate::{ConnectorError, Connectors, Result, Settings};

/// The settings that fix the text of values and the meaning of literals.
const STYLES: [(&str, &str); 6] = [
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("standard_conforming_strings", "on"),
];

/// Makes PostgreSQL 14 and later notice that the client of a running query is gone.
const NOTICE_DISCONNECT: &str = "SELECT set_config(name, '1000', false) FROM pg_settings \
    WHERE name = 'client_connection_check_interval' AND version() NOT LIKE '%Visual C%'";

/// The time after which a server that acknowledges nothing is given up.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// A connection. Dropping it closes the socket, even during a query.
#[derive(Debug)]
pub struct Connection {
    pub(super) client: Client,
    pub(super) settings: Settings,
    /// The checked address that accepted the connection.
    address: SocketAddr,
    /// The file of `sslrootcert`.
    authority: Option<File>,
    driver: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

pub(crate) fn check_settings(settings: &Settings) -> Result<()> {
    settings.required("host")?;
    settings.required("user")?;
    port(settings).and(ssl_mode(settings)).map(drop)
}

fn port(settings: &Settings) -> Result<u16> {
    let port = settings.get("port").unwrap_or("5432").parse();
    port.map_err(|_| ConnectorError::Invalid("port takes a number up to 65535".into()))
}

fn ssl_mode(settings: &Settings) -> Result<SslMode> {
    match settings.get("sslmode").unwrap_or("prefer") {
        "disable" => Ok(SslMode::Disable),
        "prefer" => Ok(SslMode::Prefer),
        // libpq also verifies in this case.
        "require" if settings.get("sslrootcert").is_some() => Ok(SslMode::VerifyCa),
        "require" => Ok(SslMode::Require),
        "verify-ca" => Ok(SslMode::VerifyCa),
        "verify-full" => Ok(SslMode::VerifyFull),
        _ => Err(ConnectorError::Invalid(
            "sslmode takes disable, prefer, require, verify-ca or verify-full".into(),
        )),
    }
}

/// Returns the TLS client that `sslmode` and the file of `sslrootcert` ask for.
fn tls_client(settings: &Settings, authority: Option<&File>) -> Result<MakeRustlsConnect> {
    let verify = match ssl_mode(settings)? {
        SslMode::Disable | SslMode::Prefer | SslMode::Require => Verify::Nothing,
        SslMode::VerifyCa => Verify::Authority,
        SslMode::VerifyFull => Verify::Name,
    };
    database::client_config(verify, authority.map(path_of).as_deref())
        .map(MakeRustlsConnect::new)
        .map_err(|error| ConnectorError::Invalid(format!("sslrootcert: {error}")))
}

impl Connectors {
    /// Opens a connection of its own for the caller.
    pub async fn connect(&self, settings: &Settings) -> Result<Connection> {
        let mut outcome = Err(ConnectorError::Unavailable("the host has no address".into()));
        for address in self.guard.resolve(settings.required("host")?, port(settings)?).await? {
            let attempt = tokio::time::timeout(CONNECT_TIMEOUT, self.connect_to(settings, address));
            outcome = Box::pin(attempt).await.unwrap_or_else(|_| {
                Err(unavailable(settings, &format!("no answer in {CONNECT_TIMEOUT:?}")))
            });
            if !matches!(outcome, Err(ConnectorError::Unavailable(_))) {
                break;
            }
        }
        outcome
    }

    async fn connect_to(&self, settings: &Settings, address: SocketAddr) -> Result<Connection> {
        let encryption = match ssl_mode(settings)? {
            SslMode::Disable => Encryption::Disable,
            SslMode::Prefer => Encryption::Prefer,
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => Encryption::Require,
        };
        let open = |path| self.import_dir().and_then(|dir| dir.file(&dir.relative(path)?));
        let authority = settings.get("sslrootcert").map(open).transpose()?;
        let tls = tls_client(settings, authority.as_ref())?;
        let (user, mut config) = (settings.required("user")?, Config::new());
        config
            .host(settings.required("host")?)
            .hostaddr(address.ip())
            .port(address.port())
            .user(user)
            .password(settings.get("password").unwrap_or_default())
            .dbname(settings.get("dbname").unwrap_or(user))
            .application_name("alluvium")
            .ssl_mode(encryption)
            .keepalives_idle(SILENCE_MAX / 3)
            .keepalives_interval(SILENCE_MAX / 3)
            .tcp_user_timeout(SILENCE_MAX);
        let connected = config.connect(tls).await;
        let (client, driver) = connected.map_err(|error| failed(settings, &error))?;
        let (settings, driver) = (settings.clone(), tokio::spawn(driver).abort_handle());
        let connection = Connection { client, settings, address, authority, driver };
        let styles = STYLES.map(|(name, value)| format!("SET {name} = '{value}';")).concat();
        connection.query(&format!("{styles} {NOTICE_DISCONNECT}")).await?;
        Ok(connection)
    }
}

impl Connection {
    /// Runs statements, and returns the rows of all of them.
    pub async fn query(&self, sql: &str) -> Result<Vec<Row>> {
        let messages = self.client.simple_query(sql).await.map_err(|error| self.failed(&error))?;
        Ok(messages.into_iter().filter_map(row_of).collect())
    }

    /// Takes an advisory lock for as long as the connection lasts, and ends the session that has
    /// it. That session belongs to a node that no longer runs the source or sink, or is dead.
    pub async fn take_over(&self, name: &str) -> Result<()> {
        let key = xxhash_rust::xxh3::xxh3_64(name.as_bytes()) >> 33;
        self.query(&format!(
            "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' \
             AND classid = {LOCK_CLASS} AND objid = {key} AND objsubid = 2; \
             SET LOCAL lock_timeout = '10s'; SELECT pg_advisory_lock({LOCK_CLASS}, {key})"
        ))
        .await
        .map(drop)
    }

    /// Opens a tunnel to the same address. Returns `None` if replication is to use plain text.
    pub(super) async fn tunnel(&self) -> Result<Option<Tunnel>> {
        let settings = &self.settings;
        let mode = ssl_mode(settings)?;
        if mode == SslMode::Disable {
            return Ok(None);
        }
        let tls = tls_client(settings, self.authority.as_ref())?;
        let opening = Box::pin(Tunnel::open(self.address, settings.required("host")?, tls));
        let cause = match tokio::time::timeout(CONNECT_TIMEOUT, opening).await {
            Ok(Ok(None)) if mode != SslMode::Prefer => {
                "it has no TLS; turn on ssl there, or change sslmode".to_owned()
            }
            Ok(Ok(tunnel)) => return Ok(tunnel),
            Ok(Err(error)) => root_cause(&error),
            Err(_) => format!("no answer in {CONNECT_TIMEOUT:?}"),
        };
        Err(unavailable(settings, &cause))
    }

    /// Returns the configuration of a replication connection, given the result of [`Self::tunnel`].
    pub(super) fn replication(
        &self,
        slot: &str,
        publication: &str,
        tunnel: Option<&Tunnel>,
    ) -> Result<ReplicationConfig> {
        let user = self.settings.required("user")?;
        let password = self.settings.get("password").unwrap_or_default();
        let dbname = self.settings.get("dbname").unwrap_or(user);
        let address = tunnel.map_or(self.address, |tunnel| tunnel.address);
        let host = address.ip().to_string();
        Ok(ReplicationConfig::new(host, user, password, dbname, slot, publication)
            .with_port(address.port())
            .with_tls(TlsConfig::disabled())
            .with_application_name("alluvium")
            .with_options(STYLES.map(|(name, value)| format!("-c {name}={value}")).join(" ")))
    }

    pub(super) fn failed(&self, error: &tokio_postgres::Error) -> ConnectorError {
        failed(&self.settings, error)
    }
}

/// The first half of the keys of advisory locks: "Allu" in ASCII.
pub(super) const LOCK_CLASS: u32 = 0x416c_6c75;

pub(super) fn failed(settings: &Settings, error: &tokio_postgres::Error) -> ConnectorError {
    let Some(error) = error.as_db_error() else { return unavailable(settings, &root_cause(error)) };
    let reason = format!("server \"{}\": {}", settings.name, error.message());
    match &error.code().code()[..2] {
        _ if *error.code() == SqlState::INSUFFICIENT_PRIVILEGE => ConnectorError::Denied(reason),
        // The classes are those of appendix A in PostgreSQL's manual.
        "28" => ConnectorError::Denied(reason),
        "08" | "40" | "53" | "55" | "57" | "58" => ConnectorError::Unavailable(reason),
        _ => ConnectorError::Invalid(reason),
    }
}

pub(super) fn unavailable(settings: &Settings, cause: &str) -> ConnectorError {
    ConnectorError::Unavailable(format!("server \"{}\" is unavailable: {cause}", settings.name))
}
