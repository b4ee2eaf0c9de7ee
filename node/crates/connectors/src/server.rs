//! Checks the options of servers.

use alluvium_core::foreign::{SIGNING_SECRET, Server, Wrapper};
use alluvium_formats::suggest;

use crate::files::Location;
use crate::postgres::check_settings;
use crate::{ConnectorError, Result, Settings, kafka};

/// The options whose value must come from a secret.
const SECRET_OPTIONS: [&str; 8] = [
    "password",
    "secret_access_key",
    "session_token",
    "access_key",
    "sas_token",
    "ssl_key_pem",
    "schema_registry_password",
    SIGNING_SECRET,
];

/// Checks the options of a server, without connecting to it.
pub fn check_server(name: &str, server: &Server) -> Result<()> {
    let known: &[&str] = match server.wrapper {
        Wrapper::Postgres => {
            &["host", "port", "dbname", "user", "password", "sslmode", "sslrootcert"]
        }
        Wrapper::S3 => {
            &["url", "endpoint", "region", "access_key_id", "secret_access_key", "session_token"]
        }
        Wrapper::Azure => &["url", "endpoint", "account", "access_key", "sas_token"],
        Wrapper::Http => &["url", SIGNING_SECRET],
        Wrapper::File => &["url"],
        Wrapper::Kafka => kafka::OPTIONS,
    };
    let invalid = |reason| Err(ConnectorError::Invalid(reason));
    for option in server.options.keys().chain(server.secrets.keys()) {
        if !known.contains(&option.as_str()) {
            let (hint, known) = (suggest::hint(option, known.iter().copied()), known.join(", "));
            return invalid(format!("there is no option {option}{hint}; the options are {known}"));
        }
        let is_secret = server.secrets.contains_key(option);
        if SECRET_OPTIONS.contains(&option.as_str()) && !is_secret {
            return invalid(format!(
                "{option} must not be stored as text: run CREATE SECRET name AS '…', and write \
                 {option} SECRET name"
            ));
        }
        if is_secret && !SECRET_OPTIONS.contains(&option.as_str()) && option != "access_key_id" {
            return invalid(format!(
                "{option} appears in plans and errors, so it cannot be a secret"
            ));
        }
    }
    let (wrapper, values) = (server.wrapper, server.options.clone());
    let settings = Settings { name: name.to_owned(), wrapper, values };
    if wrapper == Wrapper::Postgres {
        return check_settings(&settings);
    }
    if wrapper == Wrapper::Kafka {
        return kafka::check_settings(&settings);
    }
    let url = settings.required("url")?;
    if Location::parse(url)?.wrapper != wrapper {
        return invalid(format!("{url} is not a URL for the wrapper {}", wrapper.name()));
    }
    if let Some(endpoint) = settings.get("endpoint")
        && Location::parse(endpoint)?.wrapper != Wrapper::Http
    {
        return invalid("endpoint must start with https:// or http://".into());
    }
    if wrapper == Wrapper::Azure {
        settings.required("account")?;
    }
    Ok(())
}
