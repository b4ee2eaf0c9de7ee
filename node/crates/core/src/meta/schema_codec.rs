//! The encoding of a stream's schema.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! schema:    column list, if the schema is plain; otherwise
//!            0 u32 | 4 u8 and topic, if the topic has options
//!            | 20 u8 and the partitioning, unless that is the default
//!            | 21 u8, if the schema ends with declarations, as in `constraint_codec`
//!            | format u8 = 1 | column list | options of each column | policy | history
//!            | table, in format 2 | deleted events, in format 3
//! column:    name text | nullable flag | type
//! type:      tag u8, then numeric: precision u8, scale u8; list: type; struct: column list
//! options:   0, or 1 and a default text, or 2 and a generation text | epoch unit u8, 0 for none
//!            | former names: list of text
//! policy:    0 refuse, 1 ignore, 2 keep and column text, 3 add and columns_max u32
//!            | dead letters: optional text
//! history:   version u32 | for each column: stored name text, missing value: optional bytes
//!            | dropped names: list of text | former stream names: list of text
//! table:     for each column: key flag | history in seconds u64 | indexes: list of index
//! topic:     name: optional text | 0 by the columns, 1 raw, 2 typed
//!            | settings: list of (name text | value text)
//! ```
//!
//! A column list is never empty, so its count tells the two forms apart.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::constraint_codec::{decode_declarations, encode_declarations};
use crate::codec::{Malformed, Reader, Writer};
use crate::index::{decode_indexes, encode_indexes};
use crate::schema::partitioning::Partitioning;
use crate::schema::topic::{TopicFormat, TopicOptions};
use crate::schema::{
    Column, ColumnOptions, ColumnType, Computed, DeletedEvents, EpochUnit, HIDDEN_COLUMNS, History,
    InputPolicy, InvalidSchema, StoredColumn, StreamSchema, TableOptions, UnknownFields,
};

/// Maximum nesting depth of lists and structs: ample in practice, and safe for recursion on any
/// stack.
pub const TYPE_DEPTH_MAX: usize = 32;

const FORMAT: u8 = 1;
const FORMAT_TABLE: u8 = 2;
const FORMAT_DELETED: u8 = 3;
const FORMAT_TOPIC: u8 = 4;
const FORMAT_PARTITIONING: u8 = 20;
const FORMAT_DECLARATIONS: u8 = 21;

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
/// From cluster version 11 on.
const TAG_JSONB: u8 = 19;

pub(super) fn encode_schema(writer: &mut Writer, schema: &StreamSchema) {
    if schema.is_plain() {
        return encode_columns(writer, schema.columns());
    }
    writer.count(0);
    if *schema.topic() != TopicOptions::default() {
        writer.u8(FORMAT_TOPIC);
        encode_topic(writer, schema.topic());
    }
    if *schema.partitioning() != Partitioning::default() {
        writer.u8(FORMAT_PARTITIONING);
        schema.partitioning().encode(writer);
    }
    if schema.has_declarations() {
        writer.u8(FORMAT_DECLARATIONS);
    }
    let of_stream = if schema.deleted().is_empty() { FORMAT } else { FORMAT_DELETED };
    writer.u8(if schema.is_table() { FORMAT_TABLE } else { of_stream });
    encode_columns(writer, schema.columns());
    schema.columns().iter().for_each(|column| encode_options(writer, &column.options));
    encode_policy(writer, schema.input());
    encode_history(writer, schema.history());
    if let Some(table) = schema.table() {
        schema.columns().iter().for_each(|column| writer.flag(column.options.is_key));
        writer.u64(table.history.as_secs());
        encode_indexes(writer, &table.indexes);
    } else if of_stream == FORMAT_DELETED {
        schema.deleted().encode(writer);
    }
    if schema.has_declarations() {
        encode_declarations(writer, schema);
    }
}

/// Reads and validates the schema of the stream `name`.
pub(super) fn decode_schema(
    reader: &mut Reader<'_>,
    name: &str,
) -> Result<StreamSchema, Malformed> {
    let invalid =
        |error: InvalidSchema| Malformed::inconsistent(format!("stream \"{name}\": {error}"));
    let columns = decode_columns(reader, 0)?;
    if !columns.is_empty() {
        return StreamSchema::new(columns).map_err(invalid);
    }
    let mut format = reader.u8();
    let mut topic = TopicOptions::default();
    if matches!(format, Ok(FORMAT_TOPIC)) {
        topic = decode_topic(reader).map_err(|_| invalid(InvalidSchema::Empty))?;
        format = reader.u8();
    }
    let mut partitioning = Partitioning::default();
    if matches!(format, Ok(FORMAT_PARTITIONING)) {
        partitioning = Partitioning::decode(reader).map_err(|_| invalid(InvalidSchema::Empty))?;
        format = reader.u8();
    }
    let has_declarations = matches!(format, Ok(FORMAT_DECLARATIONS));
    if has_declarations {
        format = reader.u8();
    }
    // Releases that know only the plain form skip a command without columns, so no such command
    // may stop a replica.
    let Ok(format @ (FORMAT | FORMAT_TABLE | FORMAT_DELETED)) = format else {
        return Err(invalid(InvalidSchema::Empty));
    };
    let mut columns = decode_columns(reader, 0)?;
    for column in &mut columns {
        column.options = decode_options(reader)?;
    }
    let (input, mut history) = (decode_policy(reader)?, decode_history(reader, columns.len())?);
    history.partitioning = partitioning;
    if format == FORMAT_DELETED {
        history.deleted = DeletedEvents::decode(reader)?;
    }
    let mut table = None;
    if format == FORMAT_TABLE {
        for column in &mut columns {
            column.options.is_key = reader.flag()?;
        }
        let history = Duration::from_secs(reader.u64()?);
        table = Some(TableOptions { history, indexes: decode_indexes(reader)? });
    }
    if has_declarations {
        history.declarations = decode_declarations(reader, &mut columns)?;
    }
    let schema = StreamSchema::new(columns).and_then(|it| it.with_input(input)?.with_table(table));
    schema.map_err(invalid)?.with_history(history).with_topic(topic).map_err(invalid)
}

fn encode_topic(writer: &mut Writer, topic: &TopicOptions) {
    writer.flag(topic.name.is_some());
    topic.name.iter().for_each(|name| writer.text(name));
    writer.u8(match topic.format {
        None => 0,
        Some(TopicFormat::Raw) => 1,
        Some(TopicFormat::Typed) => 2,
    });
    writer.count(topic.settings.len());
    for (name, value) in &topic.settings {
        writer.text(name);
        writer.text(value);
    }
}

fn decode_topic(reader: &mut Reader<'_>) -> Result<TopicOptions, Malformed> {
    let name = if reader.flag()? { Some(reader.text()?.to_owned()) } else { None };
    let format = tag(reader, 2, "format of a topic")?.checked_sub(1);
    let format = format.map(|index| TopicFormat::ALL[usize::from(index)]);
    let settings = (0..reader.count(8)?)
        .map(|_| Ok((reader.text()?.to_owned(), reader.text()?.to_owned())))
        .collect::<Result<_, Malformed>>()?;
    Ok(TopicOptions { name, format, settings })
}

fn encode_options(writer: &mut Writer, options: &ColumnOptions) {
    match &options.computed {
        None => writer.u8(0),
        Some(Computed::Default(expression)) => {
            writer.u8(1);
            writer.text(expression);
        }
        Some(Computed::Generated(expression)) => {
            writer.u8(2);
            writer.text(expression);
        }
    }
    writer.u8(match options.epoch_unit {
        None => 0,
        Some(EpochUnit::Seconds) => 1,
        Some(EpochUnit::Milliseconds) => 2,
        Some(EpochUnit::Microseconds) => 3,
        Some(EpochUnit::Nanoseconds) => 4,
    });
    encode_names(writer, &options.former_names);
}

fn decode_options(reader: &mut Reader<'_>) -> Result<ColumnOptions, Malformed> {
    let computed = match tag(reader, 2, "kind of column expression")? {
        0 => None,
        1 => Some(Computed::Default(reader.text()?.to_owned())),
        _ => Some(Computed::Generated(reader.text()?.to_owned())),
    };
    let unit = tag(reader, 4, "epoch unit")?.checked_sub(1);
    let epoch_unit = unit.map(|index| EpochUnit::ALL[usize::from(index)]);
    Ok(ColumnOptions {
        computed,
        epoch_unit,
        former_names: decode_names(reader)?,
        ..ColumnOptions::default()
    })
}

fn encode_policy(writer: &mut Writer, policy: &InputPolicy) {
    match &policy.unknown_fields {
        UnknownFields::Refuse => writer.u8(0),
        UnknownFields::Ignore => writer.u8(1),
        UnknownFields::Keep { column } => {
            writer.u8(2);
            writer.text(column);
        }
        UnknownFields::Add { columns_max } => {
            writer.u8(3);
            writer.u32(*columns_max);
        }
    }
    writer.flag(policy.dead_letters.is_some());
    policy.dead_letters.iter().for_each(|name| writer.text(name));
}

fn decode_policy(reader: &mut Reader<'_>) -> Result<InputPolicy, Malformed> {
    let unknown_fields = match tag(reader, 3, "policy for unknown fields")? {
        0 => UnknownFields::Refuse,
        1 => UnknownFields::Ignore,
        2 => UnknownFields::Keep { column: reader.text()?.to_owned() },
        _ => UnknownFields::Add { columns_max: reader.u32()? },
    };
    let dead_letters = if reader.flag()? { Some(reader.text()?.to_owned()) } else { None };
    Ok(InputPolicy { unknown_fields, dead_letters })
}

fn encode_history(writer: &mut Writer, history: &History) {
    writer.u32(history.version);
    for column in &history.stored {
        writer.text(&column.name);
        writer.flag(column.missing_value.is_some());
        column.missing_value.iter().for_each(|value| writer.bytes(value));
    }
    encode_names(writer, &history.dropped_names);
    encode_names(writer, &history.former_stream_names);
}

fn decode_history(reader: &mut Reader<'_>, column_count: usize) -> Result<History, Malformed> {
    let version = reader.u32()?;
    let (mut stored, mut taken) = (Vec::new(), BTreeSet::from(HIDDEN_COLUMNS));
    for _ in 0..column_count {
        let name = reader.text()?;
        if !taken.insert(name) {
            return Err(Malformed::inconsistent(format!("two columns are stored as \"{name}\"")));
        }
        let missing_value =
            if reader.flag()? { Some(Bytes::copy_from_slice(reader.bytes()?)) } else { None };
        stored.push(StoredColumn { name: name.to_owned(), missing_value });
    }
    let (dropped_names, former_stream_names) = (decode_names(reader)?, decode_names(reader)?);
    Ok(History { version, stored, dropped_names, former_stream_names, ..History::default() })
}

pub(super) fn encode_names(writer: &mut Writer, names: &[String]) {
    writer.count(names.len());
    names.iter().for_each(|name| writer.text(name));
}

pub(super) fn decode_names(reader: &mut Reader<'_>) -> Result<Vec<String>, Malformed> {
    (0..reader.count(4)?).map(|_| Ok(reader.text()?.to_owned())).collect()
}

/// Reads a tag from 0 to `last`.
pub(super) fn tag(reader: &mut Reader<'_>, last: u8, what: &'static str) -> Result<u8, Malformed> {
    let at = reader.position();
    match reader.u8()? {
        found if last < found => Err(Malformed::Unknown { what, found: u64::from(found), at }),
        found => Ok(found),
    }
}

pub(super) fn encode_columns(writer: &mut Writer, columns: &[Column]) {
    writer.count(columns.len());
    for column in columns {
        writer.text(&column.name);
        writer.flag(column.nullable);
        encode_type(writer, &column.column_type);
    }
}

pub(super) fn encode_type(writer: &mut Writer, column_type: &ColumnType) {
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
        ColumnType::Jsonb => writer.u8(TAG_JSONB),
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
        columns.push(Column::new(name, column_type, nullable));
    }
    Ok(columns)
}

pub(super) fn decode_type(reader: &mut Reader<'_>, depth: usize) -> Result<ColumnType, Malformed> {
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
        TAG_JSONB => ColumnType::Jsonb,
        TAG_UUID => ColumnType::Uuid,
        TAG_LIST => ColumnType::List(Box::new(decode_type(reader, depth + 1)?)),
        TAG_STRUCT => ColumnType::Struct(decode_columns(reader, depth + 1)?),
        found => {
            return Err(Malformed::Unknown { what: "column type", found: u64::from(found), at });
        }
    };
    Ok(column_type)
}
