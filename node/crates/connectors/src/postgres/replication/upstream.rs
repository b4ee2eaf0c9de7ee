//! Inspects remote tables, and chooses the keys of their copies.

use std::collections::BTreeMap;

use alluvium_core::foreign::replication::SourceTable;
use alluvium_core::schema::{Column, ColumnType};
use serde_json::Value;

use super::ReplicateOptions;
use super::columns::{ROW_HASH, ROW_ID};
use crate::postgres::table::required;
use crate::postgres::{Connection, RemoteTable, literal};
use crate::{ConnectorError, Result};

const FACTS: &str = include_str!("tables.sql");

/// Stands for `pg_publication_namespace` before PostgreSQL 15.
const NO_SCHEMAS: &str = "(SELECT 0::oid AS oid, 0::oid AS pnpubid, 0::oid AS pnnspid)";

/// A remote table, with what replication needs to know of it.
#[derive(Clone, Debug)]
pub struct Upstream {
    /// The name and the columns.
    pub table: RemoteTable,
    /// The object that `tables.sql` builds.
    pub(super) facts: Value,
}

impl Connection {
    /// Inspects tables, without waiting for a lock on any.
    pub async fn inspect(
        &self,
        tables: &[SourceTable],
        publication: &str,
    ) -> Result<Vec<Result<Upstream>>> {
        // Describe the tables of each schema together.
        let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for table in tables {
            names.entry(table.schema.clone()).or_default().push(literal(&table.table));
        }
        let mut described = BTreeMap::new();
        for (schema, names) in names {
            let condition = format!("c.relname IN ({})", names.join(", "));
            for table in self.tables(&schema, &condition).await? {
                described.insert((schema.clone(), table.name.clone()), table);
            }
        }

        let oids = Vec::from_iter(described.values().map(|table| table.oid.to_string()));
        let has_schemas = 15 <= self.major_version().await?;
        let sql = FACTS
            .replace("$SCHEMAS", if has_schemas { "pg_publication_namespace" } else { NO_SCHEMAS })
            .replace("$TABLES", &format!("'{{{}}}'::oid[]", oids.join(",")))
            .replace("$PUBLICATION", &literal(publication));
        let mut facts: BTreeMap<u32, Value> = BTreeMap::new();
        for row in self.query(&format!("SET LOCAL jit = off;\n{sql}")).await? {
            facts.insert(required(&row, 0)?, required(&row, 1)?);
        }

        let server = &self.settings.name;
        let inspected = tables.iter().map(|SourceTable { schema, table: name, .. }| {
            let table = described.remove(&(schema.clone(), name.clone()));
            let found =
                table.and_then(|table| Some(Upstream { facts: facts.remove(&table.oid)?, table }));
            let reason = || format!("server \"{server}\" has no table {schema}.{name}");
            found.ok_or_else(|| ConnectorError::NotFound(reason()))
        });
        Ok(inspected.collect())
    }
}

impl Upstream {
    pub(super) fn flag(&self, name: &str) -> bool {
        self.facts[name].as_bool().unwrap_or_default()
    }

    pub(super) fn column_flag(&self, column: &str, name: &str) -> bool {
        self.facts["columns"][column][name].as_bool().unwrap_or_default()
    }

    pub(super) fn refusal(&self, reason: &str) -> ConnectorError {
        ConnectorError::Invalid(format!("{} {reason}", self.table.sql))
    }

    /// Returns the table for a `FROM` clause. Children that inherit are tables of their own.
    pub(super) fn relation(&self) -> String {
        let only = if self.flag("is_partitioned") { "" } else { "ONLY " };
        format!("{only}{}", self.table.sql)
    }

    /// Returns the number of columns that precede one in the stream, apart from generated ones.
    pub(super) fn place(&self, name: &str) -> usize {
        let before = self.table.columns.iter().take_while(|column| column.name != name);
        before.filter(|it| !it.is_generated && !self.column_flag(&it.name, "is_withheld")).count()
    }

    /// Returns the OIDs of the table and of its partitions.
    pub(super) fn members(&self) -> impl Iterator<Item = u64> {
        items(&self.facts["members"]).filter_map(Value::as_u64)
    }

    /// Returns the index and the columns of each unique key that all updates and deletes log.
    pub(super) fn keys(&self) -> Vec<(&Value, Vec<&str>)> {
        let is_logged = |name: &&str| {
            self.column_flag(name, "is_identity")
                && self.table.column(name).is_ok_and(|column| !column.is_generated)
        };
        let mut keys = Vec::new();
        for key in items(&self.facts["keys"]) {
            let names = Vec::from_iter(items(&key["names"]).filter_map(Value::as_str));
            if names.iter().all(is_logged) {
                keys.push((&key["index"], names));
            }
        }
        keys
    }

    pub(super) fn lacks_identity(&self) -> ConnectorError {
        let names = Vec::from_iter(items(&self.facts["not_full"]).filter_map(Value::as_str));
        self.refusal(&format!(
            "needs a PRIMARY KEY that is its replica identity, is copied and is not deferrable, or \
             else REPLICA IDENTITY FULL on {}",
            names.join(", ")
        ))
    }

    /// Checks what does not depend on the local table.
    pub(super) fn check(&self) -> Result<()> {
        let reason = if !self.flag("is_logged") {
            "is not in the server's log; only logged tables and partitions can be replicated"
        } else if self.flag("is_within_another") {
            "is a partition of another table of the source; copy only one of them"
        } else if self.flag("hides_rows") {
            "has row security, which replication ignores; give the role BYPASSRLS"
        } else if self.flag("has_unpublished_identity") {
            "has an unpublished generated column in its replica identity; give it another identity"
        } else {
            return Ok(());
        };
        Err(self.refusal(reason))
    }

    /// Returns the columns that the options ask for, without a key.
    #[must_use]
    pub fn chosen_columns(&self, options: &ReplicateOptions) -> Vec<Column> {
        let path = |column: &Column| format!("{}.{}", self.table.name, column.name);
        let mut columns = self.table.local_columns();
        columns.retain(|column| !options.exclude_columns.contains(&path(column)));
        for column in &mut columns {
            if options.text_columns.contains(&path(column)) {
                column.column_type = ColumnType::Text;
            }
        }
        columns
    }

    /// Gives the columns of a new copy their key.
    pub fn with_key(&self, mut columns: Vec<Column>) -> Result<Vec<Column>> {
        self.check()?;
        let is_copied = |name: &&str| columns.iter().any(|column| column.name == *name);
        let found = self.keys().into_iter().find(|(_, names)| names.iter().all(is_copied));
        let key = match found {
            Some((_, names)) => names,
            None if self.flag("is_full") => {
                columns.push(Column::new(ROW_HASH, ColumnType::Text, true));
                columns.push(Column::new(ROW_ID, ColumnType::BigInt, true));
                vec![ROW_HASH, ROW_ID]
            }
            None => return Err(self.lacks_identity()),
        };
        for column in &mut columns {
            column.options.is_key = key.contains(&column.name.as_str());
            if column.options.is_key && !column.column_type.can_be_key() {
                column.column_type = ColumnType::Text;
            }
        }
        Ok(columns)
    }
}

/// Returns the items of a JSON array, or none for a null.
pub(super) fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
