//! The tables that describe indexes. A primary key counts as one.

use alluvium_core::index::IndexColumn;
use alluvium_formats::postgres::types::{self, PG_TYPES};
use alluvium_formats::sql::ddl;

use super::objects::Objects;
use super::relations::{Index, Relation};
use super::values::{Built, Table};

/// The OID of `array_ops`. That of any other operator class is this plus the OID of its type.
const FIRST_CLASS_OID: i16 = 8_000;

#[derive(Clone, Copy)]
pub(super) struct IndexRow<'a> {
    pub relation: &'a Relation,
    pub index: &'a Index,
    pub table: &'a Relation,
}

impl<'a> IndexRow<'a> {
    pub fn of(objects: &'a Objects, relation: &'a Relation) -> Option<IndexRow<'a>> {
        let index = relation.index.as_ref()?;
        Some(IndexRow { relation, index, table: objects.with_oid(index.table)? })
    }

    pub fn is_unique(self) -> bool {
        self.index.is_primary || self.index.unique.is_some()
    }

    pub fn names(self) -> impl Iterator<Item = &'a String> {
        self.index.definition.columns.iter().map(|column| &column.name)
    }

    pub fn statement(self) -> String {
        format!(
            "CREATE {}INDEX {} ON {} USING btree ({}){}{}",
            if self.is_unique() { "UNIQUE " } else { "" },
            ddl::name(&self.relation.name),
            self.table.qualified(),
            ddl::index_columns(&self.index.definition),
            if self.has_equal_nulls() { " NULLS NOT DISTINCT" } else { "" },
            self.predicate().map(|text| format!(" WHERE {text}")).unwrap_or_default(),
        )
    }

    fn has_equal_nulls(self) -> bool {
        self.index.unique.as_ref().is_some_and(|unique| !unique.nulls_distinct)
    }

    fn predicate(self) -> Option<String> {
        Some(format!("({})", self.index.unique.as_ref()?.predicate.as_ref()?))
    }
}

impl Objects {
    /// Returns the statement that creates a relation, if that is an index.
    pub fn index_statement(&self, relation: &Relation) -> Option<String> {
        IndexRow::of(self, relation).map(IndexRow::statement)
    }
}

pub(super) fn all(objects: &Objects) -> impl Iterator<Item = IndexRow<'_>> {
    objects.relations.iter().filter_map(|relation| IndexRow::of(objects, relation))
}

pub(super) fn pg_index(objects: &Objects) -> Built {
    let option = |key: &IndexColumn| i16::from(key.descending) + 2 * i16::from(key.nulls_first);
    Table::of(all(objects))
        .int("indexrelid", |row| row.relation.oid)
        .int("indrelid", |row| row.table.oid)
        .short("indnatts", |row| row.names().count())
        .short("indnkeyatts", |row| row.names().count())
        .flag("indisunique", IndexRow::is_unique)
        .flag("indnullsnotdistinct", IndexRow::has_equal_nulls)
        .flag("indisprimary", |row| row.index.is_primary)
        .constants(
            "indisexclusion:b=f indimmediate:b=t indisclustered:b=f indisvalid:b=t \
             indisready:b=t indislive:b=t indisreplident:b=f",
        )
        .shorts("indkey", |row| row.table.numbers(row.names()))
        .shorts("indcollation", |row| Some(vec![0; row.names().count()]))
        .shorts("indclass", |row| {
            Some(row.relation.columns.iter().map(|key| class_oid(key.pg_type.oid)).collect())
        })
        .shorts("indoption", |row| Some(row.index.definition.columns.iter().map(option).collect()))
        .constants("indexprs:t")
        .maybe_text("indpred", IndexRow::predicate)
        .finish()
}

pub(super) fn pg_indexes(objects: &Objects) -> Built {
    Table::of(all(objects))
        .text("schemaname", |row| &row.table.schema)
        .text("tablename", |row| &row.table.name)
        .text("indexname", |row| &row.relation.name)
        .constants("tablespace:t")
        .text("indexdef", IndexRow::statement)
        .finish()
}

/// Builds `pg_stat_user_indexes`, from which tools take names. Nothing is counted.
pub(super) fn statistics(objects: &Objects) -> Built {
    Table::of(all(objects))
        .int("relid", |row| row.table.oid)
        .int("indexrelid", |row| row.relation.oid)
        .text("schemaname", |row| &row.table.schema)
        .text("relname", |row| &row.table.name)
        .text("indexrelname", |row| &row.relation.name)
        .constants("idx_scan:i idx_tup_read:i idx_tup_fetch:i")
        .finish()
}

pub(super) fn operator_classes() -> Built {
    Table::of(PG_TYPES.iter().map(|known| (known.oid, known.name)).chain([(0, "array")]))
        .int("oid", |(oid, _)| i32::from(class_oid(oid)))
        .text("opcname", |(_, name)| format!("{name}_ops"))
        .constants("opcmethod:o=403 opcdefault:b=t")
        .int("opcintype", |(oid, _)| oid.cast_signed())
        .constants("opcnamespace:o=11 opcowner:o=10")
        .finish()
}

fn class_oid(type_oid: u32) -> i16 {
    FIRST_CLASS_OID
        + types::by_oid(type_oid).and_then(|known| i16::try_from(known.oid).ok()).unwrap_or(0)
}
