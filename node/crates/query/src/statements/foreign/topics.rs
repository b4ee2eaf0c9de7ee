//! Checks the sources and sinks of Kafka topics before they are created.

use alluvium_connectors::kafka::{ConsumeOptions, Format, Reader, offsets_text, raw};
use alluvium_core::foreign::Link;
use alluvium_core::meta::access::Privilege;
use alluvium_formats::sql::ddl::qualified;
use alluvium_sql::error::SqlError;

use crate::context::Context;

/// Checks a source, and returns the statement that creates its stream if needed. A source that
/// starts at the end of the topic gets the offsets of that end as its option.
pub(crate) async fn stream_for_topic(
    context: &Context,
    link: &mut Link,
    options: &ConsumeOptions,
) -> Result<Option<String>, SqlError> {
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
    if let Some(number) = options.offsets.keys().find(|it| !partitions.contains(it)) {
        return Err(SqlError::invalid(format!("the topic has no partition {number}")));
    }
    if options.starts_at_end {
        let mut ends = Vec::new();
        for partition in partitions {
            ends.push((partition, reader.offsets(partition).await?.end));
        }
        link.options.insert("start".into(), offsets_text(ends));
    }
    let create = || format!("CREATE STREAM {} ({})", qualified(&link.local), raw::COLUMNS);
    Ok(existing.is_none().then(create))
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
