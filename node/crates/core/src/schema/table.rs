//! Tables: streams whose events insert, replace and delete the row with their primary key.
//!
//! The log of a table has three [`CHANGE_COLUMNS`] after the table's own. The *version* of a row is
//! the offset of the event that wrote it.
//!
//! | [`SNAPSHOT`] | [`REPLACES`] | [`DELETED`] | the event |
//! |---|---|---|---|
//! | null | null | true or not | deletes or writes its row |
//! | null | a version | true or not | does so only if the row still has that version |
//! | an offset | a version | not true | repeats a row as it was before that offset |
//! | an offset | null | true | ends those repetitions, so that the log may start there |
//! | [`LOAD_END`] | a number | true | commits that many events before it, which are a load |

use std::time::Duration;

use super::{Column, ColumnType, Computed, InvalidSchema, StreamSchema};
use crate::index::IndexDefinition;

/// The column that is true in an event that deletes its row. Producers may set it.
pub const DELETED: &str = "_deleted";
/// The column with the version that the writer of an event has read.
pub const REPLACES: &str = "_replaces";
/// The column with the offset of the snapshot to which an event belongs.
pub const SNAPSHOT: &str = "_snapshot";
/// The last columns of a table's log, in order. Queries do not see them.
pub const CHANGE_COLUMNS: [&str; 3] = [DELETED, REPLACES, SNAPSHOT];

/// The version of a row that does not exist.
pub const NO_ROW: i64 = -1;

/// A version that no row has. An event that replaces it has no effect.
pub const NO_VERSION: i64 = NO_ROW - 1;

/// The value of [`SNAPSHOT`] in the event that ends a [load](crate::transaction::Load). No snapshot
/// has this offset, so a reader that knows nothing of loads skips the event.
pub const LOAD_END: i64 = 0;

/// The default of [`TableOptions::history`].
pub const HISTORY_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);

/// The parts of a definition that only a table has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableOptions {
    /// The time for which the log keeps a change after a snapshot has made it unnecessary.
    pub history: Duration,
    /// The indexes.
    pub indexes: Vec<IndexDefinition>,
}

/// Returns true if an event with this value of [`REPLACES`] changes a row that has `version`.
#[must_use]
pub fn takes_effect(replaces: Option<i64>, version: i64) -> bool {
    replaces.is_none_or(|expected| expected == version)
}

impl StreamSchema {
    /// Creates the schema of a table, whose key columns have [`super::ColumnOptions::is_key`].
    pub fn of_table(mut columns: Vec<Column>) -> Result<StreamSchema, InvalidSchema> {
        let is_reserved = |column: &&Column| CHANGE_COLUMNS.contains(&column.name.as_str());
        if let Some(column) = columns.iter().find(is_reserved) {
            return Err(InvalidSchema::Reserved { name: column.name.clone() });
        }
        columns.iter_mut().for_each(|column| column.nullable &= !column.options.is_key);
        columns.extend(change_columns());
        let options = TableOptions { history: HISTORY_DEFAULT, indexes: Vec::new() };
        StreamSchema::new(columns)?.with_table(Some(options))
    }

    /// Returns the schema with the options of a table, or without.
    pub fn with_table(self, table: Option<TableOptions>) -> Result<StreamSchema, InvalidSchema> {
        let mut keys = self.columns.iter().filter(|column| column.options.is_key).peekable();
        let is_whole = keys.peek().is_some() && self.columns.ends_with(&change_columns());
        if is_whole != table.is_some() {
            return Err(InvalidSchema::NoTable);
        }
        if let Some(key) = keys.find(|key| key.nullable || !key.column_type.can_be_key()) {
            return Err(InvalidSchema::Key { name: key.name.clone() });
        }
        Ok(StreamSchema { table, ..self })
    }

    /// Returns the options of a table, or `None` for any other stream.
    pub fn table(&self) -> Option<&TableOptions> {
        self.table.as_ref()
    }

    /// Returns true if this is the schema of a table.
    pub fn is_table(&self) -> bool {
        self.table.is_some()
    }

    /// Returns the columns that the user has defined: all but the [`CHANGE_COLUMNS`] of a table.
    pub fn own_columns(&self) -> &[Column] {
        let added = if self.is_table() { CHANGE_COLUMNS.len() } else { 0 };
        &self.columns[..self.columns.len() - added]
    }

    /// Returns the index of the first own column that `ALTER` has added.
    pub fn first_added_column(&self) -> Option<usize> {
        // The stored name of an added column has the version that added it, after a `#`.
        self.stored_columns()[..self.own_columns().len()]
            .iter()
            .position(|column| column.name.contains('#'))
    }

    /// Returns the columns whose values a writer supplies: the own ones that are not generated.
    pub fn input_columns(&self) -> impl Iterator<Item = &Column> {
        let is_generated =
            |it: &Column| matches!(it.options.computed, Some(Computed::Generated(_)));
        self.own_columns().iter().filter(move |column| !is_generated(column))
    }
}

impl ColumnType {
    /// Returns true if a scan can look values of this type up in a Bloom filter.
    pub fn can_be_filtered(&self) -> bool {
        use ColumnType::{BigInt, Bytes, Integer, Text, Uuid};
        matches!(self, Integer | BigInt | Text | Uuid | Bytes)
    }

    /// Returns true if equal values of this type have equal bytes.
    pub fn can_be_key(&self) -> bool {
        use ColumnType::{Double, Interval, Json, Jsonb, List, Real, Struct};
        !matches!(self, Real | Double | Interval | Json | Jsonb | List(_) | Struct(_))
    }
}

fn change_columns() -> [Column; 3] {
    [
        Column::new(DELETED, ColumnType::Boolean, true),
        Column::new(REPLACES, ColumnType::BigInt, true),
        Column::new(SNAPSHOT, ColumnType::BigInt, true),
    ]
}
