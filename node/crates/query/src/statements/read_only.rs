//! The refusal of statements that change something in a read-only transaction.

use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::{self, Statement};
use datafusion::sql::sqlparser::tokenizer::Token;

use crate::context::Context;

/// Refuses a statement if the session is read-only and the statement is not known to only read.
pub(crate) fn check_may_run(
    context: &Context,
    statement: &Statement,
    sql: &str,
) -> Result<(), SqlError> {
    if context.settings.read_only && !only_reads(statement) {
        return Err(refusal(&command_name(sql)?));
    }
    Ok(())
}

/// Returns the error for a command that may not run.
pub(crate) fn refusal(command: &str) -> SqlError {
    SqlError::invalid(format!("cannot execute {command} in a read-only transaction"))
        .with_state(SqlState::ReadOnlyTransaction)
}

fn only_reads(statement: &Statement) -> bool {
    match statement {
        Statement::Read(_)
        | Statement::ShowStreams
        | Statement::ShowIndexes
        | Statement::ShowCreate { .. }
        | Statement::Describe { .. }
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
            ["INSERT", "UPDATE", "DELETE", "GRANT", "REVOKE"].contains(&word.as_str());
        let is_last = stands_alone || (!name.is_empty() && word != "MATERIALIZED");
        name.push(word);
        if is_last {
            break;
        }
    }
    Ok(name.join(" "))
}
