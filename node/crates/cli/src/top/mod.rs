//! `alluvium top`: a live overview of the cluster, refreshed every second.
//!
//! `screen`, `rates` and `table` compute the display without I/O. `poll`, `live` and `draw` talk to
//! the nodes and the terminal. Without a terminal, the same tables are printed once.

mod draw;
mod live;
mod poll;
mod rates;
mod sample;
mod screen;
mod table;
#[cfg(test)]
mod tests;

use std::io::IsTerminal;
use std::time::Duration;

use alluvium_formats::print::escaped;
use clap::Args;
use comfy_table::{CellAlignment, presets};
use serde_json::{Map, Value};

use self::poll::Poller;
use self::sample::Sample;
use self::table::{Alignment, Kind, Table};
use crate::connect::ConnectArgs;
use crate::error::CliError;
use crate::output::{Output, OutputArgs, print, print_json};

/// Interval between samples.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `alluvium top`.
#[derive(Clone, Debug, Args)]
pub struct TopArgs {
    /// Connection options for the first node.
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Output options.
    #[command(flatten)]
    pub output: OutputArgs,
    /// Print the tables once and exit; implied by JSON format or when output is not a terminal
    #[arg(long)]
    pub once: bool,
}

/// Runs `alluvium top`.
pub async fn run(args: &TopArgs) -> Result<(), CliError> {
    let mut poller = Poller::connect(&args.connect).await?;
    let is_table = args.output.format == Output::Table;
    if is_table && !args.once && std::io::stdout().is_terminal() {
        return live::run(poller).await;
    }
    // Rates need two samples.
    let before = poller.read().await?;
    tokio::time::sleep(REFRESH_INTERVAL).await;
    let now = poller.read().await?;
    match args.output.format {
        Output::Table => print(&as_text(&before, &now)),
        Output::Json => print_json(&as_json(&before, &now)),
    }
}

/// Returns a table in its default order.
fn filled(kind: Kind, before: &Sample, now: &Sample) -> Table {
    let mut table = Table::new(kind);
    table.arrange(rates::rows(kind, Some(before), now));
    table
}

fn as_text(before: &Sample, now: &Sample) -> String {
    let mut text = format!("{}\n", escaped(&now.summary()));
    for kind in Kind::ALL {
        let rows = filled(kind, before, now).rows;
        if rows.is_empty() {
            text.push_str(&format!("\n{}\n", now.placeholder(kind)));
            continue;
        }
        let columns = kind.columns();
        let mut drawn = comfy_table::Table::new();
        drawn.load_style(presets::ASCII_MARKDOWN);
        drawn.set_header(columns.iter().map(|column| column.title));
        for row in rows {
            drawn.add_row(row.values.iter().map(ToString::to_string));
        }
        for (column, drawn) in columns.iter().zip(drawn.column_iter_mut()) {
            if column.alignment == Alignment::Right {
                drawn.set_cell_alignment(CellAlignment::Right);
            }
        }
        text.push_str(&format!("\n{drawn}\n"));
    }
    text
}

fn as_json(before: &Sample, now: &Sample) -> Value {
    let mut object = Map::new();
    for kind in Kind::ALL {
        let rows = filled(kind, before, now).rows.into_iter().map(|row| {
            let values = kind.columns().iter().zip(&row.values);
            let fields = values.map(|(column, value)| (column.key.to_owned(), value.as_json()));
            Value::Object(fields.collect())
        });
        object.insert(kind.name().to_owned(), rows.collect());
    }
    Value::Object(object)
}
