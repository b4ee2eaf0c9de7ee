//! The tables of `pg_catalog`, both populated and always empty.

use std::sync::Arc;

use alluvium_core::meta::SchemaCatalog;
use alluvium_formats::postgres::types::{OID, PG_TYPES};
use alluvium_sql::error::SqlError;
use alluvium_sql::names::CATALOG;
use alluvium_sql::pg_tables::EMPTY;
use arrow::array::{Float32Array, Int16Array, RecordBatch, new_empty_array};
use arrow::datatypes::{DataType, Field};

use super::relations::{Kind, NAMESPACES, PG_CATALOG_OID, Relation, oid};
use super::values::{all_flags, ids, no_texts, same, shorts, words};
use super::{attributes, dependencies};
use crate::catalog::system::{Rows, maybe_text, text};

/// The user name that `pg_catalog` reports for every caller.
pub(super) const USER: &str = "alluvium";

/// The OID of that user, who is reported as the owner of all objects.
const USER_OID: i32 = 10;
const DATABASE_OID: i32 = 5;
const HEAP_OID: i32 = 2;
const TABLESPACE_OID: i32 = 1_663;

/// Builds a table of `pg_catalog`.
pub(crate) fn table(
    name: &str,
    relations: &[Relation],
    schemas: &SchemaCatalog,
    current_user: &str,
) -> Result<RecordBatch, SqlError> {
    match name {
        "pg_am" => access_methods(),
        "pg_attrdef" => attributes::defaults(relations),
        "pg_attribute" => attributes::attributes(relations),
        "pg_class" => classes(relations),
        "pg_database" => databases(),
        "pg_depend" => dependencies::depend(relations),
        "pg_rewrite" => dependencies::rewrite(relations),
        "pg_matviews" => views(relations, Kind::MaterializedView),
        "pg_namespace" => namespaces(schemas),
        "pg_range" => empty("rngtypid:o rngsubtype:o rngmultitypid:o rngcollation:o"),
        "pg_roles" | "pg_user" => users(name, current_user),
        "pg_settings" => settings(),
        "pg_tables" => tables(relations),
        "pg_tablespace" => tablespaces(),
        "pg_type" => types(),
        "pg_view_queries" => view_queries(relations),
        "pg_views" => views(relations, Kind::View),
        _ => match EMPTY.iter().find(|(empty, _)| *empty == name) {
            Some((_, columns)) => empty(columns),
            None => {
                let reason = format!("table \"pg_catalog.{name}\" does not exist");
                Err(SqlError::not_found(reason))
            }
        },
    }
}

fn empty(columns: &str) -> Result<RecordBatch, SqlError> {
    let mut rows = Rows::default();
    for column in columns.split_whitespace() {
        let (name, letter) = column.split_once(':').unwrap_or((column, "t"));
        let item = match letter.to_ascii_lowercase().as_str() {
            "o" => OID,
            "i" => DataType::Int32,
            "s" => DataType::Int16,
            "b" => DataType::Boolean,
            _ => DataType::Utf8,
        };
        let is_list = letter.bytes().all(|letter| letter.is_ascii_uppercase());
        let data_type = match is_list {
            true => DataType::List(Arc::new(Field::new_list_field(item, true))),
            false => item,
        };
        rows = rows.add(name, new_empty_array(&data_type));
    }
    rows.build()
}

fn namespaces(schemas: &SchemaCatalog) -> Result<RecordBatch, SqlError> {
    let created = schemas.iter().map(|(name, id)| (oid(*id, 0), name.as_str()));
    let all: Vec<(i32, &str)> = NAMESPACES.into_iter().chain(created).collect();
    Rows::default()
        .add("oid", ids(all.iter().map(|(oid, _)| *oid)))
        .add("nspname", text(all.iter().map(|(_, name)| name.to_string())))
        .add("nspowner", same(all.len(), USER_OID))
        .add("nspacl", no_texts(all.len()))
        .build()
}

fn classes(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    let count = relations.len();
    let no = || all_flags(count, false);
    let zero = || same(count, 0);
    let rows = Rows::default()
        .add("oid", ids(relations.iter().map(|relation| relation.oid)))
        .add("relname", text(relations.iter().map(|relation| relation.name.clone())))
        .add("relnamespace", ids(relations.iter().map(|relation| relation.namespace)))
        .add("reltype", zero())
        .add("reloftype", zero())
        .add("relowner", same(count, USER_OID))
        .add(
            "relam",
            ids(relations.iter().map(|relation| match relation.kind {
                Kind::Table | Kind::MaterializedView => HEAP_OID,
                Kind::View | Kind::ForeignTable => 0,
            })),
        )
        .add("relfilenode", zero())
        .add("reltablespace", zero())
        .add("relpages", zero())
        .add("reltuples", Arc::new(Float32Array::from(vec![-1.0; count])))
        .add("reltoastrelid", zero())
        .add("relhasindex", no())
        .add("relisshared", no())
        .add("relpersistence", words(count, "p"))
        .add("relkind", text(relations.iter().map(|relation| relation.kind.letter().into())))
        .add("relnatts", shorts(relations.iter().map(|relation| relation.columns.len())))
        .add("relchecks", shorts((0..count).map(|_| 0)))
        .add("relhasoids", no())
        .add("relhasrules", no())
        .add("relhastriggers", no())
        .add("relhassubclass", no())
        .add("relrowsecurity", no())
        .add("relforcerowsecurity", no())
        .add("relispopulated", all_flags(count, true))
        .add("relreplident", words(count, "n"))
        .add("relispartition", no())
        .add("relpartbound", maybe_text((0..count).map(|_| None)))
        .add("relacl", no_texts(count))
        .add("reloptions", no_texts(count));
    rows.build()
}

fn types() -> Result<RecordBatch, SqlError> {
    let id = |oid: u32| i32::try_from(oid).unwrap_or(i32::MAX);
    // List each type, followed by its array type.
    let mut rows = Vec::new();
    for known in &PG_TYPES {
        let (name, size) = (known.name.to_string(), known.size);
        rows.push((id(known.oid), name, size, known.category, 0, id(known.array)));
        if known.array != 0 {
            rows.push((id(known.array), format!("_{}", known.name), -1, "A", id(known.oid), 0));
        }
    }
    let count = rows.len();
    let input = |suffix: &str| {
        let names = rows.iter().map(|row| if row.4 == 0 { row.1.as_str() } else { "array" });
        text(names.map(|name| type_function(name, suffix)))
    };
    Rows::default()
        .add("oid", ids(rows.iter().map(|row| row.0)))
        .add("typname", text(rows.iter().map(|row| row.1.clone())))
        .add("typnamespace", same(count, PG_CATALOG_OID))
        .add("typowner", same(count, USER_OID))
        .add("typlen", Arc::new(Int16Array::from_iter_values(rows.iter().map(|row| row.2))))
        .add("typbyval", all_flags(count, false))
        .add("typtype", words(count, "b"))
        .add("typcategory", text(rows.iter().map(|row| row.3.into())))
        .add("typispreferred", all_flags(count, false))
        .add("typisdefined", all_flags(count, true))
        .add("typdelim", words(count, ","))
        .add("typrelid", same(count, 0))
        .add("typelem", ids(rows.iter().map(|row| row.4)))
        .add("typarray", ids(rows.iter().map(|row| row.5)))
        .add("typinput", input("in"))
        .add("typoutput", input("out"))
        .add("typreceive", input("recv"))
        .add("typsend", input("send"))
        .add("typnotnull", all_flags(count, false))
        .add("typbasetype", same(count, 0))
        .add("typtypmod", same(count, -1))
        .add("typndims", same(count, 0))
        .add("typcollation", same(count, 0))
        .add("typdefault", maybe_text((0..count).map(|_| None)))
        .add("typacl", no_texts(count))
        .build()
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

fn databases() -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("oid", same(1, DATABASE_OID))
        .add("datname", words(1, CATALOG))
        .add("datdba", same(1, USER_OID))
        .add("encoding", same(1, 6))
        .add("datlocprovider", words(1, "c"))
        .add("datcollate", words(1, "C"))
        .add("datctype", words(1, "C"))
        .add("daticulocale", maybe_text([None].into_iter()))
        .add("datistemplate", all_flags(1, false))
        .add("datallowconn", all_flags(1, true))
        .add("datconnlimit", same(1, -1))
        .add("dattablespace", same(1, TABLESPACE_OID))
        .add("datacl", no_texts(1))
        .build()
}

/// Lists the owner of all objects, and the current user, whom clients look up by name.
fn users(table: &str, current_user: &str) -> Result<RecordBatch, SqlError> {
    let (name, id) = if table == "pg_user" { ("usename", "usesysid") } else { ("rolname", "oid") };
    let mut names = vec![USER.to_owned(), current_user.to_owned()];
    names.dedup();
    let count = names.len();
    Rows::default()
        .add(id, ids((USER_OID..).take(count)))
        .add(name, text(names.into_iter()))
        .add("rolsuper", all_flags(count, true))
        .add("rolinherit", all_flags(count, true))
        .add("rolcreaterole", all_flags(count, false))
        .add("rolcreatedb", all_flags(count, false))
        .add("rolcanlogin", all_flags(count, true))
        .add("rolreplication", all_flags(count, false))
        .add("rolbypassrls", all_flags(count, false))
        .add("rolconnlimit", same(count, -1))
        .add("rolvaliduntil", maybe_text(std::iter::repeat_n(None, count)))
        .build()
}

fn access_methods() -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("oid", same(1, HEAP_OID))
        .add("amname", words(1, "heap"))
        .add("amtype", words(1, "t"))
        .build()
}

fn tablespaces() -> Result<RecordBatch, SqlError> {
    Rows::default()
        .add("oid", same(1, TABLESPACE_OID))
        .add("spcname", words(1, "pg_default"))
        .add("spcowner", same(1, USER_OID))
        .build()
}

fn settings() -> Result<RecordBatch, SqlError> {
    let settings = [
        ("server_version", super::SERVER_VERSION),
        ("server_version_num", "150000"),
        ("max_index_keys", "32"),
        ("standard_conforming_strings", "on"),
    ];
    Rows::default()
        .add("name", text(settings.iter().map(|(name, _)| name.to_string())))
        .add("setting", text(settings.iter().map(|(_, setting)| setting.to_string())))
        .build()
}

fn tables(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    let tables: Vec<_> = relations.iter().filter(|one| one.kind == Kind::Table).collect();
    let count = tables.len();
    Rows::default()
        .add("schemaname", text(tables.iter().map(|table| schema_of(table).into())))
        .add("tablename", text(tables.iter().map(|table| table.name.clone())))
        .add("tableowner", words(count, USER))
        .add("tablespace", maybe_text((0..count).map(|_| None)))
        .add("hasindexes", all_flags(count, false))
        .build()
}

fn views(relations: &[Relation], kind: Kind) -> Result<RecordBatch, SqlError> {
    let views: Vec<_> = relations.iter().filter(|one| one.kind == kind).collect();
    let (name, owner) = match kind {
        Kind::MaterializedView => ("matviewname", "matviewowner"),
        Kind::View | Kind::Table | Kind::ForeignTable => ("viewname", "viewowner"),
    };
    Rows::default()
        .add("schemaname", text(views.iter().map(|view| schema_of(view).into())))
        .add(name, text(views.iter().map(|view| view.name.clone())))
        .add(owner, words(views.len(), USER))
        .add("definition", maybe_text(views.iter().map(|view| view.query.clone())))
        .build()
}

/// Builds the table that `pg_get_viewdef` reads. PostgreSQL has no such table.
fn view_queries(relations: &[Relation]) -> Result<RecordBatch, SqlError> {
    let views = || relations.iter().filter(|one| one.query.is_some());
    Rows::default()
        .add("view_oid", ids(views().map(|view| view.oid)))
        .add("view_name", text(views().map(|view| view.name.clone())))
        .add("view_path", text(views().map(|view| format!("{}.{}", schema_of(view), view.name))))
        .add(
            "view_query",
            maybe_text(views().map(|view| Some(format!(" {};", view.query.as_ref()?)))),
        )
        .build()
}

fn schema_of(relation: &Relation) -> &str {
    &relation.schema
}
