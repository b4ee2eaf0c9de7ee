//! `KILL TRANSACTION` and `SHOW TRANSACTION`.

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;

use crate::catalog::system::{Rows, text};
use crate::catalog::transaction_table;
use crate::context::Context;
use crate::context::result::QueryResult;

pub(super) async fn kill(context: &Context, id: &str) -> Result<QueryResult, SqlError> {
    let open = transaction_table::visible(context.host.as_ref(), &context.rights()).await;
    let found = open.iter().map(|it| it.holder).find(|holder| holder.to_string() == id.trim());
    let Some(holder) = found else {
        return Err(SqlError::not_found(format!(
            "transaction \"{id}\" is not open; system.transactions lists the open ones"
        )));
    };
    if !context.host.kill_transaction(holder).await? {
        return Err(SqlError::invalid(format!(
            "transaction \"{id}\" is committing or over, and can no longer be rolled back"
        )));
    }
    Ok(QueryResult::done(CommandTag::KillTransaction))
}

pub(super) async fn show(context: &Context, id: &str) -> Result<QueryResult, SqlError> {
    let status = context.host.transaction_status(id.trim()).await?;
    let rows = Rows::default().add("status", text(std::iter::once(status.to_owned()))).build()?;
    Ok(QueryResult::of(rows, CommandTag::Show("TRANSACTION")))
}
