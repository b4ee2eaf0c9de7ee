//! Identifies the client and the protocol behind a request.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use alluvium_core::meta::access::caller::Caller;
use alluvium_query::settings::{SessionSettings, SettingValues};

/// The header with which a call or request defines a setting, as in `app.tenant=acme`.
pub const SETTING_HEADER: &str = "alluvium-setting";

/// The protocol over which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// gRPC.
    Grpc,
    /// Arrow Flight SQL.
    Flight,
    /// The PostgreSQL protocol.
    Postgres,
    /// HTTP.
    Http,
    /// Kafka's protocol.
    Kafka,
}

impl Protocol {
    /// Returns the name used in system tables, traces and the audit log.
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Grpc => "grpc",
            Protocol::Flight => "flight",
            Protocol::Postgres => "postgres",
            Protocol::Http => "http",
            Protocol::Kafka => "kafka",
        }
    }
}

/// The identity and address of the client that sent a request.
#[derive(Clone, Debug)]
pub struct ClientContext {
    /// The role whose privileges apply: the authenticated user, unless it has run `SET ROLE`.
    pub caller: Caller,
    /// The client's address, if known.
    pub client: Option<SocketAddr>,
    /// The settings of the client's session or request.
    pub settings: Arc<SessionSettings>,
}

impl ClientContext {
    /// Returns the context of a client that has changed no setting.
    pub fn new(caller: Caller, client: Option<SocketAddr>) -> ClientContext {
        static DEFAULTS: LazyLock<Arc<SessionSettings>> = LazyLock::new(Arc::default);
        ClientContext { caller, client, settings: Arc::clone(&DEFAULTS) }
    }

    /// Returns the authenticated user, by whom quotas and the audit log go.
    pub fn user(&self) -> Caller {
        self.settings.user(&self.caller)
    }
}

/// Parses the values of [`SETTING_HEADER`]. Returns `None` if there are none.
///
/// # Errors
/// Fails for a value that does not define a setting of an application.
pub fn header_settings<'a>(
    headers: impl Iterator<Item = &'a [u8]>,
) -> Result<Option<Arc<SessionSettings>>, String> {
    let mut values: Option<SettingValues> = None;
    for header in headers {
        let setting = str::from_utf8(header).ok().and_then(|text| text.split_once('='));
        let Some((name, value)) = setting else {
            return Err(format!("{SETTING_HEADER} must be UTF-8 text such as app.tenant=acme"));
        };
        let defined = values.get_or_insert_default().define(name, value);
        defined.map_err(|error| format!("{SETTING_HEADER}: {error}"))?;
    }
    Ok(values.map(|values| Arc::new(SessionSettings::of_request(values))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_defines_only_a_setting_of_an_application() {
        let parse = |header: &[u8]| header_settings([header].into_iter());
        let settings = parse(b"App.Tenant=a=b").unwrap().unwrap();
        assert_eq!(settings.session.values().get("app.tenant"), Some("a=b"));
        for header in [&b"role=admin"[..], b"alluvium.spread_queries=on", b"app.x", b"app.x=\xff"] {
            assert!(parse(header).is_err(), "{header:?}");
        }
        assert!(header_settings(std::iter::empty()).unwrap().is_none());
    }
}
