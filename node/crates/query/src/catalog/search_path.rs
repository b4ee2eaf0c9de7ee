//! The lookup of names without a schema, along a session's `search_path`.
//!
//! A table on which the caller has no privilege is passed over, so that a lookup does not reveal
//! whether it exists.

use alluvium_core::foreign::{ForeignCatalog, ForeignKind};
use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::sessions::{OWN_SCHEMA, SessionId, is_temporary};
use alluvium_core::meta::{SchemaCatalog, table_name};
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::ViewCatalog;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{INFORMATION, PG_CATALOG, SYSTEM, is_reserved};

use super::{pg_catalog, system};
use crate::rights::Rights;

const INFORMATION_TABLES: [&str; 6] =
    ["columns", "parameters", "routines", "schemata", "tables", "views"];

/// A search path over one version of the catalog.
#[derive(Debug)]
pub(crate) struct SearchPath {
    schemas: Vec<String>,
    streams: StreamCatalog,
    views: ViewCatalog,
    foreign: ForeignCatalog,
    rights: Rights,
    /// The schema of the session's temporary tables, which come before those of the path.
    temporary: Option<String>,
}

impl SearchPath {
    /// Creates the path. Entries of `setting` that name no schema are ignored.
    pub(crate) fn new(
        setting: &[String],
        created: &SchemaCatalog,
        streams: StreamCatalog,
        views: ViewCatalog,
        foreign: ForeignCatalog,
        rights: Rights,
    ) -> SearchPath {
        let mut schemas: Vec<String> = Vec::new();
        for name in setting {
            let is_built_in = name == PUBLIC || (is_reserved(name) && !name.starts_with('_'));
            if (is_built_in || created.contains_key(name)) && !schemas.iter().any(|it| it == name) {
                schemas.push(name.to_owned());
            }
        }
        SearchPath { schemas, streams, views, foreign, rights, temporary: None }
    }

    /// Adds the temporary tables of a session.
    pub(crate) fn of_session(self, session: Option<SessionId>) -> SearchPath {
        SearchPath { temporary: session.map(SessionId::schema), ..self }
    }

    /// Returns true for the temporary schema of another session.
    pub(crate) fn hides(&self, schema: &str) -> bool {
        is_temporary(schema) && self.temporary.as_deref() != Some(schema)
    }

    /// Returns the schemas in which a name is looked up, in order.
    pub(crate) fn searched(&self) -> impl Iterator<Item = &str> {
        let listed = self.schemas.iter().filter(|schema| !is_temporary(schema));
        self.temporary.iter().chain(listed).map(String::as_str)
    }

    /// Returns the schemas of the path that exist, in order.
    pub(crate) fn schemas(&self) -> &[String] {
        &self.schemas
    }

    /// Returns the first schema of the path that has a table of this name.
    pub(crate) fn schema_of(&self, name: &str) -> Option<&str> {
        self.searched().find(|schema| self.has(schema, name))
    }

    /// Returns the catalog name of the table that a written name refers to. If there is no such
    /// table, returns the name that it would be created under.
    pub(crate) fn find(&self, written: &str) -> Result<String, SqlError> {
        if let Some((schema, name)) = written.split_once('.') {
            return self.in_schema(schema, name);
        }
        if let Some(schema) = self.schema_of(written) {
            return Ok(table_name(schema, written));
        }
        if pg_catalog::is_table(written) {
            return Ok(written.to_owned());
        }
        self.place(written).map_err(|_| {
            SqlError::not_found(format!(
                "stream \"{written}\" does not exist in any schema of search_path"
            ))
        })
    }

    /// Returns the catalog name of a table that is created under a written name.
    pub(crate) fn place(&self, written: &str) -> Result<String, SqlError> {
        let first = || Some((self.schemas.iter().find(|it| !is_reserved(it))?.as_str(), written));
        match written.split_once('.').or_else(first) {
            Some((schema, name)) => self.in_schema(schema, name),
            None => Err(SqlError::not_found(format!(
                "no schema has been selected to create \"{written}\" in: name one, or put one \
                     that exists in search_path"
            ))),
        }
    }

    /// Returns the catalog name of the function that a written name refers to, or else that name.
    pub(crate) fn function(&self, written: &str) -> String {
        if let Some((schema, name)) = written.split_once('.') {
            return table_name(schema, name);
        }
        let mut names = self.schemas.iter().map(|schema| table_name(schema, written));
        let found = names.find(|name| self.foreign.contains_key(&ForeignKind::Function.key(name)));
        found.unwrap_or_else(|| written.to_owned())
    }

    fn in_schema(&self, schema: &str, name: &str) -> Result<String, SqlError> {
        match &self.temporary {
            Some(own) if schema == OWN_SCHEMA => Ok(table_name(own, name)),
            Some(_) if self.hides(schema) => {
                Err(SqlError::unsupported("cannot access temporary tables of other sessions"))
            }
            None if schema == OWN_SCHEMA => Err(SqlError::unsupported(
                "temporary tables need a session of the PostgreSQL protocol: use CREATE STREAM or \
                 CREATE TABLE",
            )),
            Some(_) | None => Ok(table_name(schema, name)),
        }
    }

    fn has(&self, schema: &str, name: &str) -> bool {
        match schema {
            SYSTEM => system::TABLES.contains(&name),
            PG_CATALOG => pg_catalog::is_table(name),
            INFORMATION => {
                INFORMATION_TABLES.contains(&name) || pg_catalog::INFORMATION_TABLES.contains(&name)
            }
            _ => {
                let table = table_name(schema, name);
                let may = |privilege| self.rights.on_table(privilege, &table).is_ok();
                let exists = self.streams.contains_key(&table)
                    || self.views.contains_key(&table)
                    || self.foreign.contains_key(&table);
                exists && (may(Privilege::Select) || may(Privilege::Insert))
            }
        }
    }
}
