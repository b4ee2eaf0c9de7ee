//! The interactive SQL shell.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_base::config::Variables;
use alluvium_client::{Client, ClientError, Freshness, Part};
use alluvium_formats::print::{Format, to_text};
use alluvium_formats::sql::redact::redacted;
use alluvium_formats::sql::script::split_statements;
use alluvium_formats::sql::subscribe::Subscribe;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use tokio::runtime::Runtime;

use super::complete::{Names, SqlHelper, bare_command};
use super::print::{Printed, note, print_chart, print_result};
use super::session::Session;

use super::{SqlArgs, pager, script};
use crate::error::{CliError, say};
use crate::output;

/// Maximum number of history entries.
const HISTORY_MAX: usize = 10_000;

/// The query for completion candidates: streams, views, system tables and their columns. The limit
/// keeps it from delaying the prompt.
const NAMES: &str = "SELECT table_schema, table_name, column_name FROM information_schema.columns \
                     ORDER BY table_schema, table_name, ordinal_position LIMIT 10000";

/// Default interval of `\watch`.
const WATCH_SECONDS: f64 = 2.0;

/// Minimum interval of `\watch`, which limits the load on the node.
const WATCH_MIN: Duration = Duration::from_millis(100);

const HELP: &str = "\
Statements end with a semicolon and may span several lines.

  \\d            list streams
  \\dv           list views
  \\d NAME       describe a stream, view or system table
  \\chart        toggle bar charts for results with a label and a number
  \\format F     set the output format: table, csv, spreadsheet, json or ndjson
  \\pager        toggle the pager for long tables (PAGER, or less)
  \\timing       toggle the elapsed time and frontier after each result
  \\watch [S]    repeat the last statement every S seconds (default 2) until Ctrl-C
  \\?            show this text (or help)
  \\q            quit (or exit, or Ctrl-D)

Ctrl-C discards the current line or cancels the running statement.
To create a stream from a file, run `alluvium ingest --create NAME FILE` outside this shell.";

/// Reads and runs statements until the user quits.
pub fn run(runtime: &Runtime, client: &Client, args: &SqlArgs) -> Result<(), CliError> {
    let addr = client.addr();
    match runtime.block_on(client.status()) {
        Ok(status) => {
            say(&format!("alluvium {} at {addr}; type \"help\" for help", status.version))
        }
        // A user who may not read the status may still run queries. Check that the login works.
        Err(ClientError::Refused { .. }) => {
            runtime.block_on(client.query("SELECT 1", &Freshness::Latest))?;
            say(&format!("alluvium at {addr}; type \"help\" for help"));
        }
        Err(error) => return Err(error.into()),
    }
    let mut shell = Shell {
        runtime,
        session: Session::new(client),
        freshness: args.freshness.freshness(),
        format: args.format,
        timing: true,
        is_paged: true,
        is_charted: false,
        editor: editor()?,
        last: None,
        history: Variables::from_env().history_file(),
    };
    if let Some(file) = &shell.history {
        // The file does not exist on first use.
        let _ = shell.editor.load_history(file);
    }
    shell.fetch_names();
    shell.read_lines()
}

type LineEditor = Editor<SqlHelper, FileHistory>;

fn editor() -> Result<LineEditor, CliError> {
    let config = Config::builder()
        .max_history_size(HISTORY_MAX)
        .map_err(terminal)?
        .history_ignore_dups(true)
        .map_err(terminal)?
        .history_ignore_space(true)
        .completion_type(CompletionType::List)
        .build();
    let mut editor = LineEditor::with_config(config).map_err(terminal)?;
    editor.set_helper(Some(SqlHelper::default()));
    Ok(editor)
}

fn terminal(error: ReadlineError) -> CliError {
    CliError::Failed(format!("cannot use this terminal: {error}"))
}

/// Adds an input to the history with passwords redacted. Appends to the file immediately, because
/// the shell may be killed at any time.
fn save_history(
    editor: &mut LineEditor,
    file: Option<&Path>,
    input: &str,
) -> Result<(), ReadlineError> {
    // This fails only for a full history or a repeated line.
    let _ = editor.add_history_entry(redacted(input).as_ref());
    let Some(file) = file else {
        return Ok(());
    };
    if let Some(folder) = file.parent() {
        std::fs::create_dir_all(folder)?;
    }
    editor.append_history(file)
}

struct Shell<'a> {
    runtime: &'a Runtime,
    session: Session<'a>,
    freshness: Freshness,
    format: Format,
    timing: bool,
    /// True if tables that exceed the screen go to the pager.
    is_paged: bool,
    /// True if suitable results are drawn as bar charts.
    is_charted: bool,
    editor: LineEditor,
    /// The last statement entered.
    last: Option<String>,
    /// The history file, or `None` after a write has failed.
    history: Option<PathBuf>,
}

/// The shell's next step after an input.
enum Next {
    Line,
    Leave,
}

impl Shell<'_> {
    fn read_lines(&mut self) -> Result<(), CliError> {
        loop {
            match self.editor.readline("alluvium> ") {
                Ok(input) => {
                    if !input.trim().is_empty() {
                        self.save_history(input.trim());
                    }
                    match self.take(input.trim())? {
                        Next::Line => {}
                        Next::Leave => return Ok(()),
                    }
                }
                Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => return Ok(()),
                Err(error) => return Err(terminal(error)),
            }
        }
    }

    /// Records an input in the history. A failure to save it is reported once and is not fatal.
    fn save_history(&mut self, input: &str) {
        let kept = save_history(&mut self.editor, self.history.as_deref(), input);
        if let Err(error) = kept
            && let Some(file) = self.history.take()
        {
            say(&format!("cannot save the history to {}: {error}", file.display()));
        }
    }

    fn take(&mut self, input: &str) -> Result<Next, CliError> {
        if let Some(command) = input.strip_prefix('\\').or_else(|| bare_command(input)) {
            return self.command(command);
        }
        match split_statements(input) {
            Ok(statements) => {
                for sql in statements {
                    self.last = Some(sql.clone());
                    if !self.statement(&sql)? {
                        break;
                    }
                }
            }
            Err(error) => say(&format!("error: {error}")),
        }
        Ok(Next::Line)
    }

    fn command(&mut self, command: &str) -> Result<Next, CliError> {
        let (name, rest) = command.split_once(' ').unwrap_or((command, ""));
        let rest = rest.trim().trim_end_matches(';');
        match (name.trim_end_matches(';'), rest) {
            ("q" | "quit" | "exit", _) => return Ok(Next::Leave),
            ("?" | "h" | "help", _) => say(HELP),
            ("d" | "dt", "") => {
                self.statement("SHOW STREAMS")?;
            }
            ("dv" | "dm", "") => {
                self.statement("SHOW VIEWS")?;
            }
            ("d", stream) => {
                self.statement(&format!("DESCRIBE {stream}"))?;
            }
            ("watch", seconds) => self.watch(seconds)?,
            ("timing", _) => {
                self.timing = !self.timing;
                say(if self.timing { "timing is on" } else { "timing is off" });
            }
            ("chart", _) => {
                self.is_charted = !self.is_charted;
                say(match self.is_charted {
                    true => "charts are on for results with a label and a number",
                    false => "charts are off",
                });
            }
            ("pager", _) => {
                self.is_paged = !self.is_paged;
                say(if self.is_paged { "the pager is on" } else { "the pager is off" });
            }
            ("format", wanted) => match wanted.parse::<Format>() {
                Ok(format) => self.format = format,
                Err(reason) => say(&reason),
            },
            (other, _) => say(&format!("invalid command \\{other}; try \\? for help")),
        }
        Ok(Next::Line)
    }

    /// Repeats the last statement until it fails or is cancelled.
    fn watch(&mut self, seconds: &str) -> Result<(), CliError> {
        let Some(sql) = self.last.clone() else {
            say("no statement to repeat");
            return Ok(());
        };
        let Some(rest) = watch_interval(seconds) else {
            say(&format!("invalid interval \"{seconds}\": expected at least 0.1 seconds"));
            return Ok(());
        };
        // A pager would block the next run.
        let is_paged = std::mem::replace(&mut self.is_paged, false);
        while self.statement(&sql)? {
            let is_enough = self.runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = tokio::signal::ctrl_c() => true,
                    () = tokio::time::sleep(rest) => false,
                }
            });
            if is_enough {
                break;
            }
        }
        self.is_paged = is_paged;
        Ok(())
    }

    /// Runs one statement and returns false if it failed or was cancelled. Only an output error
    /// ends the shell.
    fn statement(&mut self, sql: &str) -> Result<bool, CliError> {
        let watch = Stopwatch::start();
        let mut table = Vec::new();
        let screen = self.editor.dimensions();
        let screen_columns = screen.map_or(0, |(columns, _)| usize::from(columns));
        let runtime = self.runtime;
        let running = async {
            tokio::select! {
                biased;
                _ = tokio::signal::ctrl_c() => Ok(None),
                done = self.execute(sql, screen_columns, &mut table) => done.map(Some),
            }
        };
        let outcome = runtime.block_on(running);
        match outcome {
            Ok(Some(printed)) => {
                let elapsed = watch.elapsed();
                self.show(&table)?;
                if self.timing && self.format == Format::Table {
                    say(&note(&printed, elapsed));
                }
                if !printed.has_rows {
                    self.fetch_names();
                }
                Ok(true)
            }
            Ok(None) => {
                say("cancelled");
                Ok(false)
            }
            Err(error @ CliError::Output(_)) => Err(error),
            Err(error) => {
                error.report();
                Ok(false)
            }
        }
    }

    /// Executes a statement. A table is buffered in `table`; other formats and subscriptions are
    /// streamed to standard output.
    async fn execute(
        &mut self,
        sql: &str,
        screen_columns: usize,
        table: &mut Vec<u8>,
    ) -> Result<Printed, CliError> {
        let freshness = &self.freshness;
        let format = self.format;
        if format == Format::Table && Subscribe::parse(sql).is_none() {
            let reply = self.session.run(sql, freshness).await?;
            return match self.is_charted {
                true => print_chart(reply, screen_columns, table).await,
                false => print_result(reply, format, table).await,
            };
        }
        let mut out = output::stdout();
        let printed = script::execute(&mut self.session, sql, freshness, format, &mut out).await?;
        out.flush()?;
        Ok(printed)
    }

    fn show(&mut self, table: &[u8]) -> Result<(), CliError> {
        let screen = self.editor.dimensions().filter(|_| self.is_paged);
        let is_long = screen.is_some_and(|(_, lines)| pager::is_long(table, lines.into()));
        if is_long && pager::show(table) {
            return Ok(());
        }
        let mut out = std::io::stdout().lock();
        out.write_all(table)?;
        out.flush()?;
        Ok(())
    }

    /// Refreshes the completion candidates, ignoring errors.
    fn fetch_names(&mut self) {
        let Ok(names) = self.runtime.block_on(names(self.session.client)) else {
            return;
        };
        if let Some(helper) = self.editor.helper_mut() {
            helper.names = names;
        }
    }
}

/// Parses the interval of `\watch`. Returns `None` if it is invalid or too short.
fn watch_interval(seconds: &str) -> Option<Duration> {
    let seconds = if seconds.is_empty() { WATCH_SECONDS } else { seconds.parse().ok()? };
    Duration::try_from_secs_f64(seconds).ok().filter(|rest| WATCH_MIN <= *rest)
}

async fn names(client: &Client) -> Result<Names, ClientError> {
    let mut result = client.query(NAMES, &Freshness::Latest).await?;
    let mut names = Names::default();
    while let Some(part) = result.next().await? {
        let Part::Rows(rows) = part else { continue };
        // A formatting error only costs some completions.
        let lines = to_text(Format::NdJson, &rows.schema(), &[rows]).unwrap_or_default();
        lines.lines().for_each(|line| add(line, &mut names));
    }
    Ok(names)
}

/// Adds a row of [`NAMES`].
fn add(line: &str, names: &mut Names) {
    let row: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let [schema, table, column] =
        ["table_schema", "table_name", "column_name"].map(|name| row[name].as_str());
    if let (Some(schema), Some(table), Some(column)) = (schema, table, column) {
        names.add(schema, table, column);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::complete::COMMANDS;

    #[test]
    fn every_command_is_explained() {
        for command in COMMANDS {
            assert!(HELP.contains(&format!("\n  {command} ")), "{command}");
        }
    }

    #[test]
    fn watch_intervals_are_parsed() {
        assert_eq!(watch_interval(""), Some(Duration::from_secs(2)));
        assert_eq!(watch_interval("0.5"), Some(Duration::from_millis(500)));
        for odd in ["0", "-1", "NaN", "inf", "soon"] {
            assert_eq!(watch_interval(odd), None, "{odd}");
        }
    }

    #[test]
    fn history_is_in_its_file_before_the_shell_ends() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("alluvium").join("history");
        let mut first = editor().unwrap();
        save_history(&mut first, Some(&file), "SELECT 1;").unwrap();
        save_history(&mut first, Some(&file), "ALTER USER ann PASSWORD 'hunter2';").unwrap();
        let mut second = editor().unwrap();
        second.load_history(&file).unwrap();
        save_history(&mut second, Some(&file), "SELECT 2;").unwrap();
        save_history(&mut first, Some(&file), "SELECT 3;").unwrap();
        let kept = std::fs::read_to_string(&file).unwrap();
        let kept: Vec<&str> = kept.lines().skip(1).collect();
        let expected = ["SELECT 1;", "ALTER USER ann PASSWORD '…'", "SELECT 2;", "SELECT 3;"];
        assert_eq!(kept, expected);
    }
}
