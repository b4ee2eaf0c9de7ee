//! The settings, error reports and broker checks that [`super::Reader`] and [`super::Writer`]
//! share.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::ConsumerContext;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext, Statistics};

use super::Registry;
use crate::guard::Guard;
use crate::{ConnectorError, Result, Settings};

/// The options of a server.
pub(crate) const OPTIONS: &[&str] = &[
    "brokers",
    "security_protocol",
    "sasl_mechanism",
    "user",
    "password",
    "ssl_ca_pem",
    "ssl_certificate_pem",
    "ssl_key_pem",
    "group_id",
    "schema_registry",
    "schema_registry_user",
    "schema_registry_password",
    "properties",
];

/// The options that librdkafka takes as they are, each with its name there.
const PROPERTIES: [(&str, &str); 6] = [
    ("brokers", "bootstrap.servers"),
    ("user", "sasl.username"),
    ("password", "sasl.password"),
    ("ssl_ca_pem", "ssl.ca.pem"),
    ("ssl_certificate_pem", "ssl.certificate.pem"),
    ("ssl_key_pem", "ssl.key.pem"),
];

/// The properties of librdkafka that the option `properties` may set. The others reach the node's
/// files, hold secrets, or decide whether each record is copied once.
const TUNABLE: &[&str] = &[
    "batch.num.messages",
    "batch.size",
    "broker.address.family",
    "client.id",
    "client.rack",
    "compression.level",
    "compression.type",
    "connections.max.idle.ms",
    "fetch.max.bytes",
    "fetch.min.bytes",
    "fetch.wait.max.ms",
    "linger.ms",
    "max.partition.fetch.bytes",
    "message.max.bytes",
    "message.timeout.ms",
    "metadata.max.age.ms",
    "partitioner",
    "receive.message.max.bytes",
    "reconnect.backoff.max.ms",
    "reconnect.backoff.ms",
    "request.timeout.ms",
    "retry.backoff.ms",
    "socket.connection.setup.timeout.ms",
    "socket.nagle.disable",
    "socket.receive.buffer.bytes",
    "socket.send.buffer.bytes",
    "socket.timeout.ms",
    "ssl.cipher.suites",
    "ssl.endpoint.identification.algorithm",
];

const PROTOCOLS: [&str; 4] = ["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"];
const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];

/// The time limit for a request about a topic.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the options of a server.
pub(crate) fn check_settings(settings: &Settings) -> Result<()> {
    brokers(settings)?;
    security(settings)?;
    let checked = tune(&mut ClientConfig::new(), settings)?.create_native_config();
    checked.map_err(|error| Reports::new(settings).error(&error))?;
    settings.get("schema_registry").map(Registry::parse_url).transpose().map(drop)
}

/// Applies the option `properties`, such as `client.rack=a linger.ms=20`.
pub(super) fn tune<'a>(
    config: &'a mut ClientConfig,
    settings: &Settings,
) -> Result<&'a ClientConfig> {
    for pair in settings.get("properties").unwrap_or_default().split_whitespace() {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !TUNABLE.contains(&name) || value.is_empty() {
            return Err(ConnectorError::Invalid(format!(
                "properties cannot set {name}; it takes NAME=VALUE, separated by spaces, for {}",
                TUNABLE.join(", ")
            )));
        }
        config.set(name, value);
    }
    Ok(config)
}

fn brokers(settings: &Settings) -> Result<Vec<(&str, u16)>> {
    let addresses = settings.required("brokers")?.split(',').map(|address| {
        let (host, port) = address.trim().rsplit_once(':')?;
        let is_host = |byte: u8| byte.is_ascii_alphanumeric() || b"._-:[]".contains(&byte);
        (!host.is_empty() && host.bytes().all(is_host)).then_some((host, port.parse().ok()?))
    });
    addresses.collect::<Option<_>>().ok_or_else(|| {
        ConnectorError::Invalid("brokers takes HOST:PORT, or several separated by commas".into())
    })
}

/// Returns the security protocol and the SASL mechanism. A password is encrypted by default.
fn security(settings: &Settings) -> Result<[&'static str; 2]> {
    let one_of = |option: &str, default: &str, known: &[&'static str]| {
        let value = settings.get(option).unwrap_or(default);
        let found = known.iter().copied().find(|it| it.eq_ignore_ascii_case(value));
        found.ok_or_else(|| ConnectorError::Invalid(format!("{option} takes {}", known.join(", "))))
    };
    let has = |option| settings.get(option).is_some();
    let default = match (has("user"), has("ssl_ca_pem") || has("ssl_certificate_pem")) {
        (true, _) => "sasl_ssl",
        (false, true) => "ssl",
        (false, false) => "plaintext",
    };
    let protocol = one_of("security_protocol", default, &PROTOCOLS)?;
    Ok([protocol, one_of("sasl_mechanism", "PLAIN", &MECHANISMS)?])
}

/// Returns the configuration of a client, if this node may connect to the listed brokers.
pub(super) async fn config(guard: &Guard, settings: &Settings) -> Result<ClientConfig> {
    for (host, port) in brokers(settings)? {
        guard.resolve(host, port).await?;
    }
    let (mut config, [protocol, mechanism]) = (ClientConfig::new(), security(settings)?);
    for (option, property) in PROPERTIES {
        if let Some(value) = settings.get(option) {
            config.set(property, value);
        }
    }
    if protocol.starts_with("sasl") {
        config.set("sasl.mechanism", mechanism);
    }
    config.set("security.protocol", protocol).set("client.id", "alluvium");
    config.set("allow.auto.create.topics", "false").set("enable.metrics.push", "false");
    config.set("socket.keepalive.enable", "true").set("reconnect.backoff.max.ms", "2000");
    Ok(config)
}

/// Receives a client's reports. A failed call says only that it timed out, and these say why.
#[derive(Clone)]
pub(super) struct Reports {
    server: String,
    last: Arc<Mutex<String>>,
    /// By partition, an end up to which the consumer has polled all records.
    pub(super) ends: Arc<Mutex<BTreeMap<i32, i64>>>,
}

impl Reports {
    pub(super) fn new(settings: &Settings) -> Reports {
        Reports { server: settings.name.clone(), last: Arc::default(), ends: Arc::default() }
    }

    pub(super) fn error(&self, error: &KafkaError) -> ConnectorError {
        let (server, last) = (&self.server, self.last.lock());
        let cause = if last.is_empty() { String::new() } else { format!("; last report: {last}") };
        match error {
            // The text of this error has the value, which may be a secret.
            KafkaError::ClientConfig(_, _, property, _) => {
                ConnectorError::Invalid(format!("server \"{server}\": {property} is invalid"))
            }
            _ => ConnectorError::Unavailable(format!("server \"{server}\": {error}{cause}")),
        }
    }
}

impl ClientContext for Reports {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        tracing::debug!(server = self.server, facility, message, "librdkafka");
    }

    fn stats(&self, statistics: Statistics) {
        // A poll tells that a partition has ended, but only the statistics tell at which offset.
        let partitions = statistics.topics.values().flat_map(|topic| topic.partitions.values());
        let polled = partitions.filter(|it| it.fetchq_cnt == 0 && 0 <= it.eof_offset);
        self.ends.lock().extend(polled.map(|it| (it.partition, it.eof_offset)));
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let is_summary = matches!(
            error.rdkafka_error_code(),
            Some(RDKafkaErrorCode::AllBrokersDown | RDKafkaErrorCode::PartitionEOF)
        );
        if !is_summary {
            reason.clone_into(&mut self.last.lock());
        }
    }
}

impl ConsumerContext for Reports {}

/// A client that is closed on a thread of its own, because closing waits for the network.
pub(super) struct Detached<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> Detached<T> {
    pub(super) fn new(client: T) -> Detached<T> {
        Detached(Some(client))
    }
}

impl<T: Send + 'static> Deref for Detached<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("the client is taken only when it is dropped")
    }
}

impl<T: Send + 'static> Drop for Detached<T> {
    fn drop(&mut self) {
        let client = self.0.take();
        // Without a thread, the client is closed here.
        drop(std::thread::Builder::new().name("kafka-close".into()).spawn(move || drop(client)));
    }
}
