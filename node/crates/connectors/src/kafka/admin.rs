//! Asks a cluster for the settings of a topic and the offsets of its groups.

use std::collections::BTreeMap;

use rdkafka::admin::{AdminClient, AdminOptions, ConfigSource, ResourceSpecifier};
use rdkafka::consumer::Consumer;
use rdkafka::{Offset, TopicPartitionList};

use super::Reader;
use super::client::{self, Detached, REQUEST_TIMEOUT, Reports};
use crate::{Connectors, Result, Settings};

impl Connectors {
    /// Returns the settings that were chosen for a topic, without the defaults of its brokers.
    pub async fn kafka_topic_settings(
        &self,
        settings: &Settings,
        topic: &str,
    ) -> Result<BTreeMap<String, String>> {
        let mut config = client::config(&self.guard, settings).await?;
        let reports = Reports::new(settings);
        let admin = client::tune(&mut config, settings)?.create_with_context(reports.clone());
        let admin: Detached<AdminClient<_>> =
            Detached::new(admin.map_err(|error| reports.error(&error))?);
        let options = AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT));
        let resources = [ResourceSpecifier::Topic(topic)];
        let described = admin.describe_configs(&resources, &options).await;
        let described = described.map_err(|error| reports.error(&error))?;
        let entries = described.into_iter().flatten().flat_map(|resource| resource.entries);
        let chosen =
            entries.filter(|it| it.source == ConfigSource::DynamicTopic && !it.is_read_only);
        Ok(chosen.filter_map(|entry| Some((entry.name, entry.value?))).collect())
    }
}

impl Reader {
    /// Returns the names of the cluster's groups.
    pub async fn groups(&self) -> Result<Vec<String>> {
        self.call(|consumer, _| {
            let list = consumer.fetch_group_list(None, REQUEST_TIMEOUT)?;
            Ok(list.groups().iter().map(|group| group.name().to_owned()).collect())
        })
        .await
    }

    /// Returns by partition the offset and the metadata that the reader's group has committed.
    pub async fn committed(&self) -> Result<BTreeMap<i32, (i64, String)>> {
        let partitions = self.partitions().await?;
        self.call(move |consumer, topic| {
            let mut list = TopicPartitionList::new();
            for partition in partitions {
                list.add_partition(topic, partition);
            }
            let mut committed = BTreeMap::new();
            for found in consumer.committed_offsets(list, REQUEST_TIMEOUT)?.elements() {
                found.error()?;
                if let Offset::Offset(offset) = found.offset() {
                    committed.insert(found.partition(), (offset, found.metadata().to_owned()));
                }
            }
            Ok(committed)
        })
        .await
    }
}
