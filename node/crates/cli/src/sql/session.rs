//! Sends each statement on its own, or within the transaction that `BEGIN` has opened.

use alluvium_client::{Answer, Client, ClientError, Freshness, Retry, Transaction};
use alluvium_formats::sql::script::tokenize;

use crate::error::say_notice;

/// The transaction state of a shell or of a run of scripts.
pub(super) struct Session<'a> {
    pub client: &'a Client,
    /// A failed transaction stays until it is ended, so that its other statements fail too.
    transaction: Option<Transaction>,
}

/// The result of a statement.
pub(crate) enum Reply {
    Answer(Answer),
    /// The command tag of a statement that controls the transaction.
    Tag(&'static str),
}

impl<'a> Session<'a> {
    pub fn new(client: &'a Client) -> Session<'a> {
        Session { client, transaction: None }
    }

    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    pub async fn run(&mut self, sql: &str, freshness: &Freshness) -> Result<Reply, ClientError> {
        let words = words(sql);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words[..] {
            ["begin"] | ["begin" | "start", "transaction" | "work"] => self.begin(freshness).await,
            ["commit" | "end"] | ["commit" | "end", "transaction" | "work"] => {
                self.take()?.commit().await.map_err(|error| error.cause)?;
                Ok(Reply::Tag("COMMIT"))
            }
            ["rollback" | "abort"] | ["rollback" | "abort", "transaction" | "work"] => {
                self.take()?.rollback().await.map(rolled_back).map_err(|error| error.cause)
            }
            _ => match &mut self.transaction {
                Some(transaction) => run_within(transaction, sql, &words).await,
                None => self.client.query(sql, freshness).await.map(Reply::Answer),
            },
        }
    }

    async fn begin(&mut self, freshness: &Freshness) -> Result<Reply, ClientError> {
        if matches!(freshness, Freshness::AsOf(_)) {
            return Err(refusal("a transaction reads the latest data; run it without --as-of"));
        }
        if self.is_in_transaction() {
            say_notice("there is already a transaction in progress");
        } else {
            self.transaction = Some(self.client.transaction().await?);
        }
        Ok(Reply::Tag("BEGIN"))
    }

    fn take(&mut self) -> Result<Transaction, ClientError> {
        self.transaction.take().ok_or_else(|| refusal("there is no transaction in progress"))
    }
}

async fn run_within(
    transaction: &mut Transaction,
    sql: &str,
    words: &[&str],
) -> Result<Reply, ClientError> {
    let reply = match words {
        ["savepoint", name] => transaction.savepoint(name).await.map(|()| Reply::Tag("SAVEPOINT")),
        ["release", name] | ["release", "savepoint", name] => {
            transaction.release(name).await.map(|()| Reply::Tag("RELEASE"))
        }
        ["rollback", "to", name] | ["rollback", "to", "savepoint", name] => {
            transaction.rollback_to(name).await.map(rolled_back)
        }
        _ => transaction.query(sql, &[]).await.map(Reply::Answer),
    };
    reply.map_err(|error| error.cause)
}

fn rolled_back(notices: Vec<String>) -> Reply {
    for notice in notices {
        say_notice(&notice);
    }
    Reply::Tag("ROLLBACK")
}

fn refusal(message: &str) -> ClientError {
    ClientError::Refused { message: message.into(), retry: Retry::Never }
}

/// Returns the first tokens of a statement, one more than any transaction command has. They are in
/// lower case unless they are quoted.
fn words(sql: &str) -> Vec<String> {
    let tokens = tokenize(sql).unwrap_or_default().into_iter().map(|token| token.token.to_string());
    let is_filler = |text: &str| {
        text.trim().is_empty() || [";", "--", "/*"].iter().any(|start| text.starts_with(*start))
    };
    let words = tokens.filter(|text| !is_filler(text)).take(5);
    words.map(|word| if word.starts_with('"') { word } else { word.to_lowercase() }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_case_do_not_hide_a_command() {
        assert_eq!(words("-- undo\nRollback /* all */ TO \"A\";"), ["rollback", "to", "\"A\""]);
    }
}
