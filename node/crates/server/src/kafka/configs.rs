//! The settings of topics: DescribeConfigs and IncrementalAlterConfigs.
//!
//! `retention.ms` is the stream's retention. The other settings are its option `topic_settings`.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::stream::StreamDefinition;
use alluvium_formats::rows::BATCH_BYTES_MAX;
use alluvium_formats::sql::ddl;
use alluvium_formats::topic_settings::{self, CLEANUP_POLICY, MAX_MESSAGE_BYTES};
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};

use super::refusal::{Refusal, Result, code, message};
use super::topics::Topics;

/// The type of resource, and the source of a setting, that stand for a topic.
const TOPIC_RESOURCE: i8 = 2;
const TOPIC_SOURCE: i8 = 1;

/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

const RETENTION_MS: &str = "retention.ms";

/// The settings of a topic that is being created or changed.
#[derive(Default)]
pub(super) struct Settings {
    retention: Option<Duration>,
    others: BTreeMap<String, String>,
}

impl Settings {
    /// Changes a setting, or with `None` restores its default.
    pub fn set(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        let invalid = |reason: &str| Refusal::new(Code::InvalidConfig, reason);
        match (name, value.map(|value| value.replace(' ', ""))) {
            (RETENTION_MS, value) => {
                let ms = value.map_or(Ok(-1), |text| text.parse::<i64>());
                let ms = ms.map_err(|_| invalid("retention.ms must be a number"))?;
                let ms = u64::try_from(ms).ok().filter(|_| ms != i64::MAX);
                self.retention = ms.map(Duration::from_millis);
            }
            (_, Some(value)) => {
                topic_settings::check(name, &value).map_err(|reason| invalid(&reason))?;
                self.others.insert(name.to_owned(), value);
            }
            (_, None) => drop(self.others.remove(name)),
        }
        Ok(())
    }

    /// Returns the option `retention`. A compacted topic keeps every key by keeping everything.
    pub fn retention_option(&self) -> String {
        let expires = self.others.get(CLEANUP_POLICY).is_none_or(|policy| policy != "compact");
        match self.retention.filter(|_| expires) {
            Some(time) => {
                format!("retention = '{} seconds'", time.as_millis().div_ceil(1_000).max(1))
            }
            None => "retention = 'forever'".into(),
        }
    }

    /// Returns the option `topic_settings`. No valid setting has a quote.
    pub fn others_option(&self) -> String {
        format!("topic_settings = '{}'", topic_settings::text(&self.others))
    }
}

/// Returns the most bytes that a batch may have as it is sent, if the topic sets that.
pub(super) fn batch_bytes_max(definition: &StreamDefinition) -> Option<usize> {
    definition.schema.topic().settings.get(MAX_MESSAGE_BYTES)?.parse().ok()
}

/// Describes topics. A broker has no settings.
pub(super) async fn describe(
    topics: &Topics,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let mut results = Vec::new();
    for resource in request.resources {
        let settings = match resource.resource_type {
            TOPIC_RESOURCE => {
                let served = topics.describe(&resource.resource_name).await;
                served.map(|served| described(&served.stream.definition))
            }
            _ => Ok(BTreeMap::new()),
        };
        let wanted = resource.configuration_keys.unwrap_or_default();
        let configs = settings.iter().flatten().map(|(name, value)| {
            let config = DescribeConfigsResourceResult::default().with_name(name.clone().into());
            config.with_value(Some(value.clone().into())).with_config_source(TOPIC_SOURCE)
        });
        let configs = configs.filter(|config| wanted.is_empty() || wanted.contains(&config.name));
        let result = DescribeConfigsResult::default()
            .with_configs(configs.collect())
            .with_error_code(code(&settings))
            .with_error_message(message(&settings))
            .with_resource_type(resource.resource_type);
        results.push(result.with_resource_name(resource.resource_name));
    }
    DescribeConfigsResponse::default().with_results(results)
}

fn described(definition: &StreamDefinition) -> BTreeMap<String, String> {
    let topic = definition.schema.topic();
    // Kafka Connect requires its topics to be compacted, and earlier releases stored no policy.
    let is_compacted = definition.retention.is_none() && topic.name.is_none();
    let policy = if is_compacted { "compact" } else { "delete" };
    let retention = definition.retention.map_or("-1".into(), |time| time.as_millis().to_string());
    let bytes_max = batch_bytes_max(definition).unwrap_or(usize::MAX).min(BATCH_BYTES_MAX);
    let mut settings = topic.settings.clone();
    settings.entry(CLEANUP_POLICY.into()).or_insert_with(|| policy.into());
    settings.insert(RETENTION_MS.into(), retention);
    settings.insert("retention.bytes".into(), "-1".into());
    settings.insert(MAX_MESSAGE_BYTES.into(), bytes_max.to_string());
    settings
}

pub(super) async fn alter(
    topics: &Topics,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut responses = Vec::new();
    for resource in request.resources {
        let altered = match alter_statement(topics, &resource).await {
            Ok(sql) if !request.validate_only => topics.run(sql).await,
            checked => checked.map(drop),
        };
        let response = AlterConfigsResourceResponse::default()
            .with_error_code(code(&altered))
            .with_error_message(message(&altered))
            .with_resource_type(resource.resource_type);
        responses.push(response.with_resource_name(resource.resource_name));
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

async fn alter_statement(topics: &Topics, resource: &AlterConfigsResource) -> Result<String> {
    let invalid = |reason| Err(Refusal::new(Code::InvalidRequest, reason));
    if resource.resource_type != TOPIC_RESOURCE {
        return invalid("only topics have settings");
    }
    // The statement writes back the settings that the request leaves alone.
    topics.catch_up().await?;
    let served = topics.describe(&resource.resource_name).await?;
    if topics.is_view(&served) {
        return invalid("the topic is a view; change its history with SQL");
    }
    let definition = &served.stream.definition;
    let others = definition.schema.topic().settings.clone();
    let mut settings = Settings { retention: definition.retention, others };
    for config in &resource.configs {
        match config.config_operation {
            SET => settings.set(&config.name, config.value.as_deref())?,
            DELETE => settings.set(&config.name, None)?,
            _ => return invalid("APPEND and SUBTRACT are not supported; SET the whole value"),
        }
    }
    let name = ddl::qualified(&definition.name);
    Ok(format!(
        "ALTER STREAM {name} SET ({}, {})",
        settings.retention_option(),
        settings.others_option()
    ))
}
