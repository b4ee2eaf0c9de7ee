//! The settings of topics: DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.
//!
//! `retention.ms` is the stream's retention. The other settings are its option `topic_settings`.

use std::collections::BTreeMap;

use alluvium_connectors::kafka::Record;
use alluvium_core::schema::topic::TopicOptions;
use alluvium_core::stream::StreamDefinition;
use alluvium_core::topic_settings::{CLEANUP_POLICY, DELETE_RECORDS};
use alluvium_formats::rows::BATCH_BYTES_MAX;
use alluvium_formats::sql::ddl;
use alluvium_formats::topic_settings::{self, MAX_MESSAGE_BYTES, RETENTION_MS};
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
};

use super::refusal::{Refusal, Result, code, message};
use super::topics::Topics;

/// The type of resource, and the source of a setting, that stand for a topic.
const TOPIC_RESOURCE: i8 = 2;
pub(super) const TOPIC_SOURCE: i8 = 1;

/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// The source of a setting that a topic has not chosen.
const DEFAULT_SOURCE: i8 = 5;

/// The values that are described for settings which a topic has not chosen.
const DEFAULTS: [(&str, &str); 6] = [
    ("delete.retention.ms", "86400000"),
    ("message.timestamp.type", "CreateTime"),
    ("min.cleanable.dirty.ratio", "0.5"),
    ("min.compaction.lag.ms", "0"),
    ("retention.bytes", "-1"),
    (RETENTION_MS, "-1"),
];

/// The settings that a topic has chosen, including `retention.ms`.
#[derive(Default)]
pub(super) struct Settings(pub TopicOptions);

impl Settings {
    pub fn of(definition: &StreamDefinition) -> Settings {
        let mut topic = definition.schema.topic().clone();
        if let Some(time) = definition.retention {
            topic.settings.insert(RETENTION_MS.into(), time.as_millis().to_string());
            // SQL can give a retention to a compacted topic.
            if !topic.deletes() {
                topic.settings.insert(CLEANUP_POLICY.into(), "compact,delete".into());
            }
        }
        Settings(topic)
    }

    /// Changes a setting, or with `None` restores its default.
    pub fn set(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        self.0.settings.remove(name);
        if let Some(value) = value {
            let value = topic_settings::checked(name, value)
                .map_err(|reason| Refusal::new(Code::InvalidConfig, reason))?;
            self.0.settings.insert(name.to_owned(), value);
        }
        Ok(())
    }

    /// Refuses tiered storage if the node has none, unless the topic had asked for it `before`.
    pub fn check_storage(&self, topics: &Topics, before: &Settings) -> Result<()> {
        if topics.node().tier.is_none()
            && let Some(reason) = self.0.refusal_without_tier(Some(&before.0))
        {
            return Err(Refusal::new(Code::InvalidConfig, reason));
        }
        Ok(())
    }

    /// Returns the statement that gives these settings to a stream.
    pub fn alter_statement(&self, definition: &StreamDefinition) -> String {
        let mut options = topic_settings::options(&self.0).to_vec();
        let replicas =
            self.0.replicas_min().filter(|count| u64::from(definition.replicas) < *count);
        options.extend(replicas.map(|count| format!("replicas = {count}")));
        format!("ALTER STREAM {} SET ({})", ddl::qualified(&definition.name), options.join(", "))
    }

    fn apply(&mut self, change: &AlterableConfig) -> Result<()> {
        let name = change.name.as_str();
        match change.config_operation {
            SET => self.set(name, change.value.as_deref()),
            DELETE => self.set(name, None),
            APPEND | SUBTRACT if name == CLEANUP_POLICY => {
                let present = self.0.settings.get(name).map_or("delete", String::as_str);
                let given = Vec::from_iter(
                    change.value.as_deref().unwrap_or_default().split(',').map(str::trim),
                );
                let mut items = Vec::from_iter(
                    present.split_terminator(',').filter(|item| !given.contains(item)),
                );
                if change.config_operation == APPEND {
                    items.extend(given);
                }
                let list = items.join(",");
                self.set(name, Some(&list))
            }
            _ => {
                Err(Refusal::new(Code::InvalidConfig, format!("{name} takes only SET and DELETE")))
            }
        }
    }
}

/// Applies a topic's rules for keys and times to records that arrive at `now`, in milliseconds.
pub(super) fn admit(topic: &TopicOptions, records: &mut [Record], now: i64) -> Result<()> {
    if topic.is_compacted() && records.iter().any(|record| record.key.is_none()) {
        return Err(Refusal::new(
            Code::InvalidRecord,
            "a compacted topic takes no record without a key",
        ));
    }
    if topic.has_append_times() {
        records.iter_mut().for_each(|record| record.timestamp = Some(now));
    }
    let either = topic.number("message.timestamp.difference.max.ms");
    let before = topic.number("message.timestamp.before.max.ms").or(either);
    let after = topic.number("message.timestamp.after.max.ms").or(either);
    for time in records.iter().filter_map(|record| record.timestamp) {
        let limit = if time < now { before } else { after };
        if let Some(limit) = limit.filter(|limit| *limit < time.abs_diff(now)) {
            let reason = format!("the topic takes no time that is over {limit} ms from {now}");
            return Err(Refusal::new(Code::InvalidTimestamp, reason));
        }
    }
    Ok(())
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
        let mut chosen = Settings::default();
        let settings = match resource.resource_type {
            TOPIC_RESOURCE => {
                let served = topics.describe(&resource.resource_name).await;
                served.map(|served| {
                    chosen = Settings::of(&served.stream.definition);
                    described(&served.stream.definition)
                })
            }
            _ => Ok(BTreeMap::new()),
        };
        let wanted = resource.configuration_keys.unwrap_or_default();
        let configs = settings.iter().flatten().map(|(name, value)| {
            let config = DescribeConfigsResourceResult::default().with_name(name.clone().into());
            let source =
                if chosen.0.settings.contains_key(name) { TOPIC_SOURCE } else { DEFAULT_SOURCE };
            config.with_value(Some(value.clone().into())).with_config_source(source)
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

pub(super) fn described(definition: &StreamDefinition) -> BTreeMap<String, String> {
    let topic = definition.schema.topic();
    // Kafka Connect requires its topics to be compacted, and earlier releases stored no policy.
    let is_compacted = definition.retention.is_none() && topic.name.is_none();
    let policy = if is_compacted { "compact" } else { "delete" };
    let bytes_max = batch_bytes_max(definition).unwrap_or(usize::MAX).min(BATCH_BYTES_MAX);
    let defaults = DEFAULTS.into_iter().chain([(CLEANUP_POLICY, policy)]);
    let mut settings =
        BTreeMap::from_iter(defaults.map(|(name, value)| (name.to_owned(), value.to_owned())));
    settings.extend(Settings::of(definition).0.settings);
    settings.insert(MAX_MESSAGE_BYTES.into(), bytes_max.to_string());
    settings
}

pub(super) async fn alter(
    topics: &Topics,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut responses = Vec::new();
    for resource in request.resources {
        let edit = |settings: &mut Settings| {
            resource.configs.iter().try_for_each(|change| settings.apply(change))
        };
        let altered = change(
            topics,
            resource.resource_type,
            &resource.resource_name,
            request.validate_only,
            edit,
        )
        .await;
        let response = AlterConfigsResourceResponse::default()
            .with_error_code(code(&altered))
            .with_error_message(message(&altered))
            .with_resource_type(resource.resource_type);
        responses.push(response.with_resource_name(resource.resource_name));
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

/// Serves AlterConfigs, which restores the default of each setting that it leaves out.
pub(super) async fn replace(topics: &Topics, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut responses = Vec::new();
    for resource in request.resources {
        let edit = |settings: &mut Settings| {
            settings.0.settings.retain(|name, _| name == DELETE_RECORDS);
            resource
                .configs
                .iter()
                .try_for_each(|config| settings.set(&config.name, config.value.as_deref()))
        };
        let altered = change(
            topics,
            resource.resource_type,
            &resource.resource_name,
            request.validate_only,
            edit,
        )
        .await;
        let response = alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(code(&altered))
            .with_error_message(message(&altered))
            .with_resource_type(resource.resource_type);
        responses.push(response.with_resource_name(resource.resource_name));
    }
    AlterConfigsResponse::default().with_responses(responses)
}

async fn change(
    topics: &Topics,
    resource_type: i8,
    name: &str,
    only_validates: bool,
    edit: impl FnOnce(&mut Settings) -> Result<()>,
) -> Result<()> {
    let invalid = |reason| Err(Refusal::new(Code::InvalidRequest, reason));
    if resource_type != TOPIC_RESOURCE {
        return invalid("only topics have settings");
    }
    // The statement writes back the settings that the request leaves alone.
    topics.catch_up().await?;
    let served = topics.describe_own(name).await?;
    if topics.is_view(&served) {
        return invalid("the topic is a view; change its history with SQL");
    }
    let definition = &served.stream.definition;
    let mut settings = Settings::of(definition);
    edit(&mut settings)?;
    settings.check_storage(topics, &Settings::of(definition))?;
    if only_validates { Ok(()) } else { topics.run(settings.alter_statement(definition)).await }
}
