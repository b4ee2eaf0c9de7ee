//! The tables that describe sequences.

use alluvium_core::sequence::Sequence;
use alluvium_formats::postgres::types;

use super::objects::Objects;
use super::relations::{Relation, oid};
use super::values::{Built, Table};

#[derive(Clone, Copy)]
pub(super) struct SequenceRow<'a> {
    pub relation: &'a Relation,
    pub sequence: &'a Sequence,
}

impl<'a> SequenceRow<'a> {
    /// Returns the OID of the table and the name of the column that own the sequence.
    pub fn owner(self) -> Option<(i32, &'a str)> {
        self.sequence.owned_by.as_ref().map(|(table, column)| (oid(table.0, 0), column.as_str()))
    }

    fn type_oid(self) -> u32 {
        types::oid_of(&self.sequence.options.data_type)
    }
}

pub(super) fn all(objects: &Objects) -> impl Iterator<Item = SequenceRow<'_>> {
    let relations = objects.relations.iter();
    relations.filter_map(|relation| {
        Some(SequenceRow { relation, sequence: relation.sequence.as_ref()? })
    })
}

pub(super) fn of_column<'a>(
    objects: &'a Objects,
    table: &Relation,
    column: &str,
) -> Option<SequenceRow<'a>> {
    all(objects).find(|row| row.owner() == Some((table.oid, column)))
}

pub(super) fn pg_sequence(objects: &Objects) -> Built {
    Table::of(all(objects))
        .int("seqrelid", |row| row.relation.oid)
        .int("seqtypid", |row| row.type_oid().cast_signed())
        .big("seqstart", |row| row.sequence.options.start)
        .big("seqincrement", |row| row.sequence.options.increment)
        .big("seqmax", |row| row.sequence.options.max)
        .big("seqmin", |row| row.sequence.options.min)
        .big("seqcache", |row| row.sequence.options.cache)
        .flag("seqcycle", |row| row.sequence.options.cycles)
        .finish()
}

pub(super) fn pg_sequences(objects: &Objects) -> Built {
    Table::of(all(objects))
        .text("schemaname", |row| &row.relation.schema)
        .text("sequencename", |row| &row.relation.name)
        .constants("sequenceowner:t=alluvium")
        .maybe_text("data_type", |row| types::shown(row.type_oid(), None))
        .big("start_value", |row| row.sequence.options.start)
        .big("min_value", |row| row.sequence.options.min)
        .big("max_value", |row| row.sequence.options.max)
        .big("increment_by", |row| row.sequence.options.increment)
        .flag("cycle", |row| row.sequence.options.cycles)
        .big("cache_size", |row| row.sequence.options.cache)
        .big("last_value", |row| row.sequence.is_called.then_some(row.sequence.last_value))
        .finish()
}

/// Builds `information_schema.sequences`, which leaves out those of identity columns.
pub(super) fn standard(objects: &Objects) -> Built {
    let identity =
        |(table, column): (i32, &str)| objects.with_oid(table)?.column(column)?.1.identity;
    Table::of(all(objects).filter(|row| row.owner().and_then(identity).is_none()))
        .constants("sequence_catalog:t=alluvium")
        .text("sequence_schema", |row| &row.relation.schema)
        .text("sequence_name", |row| &row.relation.name)
        .maybe_text("data_type", |row| types::shown(row.type_oid(), None))
        .text("start_value", |row| row.sequence.options.start)
        .text("minimum_value", |row| row.sequence.options.min)
        .text("maximum_value", |row| row.sequence.options.max)
        .text("increment", |row| row.sequence.options.increment)
        .yes_or_no("cycle_option", |row| row.sequence.options.cycles)
        .finish()
}
