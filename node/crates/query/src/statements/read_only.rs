//! The refusal of statements that the transaction's access mode or isolation level rules out.
//!
//! Both are part of the key of cached plans, so a prepared `INSERT` cannot bypass these checks.

use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::foreign::ForeignStatement;
use alluvium_sql::parser::{self, Statement};
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::context::Context;

/// Refuses a statement if the session is read-only and the statement is not known to only read.
/// Refuses a write of rows at an isolation level that is not provided.
pub(crate) fn check_may_run(
    context: &Context,
    statement: &Statement,
    sql: &str,
) -> Result<(), SqlError> {
    if context.settings.read_only && !only_reads(statement) {
        return Err(refusal(&command_name(sql)?));
    }
    if matches!(statement, Statement::Insert { .. } | Statement::Change(_)) {
        check_isolation(context)?;
    }
    Ok(())
}

/// Refuses a write whose client relies on more isolation than it would get.
pub(crate) fn check_isolation(context: &Context) -> Result<(), SqlError> {
    if !context.settings.is_above_read_committed {
        return Ok(());
    }
    let level = context.settings.session.values().isolation().to_uppercase();
    Err(SqlError::unsupported(format!(
        "writes are not supported at the isolation level {level}; use READ COMMITTED, and lock the \
         rows that you read with SELECT … FOR UPDATE"
    )))
}

/// Returns the error for a command that may not run.
pub(crate) fn refusal(command: &str) -> SqlError {
    SqlError::invalid(format!("cannot execute {command} in a read-only transaction"))
        .with_state(SqlState::ReadOnlyTransaction)
}

fn only_reads(statement: &Statement) -> bool {
    match statement {
        Statement::Read(_)
        | Statement::ReadAsOf { .. }
        | Statement::Foreign(
            ForeignStatement::Wait { .. } | ForeignStatement::Audit { repairs: false, .. },
        )
        | Statement::ShowStreams
        | Statement::ShowIndexes
        | Statement::ShowCreate { .. }
        | Statement::Describe { .. }
        | Statement::ShowTransaction { .. }
        | Statement::KillTransaction { .. }
        | Statement::KillQuery { .. } => true,
        Statement::View(statement) => statement.has_rows(),
        Statement::Access(statement) => statement.has_rows(),
        _ => false,
    }
}

/// Returns the words that name a statement's kind, such as `INSERT` or `DROP MATERIALIZED VIEW`.
fn command_name(sql: &str) -> Result<String, SqlError> {
    let mut name = Vec::new();
    for token in parser::tokens(sql)? {
        let Token::Word(word) = token else { break };
        let word = word.value.to_uppercase();
        if ["OR", "REPLACE"].contains(&word.as_str()) {
            continue;
        }
        let stands_alone =
            ["INSERT", "UPDATE", "DELETE", "MERGE", "TRUNCATE", "WITH", "GRANT", "REVOKE"]
                .contains(&word.as_str());
        let is_last = stands_alone || (!name.is_empty() && word != "MATERIALIZED");
        name.push(word);
        if is_last {
            break;
        }
    }
    Ok(name.join(" "))
}
