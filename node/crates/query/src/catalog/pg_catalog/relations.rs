//! Streams, views and system tables as PostgreSQL relations.

use alluvium_core::schema::Computed;
use alluvium_formats::columns;
use alluvium_formats::postgres::types::{self, PgType};
use arrow::datatypes::{Field, Schema};

/// Schemas and their OIDs.
pub(super) const NAMESPACES: [(i32, &str); 4] = [
    (PG_CATALOG_OID, "pg_catalog"),
    (PUBLIC_OID, "public"),
    (INFORMATION_SCHEMA_OID, "information_schema"),
    (SYSTEM_OID, "system"),
];
pub(super) const PG_CATALOG_OID: i32 = 11;
pub(crate) const PUBLIC_OID: i32 = 2_200;
const INFORMATION_SCHEMA_OID: i32 = 13_000;
pub(crate) const SYSTEM_OID: i32 = 13_100;

/// The OID range of system tables.
pub(crate) const SYSTEM_TABLE_OIDS: std::ops::Range<i32> = 13_200..13_300;

/// The first OID of a stream or view. Lower OIDs are reserved by PostgreSQL.
const FIRST_OID: u64 = 16_384;

/// A stream, a view or a table of `system`.
#[derive(Clone, Debug)]
pub(crate) struct Relation {
    pub(crate) oid: i32,
    pub(crate) namespace: i32,
    pub(crate) schema: String,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) columns: Vec<Column>,
    /// The query of a view.
    pub(crate) query: Option<String>,
    /// The OIDs of the relations that a view reads.
    pub(crate) reads: Vec<i32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Table,
    View,
    MaterializedView,
    ForeignTable,
}

impl Kind {
    /// Returns the `relkind` code.
    pub fn letter(self) -> &'static str {
        match self {
            Kind::Table => "r",
            Kind::View => "v",
            Kind::ForeignTable => "f",
            Kind::MaterializedView => "m",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Column {
    pub name: String,
    pub pg_type: PgType,
    pub nullable: bool,
    pub computed: Option<Computed>,
}

/// Returns the OID of a relation or created schema. Streams and schemas get even OIDs,
/// and views odd ones.
pub fn oid(id: u64, odd: u64) -> i32 {
    let oid = FIRST_OID.saturating_add(id.saturating_mul(2)).saturating_add(odd);
    i32::try_from(oid).unwrap_or(i32::MAX)
}

pub(crate) fn columns_of(schema: &Schema) -> Vec<Column> {
    let column = |field: &std::sync::Arc<Field>| Column {
        name: field.name().clone(),
        pg_type: types::pg_type(field),
        nullable: field.is_nullable(),
        computed: None,
    };
    let hidden = [columns::PARTITION, columns::OFFSET, columns::APPENDED_AT];
    let fields = schema.fields().iter();
    fields.filter(|field| !hidden.contains(&field.name().as_str())).map(column).collect()
}
