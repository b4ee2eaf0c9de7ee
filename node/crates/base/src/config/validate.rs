//! Turns raw settings into a [`Config`]. Each value is parsed once, here, and an error names the
//! value's source.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use alluvium_core::meta::access::caller::Secret;
use config::{Value, ValueKind};

use super::exposure::{self, Audience, Listener};
use super::jwt::{JwksSource, JwtConfig};
use super::seeds::parse_seeds;
use super::size::{parse_bytes, parse_duration};
use super::tls::{Pair, TlsFiles};
use super::{
    AllowList, Config, ConfigError, JoinToken, Limits, LogConfig, LogFormat, Memory, Origin,
    Settings, TracingConfig, keys,
};

/// Validates all settings and applies the defaults.
pub(super) fn check(settings: &Settings) -> Result<Config, ConfigError> {
    let insecure = settings.parse("insecure", parse_bool)?.unwrap_or(false);
    let listen = |key| settings.listen(key);
    let (seeds, discoveries) = settings.parse("seeds", parse_seeds)?.unwrap_or_default();
    let mut config = Config {
        data_dir: settings
            .parse("data_dir", parse_path)?
            .unwrap_or_else(|| default("data_dir").into()),
        name: settings.parse("name", parse_name)?.unwrap_or_else(|| default("name").into()),
        is_name_configured: settings.values.contains_key("name"),
        cluster_name: settings.parse("cluster_name", parse_name)?,
        listen: listen("listen")?,
        peer_listen: listen("peer_listen")?,
        http_listen: listen("http_listen")?,
        pg_listen: listen("pg_listen")?,
        kafka_listen: settings.parse("kafka_listen", resolve)?,
        kafka_advertise: settings
            .parse("kafka_advertise", |text| split_addr(text).map(|_| text.to_owned()))?,
        kafka_connections: settings.parse("kafka_connections", parse_connections)?,
        kafka_host_connections: settings.parse("kafka_host_connections", parse_connections)?,
        kafka_schema_registry: settings
            .parse("kafka_schema_registry", |url| Ok::<_, String>(url.to_owned()))?,
        metrics_listen: settings.parse("metrics_listen", resolve)?,
        locality: settings.parse("locality", parse_locality)?.unwrap_or_default(),
        seeds,
        discoveries,
        tls: settings.tls()?,
        join_token: settings.join_token()?,
        insecure: Vec::new(),
        advertise: settings.parse("advertise", parse_host)?,
        auth_required: false,
        jwt: settings.jwt()?,
        admin_password_file: settings.parse("admin_password_file", parse_path)?,
        rejoin: settings.parse("rejoin", parse_bool)?.unwrap_or(false),
        accept_outdated: settings.parse("accept_outdated", parse_bool)?.unwrap_or(false),
        dead_after: settings.or_default("dead_after", parse_duration)?,
        hold_cluster_version: settings.parse("hold_cluster_version", parse_cluster_version)?,
        ready_file: settings.parse("ready_file", parse_path)?,
        log: LogConfig {
            filter: settings.parse("log", parse_filter)?.unwrap_or_else(|| default("log").into()),
            format: settings.parse("log_format", parse_format)?.unwrap_or(LogFormat::Text),
        },
        tracing: settings.tracing()?,
        memory: match settings.parse("memory_bytes", parse_memory)? {
            Some(memory) => memory,
            None => Memory::of_this_machine(),
        },
        scrub_bytes: settings.or_default("scrub_bytes", parse_bytes)?,
        undrop_window: settings.or_default("undrop_window", parse_duration)?,
        import_dir: settings.parse("import_dir", parse_path)?,
        connect_allow: settings.parse("connect_allow", AllowList::parse)?.unwrap_or_default(),
        secret_key_file: settings.parse("secret_key_file", parse_path)?,
        tier_url: settings.parse("tier_url", parse_text)?,
        segment_bytes: settings.or_default("segment_bytes", parse_segment_bytes)?,
        segment_age: settings.or_default("segment_age", parse_segment_age)?,
        limits: Limits::of(settings)?,
        inject_view_panic: settings.parse("inject_view_panic", parse_name)?,
    };
    if config.tier_url.is_some() {
        config.memory = config.memory.with_tier_cache();
    }
    settings.check_ports(&config)?;
    let is_auth_required = settings.parse("auth", parse_auth)?;
    config.auth_required = is_auth_required.unwrap_or(!insecure && is_reachable(&config));
    config.insecure = settings.check_exposure(&config, insecure)?;
    Ok(config)
}

fn default(key: &str) -> &'static str {
    keys::find(key).expect("the key is in KEYS").default
}

impl Settings {
    /// Parses the value of a key or of its alias. Returns `None` if it is unset or empty (`--seeds
    /// ""`).
    pub(super) fn parse<T>(
        &self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<Option<T>, ConfigError> {
        let mut names = [key].into_iter().chain(keys::synonym(key));
        let Some((key, (value, origin))) = names.find_map(|name| self.values.get_key_value(name))
        else {
            return Ok(None);
        };
        let text = text_of(value).ok_or_else(|| {
            let reason = "expected a single value, found a section".to_owned();
            refuse(key, origin, "…", reason)
        })?;
        if text.is_empty() {
            return Ok(None);
        }
        parse(&text).map(Some).map_err(|reason| refuse(key, origin, &text, reason))
    }

    /// Parses the value of a key, or else its default from [`keys::KEYS`].
    pub(super) fn or_default<T>(
        &self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Result<T, ConfigError> {
        match self.parse(key, &parse)? {
            Some(value) => Ok(value),
            None => Ok(parse(default(key)).expect("defaults can be parsed")),
        }
    }

    fn listen(&self, key: &'static str) -> Result<SocketAddr, ConfigError> {
        match self.parse(key, resolve)? {
            Some(addr) => Ok(addr),
            None => Ok(default(key).parse().expect("default addresses are valid")),
        }
    }

    /// Returns the TLS files. A file that is named explicitly overrides the one in `certs_dir`.
    fn tls(&self) -> Result<TlsFiles, ConfigError> {
        let dir = self.parse("certs_dir", parse_path)?;
        let mut files = dir.map(|dir| TlsFiles::from_dir(&dir)).unwrap_or_default();
        let pair = |certificate: &'static str, key: &'static str, pair: &mut Option<Pair>| {
            let named = (self.parse(certificate, parse_path)?, self.parse(key, parse_path)?);
            match named {
                (Some(certificate), Some(key)) => *pair = Some(Pair { certificate, key }),
                (None, None) => {}
                (Some(_), None) => return Err(self.missing_companion(certificate, key)),
                (None, Some(_)) => return Err(self.missing_companion(key, certificate)),
            }
            Ok(())
        };
        pair("tls_cert", "tls_key", &mut files.clients)?;
        pair("tls_peer_cert", "tls_peer_key", &mut files.peers)?;
        if let Some(ca) = self.parse("tls_client_ca", parse_path)? {
            files.client_ca = vec![ca];
        }
        if let Some(ca) = self.parse("tls_peer_ca", parse_path)? {
            files.peer_ca = Some(ca);
        }
        if let Some(list) = self.parse("tls_crl", parse_path)? {
            files.revoked = Some(list);
        }
        match (&files.peers, &files.peer_ca) {
            (Some(_), None) => Err(self.missing_companion("tls_peer_cert", "tls_peer_ca")),
            (None, Some(_)) => Err(self.missing_companion("tls_peer_ca", "tls_peer_cert")),
            (Some(_), Some(_)) | (None, None) => Ok(files),
        }
    }

    /// Returns the JWT settings. Issuer, audience and keys must be set together.
    fn jwt(&self) -> Result<Option<JwtConfig>, ConfigError> {
        let issuer = self.parse("jwt_issuer", parse_text)?;
        let audience = self.parse("jwt_audience", parse_text)?;
        let keys = self.parse("jwt_keys", JwksSource::parse)?;
        let user_claim = self.or_default("jwt_user_claim", parse_text)?;
        let is_set = [
            ("jwt_issuer", issuer.is_some()),
            ("jwt_audience", audience.is_some()),
            ("jwt_keys", keys.is_some()),
        ];
        let first = |wanted| is_set.iter().find(|(_, is_set)| *is_set == wanted);
        if let (Some(&(there, _)), Some(&(missing, _))) = (first(true), first(false)) {
            return Err(self.missing_companion(there, missing));
        }
        let named = issuer.zip(audience).zip(keys);
        Ok(named.map(|((issuer, audience), keys)| JwtConfig { issuer, audience, keys, user_claim }))
    }

    /// Returns the trace settings. Without an endpoint, the other keys are allowed but have no
    /// effect.
    fn tracing(&self) -> Result<Option<TracingConfig>, ConfigError> {
        let sampled_ppm = self.or_default("tracing_sampling_ratio", parse_ratio)?;
        let service_name = self.or_default("tracing_service_name", parse_text)?;
        let endpoint = self.parse("tracing_otlp_endpoint", parse_endpoint)?;
        Ok(endpoint.map(|otlp_endpoint| TracingConfig { otlp_endpoint, sampled_ppm, service_name }))
    }

    /// Returns the error for `key` being set without `other`, which it requires.
    fn missing_companion(&self, key: &'static str, other: &str) -> ConfigError {
        let (value, origin) = self.values.get(key).expect("the caller parsed this key");
        let value = text_of(value).unwrap_or_default();
        refuse(
            key,
            origin,
            &value,
            format!("{} is missing; this setting requires it", origin.spell(other)),
        )
    }

    /// Returns the join token. Error messages never contain it.
    fn join_token(&self) -> Result<Option<JoinToken>, ConfigError> {
        let token = self.parse("join_token", |text| Ok(Secret::new(text)))?;
        let Some(token) = token else { return Ok(None) };
        let (_, origin) = self.values.get("join_token").expect("the token was parsed above");
        if *origin == Origin::Flag {
            let reason = "other users of this machine can read command-line arguments; set \
                          ALLUVIUM_JOIN_TOKEN, or join_token in the configuration file";
            return Err(refuse("join_token", origin, "…", reason.to_owned()));
        }
        if let Some(certs_dir) = self.parse("certs_dir", parse_path)? {
            return Ok(Some(JoinToken { token, certs_dir }));
        }
        let reason = format!("{} is missing; this setting requires it", origin.spell("certs_dir"));
        Err(refuse("join_token", origin, "…", reason))
    }

    fn check_exposure(
        &self,
        config: &Config,
        allow_insecure: bool,
    ) -> Result<Vec<&'static str>, ConfigError> {
        let listeners = [
            ("listen", config.listen, Audience::Clients),
            ("peer_listen", config.peer_listen, Audience::Peers),
            ("http_listen", config.http_listen, Audience::Clients),
            ("pg_listen", config.pg_listen, Audience::Clients),
        ];
        let optional = config.optional_listeners().map(|(key, it)| (key, it, Audience::Clients));
        let listeners = listeners.into_iter().chain(optional);
        let listeners: Vec<Listener> =
            listeners.map(|(key, address, clients)| Listener { key, address, clients }).collect();
        exposure::check(&listeners, &config.tls, allow_insecure).map_err(|refusal| {
            let configured = self.values.get(refusal.key);
            let (value, origin) = configured.expect("default addresses are on loopback");
            refuse(refusal.key, origin, &text_of(value).unwrap_or_default(), refusal.reason)
        })
    }

    /// Rejects two listeners on one port, because the bind error would name neither key.
    fn check_ports(&self, config: &Config) -> Result<(), ConfigError> {
        let mut listeners = vec![
            ("listen", config.listen),
            ("peer_listen", config.peer_listen),
            ("http_listen", config.http_listen),
            ("pg_listen", config.pg_listen),
        ];
        listeners.extend(config.optional_listeners());
        for (index, &(key, addr)) in listeners.iter().enumerate() {
            for &(earlier, taken) in &listeners[..index] {
                let same_host = addr.ip() == taken.ip()
                    || addr.ip().is_unspecified()
                    || taken.ip().is_unspecified();
                if same_host && addr.port() == taken.port() && addr.port() != 0 {
                    // Report the key that the user set; the other may have its default.
                    let configured = if self.values.contains_key(key) { key } else { earlier };
                    let other = if configured == key { earlier } else { key };
                    let reason = format!("{other} already uses this port");
                    let origin =
                        self.values.get(configured).map_or(&Origin::Default, |(_, from)| from);
                    return Err(refuse(configured, origin, &addr.to_string(), reason));
                }
            }
        }
        Ok(())
    }
}

pub(super) fn refuse(key: &str, origin: &Origin, value: &str, reason: String) -> ConfigError {
    let spelled = match origin {
        Origin::File(path) => format!("{}: {key}", path.display()),
        Origin::Default | Origin::Environment | Origin::Flag => origin.spell(key),
    };
    ConfigError::Invalid { key: spelled, value: redact(value), reason }
}

/// Redacts the user information of a URL, which may hold a password.
fn redact(value: &str) -> String {
    match (value.split_once("://"), value.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, host))) => format!("{scheme}://…@{host}"),
        (Some(_), None) | (None, _) => value.to_owned(),
    }
}

/// Returns a scalar as text, and an array as a comma-separated list, which is the syntax of
/// variables and flags. Returns `None` for a table.
pub(super) fn text_of(value: &Value) -> Option<String> {
    match &value.kind {
        ValueKind::Nil => Some(String::new()),
        ValueKind::Array(items) => {
            let texts: Option<Vec<String>> = items.iter().map(text_of).collect();
            texts.map(|texts| texts.join(","))
        }
        ValueKind::Table(_) => None,
        ValueKind::Boolean(_)
        | ValueKind::I64(_)
        | ValueKind::I128(_)
        | ValueKind::U64(_)
        | ValueKind::U128(_)
        | ValueKind::Float(_)
        | ValueKind::String(_) => value.clone().into_string().ok(),
    }
}

fn parse_text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

fn parse_path(text: &str) -> Result<PathBuf, String> {
    Ok(PathBuf::from(text))
}

fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "true" | "1" | "yes" => Ok(true),
        "false" | "0" | "no" => Ok(false),
        _ => Err("must be true or false".into()),
    }
}

fn parse_cluster_version(text: &str) -> Result<u32, String> {
    let version = text.parse().ok().filter(|version| 0 < *version);
    version.ok_or_else(|| "expected a cluster version, such as 10".to_owned())
}

fn parse_connections(text: &str) -> Result<usize, String> {
    let count = text.parse().ok().filter(|count| 0 < *count);
    count.ok_or_else(|| "expected a number of connections, at least 1".to_owned())
}

fn parse_name(text: &str) -> Result<String, String> {
    let fits = text.len() <= 63 && text.starts_with(|c: char| c.is_ascii_alphanumeric());
    let plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if fits && text.chars().all(plain) {
        return Ok(text.to_owned());
    }
    Err("a name is 1 to 63 letters, digits, '.', '_' or '-', and begins with a letter or digit"
        .into())
}

/// Returns true if a client on another machine could reach the node.
fn is_reachable(config: &Config) -> bool {
    let addresses = [config.listen, config.http_listen, config.pg_listen];
    let addresses = Vec::from_iter(addresses.into_iter().chain(config.kafka_listen));
    addresses.iter().any(|address| !address.ip().is_loopback())
}

fn parse_auth(text: &str) -> Result<bool, String> {
    match text {
        "none" => Ok(false),
        "required" => Ok(true),
        _ => Err("must be none or required".into()),
    }
}

fn parse_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("must be text or json".into()),
    }
}

fn parse_filter(text: &str) -> Result<String, String> {
    match tracing_subscriber::EnvFilter::try_new(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(format!("not a log filter: {error}")),
    }
}

/// Parses a ratio into parts per million.
fn parse_ratio(text: &str) -> Result<u32, String> {
    match text.parse::<f64>() {
        Ok(ratio) if (0.0..=1.0).contains(&ratio) => Ok((ratio * 1e6).round() as u32),
        Ok(_) | Err(_) => Err("must be a number from 0 to 1".into()),
    }
}

fn parse_endpoint(text: &str) -> Result<String, String> {
    let address = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    match address.map(split_addr) {
        // The endpoint is logged, so it must not contain credentials.
        Some(Ok((host, _))) if !host.contains('@') => Ok(text.to_owned()),
        Some(Ok(_) | Err(_)) | None => {
            Err("must be http://HOST:PORT or https://HOST:PORT, such as http://127.0.0.1:4317"
                .into())
        }
    }
}

fn parse_memory(text: &str) -> Result<Memory, String> {
    let total_bytes = parse_bytes(text)?;
    if total_bytes < Memory::TOTAL_BYTES_MIN {
        return Err("a node needs at least 64MB".into());
    }
    Ok(Memory::share(total_bytes))
}

fn parse_segment_bytes(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text)?;
    // Smaller segments would be mostly file overhead; larger ones would not fit the tail budget.
    if (64 << 10..=1 << 30).contains(&bytes) {
        return Ok(bytes);
    }
    Err("must be between 64KB and 1GB".into())
}

fn parse_segment_age(text: &str) -> Result<Duration, String> {
    let age = parse_duration(text)?;
    if Duration::from_millis(100) <= age {
        return Ok(age);
    }
    Err("must be at least 100ms".into())
}

fn parse_locality(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut tiers: Vec<(String, String)> = Vec::new();
    for tier in text.split(',') {
        let Some((key, value)) = tier.trim().split_once('=') else {
            return Err(format!("\"{tier}\" is not KEY=VALUE; write region=eu,zone=a"));
        };
        let plain = |word: &str| {
            !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        if !plain(key) || !plain(value) {
            return Err(format!("\"{tier}\": keys and values are letters, digits, '.', '_', '-'"));
        }
        if tiers.iter().any(|(taken, _)| taken == key) {
            return Err(format!("\"{key}\" is given twice"));
        }
        tiers.push((key.to_owned(), value.to_owned()));
    }
    Ok(tiers)
}

/// Parses a host. It has no port because each listener has its own.
fn parse_host(text: &str) -> Result<String, String> {
    let plain = text.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c));
    match text.parse::<std::net::Ipv6Addr>() {
        Ok(ip) => Ok(format!("[{ip}]")),
        Err(_) if plain && !text.contains(':') => Ok(text.to_owned()),
        Err(_) => Err("must be a host name or an IP address, without a port".into()),
    }
}

/// Parses a listen address, and resolves its host if that is a name.
fn resolve(text: &str) -> Result<SocketAddr, String> {
    let (host, port) = split_addr(text)?;
    if let Ok(ip) = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return Ok(SocketAddr::new(ip, port));
    }
    let mut found: Vec<SocketAddr> = match (host, port).to_socket_addrs() {
        Ok(addrs) => addrs.collect(),
        Err(error) => return Err(format!("\"{host}\" cannot be resolved: {error}")),
    };
    // `localhost` often resolves to ::1 first, but clients default to 127.0.0.1.
    found.sort_by_key(SocketAddr::is_ipv6);
    found.first().copied().ok_or_else(|| format!("\"{host}\" has no addresses"))
}

/// Splits `HOST:PORT` or `[IPV6]:PORT` into host and port.
pub fn split_addr(text: &str) -> Result<(&str, u16), String> {
    let form = "an address is HOST:PORT, such as 127.0.0.1:7400";
    let (host, port) = text.rsplit_once(':').ok_or_else(|| format!("no port; {form}"))?;
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if host.is_empty() || host.contains(['/', ' ']) || (host.contains(':') && !bracketed) {
        return Err(form.to_owned());
    }
    let port =
        port.parse().map_err(|_| format!("\"{port}\" is not a port (0 to 65535); {form}"))?;
    Ok((host, port))
}
