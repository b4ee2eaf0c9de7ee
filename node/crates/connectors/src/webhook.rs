//! Posts JSON to a web address, with the headers of the Standard Webhooks specification.
//!
//! An error names only the origin of the address, because its path or query may be a token. It
//! never quotes a response, which may repeat them.

use std::time::Duration;

use alluvium_base::clock;
use alluvium_base::crypto::hmac;
use alluvium_core::foreign::{ForeignCatalog, Remote, SIGNING_SECRET};
use alluvium_core::time::Time;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use chrono::DateTime;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Response, StatusCode, Url};

use crate::error::root_cause;
use crate::files::GuardedClient;
use crate::{ConnectorError, Connectors, Result};

/// The time within which an endpoint must respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest wait that an endpoint can ask for.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// The shortest key that the specification allows.
const KEY_BYTES_MIN: usize = 24;

/// The receiver of a webhook sink.
pub struct Endpoint {
    http: GuardedClient,
    url: Url,
    /// Each key signs every request. There are several while one replaces another.
    keys: Vec<Vec<u8>>,
}

/// The reason why a request may not have been accepted.
#[derive(Debug)]
pub struct Undelivered {
    /// The cause and the remedy.
    pub reason: String,
    /// The time for which the endpoint has asked to be left alone, or zero.
    pub retry_after: Duration,
}

impl Connectors {
    /// Returns the endpoint at a web address, if this node may connect to it. Nothing is sent.
    pub async fn endpoint(&self, catalog: &ForeignCatalog, remote: &Remote) -> Result<Endpoint> {
        let text = remote.to_string();
        let settings = self.settings_at(catalog, remote.server(), &self.locate(&text)?)?;
        let keys = match settings.as_ref().and_then(|settings| settings.get(SIGNING_SECRET)) {
            Some(secret) => decode_keys(secret)?,
            None => Vec::new(),
        };
        let url = Url::parse(&text).map_err(|error| ConnectorError::Invalid(error.to_string()))?;
        self.http.client(&url).await?;
        Ok(Endpoint { http: self.http.clone(), url, keys })
    }
}

impl Endpoint {
    /// Returns true if requests have a signature.
    #[must_use]
    pub fn is_signed(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Posts a body once, with `id` as its idempotency key. Only a status of 2xx accepts it.
    pub async fn post(&self, id: &str, body: &str) -> std::result::Result<(), Undelivered> {
        let response = self.send(id, body).await.map_err(|error| Undelivered {
            reason: error.to_string(),
            retry_after: Duration::ZERO,
        })?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let asked = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        Err(Undelivered {
            reason: format!("{} responded with {status}; {}", self.origin(), remedy(status)),
            retry_after: asked.and_then(|text| wait_of(text, clock::now())).unwrap_or_default(),
        })
    }

    async fn send(&self, id: &str, body: &str) -> Result<Response> {
        let client = self.http.client(&self.url).await?;
        let timestamp = clock::now().0 / 1_000_000;
        let mut request = client
            .post(self.url.clone())
            .timeout(REQUEST_TIMEOUT)
            .header(CONTENT_TYPE, "application/json")
            .header("idempotency-key", id)
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp.to_string());
        if self.is_signed() {
            request = request.header("webhook-signature", sign(&self.keys, id, timestamp, body));
        }
        request.body(body.to_owned()).send().await.map_err(|error| {
            ConnectorError::Unavailable(format!(
                "no response from {}: {}; check that the endpoint runs and can be reached",
                self.origin(),
                root_cause(&error.without_url())
            ))
        })
    }

    fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }
}

/// Decodes the keys of a secret, which are separated by spaces.
fn decode_keys(secret: &str) -> Result<Vec<Vec<u8>>> {
    let decode = |text: &str| {
        let key = BASE64.decode(text.strip_prefix("whsec_").unwrap_or(text)).ok()?;
        (KEY_BYTES_MIN <= key.len()).then_some(key)
    };
    let keys: Option<Vec<Vec<u8>>> = secret.split_whitespace().map(decode).collect();
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| {
        ConnectorError::Invalid(format!(
            "{SIGNING_SECRET} must be whsec_ and at least {KEY_BYTES_MIN} bytes in base64; \
             `openssl rand -base64 32` makes those"
        ))
    })
}

/// Returns the value of the header `webhook-signature`.
fn sign(keys: &[Vec<u8>], id: &str, timestamp: i64, body: &str) -> String {
    let content = format!("{id}.{timestamp}.{body}");
    let tags = keys.iter().map(|key| BASE64.encode(hmac(key, content.as_bytes())));
    Vec::from_iter(tags.map(|tag| format!("v1,{tag}"))).join(" ")
}

/// Returns the wait that a `Retry-After` asks for, in seconds or as a date.
fn wait_of(retry_after: &str, now: Time) -> Option<Duration> {
    let wait = match retry_after.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let date = DateTime::parse_from_rfc2822(retry_after).ok()?;
            Time(date.timestamp_micros()).since(now)
        }
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

fn remedy(status: StatusCode) -> &'static str {
    match status.as_u16() {
        300..=399 => "redirects are not followed, so create the sink with the final address",
        401 | 403 => "check that the endpoint has the signing_secret of the sink's server",
        404 | 405 | 410 => "restore the endpoint, or create the sink with another address",
        413 => "raise the endpoint's limit, or create the sink with a lower batch_rows",
        429 => "raise the endpoint's rate limit if the sink stays behind",
        _ => "see the endpoint's log; the request is repeated until it is accepted",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date_and_is_bounded() {
        let seconds = |text| wait_of(text, Time(60_000_000)).map(|wait| wait.as_secs());
        assert_eq!(seconds("7"), Some(7));
        assert_eq!(seconds("Thu, 01 Jan 1970 00:01:30 GMT"), Some(30));
        assert_eq!(seconds("Thu, 01 Jan 1970 00:00:30 GMT"), Some(0));
        assert_eq!(seconds("999999999"), Some(3_600));
        assert_eq!(seconds("soon"), None);
    }
}
