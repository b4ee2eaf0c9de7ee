//! Streams, views, indexes and sequences as PostgreSQL relations.

use alluvium_core::index::IndexDefinition;
use alluvium_core::schema::constraint::{ConstraintKind, ForeignKey, Unique};
use alluvium_core::schema::{Computed, Identity};
use alluvium_core::sequence::Sequence;
use alluvium_formats::columns;
use alluvium_formats::postgres::types::{self, PgType};
use alluvium_formats::sql::ddl;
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

/// A row of `pg_class`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Relation {
    pub(crate) oid: i32,
    pub(crate) namespace: i32,
    pub(crate) schema: String,
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) columns: Vec<Column>,
    /// The query of a view.
    pub(crate) query: Option<String>,
    /// The catalog names of the relations that must exist before this one.
    pub(crate) needs: Vec<String>,
    pub(crate) comment: Option<String>,
    /// The options that differ from their defaults, each as `name=value`.
    pub(crate) options: Vec<String>,
    /// True if a dump could not create the relation again, and must leave it out.
    pub(crate) is_extension_member: bool,
    pub(crate) has_indexes: bool,
    pub(crate) constraints: Vec<Constraint>,
    pub(crate) index: Option<Index>,
    pub(crate) sequence: Option<Sequence>,
}

/// What a relation that is an index indexes.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    pub table: i32,
    pub definition: IndexDefinition,
    pub is_primary: bool,
    pub unique: Option<Unique>,
}

/// A row of `pg_constraint`.
#[derive(Clone, Debug)]
pub(crate) struct Constraint {
    pub oid: i32,
    pub name: String,
    pub columns: Vec<String>,
    /// `None` for the primary key.
    pub kind: Option<ConstraintKind>,
    pub is_validated: bool,
    pub comment: Option<String>,
}

impl Constraint {
    pub fn foreign_key(&self) -> Option<&ForeignKey> {
        if let Some(ConstraintKind::ForeignKey(key)) = &self.kind { Some(key) } else { None }
    }

    pub fn condition(&self) -> Option<&String> {
        if let Some(ConstraintKind::Check(text)) = &self.kind { Some(text) } else { None }
    }
}

impl Relation {
    /// Returns the name with its schema, quoted as necessary.
    pub fn qualified(&self) -> String {
        format!("{}.{}", ddl::name(&self.schema), ddl::name(&self.name))
    }

    /// Returns each column with its `attnum`.
    pub fn numbered(&self) -> impl Iterator<Item = (i16, &Column)> {
        (1..=i16::MAX).zip(&self.columns)
    }

    pub fn column(&self, name: &str) -> Option<(i16, &Column)> {
        self.numbered().find(|(_, column)| column.name == name)
    }

    /// Returns the `attnum` of each of the named columns.
    pub fn numbers<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> Option<Vec<i16>> {
        names.into_iter().map(|name| Some(self.column(name)?.0)).collect()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Table,
    Index,
    Sequence,
    View,
    MaterializedView,
    ForeignTable,
}

impl Kind {
    /// Returns the `relkind` code.
    pub fn letter(self) -> &'static str {
        match self {
            Kind::Table => "r",
            Kind::Index => "i",
            Kind::Sequence => "S",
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
    /// The OID of the row of `pg_attrdef`, if the column is computed.
    pub default_oid: i32,
    pub identity: Option<Identity>,
    pub comment: Option<String>,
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
        default_oid: 0,
        identity: None,
        comment: None,
    };
    let hidden = [columns::PARTITION, columns::OFFSET, columns::APPENDED_AT];
    let fields = schema.fields().iter();
    fields.filter(|field| !hidden.contains(&field.name().as_str())).map(column).collect()
}
