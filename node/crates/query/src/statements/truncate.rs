//! `TRUNCATE`, which is a `DELETE` of all rows of each table or stream, in one transaction.

use alluvium_core::meta::SequenceChange;
use alluvium_core::meta::access::Privilege;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use datafusion::sql::sqlparser::ast::{Truncate, TruncateIdentityOption};
use futures::FutureExt;

use super::transaction::atomically;
use crate::context::{Context, QueryResult};
use crate::host::Freshness;
use crate::statements::constraints::validation::commit_writes;
use crate::transaction::KeptCause;

pub(super) async fn run(context: &Context, statement: &Truncate) -> Result<QueryResult, SqlError> {
    if statement.if_exists || statement.partitions.is_some() || statement.on_cluster.is_some() {
        return Err(SqlError::unsupported(
            "TRUNCATE takes no IF EXISTS, PARTITION or ON CLUSTER: remove the clause, or use DELETE",
        ));
    }
    let mut restarted = Vec::new();
    if statement.identity == Some(TruncateIdentityOption::Restart) {
        for target in &statement.table_names {
            let table = context.writable(&target.name, Privilege::Delete)?;
            for sequence in context.host.sequences().iter() {
                if sequence.owned_by.as_ref().is_some_and(|(id, _)| *id == table.id) {
                    context.sequences().check(sequence, &[])?;
                    restarted.push(sequence.clone());
                }
            }
        }
    }
    let mut done = if statement.table_names.len() == 1 {
        delete_all(context.clone(), statement).await?
    } else {
        atomically(context, &|context| delete_all(context, statement).boxed()).await?
    };

    // A rollback must not bring back rows whose numbers the sequence would draw again.
    if let Some(transaction) = context.transaction.as_ref().filter(|_| !restarted.is_empty()) {
        if transaction.needs_commit() {
            commit_writes(context).await?;
            done.notices.push(KeptCause::Definition.reason().to_owned());
        }
        transaction.record_catalog_change();
    }
    for sequence in &restarted {
        context
            .sequences()
            .change(sequence, SequenceChange::Set(sequence.options.start, false))
            .await?;
    }
    Ok(done)
}

async fn delete_all(context: Context, statement: &Truncate) -> Result<QueryResult, SqlError> {
    let mut done = QueryResult::done(CommandTag::Truncate);
    for target in &statement.table_names {
        let delete = format!("DELETE FROM {}", target.name);
        let result = super::run(&context, &delete, &[], Freshness::Linearizable).await?;
        done.notices.extend(result.notices);
        done.as_of.extend(result.as_of);
    }
    Ok(done)
}
