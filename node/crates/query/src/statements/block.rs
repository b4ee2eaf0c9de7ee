//! `COMMIT`, and changes of the catalog inside a transaction.
//!
//! The catalog is not transactional. A statement that changes it takes effect at once, except for
//! `DELETE` on a stream, which commits with the rows.

use alluvium_core::stream::Frontier;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::foreign::ForeignStatement;

use super::catalog::needs_current_catalog;
use super::transaction::commit::commit_events;
use crate::context::Context;
use crate::transaction::{KeptCause, Transaction, WriteState};

/// What a statement inside a transaction changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// At most the rows of the transaction.
    Transaction,
    Catalog,
}

impl Scope {
    pub fn of(statement: &Statement) -> Scope {
        match statement {
            Statement::Foreign(
                ForeignStatement::Copy { .. }
                | ForeignStatement::Wait { .. }
                | ForeignStatement::Audit { .. },
            ) => Scope::Transaction,
            Statement::Stream(_) => Scope::Catalog,
            _ if needs_current_catalog(statement) => Scope::Catalog,
            _ => Scope::Transaction,
        }
    }
}

/// Commits and ends the context's transaction. Returns a frontier for each stream that it wrote.
pub(crate) async fn commit(context: &Context) -> Result<Vec<(String, Frontier)>, SqlError> {
    let Some(transaction) = &context.transaction else { return Ok(Vec::new()) };
    let outcome = commit_so_far(context, transaction).await;
    transaction.roll_back();
    outcome
}

/// Commits the earlier writes of a statement's transaction, and returns true if there were any.
/// Call it before a change that would lose data if they were rolled back afterwards.
pub(super) async fn commit_early(context: &Context, cause: KeptCause) -> Result<bool, SqlError> {
    let Some(transaction) = context.transaction.as_ref().filter(|it| it.needs_commit()) else {
        return Ok(false);
    };
    // The statement is still to come, so it can fail after this commit.
    context.progress.set(WriteState::Appended);
    // The writes are gone even if this fails, so no savepoint can save the transaction then.
    if let Err(error) = commit_so_far(context, transaction).await {
        transaction.roll_back();
        return Err(error);
    }
    transaction.record_kept_rows(cause);
    Ok(true)
}

async fn commit_so_far(
    context: &Context,
    transaction: &Transaction,
) -> Result<Vec<(String, Frontier)>, SqlError> {
    commit_events(context, &mut transaction.take()?).await
}
