//! The list of the catalog's tables, and those that describe relations, types and the server.

use std::collections::BTreeSet;

use alluvium_core::meta::sessions::is_temporary;
use alluvium_formats::names::RESERVED;
use alluvium_formats::postgres::types::{PG_TYPES, PgTypeRow};
use alluvium_sql::error::SqlError;
use alluvium_sql::pg_tables::{self, EMPTY};
use alluvium_sql::settings::SETTINGS;
use arrow::array::RecordBatch;

use super::objects::Objects;
use super::relations::{Kind, Relation};
use super::values::{Built, Table};
use super::{attributes, constraints, dependencies, indexes, routines, sequences};
use crate::catalog::system::text_lists;

/// The user whom `pg_catalog` reports as the owner of all objects.
pub(crate) const USER: &str = "alluvium";

/// The tables of `information_schema` that this module builds. DataFusion has the others.
pub(crate) const INFORMATION_TABLES: [&str; 7] = [
    "check_constraints",
    "columns",
    "constraint_column_usage",
    "key_column_usage",
    "referential_constraints",
    "sequences",
    "table_constraints",
];

const USER_OID: i32 = 10;
const HEAP_OID: i32 = 2;
const BTREE_OID: i32 = 403;

/// Builds a table of `pg_catalog`, or one of the [`INFORMATION_TABLES`].
pub(crate) fn table(name: &str, objects: &Objects) -> Result<RecordBatch, SqlError> {
    let table = match name {
        "check_constraints" => constraints::check_constraints(objects),
        "columns" => attributes::columns(objects),
        "constraint_column_usage" => constraints::constraint_column_usage(objects),
        "key_column_usage" => constraints::key_column_usage(objects),
        "referential_constraints" => constraints::referential_constraints(objects),
        "sequences" => sequences::standard(objects),
        "table_constraints" => constraints::table_constraints(objects),
        "pg_get_keywords" => keywords(),
        "pg_indexes" => indexes::pg_indexes(objects),
        "pg_matviews" => views(objects, Kind::MaterializedView, "matview"),
        "pg_roles" => users(objects, "oid", "rolname"),
        "pg_sequences" => sequences::pg_sequences(objects),
        "pg_settings" => settings(objects),
        "pg_stat_user_indexes" => indexes::statistics(objects),
        "pg_statio_all_tables" => statistics(objects),
        "pg_tables" => tables(objects),
        "pg_user" => users(objects, "usesysid", "usename"),
        "pg_views" => views(objects, Kind::View, "view"),
        _ => {
            return base_table(name, objects)?
                .with(&format!("tableoid:o={}", pg_tables::oid(name)));
        }
    };
    table.with("")
}

/// Builds what is no view in PostgreSQL, and so has the column `tableoid`.
fn base_table(name: &str, objects: &Objects) -> Result<Built, SqlError> {
    Ok(match name {
        "pg_am" => access_methods(),
        "pg_attrdef" => attributes::defaults(objects),
        "pg_attribute" => attributes::attributes(objects),
        "pg_class" => classes(objects),
        "pg_constraint" => constraints::pg_constraint(objects),
        "pg_database" => databases(),
        "pg_depend" => dependencies::depend(objects),
        "pg_description" => dependencies::description(objects),
        "pg_extension" => dependencies::extension(),
        "pg_index" => indexes::pg_index(objects),
        "pg_language" => routines::pg_language(),
        "pg_proc" => routines::pg_proc(objects),
        "pg_namespace" => namespaces(objects),
        "pg_opclass" => indexes::operator_classes(),
        "pg_range" => constant(0, "rngtypid:o rngsubtype:o rngmultitypid:o rngcollation:o"),
        "pg_rewrite" => dependencies::rewrite(objects),
        "pg_sequence" => sequences::pg_sequence(objects),
        "pg_tablespace" => constant(1, "oid:o=1663 spcname:t=pg_default spcowner:o=10"),
        "pg_type" => types(),
        _ => {
            let unknown =
                || SqlError::not_found(format!("table \"pg_catalog.{name}\" does not exist"));
            constant(0, EMPTY.iter().find(|(empty, _)| *empty == name).ok_or_else(unknown)?.1)
        }
    })
}

fn constant(row_count: usize, columns: &str) -> Built {
    Table::of(0..row_count).constants(columns).finish()
}

fn namespaces(objects: &Objects) -> Built {
    Table::of(&objects.namespaces)
        .int("oid", |schema| schema.oid)
        .text("nspname", |schema| &schema.name)
        .constants("nspowner:o=10 nspacl:T")
        .finish()
}

fn classes(objects: &Objects) -> Built {
    // Tools look for foreign keys only at tables with triggers, by which PostgreSQL enforces them.
    let ends =
        constraints::all(objects).filter_map(|row| Some([row.table.oid, row.referenced()?.oid]));
    let with_triggers = BTreeSet::from_iter(ends.flatten());
    Table::of(&objects.relations)
        .int("oid", |relation| relation.oid)
        .text("relname", |relation| &relation.name)
        .int("relnamespace", |relation| relation.namespace)
        .constants("reltype:o=0 reloftype:o=0 relowner:o=10")
        .int("relam", |relation| match relation.kind {
            Kind::Table | Kind::MaterializedView => HEAP_OID,
            Kind::Index => BTREE_OID,
            Kind::View | Kind::ForeignTable | Kind::Sequence => 0,
        })
        .constants(
            "relfilenode:o=0 reltablespace:o=0 relpages:i=0 reltuples:r=-1 reltoastrelid:o=0",
        )
        .flag("relhasindex", |relation| relation.has_indexes)
        .constants("relisshared:b=f")
        .text("relpersistence", |relation| if is_temporary(&relation.schema) { "t" } else { "p" })
        .text("relkind", |relation| relation.kind.letter())
        .short("relnatts", |relation| relation.columns.len())
        .short("relchecks", |relation| {
            relation
                .constraints
                .iter()
                .filter(|constraint| constraint.condition().is_some())
                .count()
        })
        .constants("relhasoids:b=f relhasrules:b=f")
        .flag("relhastriggers", |relation| with_triggers.contains(&relation.oid))
        .constants(
            "relhassubclass:b=f relrowsecurity:b=f relforcerowsecurity:b=f relispopulated:b=t \
             relreplident:t=d relispartition:b=f relpartbound:t relacl:T",
        )
        .column("reloptions", &|relations| {
            text_lists(relations.iter().map(|relation| relation.options.as_slice()))
        })
        .constants("relfrozenxid:i=0 relminmxid:i=0")
        .finish()
}

fn types() -> Built {
    // List each type, followed by its array type, which has the OID of its elements.
    let mut rows = Vec::new();
    for known in PG_TYPES {
        rows.push((known, 0));
        if known.array != 0 {
            rows.push((
                PgTypeRow { oid: known.array, size: -1, category: "A", array: 0, ..known },
                known.oid,
            ));
        }
    }
    let function = |suffix: &'static str| {
        move |(known, item): (PgTypeRow, u32)| {
            type_function(if item == 0 { known.name } else { "array" }, suffix)
        }
    };
    Table::of(rows)
        .int("oid", |(known, _)| known.oid.cast_signed())
        .text("typname", |(known, item)| {
            format!("{}{}", if item == 0 { "" } else { "_" }, known.name)
        })
        .constants("typnamespace:o=11 typowner:o=10")
        .short("typlen", |(known, _)| known.size)
        .constants("typbyval:b=f typtype:t=b")
        .text("typcategory", |(known, _)| known.category)
        .constants("typispreferred:b=f typisdefined:b=t typdelim:t=, typrelid:o=0")
        .int("typelem", |(_, item)| u32::cast_signed(item))
        .int("typarray", |(known, _)| known.array.cast_signed())
        .text("typinput", function("in"))
        .text("typoutput", function("out"))
        .text("typreceive", function("recv"))
        .text("typsend", function("send"))
        .constants(
            "typnotnull:b=f typbasetype:o=0 typtypmod:i=-1 typndims:i=0 typcollation:o=0 \
             typdefault:t typacl:T typstorage:t=p",
        )
        .finish()
}

/// Returns PostgreSQL's name for a function that reads or writes a type. ADBC recognizes types by
/// these names.
fn type_function(type_name: &str, suffix: &str) -> String {
    const WITH_UNDERSCORE: [&str; 10] = [
        "array",
        "date",
        "interval",
        "json",
        "jsonb",
        "numeric",
        "time",
        "timestamp",
        "timestamptz",
        "uuid",
    ];
    let separator = if WITH_UNDERSCORE.contains(&type_name) { "_" } else { "" };
    format!("{type_name}{separator}{suffix}")
}

fn databases() -> Built {
    Table::of([()])
        .constants(
            "oid:o=5 datname:t=alluvium datdba:o=10 encoding:i=6 datlocprovider:t=c \
             datcollate:t=C datctype:t=C daticulocale:t datistemplate:b=f datallowconn:b=t \
             datconnlimit:i=-1 dattablespace:o=1663 datacl:T datfrozenxid:i=0 datminmxid:i=0 \
             datcollversion:t",
        )
        .finish()
}

/// Lists the owner of all objects, and the current user, whom clients look up by name.
fn users(objects: &Objects, oid_column: &str, name_column: &str) -> Built {
    let mut names = vec![USER, objects.user.as_str()];
    names.dedup();
    Table::of((USER_OID..).zip(names))
        .int(oid_column, |(oid, _)| oid)
        .text(name_column, |(_, name)| name)
        .constants(
            "rolsuper:b=t rolinherit:b=t rolcreaterole:b=f rolcreatedb:b=f rolcanlogin:b=t \
             rolreplication:b=f rolbypassrls:b=f rolconnlimit:i=-1 rolvaliduntil:t",
        )
        .finish()
}

fn access_methods() -> Built {
    Table::of([(HEAP_OID, "heap", "t"), (BTREE_OID, "btree", "i")])
        .int("oid", |(oid, ..)| oid)
        .text("amname", |(_, name, _)| name)
        .text("amtype", |(.., kind)| kind)
        .constants("amhandler:t=-")
        .finish()
}

fn keywords() -> Built {
    Table::of(RESERVED.split(' '))
        .text("word", |word| word)
        .constants("catcode:t=R catdesc:t=reserved")
        .finish()
}

fn settings(objects: &Objects) -> Built {
    Table::of(SETTINGS)
        .text("name", |setting| setting.name)
        .text("setting", |setting| objects.settings.known(setting.name))
        .finish()
}

fn tables(objects: &Objects) -> Built {
    of_kind(objects, Kind::Table)
        .text("schemaname", |table| &table.schema)
        .text("tablename", |table| &table.name)
        .constants("tableowner:t=alluvium tablespace:t")
        .flag("hasindexes", |table| table.has_indexes)
        .finish()
}

/// Builds `pg_statio_all_tables`, from which tools take names. Nothing is counted.
fn statistics(objects: &Objects) -> Built {
    of_kind(objects, Kind::Table)
        .int("relid", |table| table.oid)
        .text("schemaname", |table| &table.schema)
        .text("relname", |table| &table.name)
        .finish()
}

fn views(objects: &Objects, kind: Kind, prefix: &str) -> Built {
    of_kind(objects, kind)
        .text("schemaname", |view| &view.schema)
        .text(&format!("{prefix}name"), |view| &view.name)
        .text(&format!("{prefix}owner"), |_| USER)
        .maybe_text("definition", |view| view.query.as_ref())
        .finish()
}

fn of_kind(objects: &Objects, kind: Kind) -> Table<&Relation> {
    Table::of(objects.relations.iter().filter(|relation| relation.kind == kind))
}
