//! The options of a source that reads a topic.

use std::collections::BTreeMap;
use std::num::NonZero;

use alluvium_core::foreign::Options;
use alluvium_core::schema::StreamSchema;
use alluvium_core::schema::topic::{TOPIC_NAME_RULE, is_topic_name};

use crate::{ConnectorError, Result};

/// The way in which records become rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The key, value, headers and timestamp are the columns.
    Raw,
    /// The value is one row, in JSON or in the framing of a schema registry.
    Row,
    /// The value is a Debezium change event, in any encoding.
    Debezium,
}

/// The options of a source.
#[derive(Clone, Debug)]
pub struct ConsumeOptions {
    /// The format, unless it follows from the stream.
    pub format: Option<Format>,
    /// True if values are said to be Avro or Protobuf, which need a schema registry.
    pub needs_registry: bool,
    /// The records with which the source begins.
    pub start: Start,
    /// True if records keep their partitions and offsets.
    pub is_mirror: bool,
    /// The number of local partitions to which those of the topic are assigned in turn.
    pub partitions: Option<u32>,
}

/// The option `start` of a source, or of a sink of records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// True if the records that exist at its creation are left out.
    pub is_at_end: bool,
    /// The first offset by partition. Other partitions are read from their start.
    pub offsets: BTreeMap<i32, i64>,
}

impl Format {
    /// Returns the format of a stream for which none is given.
    #[must_use]
    pub fn of(schema: &StreamSchema) -> Format {
        if schema.is_raw() { Format::Raw } else { Format::Row }
    }
}

impl ConsumeOptions {
    /// Takes these options out of `options`.
    pub(crate) fn take(options: &mut Options) -> Result<ConsumeOptions> {
        let name = options.remove("format").map(|name| name.to_ascii_lowercase());
        let format = match name.as_deref() {
            None => None,
            Some("raw") => Some(Format::Raw),
            Some("json" | "avro" | "protobuf") => Some(Format::Row),
            Some("debezium") => Some(Format::Debezium),
            Some(_) => return Err(invalid("format takes json, avro, protobuf, debezium or raw")),
        };
        let needs_registry = matches!(name.as_deref(), Some("avro" | "protobuf"));
        let start = Start::take(options)?;
        let partitions =
            options.remove("partitions").map(|count| count.parse().map(NonZero::<u32>::get));
        let partitions =
            partitions.transpose().map_err(|_| invalid("partitions takes a number from 1 on"))?;
        let is_mirror = match options.remove("mode").as_deref() {
            None | Some("append") => false,
            Some("mirror") => true,
            Some(_) => return Err(invalid("mode takes append or mirror")),
        };
        if is_mirror && (partitions.is_some() || format.is_some_and(|format| format != Format::Raw))
        {
            return Err(invalid(
                "a mirror copies records as they are; leave out format and partitions",
            ));
        }
        let format = if is_mirror { Some(Format::Raw) } else { format };
        Ok(ConsumeOptions { format, needs_registry, start, is_mirror, partitions })
    }
}

impl Start {
    /// Takes the option out of `options`.
    pub(crate) fn take(options: &mut Options) -> Result<Start> {
        let (is_at_end, offsets) = match options.remove("start").as_deref() {
            None | Some("earliest") => (false, Some(BTreeMap::new())),
            Some("latest") => (true, Some(BTreeMap::new())),
            Some(offsets) => (false, parse_offsets(offsets)),
        };
        let offsets = offsets.ok_or_else(|| {
            invalid("start takes earliest, latest, or offsets by partition such as '0:41230,1:7'")
        })?;
        Ok(Start { is_at_end, offsets })
    }
}

fn invalid(reason: &str) -> ConnectorError {
    ConnectorError::Invalid(reason.into())
}

/// Reads what [`offsets_text`] writes.
#[must_use]
pub fn parse_offsets(text: &str) -> Option<BTreeMap<i32, i64>> {
    let place = |place: &str| {
        let (partition, offset) = place.trim().split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok().filter(|offset| 0 <= *offset)?))
    };
    text.split(',').map(place).collect()
}

/// Writes offsets by partition as the option `start` takes them.
pub fn offsets_text(offsets: impl IntoIterator<Item = (i32, i64)>) -> String {
    let places = offsets.into_iter().map(|(partition, offset)| format!("{partition}:{offset}"));
    places.collect::<Vec<_>>().join(",")
}

/// Checks the name of a topic by Kafka's rule.
pub fn check_topic(name: &str) -> Result<()> {
    if is_topic_name(name) { Ok(()) } else { Err(ConnectorError::Invalid(TOPIC_NAME_RULE.into())) }
}
