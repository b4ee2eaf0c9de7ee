//! Prepares the creation of temporary tables and views.
//!
//! They are ordinary objects in a schema that ends with its session.

use alluvium_core::meta::{PUBLIC, split_table_name};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::view::ViewStatement;
use alluvium_sql::parser::{self, Statement, temporary};

use crate::context::Context;

/// Creates the session's schema if the statement creates something in it.
pub(super) async fn prepare(
    context: &Context,
    statement: &Statement,
    sql: &str,
) -> Result<(), SqlError> {
    let name = match statement {
        Statement::CreateStream { definition, .. } => &definition.name,
        Statement::CreateStreamAs(statement) => &statement.clauses.name,
        Statement::View(ViewStatement::Create { definition, .. }) => &definition.name,
        _ => return Ok(()),
    };
    let (schema, _) = split_table_name(name);
    let session = context.settings.session.resources();
    let Some(session) = session.filter(|session| session.id().schema() == schema) else {
        return Ok(());
    };
    let schemas = context.host.schemas();
    if !schemas.contains_key(schema) {
        // Temporary tables take up disks, so their creator must be allowed some other table.
        if !schemas.keys().any(|schema| context.check_create_in(schema).is_ok()) {
            context.check_create_in(PUBLIC)?;
        }
        session.claim_schema().await?;
        context.host.create_schema(schema, true, context.caller.owner()).await?;
    }
    if !context.is_present(name) && temporary::drops_on_commit(&parser::tokens(sql)?) {
        session.drop_with_transaction(name.clone());
    }
    Ok(())
}
