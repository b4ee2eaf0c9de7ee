//! The changes that `ALTER STREAM` makes to a definition.
//!
//! No change touches a stored event. Each must therefore leave every stored value readable: a type
//! only widens, a stream's column only becomes nullable, and a new column has a value for earlier
//! events.

use bytes::Bytes;

use super::TableOptions;
use super::{
    Column, ColumnType, Computed, DeletedEvents, EpochUnit, History, InputPolicy, InvalidSchema,
    StoredColumn, StreamSchema, UnknownFields,
};
use crate::index::{IndexChange, IndexDefinition};

/// The number of former names that are remembered for a column, for a stream, and for a stream's
/// dropped columns. The oldest is forgotten first.
pub const FORMER_NAMES_MAX: usize = 256;

/// One change to a stream's schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaChange {
    /// Adds a column after the other own columns.
    AddColumn {
        /// The new column.
        column: Column,
        /// See [`StoredColumn::missing_value`].
        missing_value: Option<Bytes>,
    },
    /// Drops the column at this index.
    DropColumn(usize),
    /// Gives the column at this index another name.
    RenameColumn(usize, String),
    /// Gives the column at this index a type that holds all values of its present type.
    WidenColumn(usize, ColumnType),
    /// Allows nulls in the column at this index.
    DropNotNull(usize),
    /// Forbids nulls in the column of a table at this index. Its log can hold them in any case.
    SetNotNull(usize),
    /// Replaces the default or the generation expression of the column at this index.
    SetComputed(usize, Option<Computed>),
    /// Replaces the epoch unit of the column at this index.
    SetEpochUnit(usize, Option<EpochUnit>),
    /// Replaces the input policy.
    SetInput(InputPolicy),
    /// Records that the stream gives up this name.
    RenameStream(String),

    /// Changes the indexes.
    Index(IndexChange),
    /// Replaces the deleted events of a stream with more.
    Delete(DeletedEvents),
}

/// The reason why a change was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidChange {
    /// The resulting schema is invalid.
    #[error(transparent)]
    Schema(#[from] InvalidSchema),
    /// Earlier events would have no value in a new column that needs one.
    #[error(
        "column \"{name}\" is NOT NULL, so the events that are already stored need a value for \
         it: give it a DEFAULT"
    )]
    NoMissingValue {
        /// The new column.
        name: String,
    },
    /// The new type does not hold all values of the present one.
    #[error(
        "column \"{name}\" cannot change from {from} to {to}: stored events are not rewritten, so \
         a type can only widen; add a column of the new type instead"
    )]
    NotWider {
        /// The column.
        name: String,
        /// The present type.
        from: ColumnType,
        /// The requested type.
        to: ColumnType,
    },
}

impl StreamSchema {
    /// Returns the next version of the schema, with one change. The change's index must be that of
    /// a column.
    pub fn altered(&self, change: SchemaChange) -> Result<StreamSchema, InvalidChange> {
        let StreamSchema { mut columns, mut input, mut history, mut table, .. } = self.clone();
        history.version = history.version.saturating_add(1);
        match change {
            SchemaChange::AddColumn { column, missing_value } => {
                if !column.nullable && missing_value.is_none() {
                    return Err(InvalidChange::NoMissingValue { name: column.name });
                }
                reuse_name(&column.name, &mut columns, &mut history);
                let name = format!("{}#{}", column.name, history.version);
                let end = self.own_columns().len();
                history.stored.insert(end, StoredColumn { name, missing_value });
                columns.insert(end, column);
            }
            SchemaChange::DropColumn(index) => {
                let Column { name, options, .. } = columns.remove(index);
                history.stored.remove(index);
                history.declarations.constraints.retain(|it| !it.columns.contains(&name));
                let indexes = indexes_of(table.as_mut(), &mut history);
                indexes.retain(|it| it.columns.iter().all(|key| key.name != name));
                for name in options.former_names.into_iter().chain([name]) {
                    remember(&mut history.dropped_names, name);
                }
            }
            SchemaChange::RenameColumn(index, name) => {
                if self.is_raw() && columns[index].is_record_part() {
                    return Err(InvalidSchema::NotRaw.into());
                }
                let former = std::mem::replace(&mut columns[index].name, name.clone());
                if input.unknown_fields == (UnknownFields::Keep { column: former.clone() }) {
                    input.unknown_fields = UnknownFields::Keep { column: name.clone() };
                }
                let indexes = indexes_of(table.as_mut(), &mut history).iter_mut();
                let keys = indexes.flat_map(|it| &mut it.columns).filter(|it| it.name == former);
                keys.for_each(|key| key.name.clone_from(&name));
                let constraints = history.declarations.constraints.iter_mut();
                let named = constraints.flat_map(|it| &mut it.columns).filter(|it| **it == former);
                named.for_each(|column| column.clone_from(&name));
                remember(&mut columns[index].options.former_names, former);
                reuse_name(&name, &mut columns, &mut history);
            }
            SchemaChange::WidenColumn(index, to) => {
                let Column { name, column_type: from, .. } = &mut columns[index];
                if !from.widens_to(&to) {
                    return Err(InvalidChange::NotWider {
                        name: name.clone(),
                        from: from.clone(),
                        to,
                    });
                }
                *from = to;
            }
            SchemaChange::DropNotNull(index) => columns[index].nullable = true,
            SchemaChange::SetNotNull(index) => columns[index].nullable = false,
            SchemaChange::SetComputed(index, computed) => {
                columns[index].options.computed = computed
            }
            SchemaChange::SetEpochUnit(index, unit) => columns[index].options.epoch_unit = unit,
            SchemaChange::SetInput(policy) => input = policy,
            SchemaChange::Delete(deleted) => history.deleted = deleted,
            SchemaChange::RenameStream(former) => {
                remember(&mut history.former_stream_names, former)
            }

            SchemaChange::Index(change) => {
                change.apply_to(indexes_of(table.as_mut(), &mut history));
            }
        }
        let schema = StreamSchema::new(columns)?.with_input(input)?.with_table(table)?;
        schema.with_history(history).keeping_topic(self)
    }
}

fn indexes_of<'a>(
    table: Option<&'a mut TableOptions>,
    history: &'a mut History,
) -> &'a mut Vec<IndexDefinition> {
    table.map_or(&mut history.declarations.indexes, |table| &mut table.indexes)
}

/// Makes `name` stop standing for a renamed or dropped column, because another column takes it.
fn reuse_name(name: &str, columns: &mut [Column], history: &mut History) {
    let lists = columns.iter_mut().map(|column| &mut column.options.former_names);
    for names in lists.chain([&mut history.dropped_names]) {
        names.retain(|former| former != name);
    }
}

fn remember(names: &mut Vec<String>, name: String) {
    names.retain(|known| *known != name);
    names.push(name);
    if FORMER_NAMES_MAX < names.len() {
        names.remove(0);
    }
}

impl ColumnType {
    /// Returns true if `wider` holds every value of this type exactly.
    #[must_use]
    pub fn widens_to(&self, wider: &ColumnType) -> bool {
        use ColumnType::{
            BigInt, Double, Integer, Json, Jsonb, Numeric, Real, SmallInt, Text, Uuid,
        };
        match (self, wider) {
            (SmallInt, Integer | BigInt | Real | Double)
            | (Integer, BigInt | Double)
            | (Real, Double)
            | (Json, Jsonb)
            | (Jsonb, Json)
            | (Json | Jsonb | Uuid, Text) => true,
            (_, &Numeric { precision, scale }) => self.digits().is_some_and(|(whole, fraction)| {
                whole <= precision.saturating_sub(scale) && fraction <= scale
            }),
            _ => self == wider,
        }
    }

    /// Returns the most digits before and after the decimal point, for an exact numeric type.
    #[allow(clippy::wildcard_enum_match_arm, reason = "few types are exact numbers")]
    fn digits(&self) -> Option<(u8, u8)> {
        match *self {
            ColumnType::SmallInt => Some((5, 0)),
            ColumnType::Integer => Some((10, 0)),
            ColumnType::BigInt => Some((19, 0)),
            ColumnType::Numeric { precision, scale } => Some((precision - scale, scale)),
            _ => None,
        }
    }
}
