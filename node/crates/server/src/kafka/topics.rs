//! Topics: the streams that their names stand for, and the requests that list, create and drop
//! them.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_connectors::kafka::{check_topic, raw};
use alluvium_core::ids::{NodeId, PartitionNumber};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version::TOPIC_OPTIONS;
use alluvium_core::meta::{check_table_name, topics as names};
use alluvium_core::stream::Stream;
use alluvium_formats::sql::ddl;
use alluvium_formats::topic_settings;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_service::change_log::{log_of, view_of};
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::{StatementError, StatementRequest};
use alluvium_service::subscription::consumers::is_internal;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    MetadataRequest, MetadataResponse, TopicName,
};
use xxhash_rust::xxh3::xxh3_128;

use super::brokers::{Address, Brokers, broker_id};
use super::configs::Settings;
use super::refusal::{Refusal, Result, code, message};

/// The topics as one client may use them.
#[derive(Clone)]
pub(super) struct Topics {
    pub brokers: Arc<Brokers>,
    pub by: ClientContext,
}

/// Returns the partition that a client names, if the stream has it.
pub(super) fn partition(served: &ServedStream, index: i32) -> Result<PartitionNumber> {
    let number =
        u32::try_from(index).ok().filter(|it| *it < served.stream.definition.routed_partitions());
    let unknown = || Refusal::new(Code::UnknownTopicOrPartition, "there is no such partition");
    number.map(PartitionNumber).ok_or_else(unknown)
}

impl Topics {
    pub fn node(&self) -> &Arc<Node> {
        &self.brokers.node
    }

    /// Returns the name of a topic's stream or view, as far as this node's catalog knows.
    fn resolve(&self, topic: &str) -> Option<String> {
        let is_view = |name: &str| log_of(self.node(), name).is_some();
        names::resolve(&self.node().streams.catalog(), is_view, topic)
    }

    /// Like [`Topics::own_stream_name`], but a stream's name is an alias of its topic.
    async fn stream_name(&self, topic: &str) -> Result<String> {
        let name = self.own_stream_name(topic).await?;
        if self.resolve(topic).is_some() {
            return Ok(name);
        }
        let alias = names::resolve_alias(&self.node().streams.catalog(), topic);
        Ok(alias.filter(|alias| !is_internal(alias)).unwrap_or(name))
    }

    /// Returns the name that a topic's stream has, or would get if the topic were created.
    async fn own_stream_name(&self, topic: &str) -> Result<String> {
        let invalid = |reason: String| Refusal::new(Code::InvalidTopicException, reason);
        check_topic(topic).map_err(|error| invalid(error.to_string()))?;
        let name = match self.resolve(topic) {
            Some(name) => name,
            None => {
                self.catch_up().await?;
                self.resolve(topic).unwrap_or_else(|| self.new_stream_name(topic))
            }
        };
        check_table_name(&name).map_err(|error| invalid(error.to_string()))?;
        if is_internal(&name) || view_of(self.node(), &name).is_some() {
            return Err(invalid(format!("the name {name} is reserved")));
        }
        Ok(name)
    }

    fn new_stream_name(&self, topic: &str) -> String {
        if !self.stores_options() {
            return names::folded(topic);
        }
        let streams = &self.node().streams;
        let views = self.node().views.catalog();
        names::new_stream_name(topic, |name| {
            streams.get(&streams.present_name(name)).is_some() || views.contains_key(name)
        })
    }

    fn stores_options(&self) -> bool {
        TOPIC_OPTIONS <= self.node().cluster.known().version
    }

    /// Brings this node's catalog up to date.
    pub async fn catch_up(&self) -> Result<()> {
        let caught_up = self.node().meta.catch_up().await;
        caught_up.map_err(|error| Refusal::new(Code::NotLeaderOrFollower, error))
    }

    /// Returns a topic's stream if the client has the privilege on it. A denial is audited.
    pub async fn open(&self, topic: &str, privilege: Privilege) -> Result<Arc<ServedStream>> {
        let name = self.stream_name(topic).await?;
        let allowed = self.node().allowed(&self.by, privilege, &name).await;
        allowed.map_err(|refused| Refusal::new(Code::TopicAuthorizationFailed, refused))?;
        let stream = match log_of(self.node(), &name) {
            Some(log) if privilege == Privilege::Select => log.stream_name(),
            Some(_) => {
                return Err(Refusal::new(Code::InvalidTopicException, "a view takes no records"));
            }
            None => name,
        };
        let served = self.node().appends.stream(&stream).await?;
        // Another topic may just have taken the name that this missing one would get.
        if has_other_name(&served, topic) && stream != topic {
            return Err(Refusal::new(Code::UnknownTopicOrPartition, "there is no such topic"));
        }
        Ok(served)
    }

    /// Returns the topics that the client may use. A change log has the name of its view.
    pub fn listed(&self) -> Vec<(TopicName, Arc<ServedStream>)> {
        let rights = self.node().guard.rights(&self.by.caller);
        let mut topics = BTreeMap::new();
        for (stream, served) in self.node().streams.all().iter() {
            let view = view_of(self.node(), stream);
            let name = view.as_ref().map_or(stream, |view| &view.definition.name);
            let may_use = rights.sees(name) || rights.on_table(Privilege::Insert, name).is_ok();
            let shown = (may_use && !is_internal(name)).then(|| Arc::clone(served));
            // A declared name hides the stream that merely has that name.
            if let Some(topic) = &served.stream.definition.schema.topic().name {
                topics.insert(topic.clone(), shown);
            } else {
                topics.entry(name.clone()).or_insert(shown);
            }
        }
        topics
            .into_iter()
            .filter_map(|(name, shown)| Some((TopicName(name.into()), shown?)))
            .collect()
    }

    /// Returns true if an opened topic is the change log of a view.
    pub fn is_view(&self, served: &ServedStream) -> bool {
        view_of(self.node(), &served.stream.definition.name).is_some()
    }

    /// Returns the client that reads the events of a topic. Only the node may read those of a view,
    /// whose privileges and policies apply to the decoded rows.
    pub fn reader(&self, is_view: bool) -> ClientContext {
        if is_view { ClientContext::new(Caller::Unrestricted, None) } else { self.by.clone() }
    }

    /// Like [`Topics::open`], for a client that reads. The log of a table is not for reading.
    pub async fn open_to_read(&self, topic: &str) -> Result<Arc<ServedStream>> {
        let served = self.open(topic, Privilege::Select).await?;
        if served.stream.definition.schema.is_table() {
            return Err(Refusal::new(Code::InvalidTopicException, "a table cannot be consumed"));
        }
        Ok(served)
    }

    /// Like [`Topics::open`], for a client that may read or write, or may create the missing topic.
    pub async fn describe(&self, topic: &str) -> Result<Arc<ServedStream>> {
        let name = self.stream_name(topic).await?;
        let rights = self.node().guard.rights(&self.by.caller);
        if log_of(self.node(), &name).is_some() {
            return self.open(topic, Privilege::Select).await;
        }
        if rights.on_table(Privilege::Insert, &name).is_ok()
            || rights.on_cluster(Privilege::Create).is_ok()
                && self.node().streams.get(&name).is_none()
        {
            self.node().appends.stream(&name).await?;
        }
        let writes = self.node().guard.rights(&self.by.caller).on_table(Privilege::Insert, &name);
        self.open(topic, if writes.is_ok() { Privilege::Insert } else { Privilege::Select }).await
    }

    /// Like [`Topics::describe`], without aliases, for a request that can destroy records.
    pub async fn describe_own(&self, topic: &str) -> Result<Arc<ServedStream>> {
        let served = self.describe(topic).await?;
        if has_other_name(&served, topic) {
            let reason = "this is the name of a stream; use the name of its topic";
            return Err(Refusal::new(Code::UnknownTopicOrPartition, reason));
        }
        Ok(served)
    }

    pub async fn metadata(&self, request: MetadataRequest, version: i16) -> MetadataResponse {
        let (node, mut found) = (self.node(), Vec::new());
        // Version 0 asks for all topics with an empty list.
        match request.topics.filter(|topics| version != 0 || !topics.is_empty()) {
            Some(topics) => {
                let names = topics.into_iter().filter_map(|topic| topic.name);
                for name in std::collections::BTreeSet::from_iter(names) {
                    let served = self.find(&name, request.allow_auto_topic_creation).await;
                    found.push((name, served));
                }
            }
            None => {
                found.extend(self.listed().into_iter().map(|(name, served)| (name, Ok(served))))
            }
        }
        let all = self.brokers.all();
        let brokers = all.iter().map(|(node, (host, port))| {
            let broker = MetadataResponseBroker::default().with_node_id(broker_id(*node));
            broker.with_host(host.clone()).with_port(*port)
        });
        let topics = found.into_iter().map(|(name, served)| {
            let topic = MetadataResponseTopic::default().with_error_code(code(&served));
            let id =
                served.as_ref().ok().and_then(|served| topic_id(self, &served.stream).parse().ok());
            let topic = topic.with_topic_id(id.unwrap_or_default());
            let partitions = served.map(|served| self.partitions(&all, &served));
            topic.with_name(Some(name)).with_partitions(partitions.unwrap_or_default())
        });
        MetadataResponse::default()
            .with_brokers(brokers.collect())
            .with_cluster_id(Some(node.cluster.id().into()))
            .with_controller_id(broker_id(node.cluster.me()))
            .with_topics(topics.collect())
    }

    /// Looks a topic up for Metadata, and creates a missing one if the client asks for that.
    async fn find(&self, topic: &TopicName, creates: bool) -> Result<Arc<ServedStream>> {
        let mut found = self.describe(topic).await;
        if creates && code(&found) == Code::UnknownTopicOrPartition.code() {
            let created = self.create(&CreatableTopic::default().with_name(topic.clone())).await;
            // Another client may have been first.
            found = self.describe(topic).await.map_err(|missing| created.err().unwrap_or(missing));
        }
        found.map_err(|refusal| match refusal.code {
            Code::NotLeaderOrFollower => Refusal { code: Code::LeaderNotAvailable, ..refusal },
            _ => refusal,
        })
    }

    fn partitions(
        &self,
        brokers: &BTreeMap<NodeId, Address>,
        served: &ServedStream,
    ) -> Vec<MetadataResponsePartition> {
        let routed = served.stream.definition.routed_partitions() as usize;
        let partitions = served.stream.partitions().take(routed).map(|(number, group)| {
            let (leader, replicas) =
                (self.brokers.leader(brokers, group), self.brokers.replicas(group));
            let live = replicas.iter().filter(|node| brokers.contains_key(node));
            MetadataResponsePartition::default()
                .with_error_code(leader.map_or(Code::LeaderNotAvailable.code(), |_| 0))
                .with_partition_index(number.0.cast_signed())
                .with_leader_id(leader.map_or(BrokerId(-1), broker_id))
                .with_isr_nodes(live.copied().map(broker_id).collect())
                .with_replica_nodes(replicas.into_iter().map(broker_id).collect())
        });
        partitions.collect()
    }

    pub async fn create_all(&self, request: CreateTopicsRequest) -> CreateTopicsResponse {
        let mut results = Vec::new();
        for topic in request.topics {
            let created = match request.validate_only {
                true => self.validate(&topic).await,
                false => self.create(&topic).await,
            };
            let result = CreatableTopicResult::default().with_error_code(code(&created));
            results.push(result.with_error_message(message(&created)).with_name(topic.name));
        }
        CreateTopicsResponse::default().with_topics(results)
    }

    async fn create(&self, topic: &CreatableTopic) -> Result<()> {
        let mut sql = self.create_statement(topic).await?;
        loop {
            let created = self.run(sql.clone()).await;
            if code(&created) != Code::TopicAlreadyExists.code() {
                return created;
            }
            // Another topic may have taken the stream's name in the meantime.
            let tried = std::mem::replace(&mut sql, self.create_statement(topic).await?);
            if tried == sql {
                return created;
            }
        }
    }

    async fn validate(&self, topic: &CreatableTopic) -> Result<()> {
        self.create_statement(topic).await?;
        match self.describe_own(&topic.name).await {
            Ok(_) => Err(Refusal::new(Code::TopicAlreadyExists, "the topic exists already")),
            Err(Refusal { code: Code::UnknownTopicOrPartition, .. }) => Ok(()),
            Err(refusal) => Err(refusal),
        }
    }

    /// Returns the statement for a raw stream. It has the default number of replicas unless more
    /// are asked for, since `replication_factor=1` is more often a client's habit than a choice.
    async fn create_statement(&self, topic: &CreatableTopic) -> Result<String> {
        let count = i32::try_from(topic.assignments.len()).unwrap_or(i32::MAX);
        let mut options = format!("partitions = {}", topic.num_partitions.max(count).max(1));
        let mut settings = Settings::default();
        for config in &topic.configs {
            settings.set(&config.name, config.value.as_deref())?;
        }
        settings.check_storage(self, &Settings::default())?;
        let replicas = u64::try_from(topic.replication_factor).ok().max(settings.0.replicas_min());
        if let Some(count @ 4..) = replicas {
            options += &format!(", replicas = {count}");
        }
        let [retention, others] = topic_settings::options(&settings.0);
        options += &format!(", {retention}");
        let name = ddl::qualified(&self.own_stream_name(&topic.name).await?);
        if self.stores_options() {
            options += &format!(", topic = '{}', {others}", topic.name.as_str());
        }
        Ok(format!("CREATE STREAM {name} ({}) WITH ({options})", raw::COLUMNS))
    }

    pub async fn delete_all(&self, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
        let mut results = Vec::new();
        for topic in request.topic_names {
            let drop = async {
                self.catch_up().await?;
                self.describe_own(&topic).await?;
                let name = ddl::qualified(&self.own_stream_name(&topic).await?);
                self.run(format!("DROP STREAM {}", alluvium_formats::sql::ddl::table_name(&name)))
                    .await
            };
            let result = DeletableTopicResult::default().with_error_code(code(&drop.await));
            results.push(result.with_name(Some(topic)));
        }
        DeleteTopicsResponse::default().with_responses(results)
    }

    /// Runs a statement as the client, so that its privileges, quotas and the audit log apply.
    pub async fn run(&self, sql: String) -> Result<()> {
        let request = StatementRequest::new(sql, Protocol::Kafka, self.by.clone());
        match self.node().statements.run(request).await {
            Ok(_) => Ok(()),
            Err(StatementError::Sql(error)) => Err(error.into()),
            Err(error) => Err(Refusal::new(Code::RequestTimedOut, error)),
        }
    }
}

fn has_other_name(served: &ServedStream, topic: &str) -> bool {
    served.stream.definition.schema.topic().name.as_ref().is_some_and(|own| own != topic)
}

/// Returns the id of a stream's topic, as the hex digits of a UUID. A restore changes it, because
/// the offsets after the backup are then assigned again.
pub(super) fn topic_id(topics: &Topics, stream: &Stream) -> String {
    let cluster = topics.brokers.node.cluster.id();
    let identity = format!("{cluster}/{}/{}", stream.id.0, stream.created_at.0);
    format!("{:032x}", xxh3_128(identity.as_bytes()))
}
