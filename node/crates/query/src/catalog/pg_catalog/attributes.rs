//! The tables that describe columns: `pg_attribute`, `pg_attrdef` and
//! `information_schema.columns`.

use alluvium_core::schema::{Computed, Identity};
use alluvium_core::sequence::{self, SequenceOptions};
use alluvium_formats::postgres::types::{self, PgType};

use super::objects::Objects;
use super::relations::{Column, Kind, Relation};
use super::sequences;
use super::values::{Built, Table};

#[derive(Clone, Copy)]
pub(super) struct Attribute<'a> {
    pub relation: &'a Relation,
    pub number: i16,
    pub column: &'a Column,
}

pub(super) fn all(objects: &Objects) -> impl Iterator<Item = Attribute<'_>> {
    objects.relations.iter().flat_map(|relation| {
        relation.numbered().map(move |(number, column)| Attribute { relation, number, column })
    })
}

/// Builds `information_schema.columns` with PostgreSQL's type names.
pub(super) fn columns(objects: &Objects) -> Built {
    Table::of(all(objects).filter(|row| row.relation.kind != Kind::Index))
        .constants("table_catalog:t=alluvium")
        .text("table_schema", |row| &row.relation.schema)
        .text("table_name", |row| &row.relation.name)
        .text("column_name", |row| &row.column.name)
        .short("ordinal_position", |row| row.number)
        .maybe_text("column_default", |row| row.default(objects))
        .yes_or_no("is_nullable", |row| row.column.nullable)
        .text("data_type", |row| {
            types::by_oid(row.column.pg_type.oid).map_or("ARRAY", |known| known.shown)
        })
        .int("character_maximum_length", |row| row.modifier("S"))
        .int("numeric_precision", |row| row.modifier("N").map(|digits| digits >> 16))
        .int("numeric_scale", |row| row.modifier("N").map(|digits| digits & 0xffff))
        .text("is_generated", |row| row.generation().map_or("NEVER", |_| "ALWAYS"))
        .maybe_text("generation_expression", Attribute::generation)
        .int("datetime_precision", Attribute::time_precision)
        .constants("udt_catalog:t=alluvium udt_schema:t=pg_catalog")
        .maybe_text("udt_name", |row| types::catalog_name(row.column.pg_type.oid))
        .yes_or_no("is_identity", |row| row.column.identity.is_some())
        .maybe_text("identity_generation", |row| {
            Some(if row.column.identity? == Identity::Always { "ALWAYS" } else { "BY DEFAULT" })
        })
        .maybe_text("identity_start", |row| Some(row.identity(objects)?.start))
        .maybe_text("identity_increment", |row| Some(row.identity(objects)?.increment))
        .maybe_text("identity_maximum", |row| Some(row.identity(objects)?.max))
        .maybe_text("identity_minimum", |row| Some(row.identity(objects)?.min))
        .yes_or_no("identity_cycle", |row| {
            row.identity(objects).is_some_and(|options| options.cycles)
        })
        .yes_or_no("is_updatable", |row| row.relation.kind == Kind::Table)
        .constants(
            "character_set_name:t collation_name:t domain_schema:t domain_name:t \
             interval_type:t",
        )
        .finish()
}

pub(super) fn attributes(objects: &Objects) -> Built {
    Table::of(all(objects))
        .int("attrelid", |row| row.relation.oid)
        .text("attname", |row| &row.column.name)
        .int("atttypid", |row| row.column.pg_type.oid.cast_signed())
        .constants("attstattarget:i=-1")
        .short("attlen", |row| row.column.pg_type.size)
        .short("attnum", |row| row.number)
        .int("attndims", |row| i32::from(types::by_oid(row.column.pg_type.oid).is_none()))
        .int("atttypmod", |row| row.column.pg_type.modifier)
        .constants("attbyval:b=f attstorage:t=p attalign:t=i")
        .flag("attnotnull", |row| !row.column.nullable)
        .flag("atthasdef", |row| row.column.computed.is_some())
        .constants("atthasmissing:b=f")
        .text("attidentity", |row| match row.column.identity {
            None => "",
            Some(Identity::Always) => "a",
            Some(Identity::ByDefault) => "d",
        })
        .text("attgenerated", |row| row.generation().map_or("", |_| "s"))
        .constants(
            "attcompression:t= attisdropped:b=f attislocal:b=t attinhcount:i=0 \
             attcollation:o=0 attacl:T attoptions:T attfdwoptions:T attmissingval:t",
        )
        .finish()
}

/// Builds `pg_attrdef`, which holds both defaults and generation expressions.
pub(super) fn defaults(objects: &Objects) -> Built {
    Table::of(all(objects).filter(|row| row.column.computed.is_some()))
        .int("oid", |row| row.column.default_oid)
        .int("adrelid", |row| row.relation.oid)
        .short("adnum", |row| row.number)
        .maybe_text("adbin", |row| row.default(objects).or_else(|| row.generation()))
        .finish()
}

impl Attribute<'_> {
    /// Returns the default as PostgreSQL prints it. Frameworks know a constant by its cast.
    fn default(self, objects: &Objects) -> Option<String> {
        let Some(Computed::Default(text)) = &self.column.computed else { return None };
        if text == "TRUE" || text == "FALSE" {
            return Some(text.to_lowercase());
        }
        let literal = text.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\''));
        let Some(literal) = literal.filter(|inner| !inner.replace("''", "").contains('\'')) else {
            let is_visible = |schema: &str| objects.path.iter().any(|listed| listed == schema);
            return Some(sequence::shown(text, &is_visible));
        };
        let oid = self.column.pg_type.oid;
        Some(match types::by_oid(oid) {
            Some(known) if known.category == "N" && literal.parse::<u64>().is_ok() => {
                literal.into()
            }
            // A cast to `character` would keep only one letter.
            Some(known) if known.name == "bpchar" => format!("{text}::bpchar"),
            Some(_) | None => format!("{text}::{}", types::shown(oid, None)?),
        })
    }

    fn generation(self) -> Option<String> {
        if let Some(Computed::Generated(text)) = &self.column.computed {
            Some(text.clone())
        } else {
            None
        }
    }

    /// Returns the modifier without its offset of 4, if the type has one and is of this category.
    fn modifier(self, category: &str) -> Option<i32> {
        let PgType { oid, modifier, .. } = self.column.pg_type;
        (types::by_oid(oid)?.category == category && 4 <= modifier).then_some(modifier - 4)
    }

    fn time_precision(self) -> Option<i32> {
        let PgType { oid, modifier, .. } = self.column.pg_type;
        let known = types::by_oid(oid).filter(|known| ["D", "T"].contains(&known.category))?;
        let default = if known.name == "date" { 0 } else { 6 };
        Some(if modifier < 0 { default } else { modifier })
    }

    fn identity(self, objects: &Objects) -> Option<&SequenceOptions> {
        self.column.identity?;
        Some(&sequences::of_column(objects, self.relation, &self.column.name)?.sequence.options)
    }
}
