//! `alluvium sql`: an interactive shell and a script runner.
//!
//! With `-c`, `-f` or piped input, statements run in order until one fails. Otherwise the shell
//! opens.

mod chart;
mod complete;
mod pager;
pub(crate) mod print;
pub(crate) mod script;
pub(crate) mod session;
mod shell;
mod subscribe;

use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use alluvium_formats::print::Format;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use tokio::runtime::Runtime;

use self::script::Script;
use crate::connect::ConnectArgs;
use crate::error::CliError;
use crate::freshness::FreshnessArgs;
use crate::output;

/// Arguments of `alluvium sql`.
#[derive(Clone, Debug, Args)]
pub struct SqlArgs {
    /// Connection options.
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Run these statements and exit; may be repeated
    #[arg(short = 'e', long = "execute", value_name = "SQL")]
    #[arg(visible_short_alias = 'c', visible_alias = "command")]
    pub execute: Vec<String>,
    /// Run the statements in this file and exit (- reads standard input); may be repeated
    #[arg(short = 'f', long = "file", value_name = "FILE", conflicts_with = "execute")]
    pub files: Vec<PathBuf>,
    /// Output format; spreadsheet is CSV in which text cannot become a formula, and json prints one
    /// array of objects per statement
    #[arg(long, short = 'o', default_value = "table", value_parser = formats())]
    pub format: Format,
    /// Continue after a failed statement; the exit code still reports the failure
    #[arg(long)]
    pub keep_going: bool,
    /// Freshness options.
    #[command(flatten)]
    pub freshness: FreshnessArgs,
}

/// The format names that `--format` and `\format` accept.
pub const FORMATS: [&str; 5] = ["table", "csv", "spreadsheet", "json", "ndjson"];

fn formats() -> impl TypedValueParser<Value = Format> {
    PossibleValuesParser::new(FORMATS).try_map(|name| name.parse::<Format>())
}

/// Runs `alluvium sql`.
pub fn run(runtime: &Runtime, args: &SqlArgs) -> Result<(), CliError> {
    let scripts = scripts(args)?;
    // Scripts are read before connecting, so a missing file is reported without contacting a node.
    let client = runtime.block_on(args.connect.connect())?;
    let Some(scripts) = scripts else {
        return shell::run(runtime, &client, args);
    };
    let mut out = output::stdout();
    runtime.block_on(script::run(&client, args, &scripts, &mut out))
}

/// Returns the scripts to run, or `None` for an interactive session.
fn scripts(args: &SqlArgs) -> Result<Option<Vec<Script>>, CliError> {
    if !args.execute.is_empty() {
        let texts = args.execute.iter();
        return Ok(Some(texts.map(|sql| Script { file: None, text: sql.clone() }).collect()));
    }
    if args.files.is_empty() {
        if std::io::stdin().is_terminal() {
            return Ok(None);
        }
        return Ok(Some(vec![Script { file: None, text: read_stdin()? }]));
    }
    let mut scripts = Vec::new();
    for file in &args.files {
        let text = match file.to_str() {
            Some("-") => read_stdin()?,
            Some(_) | None => std::fs::read_to_string(file)
                .map_err(|error| CliError::Usage(format!("read {}: {error}", file.display())))?,
        };
        scripts.push(Script { file: Some(file.display().to_string()), text });
    }
    Ok(Some(scripts))
}

fn read_stdin() -> Result<String, CliError> {
    let mut text = String::new();
    match std::io::stdin().lock().read_to_string(&mut text) {
        Ok(_) => Ok(text),
        Err(error) => Err(CliError::Usage(format!("read standard input: {error}"))),
    }
}
