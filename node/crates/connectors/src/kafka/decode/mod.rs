//! Turns records into the rows of a typed stream or table.
//!
//! A value or key that starts with a zero byte names a schema in the [`Registry`]. Any other value
//! is JSON, possibly in the wrapper of Kafka Connect. Schemas give [`Datum`]s, which the stream's
//! intake appends to Arrow columns.

mod avro_schema;
mod avro_value;
mod budget;
mod connect;
mod debezium;
#[cfg(test)]
mod fuzz;
mod json;
mod logical;
mod protobuf_schema;
mod protobuf_value;
mod registry;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use alluvium_core::schema::table::DELETED;
use alluvium_core::schema::{Column, ColumnType, EpochUnit, StreamSchema};
use alluvium_formats::rows::{BATCH_BYTES_MAX, BadRow, Datum, Match, Members, Names, is_json};
use bytes::Bytes;

use self::connect::Wrappers;
pub use self::debezium::{is_unchanged, resolve_unchanged};
use self::json::parsed;
pub use self::registry::Registry;
use self::registry::Schema;
use super::Record;
use crate::ConnectorError::Invalid;
use crate::Result;

/// The columns that get the other parts of a record.
const KEY: &str = "_kafka_key";
const HEADERS: &str = "_kafka_headers";
const TIMESTAMP: &str = "_kafka_timestamp";

/// The length of the prefix of a registered value: a zero, and the id of its schema.
const PREFIX_BYTES: usize = 5;

const NO_OBJECT: &str = "the value is not one JSON object, or one record of its schema";

/// The way in which values are read.
#[derive(Clone, Copy, Debug)]
pub struct Reading<'a> {
    /// The columns of the stream or table.
    pub schema: &'a StreamSchema,
    /// The registry, if there is one.
    pub registry: Option<&'a Registry>,
    /// True if the values are Debezium's change events. The caller then replaces each value that
    /// [`is_unchanged`].
    pub is_debezium: bool,
    /// True to go on after a bad record.
    pub keeps_going: bool,
    /// The size of the rows after which no further record is read.
    pub bytes_max: usize,
}

/// The rows of some records.
#[derive(Debug, Default)]
pub struct Decoded {
    /// The rows. The syntax of those that are JSON has not been checked.
    pub rows: Vec<Datum>,
    /// The offset of each row's record.
    pub offsets: Vec<u64>,
    /// The records that hold no row, with their offsets as positions.
    pub bad: Vec<BadRow>,
    /// The number of records that were read.
    pub record_count: usize,
}

/// The state of reading one batch. Its methods return [`Invalid`] for a bad record.
struct Decoder<'a> {
    reading: Reading<'a>,
    names: Names,
    /// The stream's columns among [`KEY`], [`HEADERS`] and [`TIMESTAMP`].
    parts: Vec<&'a Column>,
    /// `None` if the stream has a column for the payload, and so stores wrappers as they are.
    wrappers: Option<Wrappers>,
    /// The registry's responses, including its refusals.
    schemas: HashMap<u32, Result<Schema>>,
}

/// Converts records. A tombstone deletes a row of a table.
///
/// # Errors
/// Fails if the registry does not respond.
pub async fn decode(records: &[Record], reading: Reading<'_>) -> Result<Decoded> {
    let mut decoder = Decoder::new(reading);
    let mut decoded = Decoded::default();
    let mut byte_count = 0;
    for record in records {
        match decoder.row(record).await.map(|row| row.map(|row| (row.byte_count(), row))) {
            Ok(None) => {}
            Ok(Some((size @ ..=BATCH_BYTES_MAX, row))) => {
                byte_count += size;
                decoded.rows.push(row);
                decoded.offsets.push(record.offset.cast_unsigned());
            }
            Ok(Some(_)) => decoded.bad.push(record.as_bad("the row has more than 8 MiB".into())),
            Err(Invalid(reason)) => decoded.bad.push(record.as_bad(reason)),
            Err(error) => return Err(error),
        }
        decoded.record_count += 1;
        if reading.bytes_max < byte_count || !reading.keeps_going && !decoded.bad.is_empty() {
            break;
        }
    }
    Ok(decoded)
}

impl<'a> Decoder<'a> {
    fn new(reading: Reading<'a>) -> Decoder<'a> {
        let names = Names::of(reading.schema);
        let is_part = |column: &&Column| [KEY, HEADERS, TIMESTAMP].contains(&column.name.as_str());
        let parts = reading.schema.input_columns().filter(is_part).collect();
        let unwraps = reading.is_debezium || names.find("payload") == Match::Unknown;
        let wrappers = unwraps.then(Wrappers::default);
        Decoder { reading, names, parts, wrappers, schemas: HashMap::new() }
    }

    async fn row(&mut self, record: &Record) -> Result<Option<Datum>> {
        let value = match &record.value {
            Some(bytes) => self.datum(bytes).await?,
            None => Datum::Null,
        };
        let mut row = match value {
            // The event before the tombstone has deleted the row.
            Datum::Null if self.reading.is_debezium => return Ok(None),
            Datum::Null => return Ok(Some(Datum::Record(self.deletion(record).await?))),
            event if self.reading.is_debezium => {
                let row =
                    debezium::row(event, self.reading.schema, &self.names).map_err(Invalid)?;
                let Some(row) = row else { return Ok(None) };
                row
            }
            Datum::Json(text) if self.parts.is_empty() && text.trim_ascii().starts_with(b"{") => {
                return Ok(Some(Datum::Json(text)));
            }
            other => {
                let Datum::Record(row) = parsed(other) else {
                    return Err(Invalid(NO_OBJECT.into()));
                };
                row
            }
        };
        for column in self.parts.clone() {
            // A row that was fetched from such a stream has the parts of its first record.
            if json::member(&row, &column.name).is_none() {
                row.push((column.name.as_str().into(), self.part(record, column).await?));
            }
        }
        Ok(Some(Datum::Record(row)))
    }

    /// Returns the row with which a tombstone deletes.
    async fn deletion(&mut self, record: &Record) -> Result<Members> {
        let columns = self.reading.schema.columns().iter();
        let keys = Vec::from_iter(columns.filter(|column| column.options.is_key));
        let (Some(key), Some(first)) = (&record.key, keys.first()) else {
            let reason = "the record has no value; a tombstone needs a key, and a table";
            return Err(Invalid(reason.into()));
        };
        let fields = if first.name == KEY { Datum::Null } else { parsed(self.datum(key).await?) };
        let mut row = match fields {
            Datum::Record(fields) => fields,
            _ if keys.len() == 1 => vec![(first.name.as_str().into(), self.key(key, first).await?)],
            _ => {
                let reason = "the key of a tombstone must be an object with the row's key";
                return Err(Invalid(reason.into()));
            }
        };
        row.push((DELETED.into(), Datum::Boolean(true)));
        Ok(row)
    }

    async fn part(&mut self, record: &Record, column: &Column) -> Result<Datum> {
        let header = |(name, value): &(String, Option<Bytes>)| {
            let name = Datum::Text(name.as_str().into());
            let value = value.clone().map_or(Datum::Null, Datum::Bytes);
            Datum::Record(vec![("key".into(), name), ("value".into(), value)])
        };
        Ok(match (column.name.as_str(), &record.key, record.timestamp) {
            (KEY, Some(key), _) => self.key(key, column).await?,
            (TIMESTAMP, _, Some(ms)) => Datum::TimestampTz(ms, EpochUnit::Milliseconds),
            (HEADERS, ..) => Datum::List(record.headers.iter().map(header).collect()),
            _ => Datum::Null,
        })
    }

    /// Reads a key as the value of one column.
    async fn key(&mut self, key: &Bytes, column: &Column) -> Result<Datum> {
        if column.column_type == ColumnType::Bytes {
            return Ok(Datum::Bytes(key.clone()));
        }
        let datum = self.datum(key).await?;
        let Datum::Json(bytes) = &datum else { return Ok(datum) };
        let text = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
        let text = text.ok_or_else(|| Invalid("the key is not text; store it as BYTEA".into()))?;
        // JSON converters put quotes around a string, and other producers do not.
        let takes_json = column.column_type.is_json() || text.starts_with('"');
        Ok(if takes_json && is_json(text) { datum } else { Datum::Text(text.into()) })
    }

    /// Decodes a key or a value by its schema. Without one, the bytes are presumed to be JSON.
    async fn datum(&mut self, bytes: &Bytes) -> Result<Datum> {
        let Some([0, id @ ..]) = bytes.first_chunk::<PREFIX_BYTES>() else {
            return Ok(self.unwrapped(bytes.clone()));
        };
        let id = u32::from_be_bytes(*id);
        let body = bytes.slice(PREFIX_BYTES..);
        let registry = self.reading.registry.ok_or_else(|| {
            Invalid(format!("the record names schema {id}, but no schema registry is set"))
        })?;
        let schema = match self.schemas.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => place.insert(Box::pin(registry.schema(id)).await),
        };
        let datum = match schema.clone()? {
            Schema::Avro(schema) => avro_value::decode(&schema, body),
            Schema::Protobuf(file) => protobuf_value::decode(&file, body),
            Schema::Json => Ok(self.unwrapped(body)),
        };
        datum.map_err(|reason| Invalid(format!("the record does not fit schema {id}: {reason}")))
    }

    fn unwrapped(&mut self, json: Bytes) -> Datum {
        let payload = self.wrappers.as_mut().and_then(|wrappers| wrappers.payload(&json));
        payload.unwrap_or(Datum::Json(json))
    }
}
