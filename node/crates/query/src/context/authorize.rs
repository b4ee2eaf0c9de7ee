//! Authorization checks for statements.
//!
//! A missing object produces the same error as a missing privilege, so an unauthorized caller
//! cannot learn whether an object exists.

use std::sync::Arc;

use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::access::{Object, Privilege};
use alluvium_core::meta::{SchemaRefusal, split_table_name};
use alluvium_core::stream::Stream;
use alluvium_dialect::relations::is_set_returning;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_of;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{self, Statement};
use datafusion::common::TableReference;

use super::{Context, Pinned};
use crate::catalog::pg_catalog;
use crate::foreign::calls;
use crate::host::HostError;

impl Context {
    /// Rejects a statement that references a table that the caller may not read.
    pub(crate) fn check_references(
        &self,
        references: &[TableReference],
        listed: &Pinned,
    ) -> Result<(), SqlError> {
        for name in references.iter().filter_map(table_of) {
            let name = name.as_str();
            let is_present = listed.catalog.contains_key(name) || listed.views.contains_key(name);
            if is_present || !self.is_built_in(name) {
                listed.rights.on_table(Privilege::Select, name)?;
            }
        }
        Ok(())
    }

    /// Returns true if an unqualified name may refer to a table function or a `pg_catalog` table,
    /// which need no grant.
    pub(crate) fn is_built_in(&self, name: &str) -> bool {
        self.base.table_functions().contains_key(name)
            || is_set_returning(name)
            || calls::is_function(name)
            || pg_catalog::is_table(name)
    }

    /// Rejects a view over tables that its creator may not read, before compilation can reveal
    /// anything about them.
    pub(crate) fn check_view_reads(&self, query: &str) -> Result<(), SqlError> {
        let Statement::Read(read) = parser::parse(query, Placeholders::NONE)? else {
            return Ok(());
        };
        let references = self.base.resolve_table_references(&read.statement)?;
        self.check_references(&references, &self.listed())?;
        self.refuse_foreign(&references)
    }

    /// Checks that the caller may read `name`, and returns the stream if it is one.
    pub(crate) fn readable(&self, name: &str) -> Result<Option<Arc<Stream>>, SqlError> {
        self.check_read(name)?;
        Ok(self.host.catalog().get(name).map(Arc::clone))
    }

    /// Checks that the caller may read a stream or view.
    pub(crate) fn check_read(&self, name: &str) -> Result<(), SqlError> {
        Ok(self.rights().on_table(Privilege::Select, name)?)
    }

    /// Checks that the caller owns a stream or view.
    pub(crate) fn check_owned(&self, name: &str) -> Result<(), SqlError> {
        Ok(self.rights().owns(name)?)
    }

    /// Checks that the caller may drop a stream or view. A caller with `CREATE` can find out which
    /// names are in use anyway, and so may use `IF EXISTS` on an unused name.
    pub(crate) fn check_drop(&self, name: &str, if_exists: bool) -> Result<(), SqlError> {
        let rights = self.rights();
        let is_free = !self.is_present(name)
            && (rights.on_cluster(Privilege::Create).is_ok()
                || self.check_create_in(split_table_name(name).0).is_ok());
        if if_exists && is_free { Ok(()) } else { Ok(rights.drops(name)?) }
    }

    /// Checks that the caller may create a stream or view, regardless of whether the name is in
    /// use. Replacing an object requires owning it.
    pub(crate) fn check_create(&self, name: &str, replaces: bool) -> Result<(), SqlError> {
        let rights = self.rights();
        let owned = rights.owns(name);
        if owned.is_err() || !self.is_present(name) {
            self.check_create_in(split_table_name(name).0)?;
        }
        if replaces && self.is_present(name) { Ok(owned?) } else { Ok(()) }
    }

    /// Checks that a schema exists and that the caller may create streams and views in it.
    pub(crate) fn check_create_in(&self, schema: &str) -> Result<(), SqlError> {
        if schema == PUBLIC {
            return Ok(self.rights().on_cluster(Privilege::Create)?);
        }
        self.check_schema(schema)?;
        Ok(self.rights().allows(Privilege::Create, &Object::Schema(schema.to_owned()))?)
    }

    /// Checks that a schema has been created. A caller without `CREATE` is denied a missing one.
    pub(crate) fn check_schema(&self, name: &str) -> Result<(), SqlError> {
        if self.host.schemas().contains_key(name) {
            return Ok(());
        }
        self.rights().on_cluster(Privilege::Create)?;
        Err(HostError::from(SchemaRefusal::Unknown { name: name.to_owned() }).into())
    }

    /// Checks that a view's creator may read every row of its sources, because the view exposes
    /// them to its readers.
    pub(crate) fn check_view_rows(&self, reads: &[String]) -> Result<(), SqlError> {
        let rights = self.rights();
        for read in reads {
            rights.on_table(Privilege::Select, read)?;
            if !rights.sees_all(read) {
                return Err(SqlError::denied(format!(
                    "permission denied: a policy hides rows of \"{read}\", so you cannot \
                         create a view over it"
                )));
            }
        }
        Ok(())
    }

    /// Returns true if a stream or view has this name.
    pub(crate) fn is_present(&self, name: &str) -> bool {
        self.host.catalog().contains_key(name) || self.host.views().contains_key(name)
    }
}
