//! Runs SQL statements non-interactively.

use std::io::Write;

use alluvium_base::clock::Stopwatch;
use alluvium_client::{Client, ClientError, Freshness, Retry};
use alluvium_formats::print::Format;
use alluvium_formats::sql::script::split_statements;
use alluvium_formats::sql::subscribe::Subscribe;

use super::SqlArgs;
use super::print::{Printed, note, print_result};
use super::session::Session;
use super::subscribe;
use crate::error::{CliError, Exit, say};

/// Statements separated by semicolons.
#[derive(Clone, Debug)]
pub struct Script {
    /// The source file, if any.
    pub file: Option<String>,
    /// The statements.
    pub text: String,
}

/// Runs the scripts in order. Stops at the first failure unless `--keep-going` is set.
pub async fn run(
    client: &Client,
    args: &SqlArgs,
    scripts: &[Script],
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let freshness = args.freshness.freshness();
    let mut session = Session::new(client);
    let mut failed = 0;
    let mut exit = Exit::Failed;
    for script in scripts {
        for (line, sql) in script.statements()? {
            let watch = Stopwatch::start();
            match execute(&mut session, &sql, &freshness, args.format, out).await {
                Ok(printed) => {
                    if args.format == Format::Table {
                        // The footer goes to standard error, so that redirected output holds only
                        // tables.
                        out.flush()?;
                        say(&note(&printed, watch.elapsed()));
                    }
                }
                Err(error @ CliError::Client(_)) => {
                    out.flush()?;
                    if error.exit() == Exit::NoNode {
                        exit = Exit::NoNode;
                    }
                    let text = format!("{}{error}", script.location(line));
                    let error = CliError::Script { text, exit };
                    if !args.keep_going {
                        return Err(error);
                    }
                    error.report();
                    failed += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }
    out.flush()?;
    if session.is_in_transaction() {
        let text = "the input ended without COMMIT, so its transaction is rolled back".into();
        return Err(CliError::Script { text, exit });
    }
    match failed {
        0 => Ok(()),
        1 => Err(CliError::Script { text: "1 statement failed".into(), exit }),
        _ => Err(CliError::Script { text: format!("{failed} statements failed"), exit }),
    }
}

/// Runs one statement. A subscription prints until the process is interrupted.
pub(super) async fn execute(
    session: &mut Session<'_>,
    sql: &str,
    freshness: &Freshness,
    format: Format,
    out: &mut dyn Write,
) -> Result<Printed, CliError> {
    match Subscribe::parse(sql) {
        Some(Ok(asked)) => match subscribe::run(session.client, &asked, format, out).await? {},
        Some(Err(reason)) => {
            Err(CliError::Client(ClientError::Refused { message: reason, retry: Retry::Never }))
        }
        None => {
            let reply = session.run(sql, freshness).await?;
            print_result(reply, format, out).await
        }
    }
}

impl Script {
    /// Returns the statements with their line numbers.
    fn statements(&self) -> Result<Vec<(usize, String)>, CliError> {
        let statements = split_statements(&self.text)
            .map_err(|error| CliError::Failed(format!("{}{error}", self.location(0))))?;
        let mut placed = Vec::new();
        let mut from = 0;
        for sql in statements {
            // Statements are returned verbatim and in order, so each is found after the previous
            // one.
            let start = self.text[from..].find(&sql).map_or(from, |at| from + at);
            let line = 1 + self.text[..start].matches('\n').count();
            // Leading comments are part of the statement. Report the line of its first keyword.
            let comments = sql.lines().take_while(|line| is_comment(line)).count();
            from = start + sql.len();
            placed.push((line + comments, sql));
        }
        Ok(placed)
    }

    /// Returns the `file:line: ` prefix of an error message.
    fn location(&self, line: usize) -> String {
        match &self.file {
            Some(file) if line == 0 => format!("{file}: "),
            Some(file) => format!("{file}:{line}: "),
            None => String::new(),
        }
    }
}

fn is_comment(line: &str) -> bool {
    let line = line.trim();
    line.is_empty() || line.starts_with("--")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_know_their_lines() {
        let text = "-- streams\n\nCREATE STREAM a (x BIGINT);\n\n-- what there is\nSELECT 1;\
                    SELECT ';' AS x;\n";
        let script = Script { file: Some("s.sql".into()), text: text.into() };
        let lines: Vec<_> =
            script.statements().unwrap().into_iter().map(|(line, sql)| (line, sql.len())).collect();
        assert_eq!(lines.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [3, 6, 6]);
        assert_eq!(script.location(6), "s.sql:6: ");
        assert_eq!(Script { file: None, text: String::new() }.location(6), "");
    }

    #[test]
    fn an_empty_script_has_no_statements() {
        for text in ["", " \n;;\n", "-- nothing\n"] {
            let script = Script { file: None, text: text.into() };
            assert_eq!(script.statements().unwrap().len(), 0, "{text:?}");
        }
    }
}
