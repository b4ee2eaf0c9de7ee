//! Stream schemas as the catalog stores them, independent of any library's types.

mod alter;
pub mod constraint;
mod deleted;
mod jsonb;
mod options;
pub mod partitioning;
pub mod sequence;
pub mod table;
pub mod topic;

use bytes::Bytes;

pub use self::alter::{FORMER_NAMES_MAX, InvalidChange, SchemaChange};
use self::constraint::Declarations;
pub use self::deleted::{DELETED_RANGES_MAX, DeletedEvents, OffsetSet};
pub use self::options::{
    ColumnOptions, Computed, DeclaredType, EpochUnit, Identity, InputPolicy, UnknownFields,
};
use self::partitioning::Partitioning;
pub use self::table::TableOptions;
use self::topic::{TOPIC_NAME_RULE, TopicOptions};

/// The type of a column. The SQL name of each is its PostgreSQL name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// `BOOLEAN`
    Boolean,
    /// `SMALLINT`: 16 bits, signed.
    SmallInt,
    /// `INTEGER`: 32 bits, signed.
    Integer,
    /// `BIGINT`: 64 bits, signed.
    BigInt,
    /// `REAL`: 32-bit float.
    Real,
    /// `DOUBLE PRECISION`: 64-bit float.
    Double,
    /// `NUMERIC(precision, scale)`: exact, precision 1 to 38, scale 0 to precision.
    Numeric {
        /// The total number of digits.
        precision: u8,
        /// The number of digits after the decimal point.
        scale: u8,
    },
    /// `TEXT`, `VARCHAR`: UTF-8.
    Text,
    /// `BYTEA`
    Bytes,
    /// `DATE`: days.
    Date,
    /// `TIME`: microseconds of a day.
    Time,
    /// `TIMESTAMP`: microseconds, no zone.
    Timestamp,
    /// `TIMESTAMPTZ`: microseconds, UTC.
    TimestampTz,
    /// `INTERVAL`: months, days, nanoseconds.
    Interval,
    /// `JSON`: text that is validated as JSON on ingestion.
    Json,
    /// `JSONB`: like `JSON`, but ingestion writes the text in one normal form.
    Jsonb,
    /// `UUID`: stored as lower-case text with hyphens, which sorts like its 16 bytes.
    Uuid,
    /// `T[]`
    List(Box<ColumnType>),
    /// `STRUCT<a T, b U>`
    Struct(Vec<Column>),
}

/// A column of a stream, or a field of a struct.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The name, in lower case unless it was quoted.
    pub name: String,
    /// The data type.
    pub column_type: ColumnType,
    /// False for `NOT NULL`.
    pub nullable: bool,
    /// The rules for the column's input. A field of a struct has none.
    pub options: ColumnOptions,
}

impl Column {
    /// Creates a column without options.
    pub fn new(name: impl Into<String>, column_type: ColumnType, nullable: bool) -> Column {
        Column { name: name.into(), column_type, nullable, options: ColumnOptions::default() }
    }
}

/// The columns of a stream in the order of its definition. Never empty, names unique.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSchema {
    columns: Vec<Column>,
    input: InputPolicy,
    history: History,
    table: Option<TableOptions>,
    topic: TopicOptions,
}

/// What `ALTER STREAM` and `DELETE` have left behind, which readers and old producers need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    pub(crate) version: u32,
    /// One entry for each column.
    pub(crate) stored: Vec<StoredColumn>,
    pub(crate) dropped_names: Vec<String>,
    pub(crate) former_stream_names: Vec<String>,
    pub(crate) deleted: DeletedEvents,
    pub(crate) partitioning: Partitioning,
    pub(crate) declarations: Declarations,
}

/// The identity of a column in log entries and segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredColumn {
    /// The name under which values are stored. It never changes, and no later column gets it.
    pub name: String,
    /// The value in the events that were appended before the column was added, as the log payload
    /// of one row. `None` stands for null.
    pub missing_value: Option<Bytes>,
}

/// The names of the system columns that every stream has in addition to its own.
pub const HIDDEN_COLUMNS: [&str; 3] = ["_partition", "_offset", "_appended_at"];

/// Maximum number of columns in a stream. A row of 1,024 nulls is still far below the message size
/// limits.
pub const COLUMNS_MAX: usize = 1_024;

/// A schema validation error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchema {
    /// The schema has no columns.
    #[error("a stream needs at least one column")]
    Empty,
    /// The schema has more than [`COLUMNS_MAX`] columns.
    #[error("a stream can have at most {COLUMNS_MAX} columns, not {count}")]
    TooManyColumns {
        /// The number of columns.
        count: usize,
    },
    /// Two columns have the same name.
    #[error("column \"{name}\" is given twice")]
    Twice {
        /// The duplicate name.
        name: String,
    },
    /// The name belongs to a hidden column.
    #[error("column name \"{name}\" is reserved for a system column")]
    Reserved {
        /// The reserved name.
        name: String,
    },
    /// The column that should keep unknown fields is not fit for that.
    #[error("column \"{name}\" keeps unknown fields, so it must be a JSON column of the stream")]
    KeepColumn {
        /// The column's name.
        name: String,
    },
    /// A column of a primary key is not fit for that.
    #[error(
        "column \"{name}\" is part of the primary key, so it must be NOT NULL, and cannot be a \
         float, an interval, JSON, an array or a struct"
    )]
    Key {
        /// The column's name.
        name: String,
    },
    /// The schema has only some of the parts of a table.
    #[error("a table needs a primary key, and its system columns cannot change")]
    NoTable,
    /// The name of the topic is invalid.
    #[error("{TOPIC_NAME_RULE}")]
    TopicName,
    /// A raw stream would lose a part of its records.
    #[error(
        "a raw Kafka topic is a stream with the column value BYTEA, and the columns of its records \
         keep their names; to give up that format, first SET (topic_format = 'typed')"
    )]
    NotRaw,
    /// Precision or scale out of range.
    #[error(
        "column \"{name}\": NUMERIC({precision}, {scale}) needs 1 <= precision <= 38 and scale <= precision"
    )]
    Numeric {
        /// The column's name.
        name: String,
        /// The declared precision.
        precision: u8,
        /// The declared scale.
        scale: u8,
    },
}

impl StreamSchema {
    /// Creates a schema after validating the column count, names and numeric types.
    pub fn new(columns: Vec<Column>) -> Result<StreamSchema, InvalidSchema> {
        if columns.is_empty() {
            return Err(InvalidSchema::Empty);
        }
        if COLUMNS_MAX < columns.len() {
            return Err(InvalidSchema::TooManyColumns { count: columns.len() });
        }
        let mut seen = std::collections::BTreeSet::new();
        for column in &columns {
            if HIDDEN_COLUMNS.contains(&column.name.as_str()) {
                return Err(InvalidSchema::Reserved { name: column.name.clone() });
            }
            if !seen.insert(column.name.as_str()) {
                return Err(InvalidSchema::Twice { name: column.name.clone() });
            }
            column.column_type.check(&column.name)?;
        }
        let stored =
            |column: &Column| StoredColumn { name: column.name.clone(), missing_value: None };
        let history =
            History { stored: columns.iter().map(stored).collect(), ..History::default() };
        let topic = TopicOptions::default();
        Ok(StreamSchema { columns, input: InputPolicy::default(), history, table: None, topic })
    }

    /// Returns the schema with another input policy.
    pub fn with_input(self, input: InputPolicy) -> Result<StreamSchema, InvalidSchema> {
        if let UnknownFields::Keep { column: name } = &input.unknown_fields {
            let column = self.position(name).map(|index| &self.columns[index]);
            if column.is_none_or(|column| !column.column_type.is_json()) {
                return Err(InvalidSchema::KeepColumn { name: name.clone() });
            }
        }
        Ok(StreamSchema { input, ..self })
    }

    pub(crate) fn with_history(self, history: History) -> StreamSchema {
        StreamSchema { history, ..self }
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Returns the treatment of input that does not fit the columns.
    pub fn input(&self) -> &InputPolicy {
        &self.input
    }

    /// Returns the version of the stream's definition. It starts at 0, and every change raises it.
    pub fn version(&self) -> u32 {
        self.history.version
    }

    /// Begins the next version, for a change that [`StreamSchema::altered`] does not make.
    pub fn raise_version(&mut self) {
        self.history.version = self.history.version.saturating_add(1);
    }

    /// Returns the options of a column for a change that leaves the version and the key as they
    /// are.
    pub fn options_mut(&mut self, index: usize) -> &mut ColumnOptions {
        &mut self.columns[index].options
    }

    /// Returns the stored form of each column, in order.
    pub fn stored_columns(&self) -> &[StoredColumn] {
        &self.history.stored
    }

    /// Returns the names of dropped columns. Old producers still send them, and they are ignored.
    pub fn dropped_names(&self) -> &[String] {
        &self.history.dropped_names
    }

    /// Returns the names that the stream had before it was renamed, oldest first.
    pub fn former_stream_names(&self) -> &[String] {
        &self.history.former_stream_names
    }

    /// Returns true if the schema consists of names, types and nullability alone.
    pub fn is_plain(&self) -> bool {
        self.version() == 0
            && !self.has_declarations()
            && self.history.partitioning == Partitioning::default()
            && self.topic == TopicOptions::default()
            && self.input == InputPolicy::default()
            && self.columns.iter().all(|column| column.options == ColumnOptions::default())
    }

    /// Returns the events that `DELETE` has removed from a stream.
    pub fn deleted(&self) -> &DeletedEvents {
        &self.history.deleted
    }

    /// Returns the columns in order.
    pub fn columns(&self) -> &[Column] {
        &self.columns
    }

    /// Returns the index of the column with exactly this name.
    pub fn position(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }
}

impl ColumnType {
    /// Returns true if this is `UUID`, or a list or struct with a `UUID` at any depth.
    pub fn has_uuid(&self) -> bool {
        if let ColumnType::Struct(fields) = self {
            return fields.iter().any(|field| field.column_type.has_uuid());
        }
        *self == ColumnType::Uuid || matches!(self, ColumnType::List(item) if item.has_uuid())
    }

    fn check(&self, name: &str) -> Result<(), InvalidSchema> {
        match self {
            &ColumnType::Numeric { precision, scale } => {
                if precision == 0 || 38 < precision || precision < scale {
                    return Err(InvalidSchema::Numeric { name: name.into(), precision, scale });
                }
                Ok(())
            }
            ColumnType::List(item) => item.check(name),
            ColumnType::Struct(fields) => {
                fields.iter().try_for_each(|field| field.column_type.check(&field.name))
            }
            ColumnType::Boolean
            | ColumnType::SmallInt
            | ColumnType::Integer
            | ColumnType::BigInt
            | ColumnType::Real
            | ColumnType::Double
            | ColumnType::Text
            | ColumnType::Bytes
            | ColumnType::Date
            | ColumnType::Time
            | ColumnType::Timestamp
            | ColumnType::TimestampTz
            | ColumnType::Interval
            | ColumnType::Json
            | ColumnType::Jsonb
            | ColumnType::Uuid => Ok(()),
        }
    }
}

impl std::fmt::Display for ColumnType {
    /// Writes the SQL type name, as `DESCRIBE` prints it and `CREATE STREAM` accepts it.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ColumnType::Boolean => f.write_str("BOOLEAN"),
            ColumnType::SmallInt => f.write_str("SMALLINT"),
            ColumnType::Integer => f.write_str("INTEGER"),
            ColumnType::BigInt => f.write_str("BIGINT"),
            ColumnType::Real => f.write_str("REAL"),
            ColumnType::Double => f.write_str("DOUBLE PRECISION"),
            ColumnType::Numeric { precision, scale } => write!(f, "NUMERIC({precision}, {scale})"),
            ColumnType::Text => f.write_str("TEXT"),
            ColumnType::Bytes => f.write_str("BYTEA"),
            ColumnType::Date => f.write_str("DATE"),
            ColumnType::Time => f.write_str("TIME"),
            ColumnType::Timestamp => f.write_str("TIMESTAMP"),
            ColumnType::TimestampTz => f.write_str("TIMESTAMPTZ"),
            ColumnType::Interval => f.write_str("INTERVAL"),
            ColumnType::Json => f.write_str("JSON"),
            ColumnType::Jsonb => f.write_str("JSONB"),
            ColumnType::Uuid => f.write_str("UUID"),
            ColumnType::List(item) => write!(f, "{item}[]"),
            ColumnType::Struct(fields) => {
                f.write_str("STRUCT<")?;
                for (index, field) in fields.iter().enumerate() {
                    if index != 0 {
                        f.write_str(", ")?;
                    }
                    write!(f, "{} {}", field.name, field.column_type)?;
                }
                f.write_str(">")
            }
        }
    }
}
