//! The privileges of a statement's caller.
//!
//! A statement is planned against only the tables that its caller may read. The engine rejects a
//! name without a grant before it inspects the object, and registers only the tables that pass.
//! Statements that modify something check [`Rights`] first. This module makes no decisions of its
//! own: it delegates to [`alluvium_core::meta::access::decide`].
//!
//! Related modules: `parser::access` parses role statements, `engine::access_statements` executes
//! them, `engine::row_policy` applies row policies and `engine::memory_quota` enforces memory
//! quotas.

use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::decide::{self, Refused};
use alluvium_core::meta::access::{
    Access, Object, Privilege, Quota, RowCommand, RowsVisible, policy,
};
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;

/// The privileges of one caller under one version of the catalog.
#[derive(Clone, Debug)]
pub struct Rights {
    caller: Caller,
    access: Arc<Access>,
}

impl Rights {
    /// Returns the privileges that `access` gives to `caller`.
    #[must_use]
    pub fn new(caller: Caller, access: Arc<Access>) -> Rights {
        Rights { caller, access }
    }

    /// Returns the caller.
    #[must_use]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the access catalog that the privileges derive from, or `None` for an unrestricted
    /// caller.
    pub(crate) fn known(&self) -> Option<Arc<Access>> {
        match &self.caller {
            Caller::Unrestricted => None,
            Caller::Role(_) => Some(Arc::clone(&self.access)),
        }
    }

    /// Checks that the caller has a privilege on an object.
    pub fn allows(&self, privilege: Privilege, object: &Object) -> Result<(), Refused> {
        match &self.caller {
            Caller::Unrestricted => Ok(()),
            Caller::Role(role) => decide::allows(&self.access, role, privilege, object),
        }
    }

    /// Checks that the caller has a privilege on the cluster.
    pub fn on_cluster(&self, privilege: Privilege) -> Result<(), Refused> {
        self.allows(privilege, &Object::Cluster)
    }

    /// Checks that the caller has a privilege on a stream or view.
    pub fn on_table(&self, privilege: Privilege, table: &str) -> Result<(), Refused> {
        match &self.caller {
            Caller::Unrestricted => Ok(()),
            Caller::Role(_) => self.allows(privilege, &Object::Table(table.to_owned())),
        }
    }

    /// Checks that the caller may drop a stream or view.
    pub fn drops(&self, table: &str) -> Result<(), Refused> {
        match &self.caller {
            Caller::Unrestricted => Ok(()),
            Caller::Role(role) => decide::drops(&self.access, role, table),
        }
    }

    /// Checks that the caller may grant privileges on a stream or view.
    pub fn owns(&self, table: &str) -> Result<(), Refused> {
        match &self.caller {
            Caller::Unrestricted => Ok(()),
            Caller::Role(role) => decide::owns(&self.access, role, table),
        }
    }

    /// Returns the caller's limit for a quota, or `None` if it is unlimited.
    #[must_use]
    pub fn quota(&self, quota: Quota) -> Option<u64> {
        match &self.caller {
            Caller::Unrestricted => None,
            Caller::Role(role) => self.access.quota(role, quota),
        }
    }

    /// Returns true if the caller may read a stream or view.
    #[must_use]
    pub fn sees(&self, table: &str) -> bool {
        self.on_table(Privilege::Select, table).is_ok()
    }

    /// Returns true if the caller may read every row of a stream or view.
    #[must_use]
    pub fn sees_all(&self, table: &str) -> bool {
        self.sees(table) && self.rows(table) == RowsVisible::All
    }

    /// Returns the rows of a readable stream or view that row policies let the caller see.
    #[must_use]
    pub fn rows(&self, table: &str) -> RowsVisible {
        self.existing_rows(table, RowCommand::Select)
    }

    /// Returns the stored rows that row policies let the caller read, replace or delete.
    pub(crate) fn existing_rows(&self, table: &str, command: RowCommand) -> RowsVisible {
        match &self.caller {
            Caller::Unrestricted => RowsVisible::All,
            Caller::Role(role) => policy::existing_rows(&self.access, role, table, command),
        }
    }

    /// Returns the rows that row policies let the caller insert, or update a row to.
    pub(crate) fn new_rows(&self, table: &str, command: RowCommand) -> RowsVisible {
        match &self.caller {
            Caller::Unrestricted => RowsVisible::All,
            Caller::Role(role) => policy::new_rows(&self.access, role, table, command),
        }
    }

    /// Returns true if no row policy applies to the caller's upserts and deletes without SQL.
    pub(crate) fn has_unchecked_writes(&self, table: &str) -> bool {
        match &self.caller {
            Caller::Unrestricted => true,
            Caller::Role(role) => policy::has_unchecked_writes(&self.access, role, table),
        }
    }

    /// Returns true if the caller, who may add rows to a stream, may append any event to it.
    #[must_use]
    pub fn appends_any(&self, stream: &Stream) -> bool {
        let name = &stream.definition.name;
        if !stream.definition.schema.is_table() {
            return self.new_rows(name, RowCommand::Insert) == RowsVisible::All;
        }
        self.has_unchecked_writes(name)
            && self.on_table(Privilege::Update, name).is_ok()
            && self.on_table(Privilege::Delete, name).is_ok()
    }

    /// Checks that the caller may have bad rows set aside in a stream. Nodes write those unchecked.
    pub fn takes_dead_letters(&self, stream: &str) -> Result<(), SqlError> {
        self.on_table(Privilege::Insert, stream)?;
        if self.new_rows(stream, RowCommand::Insert) == RowsVisible::All {
            return Ok(());
        }
        let reason = format!(
            "permission denied: a policy restricts your writes to \"{stream}\", so it cannot take \
             your dead letters"
        );
        Err(SqlError::denied(reason))
    }

    /// Checks that the caller may take a role with `SET ROLE`.
    pub fn takes_role(&self, name: &str) -> Result<(), SqlError> {
        // This runs for every statement, and an application's user may have thousands of roles.
        let user = self.caller.owner().and_then(|user| self.access.roles().get(&user));
        let is_direct = user.is_some_and(|user| user.member_of.contains(name));
        if !is_direct && !self.has_role(name) && self.on_cluster(Privilege::Admin).is_err() {
            let reason = format!("permission denied to set role \"{name}\": you are not a member");
            return Err(SqlError::denied(reason));
        }
        if !self.access.roles().contains_key(name) {
            return Err(SqlError::invalid(format!("role \"{name}\" does not exist")));
        }
        Ok(())
    }

    /// Returns true if the caller is the named role or a member of it.
    #[must_use]
    pub fn has_role(&self, name: &str) -> bool {
        match &self.caller {
            Caller::Unrestricted => true,
            Caller::Role(role) => decide::roles_of(&self.access, role).contains(name),
        }
    }

    /// Returns all roles, grants and policies.
    pub(crate) fn access(&self) -> &Access {
        &self.access
    }
}
