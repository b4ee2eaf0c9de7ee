//! Execution of statements about roles, grants and policies.

pub mod policies;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Granted, Object, Privilege, schema_key};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::access::{AccessStatement, ShowTarget};
use alluvium_sql::parser::tag::CommandTag;

use crate::catalog::access_tables::{grants, users};
use crate::context::{Context, QueryResult};
use crate::rights::Rights;

pub(crate) async fn run_access_statement(
    context: &Context,
    statement: AccessStatement,
) -> Result<QueryResult, SqlError> {
    let rights = context.rights();
    check(&rights, &context.user(), &statement)?;
    if let Some(command) = statement.command() {
        context.host.change_access(command).await?;
        let notices = stream_delete_notices(context, &statement);
        return Ok(QueryResult { notices, ..QueryResult::done(tag(&statement)) });
    }
    match statement {
        AccessStatement::CreateRole { name, login, password, if_not_exists, quotas, tag } => {
            let verifiers = match password {
                Some(password) => Some(context.host.verifiers(password).await?),
                None => None,
            };
            let create =
                AccessCommand::CreateRole { name, login, verifiers, if_not_exists, quotas };
            context.host.change_access(create).await?;
            Ok(QueryResult::done(tag))
        }
        AccessStatement::AlterRole { name, login, password, quotas, tag } => {
            let verifiers = match password {
                Some(password) => Some(context.host.verifiers(password).await?),
                None => None,
            };
            let alter = AccessCommand::AlterRole { name, login, verifiers, quotas };
            context.host.change_access(alter).await?;
            Ok(QueryResult::done(tag))
        }
        AccessStatement::CreatePolicy { name, table, policy } => {
            let notices = policies::unfiltered_view_notices(context, &table);
            Box::pin(policies::create_policy(context, name, table, policy)).await?;
            Ok(QueryResult { notices, ..QueryResult::done(CommandTag::Create("POLICY")) })
        }
        AccessStatement::Show(target) => match target {
            ShowTarget::Users => {
                Ok(QueryResult::of(users(&rights, true)?, CommandTag::Show("USERS")))
            }
            ShowTarget::Roles => {
                Ok(QueryResult::of(users(&rights, false)?, CommandTag::Show("ROLES")))
            }
            ShowTarget::Grants => {
                let (streams, views) = (context.host.catalog(), context.host.views());
                Ok(QueryResult::of(grants(&rights, &streams, &views)?, CommandTag::Show("GRANTS")))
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

/// Returns a notice for each stream on which the statement grants `DELETE`.
fn stream_delete_notices(context: &Context, statement: &AccessStatement) -> Vec<String> {
    let AccessStatement::Grant { granted: Granted::Privileges(privileges, objects), .. } =
        statement
    else {
        return Vec::new();
    };
    if !privileges.contains(&Privilege::Delete) {
        return Vec::new();
    }
    let streams = context.host.catalog();
    let mut notices = Vec::new();
    for object in objects {
        if let Object::Table(name) = object
            && streams.get(name).is_some_and(|stream| !stream.definition.schema.is_table())
        {
            notices.push(format!(
                "the DELETE privilege has no effect on stream \"{name}\": only its owner or a \
                 role with ADMIN may delete events"
            ));
        }
    }
    notices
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
                            // A grant on a consumer redirects the grantee, so its owner cannot give
                            // it.
                            Object::Cluster | Object::Consumer(_) => admin()?,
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
