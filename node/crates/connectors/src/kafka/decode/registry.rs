//! The client of a schema registry with Confluent's API.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use prost_reflect::FileDescriptor;
use reqwest::{StatusCode, Url};
use serde_json::Value;

use super::avro_schema::AvroSchema;
use super::protobuf_schema;
use crate::error::root_cause;
use crate::files::GuardedClient;
use crate::{ConnectorError, Connectors, Result, Settings, blocking};

/// The most schemas that are remembered. A full cache is cleared.
const CACHED_MAX: usize = 256;

const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The most schemas to which one refers, directly or not.
const REFERENCES_MAX: usize = 100;

/// The registry's codes for an unknown subject, version and schema.
const NOT_FOUND: [u64; 3] = [40_401, 40_402, 40_403];

/// A registered schema.
#[derive(Clone, Debug)]
pub(super) enum Schema {
    Avro(Arc<AvroSchema>),
    Protobuf(FileDescriptor),
    /// A JSON Schema. Values are read like any other JSON.
    Json,
}

/// A registry and the schemas that it has returned. A schema never changes.
pub struct Registry {
    http: GuardedClient,
    url: Url,
    login: Option<(String, Option<String>)>,
    cached: Mutex<HashMap<u32, Schema>>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").field("url", &self.url.as_str()).finish_non_exhaustive()
    }
}

impl Connectors {
    /// Returns the registry of a Kafka server, if it names one.
    pub fn registry_of(&self, settings: &Settings) -> Result<Option<Registry>> {
        let Some(url) = settings.get("schema_registry") else { return Ok(None) };
        let option = |name| settings.get(name).map(str::to_owned);
        let login =
            option("schema_registry_user").map(|it| (it, option("schema_registry_password")));
        Ok(Some(Registry { login, ..Registry::at(self.http.clone(), Registry::parse_url(url)?) }))
    }
}

impl Registry {
    fn at(http: GuardedClient, url: Url) -> Registry {
        Registry { http, url, login: None, cached: Mutex::default() }
    }

    /// Returns the registry of the node's own listener. Its URL may have a user and a password.
    pub(crate) fn configured(http: GuardedClient, url: &str) -> Result<Registry> {
        let invalid = || ConnectorError::Invalid("kafka_schema_registry is not a URL".into());
        let mut url = Url::parse(url).map_err(|_| invalid())?;
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let user = Some(url.username()).filter(|user| !user.is_empty());
        let login = user.map(|user| (decoded(user), url.password().map(decoded)));
        url.set_password(None).and(url.set_username("")).map_err(|()| invalid())?;
        Ok(Registry { login, ..Registry::at(http, Registry::parse_url(url.as_str())?) })
    }

    pub(crate) fn parse_url(text: &str) -> Result<Url> {
        let is_plain = |url: &Url| url.username().is_empty() && url.password().is_none();
        let url = Url::parse(text).ok().filter(|it| ["http", "https"].contains(&it.scheme()));
        url.filter(is_plain).ok_or_else(|| {
            let reason = "schema_registry takes a URL with https:// or http://, and no password";
            ConnectorError::Invalid(reason.into())
        })
    }

    /// Returns a schema. The error is [`ConnectorError::Invalid`] if the record that names the
    /// schema is at fault.
    pub(super) async fn schema(&self, id: u32) -> Result<Schema> {
        if let Some(schema) = self.cached.lock().get(&id) {
            return Ok(schema.clone());
        }
        let schema = self.load(id).await?;
        let mut cached = self.cached.lock();
        if CACHED_MAX <= cached.len() {
            cached.clear();
        }
        cached.insert(id, schema.clone());
        Ok(schema)
    }

    async fn load(&self, id: u32) -> Result<Schema> {
        let response = self.fetch(&format!("schemas/ids/{id}")).await?;
        let kind = response["schemaType"].as_str().unwrap_or("AVRO").to_owned();
        if kind == "JSON" {
            return Ok(Schema::Json);
        }
        let texts = self.with_references(id, response).await?;
        blocking(move || {
            let schema = match kind.as_str() {
                "AVRO" => AvroSchema::parse(texts.iter().map(|(_, text)| text.as_str()))
                    .map(|schema| Schema::Avro(schema.into())),
                "PROTOBUF" => protobuf_schema::compile(&texts).map(Schema::Protobuf),
                _ => Err("it is not Avro, Protobuf or JSON".into()),
            };
            schema.map_err(|reason| ConnectorError::Invalid(format!("schema {id}: {reason}")))
        })
        .await
    }

    /// Returns the names and texts of a schema and of all that it needs, each after its references.
    async fn with_references(&self, id: u32, response: Value) -> Result<Vec<(String, String)>> {
        let mut texts = Vec::new();
        let mut seen = HashSet::new();
        let mut open = vec![(id.to_string(), response)];
        while let Some((name, response)) = open.last() {
            let mut references = response["references"].as_array().into_iter().flatten();
            let Some(reference) = references.find(|next| seen.insert(next.to_string())) else {
                let text = response["schema"].as_str();
                let text = text.ok_or_else(|| self.unavailable("the response has no schema"))?;
                texts.push((name.clone(), text.to_owned()));
                open.pop();
                continue;
            };
            if REFERENCES_MAX < seen.len() {
                let reason = format!("schema {id} has more than {REFERENCES_MAX} references");
                return Err(ConnectorError::Invalid(reason));
            }
            let [name, subject] =
                ["name", "subject"].map(|key| reference[key].as_str().unwrap_or_default());
            let subject = utf8_percent_encode(subject, NON_ALPHANUMERIC);
            let version = reference["version"].as_i64().unwrap_or(-1);
            let path = format!("subjects/{subject}/versions/{version}?deleted=true");
            open.push((name.to_owned(), self.fetch(&path).await?));
        }
        Ok(texts)
    }

    async fn fetch(&self, path: &str) -> Result<Value> {
        let failed = |error: reqwest::Error| self.unavailable(root_cause(&error));
        let url = format!("{}/{path}", self.url.as_str().trim_end_matches('/'));
        let mut request = self.http.client(&self.url).await?.get(url);
        if let Some((user, password)) = &self.login {
            request = request.basic_auth(user, password.as_ref());
        }
        let (mut response, mut body) = (request.send().await.map_err(failed)?, Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            body.extend_from_slice(&chunk);
            if RESPONSE_BYTES_MAX < body.len() {
                if response.status() != StatusCode::OK {
                    break;
                }
                return Err(ConnectorError::Invalid(format!("{path} is larger than 1 MiB")));
            }
        }
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        match response.status() {
            StatusCode::OK => Ok(body),
            // A wrong URL gives 404 too, but not these codes, and must not make good records bad.
            StatusCode::NOT_FOUND if NOT_FOUND.iter().any(|code| body["error_code"] == *code) => {
                Err(ConnectorError::Invalid(format!("the registry has no {path}")))
            }
            status => Err(self.unavailable(status)),
        }
    }

    fn unavailable(&self, cause: impl std::fmt::Display) -> ConnectorError {
        ConnectorError::Unavailable(format!("the schema registry at {}: {cause}", self.url))
    }
}
