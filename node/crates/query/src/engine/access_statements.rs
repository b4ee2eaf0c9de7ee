//! Execution of statements about roles, grants and policies.

use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Granted, Object, Privilege, schema_key};
use alluvium_core::stream::Stream;
use alluvium_dialect::SessionFunctions;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::access::{AccessStatement, ShowTarget};
use alluvium_sql::parser::tag::CommandTag;
use datafusion::execution::runtime_env::RuntimeEnv;

use super::{EngineInner, QueryResult};
use crate::catalog::access_tables::{grants, users};
use crate::computed::SessionColumns;
use crate::rights::Rights;

impl EngineInner {
    /// Returns the caller's current privileges.
    pub(crate) fn rights(&self) -> Rights {
        Rights::new(self.caller.clone(), self.host.access())
    }

    /// Returns a runtime environment for one statement, limited by the caller's memory quota.
    pub(crate) fn runtime(&self) -> Arc<RuntimeEnv> {
        self.runtimes.of(self.base.runtime_env(), &Rights::new(self.user(), self.host.access()))
    }

    /// Returns the user whose quotas the statement counts against.
    pub(crate) fn user(&self) -> Caller {
        self.settings.user(&self.caller)
    }

    /// Returns `current_user` and the like for the caller's session.
    pub(crate) fn session_functions(&self) -> SessionFunctions {
        SessionFunctions { caller: self.caller.clone(), settings: Arc::clone(&self.settings) }
    }

    /// Returns the defaults and generated columns of a stream, for rows that the caller writes.
    pub(crate) fn columns_in_session(
        &self,
        stream: &Arc<Stream>,
    ) -> Result<SessionColumns, SqlError> {
        let columns = self.computed.get(&self.base, stream)?;
        Ok(SessionColumns { columns, functions: self.session_functions() })
    }

    pub(crate) async fn run_access_statement(
        &self,
        statement: AccessStatement,
    ) -> Result<QueryResult, SqlError> {
        let rights = self.rights();
        check(&rights, &self.user(), &statement)?;
        if let Some(command) = statement.command() {
            self.host.change_access(command).await?;
            return Ok(QueryResult::done(tag(&statement)));
        }
        match statement {
            AccessStatement::CreateRole { name, login, password, if_not_exists, quotas, tag } => {
                let verifiers = match password {
                    Some(password) => Some(self.host.verifiers(password).await?),
                    None => None,
                };
                let create =
                    AccessCommand::CreateRole { name, login, verifiers, if_not_exists, quotas };
                self.host.change_access(create).await?;
                Ok(QueryResult::done(tag))
            }
            AccessStatement::AlterRole { name, login, password, quotas, tag } => {
                let verifiers = match password {
                    Some(password) => Some(self.host.verifiers(password).await?),
                    None => None,
                };
                let alter = AccessCommand::AlterRole { name, login, verifiers, quotas };
                self.host.change_access(alter).await?;
                Ok(QueryResult::done(tag))
            }
            AccessStatement::CreatePolicy { name, table, policy } => {
                Box::pin(self.create_policy(name, table, policy)).await?;
                Ok(QueryResult::done(CommandTag::Create("POLICY")))
            }
            AccessStatement::Show(target) => match target {
                ShowTarget::Users => {
                    Ok(QueryResult::of(users(&rights, true)?, CommandTag::Show("USERS")))
                }
                ShowTarget::Roles => {
                    Ok(QueryResult::of(users(&rights, false)?, CommandTag::Show("ROLES")))
                }
                ShowTarget::Grants => {
                    let (streams, views) = (self.host.catalog(), self.host.views());
                    Ok(QueryResult::of(
                        grants(&rights, &streams, &views)?,
                        CommandTag::Show("GRANTS"),
                    ))
                }
            },
            AccessStatement::DropRole { .. }
            | AccessStatement::Grant { .. }
            | AccessStatement::Revoke { .. }
            | AccessStatement::DropPolicy { .. } => {
                Err(SqlError::internal("an access command was not executed"))
            }
        }
    }
}

/// Authorizes a statement. Admins may run all of them, owners may manage their own streams and
/// views, and users may change their own password.
fn check(rights: &Rights, user: &Caller, statement: &AccessStatement) -> Result<(), SqlError> {
    // A role that was taken with `SET ROLE` does not bring its password along.
    let is_logged_in = rights.caller() == user;
    let admin = || rights.on_cluster(Privilege::Admin);
    match statement {
        AccessStatement::CreateRole { .. } | AccessStatement::DropRole { .. } => admin()?,
        AccessStatement::AlterRole { name, login: None, quotas, .. }
            if quotas.is_empty() && is_caller(rights, name) && is_logged_in => {}
        AccessStatement::AlterRole { .. } => admin()?,
        AccessStatement::Grant { granted, .. } | AccessStatement::Revoke { granted, .. } => {
            match granted {
                Granted::Roles(_) => admin()?,
                Granted::Privileges(_, objects) => {
                    for object in objects {
                        match object {
                            Object::Cluster => admin()?,
                            Object::Schema(schema) => rights.owns(&schema_key(schema))?,
                            Object::Table(table) => rights.owns(table)?,
                        }
                    }
                }
            }
        }
        AccessStatement::CreatePolicy { table, .. } | AccessStatement::DropPolicy { table, .. } => {
            rights.owns(table)?
        }

        AccessStatement::Show(_) => {}
    }
    Ok(())
}

fn is_caller(rights: &Rights, name: &str) -> bool {
    match rights.caller() {
        Caller::Unrestricted => true,
        Caller::Role(role) => role.as_ref() == name,
    }
}

fn tag(statement: &AccessStatement) -> CommandTag {
    match statement {
        AccessStatement::CreateRole { tag, .. }
        | AccessStatement::AlterRole { tag, .. }
        | AccessStatement::DropRole { tag, .. } => *tag,
        AccessStatement::Grant { .. } => CommandTag::Grant,
        AccessStatement::Revoke { .. } => CommandTag::Revoke,
        AccessStatement::CreatePolicy { .. } => CommandTag::Create("POLICY"),
        AccessStatement::DropPolicy { .. } => CommandTag::Drop("POLICY"),
        AccessStatement::Show(ShowTarget::Users) => CommandTag::Show("USERS"),
        AccessStatement::Show(ShowTarget::Roles) => CommandTag::Show("ROLES"),
        AccessStatement::Show(ShowTarget::Grants) => CommandTag::Show("GRANTS"),
    }
}
