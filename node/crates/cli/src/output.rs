//! The `--format` flag, and the formatting and printing that commands share.

use std::io::{self, IsTerminal, Write};

use alluvium_core::time::Time;
use alluvium_formats::print::escaped_lines;
use clap::{Args, ValueEnum};
use comfy_table::{Table, presets};
use serde_json::Value;

use crate::error::CliError;

/// Output options of a command.
#[derive(Clone, Copy, Debug, Args)]
pub struct OutputArgs {
    /// Output format
    #[arg(long, short = 'o', value_name = "FORMAT", default_value = "table", global = true)]
    pub format: Output,
}

/// An output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable text
    Table,
    /// A single JSON object
    Json,
}

/// Returns standard output. A terminal gets control characters as escapes; a pipe or a file gets
/// exactly what is written.
pub(crate) fn stdout() -> Box<dyn Write> {
    let out = io::stdout().lock();
    if out.is_terminal() { Box::new(Escaping(out)) } else { Box::new(out) }
}

/// A writer that escapes control characters. Each write must consist of whole characters.
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(escaped_lines(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Writes `text` to standard output.
pub(super) fn print(text: &str) -> Result<(), CliError> {
    stdout().write_all(text.as_bytes())?;
    Ok(())
}

/// Writes a JSON value to standard output as one line.
pub(super) fn print_json(object: &Value) -> Result<(), CliError> {
    print(&format!("{object}\n"))
}

/// Formats a time as `2026-12-18T03:15:00.123Z`.
pub fn moment(at: Time) -> String {
    let (seconds, millis) = (at.0.div_euclid(1_000_000), at.0.rem_euclid(1_000_000) / 1_000);
    let moment = time::OffsetDateTime::from_unix_timestamp(seconds);
    let moment = moment.unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let (date, (hour, minute, second)) = (moment.date(), moment.to_hms());
    format!("{date}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

pub(crate) fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::ASCII_MARKDOWN);
    table.set_header(header.iter().copied());
    table
}
