//! Execution of the statements that manage schemas, or that apply to several kinds of object.

use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Privilege, schema_key};
use alluvium_core::meta::sessions::is_temporary;
use alluvium_core::meta::{check_schema_name, split_table_name};
use alluvium_formats::suggest;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{SYSTEM, is_reserved};
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::catalog::{CatalogStatement, ObjectKind};
use alluvium_sql::parser::stream::StreamStatement;
use alluvium_sql::parser::tag::CommandTag;

use crate::catalog::pg_catalog::tables::USER;
use crate::catalog::{describe, system};
use crate::context::{Context, QueryResult};
use crate::foreign;
use crate::statements::drop;
use crate::statements::indexes;
use crate::statements::rename;
use crate::statements::stream::alter;
use crate::statements::view;
use crate::statements::{comments, sequences};

/// Returns true if a statement must see every change that any node has acknowledged. One that
/// changes the catalog could otherwise refuse, skip or choose an object by what is long gone.
pub(crate) fn needs_current_catalog(statement: &Statement) -> bool {
    match statement {
        Statement::CreateStream { .. }
        | Statement::CreateStreamAs(_)
        | Statement::Catalog(_)
        | Statement::Stream(StreamStatement::Undrop { .. } | StreamStatement::DropProducer { .. })
        // `COPY … TO` changes nothing, but could use a server's former address or secret.
        | Statement::Foreign(_) => true,
        Statement::View(statement) => !statement.has_rows(),
        Statement::Access(statement) => !statement.has_rows(),
        Statement::Read(_)
        | Statement::ReadAsOf { .. }
        | Statement::Insert { .. }
        | Statement::Change(_)
        | Statement::Stream(
            StreamStatement::AdvanceConsumer { .. } | StreamStatement::DropConsumer { .. },
        )
        | Statement::ShowCreate { .. }
        | Statement::ShowStreams
        | Statement::ShowIndexes
        | Statement::Describe { .. }
        | Statement::ShowTransaction { .. }
        | Statement::KillTransaction { .. }
        | Statement::KillQuery { .. } => false,
    }
}

pub(crate) async fn run_catalog_statement(
    context: &Context,
    statement: CatalogStatement,
) -> Result<QueryResult, SqlError> {
    match statement {
        CatalogStatement::CreateSchema { name, if_not_exists, owner } => {
            create_schema(context, &name, if_not_exists, owner).await?;
            Ok(QueryResult::done(CommandTag::Create("SCHEMA")))
        }
        CatalogStatement::CreateIndex(create) => indexes::create_index(context, create).await,
        CatalogStatement::DropIndexes(drop) => indexes::drop_indexes(context, &drop).await,
        CatalogStatement::RenameIndex { name, if_exists, to } => {
            Box::pin(indexes::rename_index(context, &name, if_exists, to)).await
        }
        CatalogStatement::Sequence(statement) => {
            Box::pin(sequences::run(context, &statement)).await
        }
        CatalogStatement::Comment { target, text } => {
            Box::pin(comments::run(context, target, text)).await
        }
        CatalogStatement::Drop(drop) => drop::drop_objects(context, &drop).await,
        CatalogStatement::Function(statement) => {
            Box::pin(super::functions::run(context, statement)).await
        }
        CatalogStatement::Rename(rename) => {
            rename::rename_table(context, &rename).await?;
            Ok(QueryResult::done(CommandTag::Alter(rename.kind.keywords())))
        }
        CatalogStatement::Alter(alter) => alter::alter_stream(context, &alter).await,
        CatalogStatement::SetOwner { kind, name, owner } => {
            // Transferring ownership requires authority over the new owner.
            context.rights().on_cluster(Privilege::Admin)?;
            let table = match kind {
                ObjectKind::Schema if name == PUBLIC && owner == USER => schema_key(PUBLIC),
                ObjectKind::Schema => context.check_schema(&name).map(|()| schema_key(&name))?,
                _ => name,
            };
            set_owner(context, table, owner).await?;
            Ok(QueryResult::done(CommandTag::Alter(kind.keywords())))
        }
        CatalogStatement::SetShards { name, if_exists, change } => {
            let notices =
                Box::pin(view::shards::set_shards(context, &name, if_exists, change)).await?;
            Ok(QueryResult { notices, ..QueryResult::done(CommandTag::Alter("MATERIALIZED VIEW")) })
        }
        CatalogStatement::SetHistory { name, if_exists, history } => {
            view::change_log::set_history(context, name, if_exists, history).await?;
            Ok(QueryResult::done(CommandTag::Alter("MATERIALIZED VIEW")))
        }
        CatalogStatement::Refresh { name } => {
            context.check_owned(&name)?;
            if kind_of(context, &name)? != ObjectKind::MaterializedView {
                return Err(SqlError::invalid(format!("\"{name}\" is not a materialized view")));
            }
            Ok(QueryResult::done(CommandTag::RefreshMaterializedView))
        }
    }
}

/// Gives an object another owner. The caller is an admin.
pub(super) async fn set_owner(
    context: &Context,
    table: String,
    mut owner: String,
) -> Result<(), SqlError> {
    let own = context.settings.name_of(&context.caller);
    let is_role = |name: &str| context.host.access().roles().contains_key(name);
    if !is_role(&owner) && ["current_user", "current_role"].contains(&owner.as_str()) {
        own.clone_into(&mut owner);
    }
    // Neither the owner in `pg_catalog`, whom a dump names, nor a client without a login is a role.
    let is_client = context.caller == Caller::Unrestricted && owner == own;
    if (is_client || owner == USER) && !is_role(&owner) {
        return Ok(());
    }
    Ok(context.host.change_access(AccessCommand::SetOwner { table, owner }).await?)
}

/// Returns the kind of an existing stream or view.
pub(crate) fn kind_of(context: &Context, name: &str) -> Result<ObjectKind, SqlError> {
    let (streams, views) = (context.host.catalog(), context.host.views());
    match views.get(name) {
        Some(entry) if entry.current.definition.materialized => Ok(ObjectKind::MaterializedView),
        Some(_) => Ok(ObjectKind::View),
        None if streams.contains_key(name) => Ok(ObjectKind::Stream),
        None => {
            let hint = suggest::hint(name, views.keys().map(String::as_str));
            Err(SqlError::not_found(format!("view \"{name}\" does not exist{hint}")))
        }
    }
}

/// Runs `DESCRIBE`.
pub(crate) fn describe_table(context: &Context, name: &str) -> Result<QueryResult, SqlError> {
    let batch = match split_table_name(name) {
        (SYSTEM, table) => describe::describe_schema(&system::empty_table(table)?.schema())?,
        (schema, _) if is_reserved(schema) => {
            return Err(SqlError::not_found(format!("table \"{name}\" does not exist")));
        }
        _ => match context.readable(name)? {
            Some(stream) => describe::describe_stream(&stream.definition)?,
            None => match foreign::table(&context.host.foreign(), name) {
                Some(table) => describe::describe_schema(&foreign::scan_schema(&table.columns)?)?,
                None => view::describe_view(context, name)?,
            },
        },
    };
    Ok(QueryResult::of(batch, CommandTag::Describe))
}

async fn create_schema(
    context: &Context,
    name: &str,
    if_not_exists: bool,
    owner: Option<String>,
) -> Result<(), SqlError> {
    let rights = context.rights();
    rights.on_cluster(Privilege::Create)?;
    if owner.as_ref().is_some_and(|owner| !rights.has_role(owner)) {
        rights.on_cluster(Privilege::Admin)?;
    }
    if name == PUBLIC && if_not_exists {
        return Ok(());
    }
    if is_temporary(name) {
        return Err(SqlError::invalid(format!(
            "schema name \"{name}\" is reserved; choose another"
        )));
    }
    check_schema_name(name).map_err(|error| SqlError::invalid(error.to_string()))?;
    let owner = owner.or_else(|| context.caller.owner());
    Ok(context.host.create_schema(name, if_not_exists, owner).await?)
}
