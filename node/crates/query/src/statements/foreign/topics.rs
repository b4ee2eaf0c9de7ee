//! Checks the sources and sinks of Kafka topics before they are created.

use std::collections::BTreeMap;

use alluvium_connectors::Settings;
use alluvium_connectors::kafka::{ConsumeOptions, Format, Reader, Start, offsets_text, raw};
use alluvium_core::foreign::{Definition, Link};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::topics::resolve;
use alluvium_core::meta::version::TOPIC_COPIES;
use alluvium_core::schema::topic::TopicOptions;
use alluvium_core::stream::Stream;
use alluvium_formats::sql::ddl::qualified;
use alluvium_formats::topic_settings;
use alluvium_sql::error::SqlError;

use crate::context::Context;
use crate::host::Freshness;
use crate::integers::{to_i32, to_i64};

/// The most partitions of the stream that a source creates, unless it is a mirror. Each batch of
/// each partition of the topic touches all of them.
const CREATED_PARTITIONS_MAX: usize = 32;

/// Checks a source, and returns the statement that creates its stream if needed. A source that
/// starts at the end of the topic gets the offsets of that end as its option.
pub(crate) async fn stream_for_topic(
    context: &Context,
    link: &mut Link,
    options: &ConsumeOptions,
    notices: &mut Vec<String>,
) -> Result<Option<String>, SqlError> {
    if link.options.contains_key("mode") || options.partitions.is_some() {
        check_version(context, "this option")?;
    }
    let (local, existing) = (&link.local, context.host.catalog().get(&link.local).cloned());
    let schema = existing.as_ref().map(|stream| &stream.definition.schema);
    let needed = match (options.format, schema) {
        (Some(Format::Row), None) => Some("a stream or table with the columns of the values"),
        (Some(Format::Debezium), _) if !schema.is_some_and(|it| it.is_table()) => {
            Some("a table with a PRIMARY KEY")
        }
        (Some(Format::Raw), Some(schema)) if !schema.is_raw() => Some(raw::COLUMNS),
        _ => None,
    };
    if let Some(needed) = needed {
        return Err(SqlError::invalid(format!("this format needs \"{local}\" to be {needed}")));
    }
    match existing {
        Some(_) => context.rights().on_table(Privilege::Insert, local)?,
        None => context.check_create(local, false)?,
    }
    let (connectors, server) = (context.host.connectors()?, link.remote.server());
    let settings = connectors.settings(&context.host.foreign(), server.unwrap_or_default())?;
    if options.needs_registry && connectors.registry_of(&settings)?.is_none() {
        return Err(SqlError::invalid("Avro needs the option schema_registry of the server"));
    }
    let (reader, partitions) = open_topic(context, link).await?;
    if let Some(number) = options.start.offsets.keys().find(|it| !partitions.contains(it)) {
        return Err(SqlError::invalid(format!("the topic has no partition {number}")));
    }
    if options.start.is_at_end {
        let mut ends = Vec::new();
        for &partition in &partitions {
            ends.push((partition, reader.offsets(partition).await?.end));
        }
        link.options.insert("start".into(), offsets_text(ends));
    }
    if let Some(stream) = existing {
        if options.is_mirror {
            check_mirror(context, &stream).await?;
        }
        if Some(stream.definition.partitions) < options.partitions {
            return Err(SqlError::invalid("partitions must not exceed those of the stream"));
        }
        return Ok(None);
    }
    let mut create = format!("CREATE STREAM {} ({})", qualified(&link.local), raw::COLUMNS);
    if options.is_mirror {
        let copied = copied_options(context, link, &settings, notices).await?;
        create += &format!(" WITH (partitions = {}, {copied})", partitions.len());
    } else if TOPIC_COPIES <= context.host.cluster_version() {
        let count =
            options.partitions.unwrap_or(partitions.len().min(CREATED_PARTITIONS_MAX) as u32);
        link.options.insert("partitions".into(), count.to_string());
        create += &format!(" WITH (partitions = {count})");
    }
    Ok(Some(create))
}

/// Checks that an existing stream can become a mirror, which keeps all others from writing to it.
async fn check_mirror(context: &Context, stream: &Stream) -> Result<(), SqlError> {
    let name = &stream.definition.name;
    context.check_owned(name)?;
    context.check_not_copy(name)?;
    let pins = context.host.pin(stream, &Freshness::Linearizable).await?;
    if pins.iter().any(|pin| pin.end.0 != 0) || !stream.definition.partition_by.is_empty() {
        return Err(SqlError::invalid(format!(
            "a mirror keeps partitions and offsets, and \"{name}\" has events or PARTITION BY; name \
             a stream that does not exist"
        )));
    }
    Ok(())
}

/// Returns the options that give a mirror the name and the settings of its topic.
async fn copied_options(
    context: &Context,
    link: &Link,
    server: &Settings,
    notices: &mut Vec<String>,
) -> Result<String, SqlError> {
    let name = link.remote.to_string();
    let found = context.host.connectors()?.kafka_topic_settings(server, &name).await;
    let mut found = found.unwrap_or_else(|error| {
        notices.push(format!("the topic's settings were not copied: {error}"));
        Default::default()
    });
    // That number is about the replicas of the other cluster.
    found.remove("min.insync.replicas");
    let mut topic = TopicOptions::default();
    for (setting, value) in found {
        match topic_settings::checked(&setting, &value) {
            Ok(value) => drop(topic.settings.insert(setting, value)),
            Err(_) => notices.push(format!("the setting {setting}={value} was not copied")),
        }
    }
    if !context.host.has_tier()
        && let Some(reason) = topic.refusal_without_tier(None)
    {
        topic.settings.remove("remote.storage.enable");
        notices.push(format!("a setting was not copied: {reason}"));
    }
    let options = topic_settings::options(&topic).join(", ");
    let (streams, views) = context.host.catalogs();
    if resolve(&streams, |view| views.contains_key(view), &name).is_some() {
        notices
            .push(format!("the topic \"{name}\" exists here, so the mirror has its stream's name"));
        return Ok(options);
    }
    Ok(format!("topic = '{name}', {options}"))
}

/// Checks the sink of a raw stream. One that starts at the end gets those offsets as its option.
pub(crate) async fn check_record_sink(
    context: &Context,
    link: &mut Link,
    start: &Start,
) -> Result<(), SqlError> {
    check_version(context, "the sink of a raw stream")?;
    let stream = context.host.catalog().get(&link.local).cloned();
    let Some(stream) = stream.filter(|stream| stream.definition.schema.is_raw()) else {
        return Err(SqlError::invalid("format 'raw' needs a raw stream; leave it out"));
    };
    let feeds_it = |definition: &Definition| {
        let Definition::Source(source) = definition else { return false };
        source.local == link.local && source.remote == link.remote
    };
    if let Some(source) = context.host.foreign().values().find(|it| feeds_it(&it.definition)) {
        let name = &source.name;
        return Err(SqlError::invalid(format!(
            "source \"{name}\" would read each record back for ever; drop it first"
        )));
    }
    let pins = context.host.pin(&stream, &Freshness::Linearizable).await?;
    let ends = BTreeMap::from_iter(pins.iter().map(|pin| (to_i32(pin.partition), to_i64(pin.end))));
    if open_topic(context, link).await?.1.len() < ends.len() {
        let count = ends.len();
        return Err(SqlError::invalid(format!(
            "records keep their partitions; give the topic at least {count}"
        )));
    }
    if let Some((number, offset)) =
        start.offsets.iter().find(|(number, offset)| ends.get(number) < Some(offset))
    {
        return Err(SqlError::invalid(format!("the stream has no offset {number}:{offset}")));
    }
    if start.is_at_end {
        link.options.insert("start".into(), offsets_text(ends));
    }
    Ok(())
}

fn check_version(context: &Context, feature: &str) -> Result<(), SqlError> {
    if context.host.cluster_version() < TOPIC_COPIES {
        return Err(SqlError::unsupported(format!(
            "{feature} needs cluster version {TOPIC_COPIES}; upgrade every node and unset \
             hold_cluster_version"
        )));
    }
    Ok(())
}

/// Returns a reader of the topic of a source or sink, and the topic's partitions.
pub(crate) async fn open_topic(
    context: &Context,
    link: &Link,
) -> Result<(Reader, Vec<i32>), SqlError> {
    let (connectors, server) = (context.host.connectors()?, link.remote.server());
    let settings = connectors.settings(&context.host.foreign(), server.unwrap_or_default())?;
    let reader = connectors.kafka_reader(&settings, &link.remote.to_string()).await?;
    let partitions = reader.partitions().await?;
    Ok((reader, partitions))
}
