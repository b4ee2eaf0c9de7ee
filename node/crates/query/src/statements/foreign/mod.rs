//! Statements about foreign data, and the foreign tables of other statements.
//!
//! Reading through a server needs `USAGE` on it, and writing `INSERT`. A foreign table needs
//! `USAGE` when it is created, and afterwards only its own grants, like a view.

mod create;
mod files_table;
mod links;
mod source_tables;
mod sources;
pub(crate) mod statements;
mod topics;

use alluvium_connectors::files::{Existing, WriteOptions};
use alluvium_core::foreign::Options;
use alluvium_core::meta::access::Privilege;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::Read;
use alluvium_sql::parser::tag::CommandTag;
use futures::TryStreamExt;

use crate::context::{Context, QueryResult};
use crate::host::Freshness;

/// Runs `COPY … TO 'url'`.
async fn copy_to(
    context: &Context,
    query: Read,
    (url, options): (String, Options),
    freshness: &Freshness,
) -> Result<QueryResult, SqlError> {
    let options = WriteOptions::parse(&url, &options)?;
    let store = context.store(&context.files_at(url, Privilege::Insert)?)?;
    let QueryResult { schema, mut batches, as_of, notices, .. } =
        context.read(query, freshness, None).await?;
    let (mut file, mut count) = (store.writer(schema, options)?, 0);
    while let Some(rows) = batches.try_next().await? {
        file.write(&rows)?;
        count += rows.num_rows();
    }
    file.finish(&store.path(None), Existing::Replace).await?;
    if let Some(transaction) = &context.transaction {
        transaction.record_file();
    }
    Ok(QueryResult { as_of, notices, ..QueryResult::done(CommandTag::Copy(count as u64)) })
}
