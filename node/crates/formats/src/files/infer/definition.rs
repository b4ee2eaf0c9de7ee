//! Turns inferred columns into the definition of a stream.

use alluvium_core::meta::{InvalidName, check_table_name};
use alluvium_core::schema::{Column, ColumnType, InvalidSchema, StreamSchema};
use alluvium_core::stream::{PARTITIONS_MAX, StreamDefinition, Survive};

use super::{Field, Inference};
use crate::names::column_name;
use crate::suggest;

/// The replication factor of a stream whose statement gives none.
const REPLICAS: u32 = 3;

/// The parts of a stream's definition that a user may give. Columns may be named as in the files.
#[derive(Clone, Debug, Default)]
pub struct StreamOptions {
    /// The event time column. Numbers, dates and text in it are read as timestamps.
    pub event_time: Option<String>,
    /// The columns of the partition key.
    pub partition_by: Vec<String>,
    /// The number of partitions, by default 1.
    pub partitions: Option<u32>,
}

/// A stream for the rows of some files.
#[derive(Clone, Debug)]
pub struct InferredStream {
    /// The stream's definition.
    pub definition: StreamDefinition,
    /// The name of each column in the files.
    pub sources: Vec<String>,
}

/// The reason why no stream can be defined.
#[derive(Debug, thiserror::Error)]
pub enum InvalidStream {
    /// The stream's name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The columns do not form a schema.
    #[error(transparent)]
    Schema(#[from] InvalidSchema),
    /// The files are empty.
    #[error("the input has no columns from which to create a stream")]
    NoColumns,
    /// An option names a column that the files lack.
    #[error("the input has no column \"{name}\"{hint}")]
    UnknownColumn {
        /// The name as given.
        name: String,
        /// A suggestion, or the empty string.
        hint: String,
    },
    /// The values of the event time column are not times.
    #[error("column \"{name}\" is {found}, so it cannot be the event time")]
    EventTime {
        /// The column.
        name: String,
        /// Its inferred type.
        found: ColumnType,
    },
    /// The number of partitions is out of range.
    #[error("partitions must be a whole number from 1 to {PARTITIONS_MAX}")]
    Partitions,
}

impl Inference {
    /// Returns the stream `name` for the files that were read.
    pub fn stream(
        self,
        name: &str,
        options: &StreamOptions,
    ) -> Result<InferredStream, InvalidStream> {
        check_table_name(name)?;
        let partitions = options.partitions.unwrap_or(1);
        if !(1..=PARTITIONS_MAX).contains(&partitions) {
            return Err(InvalidStream::Partitions);
        }
        let row_count = self.row_count;
        let fields = self.into_fields();
        if fields.is_empty() {
            return Err(InvalidStream::NoColumns);
        }
        let column = |field: &Field| Column::new(&field.name, field.evidence.column_type(), true);
        let mut columns: Vec<Column> = fields.iter().map(column).collect();
        let event_time = match &options.event_time {
            Some(name) => {
                let index = find(&fields, name)?;
                columns[index].column_type = timestamp_type(&columns[index])?;
                Some(index)
            }
            None => only_timestamp(&columns)
                .filter(|&index| fields[index].evidence.value_count == row_count),
        };
        let keys = options.partition_by.iter().map(|name| find(&fields, name));
        let definition = StreamDefinition {
            name: name.to_owned(),
            schema: StreamSchema::new(columns)?,
            partition_by: keys.collect::<Result<_, _>>()?,
            event_time,
            partitions,
            retention: None,
            local_retention: None,
            replicas: REPLICAS,
            survive: Survive::Node,
            locality: Vec::new(),
        };
        let sources = fields.into_iter().map(|field| field.source).collect();
        Ok(InferredStream { definition, sources })
    }
}

fn find(fields: &[Field], name: &str) -> Result<usize, InvalidStream> {
    let names = || fields.iter().map(|field| field.name.as_str());
    let position = |wanted: &str| names().position(|known| known == wanted);
    position(name).or_else(|| position(&column_name(name))).ok_or_else(|| {
        InvalidStream::UnknownColumn { name: name.to_owned(), hint: suggest::hint(name, names()) }
    })
}

/// Returns the index of the timestamp column, if there is exactly one. A choice among several would
/// be a guess, and retention deletes events by their event time.
fn only_timestamp(columns: &[Column]) -> Option<usize> {
    let mut timestamps = (0..columns.len()).filter(|&index| {
        matches!(columns[index].column_type, ColumnType::Timestamp | ColumnType::TimestampTz)
    });
    timestamps.next().filter(|_| timestamps.next().is_none())
}

/// Returns the type with which a column serves as the event time.
fn timestamp_type(column: &Column) -> Result<ColumnType, InvalidStream> {
    match column.column_type {
        ColumnType::Date | ColumnType::Timestamp => Ok(ColumnType::Timestamp),
        ColumnType::TimestampTz
        | ColumnType::Integer
        | ColumnType::BigInt
        | ColumnType::Double
        | ColumnType::Numeric { .. }
        | ColumnType::Text => Ok(ColumnType::TimestampTz),
        ColumnType::Boolean
        | ColumnType::SmallInt
        | ColumnType::Real
        | ColumnType::Bytes
        | ColumnType::Time
        | ColumnType::Interval
        | ColumnType::Json
        | ColumnType::Jsonb
        | ColumnType::Uuid
        | ColumnType::List(_)
        | ColumnType::Struct(_) => Err(InvalidStream::EventTime {
            name: column.name.clone(),
            found: column.column_type.clone(),
        }),
    }
}
