//! The parts of Metadata, CreateTopics and DeleteTopics that came with topic ids (KIP-516) and with
//! the description of a new topic (KIP-525).

use std::collections::BTreeMap;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::create_topics_response::CreatableTopicConfigs;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    MetadataRequest, MetadataResponse, TopicName,
};

use super::configs;
use super::topics::{Topics, topic_id};

pub(super) async fn metadata(
    topics: &Topics,
    mut request: MetadataRequest,
    version: i16,
) -> MetadataResponse {
    let mut names = None;
    let mut unknown = Vec::new();
    for asked in request.topics.iter_mut().flatten() {
        if asked.topic_id.is_nil() || asked.name.as_ref().is_some_and(|name| !name.is_empty()) {
            continue;
        }
        let names = names.get_or_insert_with(|| names_by_id(topics));
        asked.name = names.get(&asked.topic_id.simple().to_string()).cloned();
        if asked.name.is_none() {
            let topic = MetadataResponseTopic::default().with_topic_id(asked.topic_id);
            unknown.push(topic.with_error_code(Code::UnknownTopicId.code()));
        }
    }
    let mut response = topics.metadata(request, version).await;
    response.topics.extend(unknown);
    response
}

pub(super) async fn create(topics: &Topics, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let mut response = topics.create_all(request).await;
    for result in response.topics.iter_mut().filter(|result| result.error_code == 0) {
        let Ok(served) = topics.describe(&result.name).await else { continue };
        let stream = &served.stream;
        result.topic_id = topic_id(topics, stream).parse().unwrap_or_default();
        result.num_partitions = stream.definition.partitions.cast_signed();
        result.replication_factor = topics.brokers.replicas(stream.groups[0]).len() as i16;
        let settings = configs::described(&stream.definition).into_iter().map(|(name, value)| {
            let setting = CreatableTopicConfigs::default().with_name(name.into());
            setting.with_value(Some(value.into())).with_config_source(configs::TOPIC_SOURCE)
        });
        result.configs = Some(settings.collect());
    }
    response
}

pub(super) async fn delete(
    topics: &Topics,
    mut request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    // A request has either this list or the older list of names.
    let asked = std::mem::take(&mut request.topics);
    let caught_up = topics.catch_up().await;
    let missing = if caught_up.is_ok() { Code::UnknownTopicId } else { Code::RequestTimedOut };
    let names = names_by_id(topics);
    let mut ids = Vec::new();
    let mut unknown = Vec::new();
    for topic in asked {
        let known = names.get(&topic.topic_id.simple().to_string()).filter(|_| caught_up.is_ok());
        if let Some(name) = topic.name.or(known.cloned()) {
            request.topic_names.push(name);
            ids.push(topic.topic_id);
        } else {
            let result = DeletableTopicResult::default().with_topic_id(topic.topic_id);
            unknown.push(result.with_name(None).with_error_code(missing.code()));
        }
    }
    let mut response = topics.delete_all(request).await;
    for (result, id) in response.responses.iter_mut().zip(ids) {
        result.topic_id = id;
    }
    response.responses.extend(unknown);
    response
}

fn names_by_id(topics: &Topics) -> BTreeMap<String, TopicName> {
    topics
        .listed()
        .into_iter()
        .map(|(name, served)| (topic_id(topics, &served.stream), name))
        .collect()
}
