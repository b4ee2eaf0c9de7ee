//! The encoding and validation of stream definitions, shared by commands and checkpoints.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! definition: [empty text | local retention in seconds u64, if there is one]
//!             | name text | schema | partition_by: list of u32 | event_time: optional u32
//!             | partitions u32 | retention in microseconds: optional u64 | replicas u32
//! survive:    u8, 0 node, 1 zone, 2 region; stored outside the definition, if needed
//! locality:   as in `member_codec`; stored outside the definition, if not empty
//! ```
//!
//! `schema_codec` defines the schema.

use std::collections::BTreeSet;
use std::time::Duration;

use super::member_codec::{decode_locality, encode_locality};
use super::names::check_table_name;
pub use super::schema_codec::TYPE_DEPTH_MAX;
use super::schema_codec::{decode_schema, encode_schema};
use crate::codec::{Malformed, Reader, Writer};
use crate::schema::ColumnType;
use crate::stream::{PARTITIONS_MAX, StreamDefinition, Survive};

/// Validates the name, column indexes, partition and replica counts, and type nesting depth.
pub fn check_definition(definition: &StreamDefinition) -> Result<(), Malformed> {
    let name = &definition.name;
    check_table_name(name).map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
    let columns = definition.schema.columns();
    let indexes = definition.partition_by.iter().chain(&definition.event_time);
    if let Some(index) = indexes.into_iter().find(|&&index| columns.len() <= index) {
        let reason =
            format!("stream \"{name}\" has {} columns, so index {index} is invalid", columns.len());
        return Err(Malformed::inconsistent(reason));
    }
    let keys = (0..columns.len()).filter(|index| columns[*index].options.is_key);
    let is_by_key = keys.eq(definition.partition_by.iter().copied().collect::<BTreeSet<_>>());
    if definition.schema.is_table() && (!is_by_key || definition.retention.is_some()) {
        let reason = format!("table \"{name}\" must be partitioned by its key and keep its events");
        return Err(Malformed::inconsistent(reason));
    }
    let partitions = definition.partitions;
    if partitions == 0 || PARTITIONS_MAX < partitions {
        let reason = format!("stream \"{name}\" cannot have {partitions} partitions");
        return Err(Malformed::inconsistent(reason));
    }
    definition.check_partitioning().map_err(Malformed::inconsistent)?;
    if definition.replicas == 0 {
        return Err(Malformed::inconsistent(format!("stream \"{name}\" has no replica")));
    }
    let depth = columns.iter().map(|column| depth_of(&column.column_type)).max().unwrap_or(0);
    if TYPE_DEPTH_MAX < depth {
        let reason = format!("stream \"{name}\" nests types {depth} deep");
        return Err(Malformed::inconsistent(reason));
    }
    Ok(())
}

/// Writes a definition.
pub fn encode_definition(writer: &mut Writer, definition: &StreamDefinition) {
    if let Some(kept) = definition.local_retention {
        writer.text("");
        writer.u64(kept.as_secs());
    }
    writer.text(&definition.name);
    encode_schema(writer, &definition.schema);
    writer.count(definition.partition_by.len());
    for &index in &definition.partition_by {
        writer.count(index);
    }
    writer.flag(definition.event_time.is_some());
    if let Some(index) = definition.event_time {
        writer.count(index);
    }
    writer.u32(definition.partitions);
    writer.flag(definition.retention.is_some());
    if let Some(retention) = definition.retention {
        // Saturates at half a million years, which is effectively forever.
        writer.u64(u64::try_from(retention.as_micros()).unwrap_or(u64::MAX));
    }
    writer.u32(definition.replicas);
}

/// Writes the placement options that a command stores outside the definition: the survival goal,
/// then the locality if there is one. Writes nothing if both have their defaults.
pub(super) fn encode_placement_options(writer: &mut Writer, definition: &StreamDefinition) {
    let StreamDefinition { survive, locality, .. } = definition;
    if *survive != Survive::Node || !locality.is_empty() {
        encode_survive(writer, *survive);
    }
    if !locality.is_empty() {
        encode_locality(writer, locality);
    }
}

/// Reads the output of [`encode_placement_options`] for a stream that has a locality.
pub(super) fn decode_placement_options(
    reader: &mut Reader<'_>,
) -> Result<(Survive, Vec<(String, String)>), Malformed> {
    Ok((decode_survive(reader)?, decode_locality(reader)?))
}

/// Writes a survival goal.
pub(super) fn encode_survive(writer: &mut Writer, survive: Survive) {
    writer.u8(match survive {
        Survive::Node => 0,
        Survive::Zone => 1,
        Survive::Region => 2,
    });
}

/// Reads a survival goal.
pub(super) fn decode_survive(reader: &mut Reader<'_>) -> Result<Survive, Malformed> {
    let at = reader.position();
    match reader.u8()? {
        0 => Ok(Survive::Node),
        1 => Ok(Survive::Zone),
        2 => Ok(Survive::Region),
        found => Err(Malformed::Unknown { what: "survival goal", found: u64::from(found), at }),
    }
}

/// Writes a definition together with its survival goal and locality.
pub(super) fn encode_whole_definition(writer: &mut Writer, definition: &StreamDefinition) {
    encode_survive(writer, definition.survive);
    encode_locality(writer, &definition.locality);
    encode_definition(writer, definition);
}

/// Reads the output of [`encode_whole_definition`].
pub(super) fn decode_whole_definition(
    reader: &mut Reader<'_>,
) -> Result<StreamDefinition, Malformed> {
    let (survive, locality) = decode_placement_options(reader)?;
    Ok(StreamDefinition { survive, locality, ..decode_definition(reader)? })
}

/// Reads and validates a definition. The survival goal and locality are stored separately, and are
/// returned with their defaults.
pub fn decode_definition(reader: &mut Reader<'_>) -> Result<StreamDefinition, Malformed> {
    let (mut name, mut local_retention) = (reader.text()?.to_owned(), None);
    if name.is_empty() {
        // Earlier releases skip a command with an empty name, so no such command may stop a
        // replica.
        let nameless = |_| Malformed::inconsistent("the name of a stream must not be empty");
        local_retention = Some(Duration::from_secs(reader.u64().map_err(nameless)?));
        reader.text().map_err(nameless)?.clone_into(&mut name);
    }
    let schema = decode_schema(reader, &name)?;
    let mut partition_by = Vec::new();
    for _ in 0..reader.count(4)? {
        partition_by.push(reader.u32()? as usize);
    }
    let event_time = match reader.flag()? {
        true => Some(reader.u32()? as usize),
        false => None,
    };
    let partitions = reader.u32()?;
    let retention = match reader.flag()? {
        true => Some(Duration::from_micros(reader.u64()?)),
        false => None,
    };
    let replicas = reader.u32()?;
    let definition = StreamDefinition {
        name,
        schema,
        partition_by,
        event_time,
        partitions,
        retention,
        local_retention,
        replicas,
        survive: Survive::Node,
        locality: Vec::new(),
    };
    check_definition(&definition)?;
    Ok(definition)
}

fn depth_of(column_type: &ColumnType) -> usize {
    match column_type {
        ColumnType::List(item) => 1 + depth_of(item),
        ColumnType::Struct(fields) => {
            1 + fields.iter().map(|field| depth_of(&field.column_type)).max().unwrap_or(0)
        }
        ColumnType::Boolean
        | ColumnType::SmallInt
        | ColumnType::Integer
        | ColumnType::BigInt
        | ColumnType::Real
        | ColumnType::Double
        | ColumnType::Numeric { .. }
        | ColumnType::Text
        | ColumnType::Bytes
        | ColumnType::Date
        | ColumnType::Time
        | ColumnType::Timestamp
        | ColumnType::TimestampTz
        | ColumnType::Interval
        | ColumnType::Json
        | ColumnType::Jsonb
        | ColumnType::Uuid => 0,
    }
}
