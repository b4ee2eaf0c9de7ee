//! The encoding and validation of stream definitions, shared by commands and checkpoints.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! definition: name text | column list | partition_by: list of u32 | event_time: optional u32
//!             | partitions u32 | retention in microseconds: optional u64 | replicas u32
//! survive:    u8, 0 node, 1 zone, 2 region; stored outside the definition, if needed
//! locality:   as in `member_codec`; stored outside the definition, if not empty
//! column:     name text | nullable flag | type
//! type:       tag u8, then numeric: precision u8, scale u8; list: type; struct: column list
//! ```

use std::time::Duration;

use super::member_codec::{decode_locality, encode_locality};
use super::names::check_table_name;
use crate::codec::{Malformed, Reader, Writer};
use crate::schema::{Column, ColumnType, StreamSchema};
use crate::stream::{PARTITIONS_MAX, StreamDefinition, Survive};

/// Maximum nesting depth of lists and structs: ample in practice, and safe for recursion on any
/// stack.
pub const TYPE_DEPTH_MAX: usize = 32;

const COLUMN_BYTES_MIN: usize = 6;

const TAG_BOOLEAN: u8 = 1;
const TAG_SMALL_INT: u8 = 2;
const TAG_INTEGER: u8 = 3;
const TAG_BIG_INT: u8 = 4;
const TAG_REAL: u8 = 5;
const TAG_DOUBLE: u8 = 6;
const TAG_NUMERIC: u8 = 7;
const TAG_TEXT: u8 = 8;
const TAG_BYTES: u8 = 9;
const TAG_DATE: u8 = 10;
const TAG_TIME: u8 = 11;
const TAG_TIMESTAMP: u8 = 12;
const TAG_TIMESTAMP_TZ: u8 = 13;
const TAG_INTERVAL: u8 = 14;
const TAG_JSON: u8 = 15;
const TAG_LIST: u8 = 16;
const TAG_STRUCT: u8 = 17;
const TAG_UUID: u8 = 18;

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
    let partitions = definition.partitions;
    if partitions == 0 || PARTITIONS_MAX < partitions {
        let reason = format!("stream \"{name}\" cannot have {partitions} partitions");
        return Err(Malformed::inconsistent(reason));
    }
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
    writer.text(&definition.name);
    encode_columns(writer, definition.schema.columns());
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

/// Reads and validates a definition. The survival goal and locality are stored separately, and are
/// returned with their defaults.
pub fn decode_definition(reader: &mut Reader<'_>) -> Result<StreamDefinition, Malformed> {
    let name = reader.text()?.to_owned();
    let columns = decode_columns(reader, 0)?;
    let schema = StreamSchema::new(columns)
        .map_err(|invalid| Malformed::inconsistent(format!("stream \"{name}\": {invalid}")))?;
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
        | ColumnType::Uuid => 0,
    }
}

fn encode_columns(writer: &mut Writer, columns: &[Column]) {
    writer.count(columns.len());
    for column in columns {
        writer.text(&column.name);
        writer.flag(column.nullable);
        encode_type(writer, &column.column_type);
    }
}

fn encode_type(writer: &mut Writer, column_type: &ColumnType) {
    match column_type {
        ColumnType::Boolean => writer.u8(TAG_BOOLEAN),
        ColumnType::SmallInt => writer.u8(TAG_SMALL_INT),
        ColumnType::Integer => writer.u8(TAG_INTEGER),
        ColumnType::BigInt => writer.u8(TAG_BIG_INT),
        ColumnType::Real => writer.u8(TAG_REAL),
        ColumnType::Double => writer.u8(TAG_DOUBLE),
        ColumnType::Numeric { precision, scale } => {
            writer.raw(&[TAG_NUMERIC, *precision, *scale]);
        }
        ColumnType::Text => writer.u8(TAG_TEXT),
        ColumnType::Bytes => writer.u8(TAG_BYTES),
        ColumnType::Date => writer.u8(TAG_DATE),
        ColumnType::Time => writer.u8(TAG_TIME),
        ColumnType::Timestamp => writer.u8(TAG_TIMESTAMP),
        ColumnType::TimestampTz => writer.u8(TAG_TIMESTAMP_TZ),
        ColumnType::Interval => writer.u8(TAG_INTERVAL),
        ColumnType::Json => writer.u8(TAG_JSON),
        ColumnType::Uuid => writer.u8(TAG_UUID),
        ColumnType::List(item) => {
            writer.u8(TAG_LIST);
            encode_type(writer, item);
        }
        ColumnType::Struct(fields) => {
            writer.u8(TAG_STRUCT);
            encode_columns(writer, fields);
        }
    }
}

fn decode_columns(reader: &mut Reader<'_>, depth: usize) -> Result<Vec<Column>, Malformed> {
    let count = reader.count(COLUMN_BYTES_MIN)?;
    let mut columns = Vec::with_capacity(count);
    for _ in 0..count {
        let name = reader.text()?.to_owned();
        let nullable = reader.flag()?;
        let column_type = decode_type(reader, depth)?;
        columns.push(Column { name, column_type, nullable });
    }
    Ok(columns)
}

fn decode_type(reader: &mut Reader<'_>, depth: usize) -> Result<ColumnType, Malformed> {
    if TYPE_DEPTH_MAX < depth {
        return Err(Malformed::inconsistent(format!(
            "types nest more than {TYPE_DEPTH_MAX} deep; store such values as JSON"
        )));
    }
    let at = reader.position();
    let column_type = match reader.u8()? {
        TAG_BOOLEAN => ColumnType::Boolean,
        TAG_SMALL_INT => ColumnType::SmallInt,
        TAG_INTEGER => ColumnType::Integer,
        TAG_BIG_INT => ColumnType::BigInt,
        TAG_REAL => ColumnType::Real,
        TAG_DOUBLE => ColumnType::Double,
        TAG_NUMERIC => ColumnType::Numeric { precision: reader.u8()?, scale: reader.u8()? },
        TAG_TEXT => ColumnType::Text,
        TAG_BYTES => ColumnType::Bytes,
        TAG_DATE => ColumnType::Date,
        TAG_TIME => ColumnType::Time,
        TAG_TIMESTAMP => ColumnType::Timestamp,
        TAG_TIMESTAMP_TZ => ColumnType::TimestampTz,
        TAG_INTERVAL => ColumnType::Interval,
        TAG_JSON => ColumnType::Json,
        TAG_UUID => ColumnType::Uuid,
        TAG_LIST => ColumnType::List(Box::new(decode_type(reader, depth + 1)?)),
        TAG_STRUCT => ColumnType::Struct(decode_columns(reader, depth + 1)?),
        found => {
            return Err(Malformed::Unknown { what: "column type", found: u64::from(found), at });
        }
    };
    Ok(column_type)
}
