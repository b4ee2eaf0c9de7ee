//! `SUBSCRIBE`: prints a view's changes until cancelled.
//!
//! A subscription has no end, so each batch is printed as its own table or JSON array. CSV and
//! NDJSON form one continuous stream. In table format, the frontier to resume from goes to standard
//! error.

use std::convert::Infallible;
use std::io::Write;

use alluvium_client::{Begin, Change, Client, Frontier};
use alluvium_formats::print::{Format, Printer, to_text};
use alluvium_formats::sql::subscribe::{Start, Subscribe};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;

use crate::error::{CliError, say};

/// Prints changes until the future is dropped.
///
/// # Errors
/// Fails if the node ends the subscription or the output is closed.
pub async fn run(
    client: &Client,
    subscribe: &Subscribe,
    format: Format,
    out: &mut dyn Write,
) -> Result<Infallible, CliError> {
    let Subscribe { view, condition, from } = subscribe;
    let from = match from {
        Start::Now => Begin::Now,
        Start::Snapshot => Begin::Snapshot,
        Start::After(text) => {
            Begin::After(text.parse::<Frontier>().map_err(|it| CliError::Usage(it.to_string()))?)
        }
    };
    let mut changes = client.subscribe(view, condition, &from).await?;
    let mut printing = None;
    loop {
        match changes.next().await? {
            Change::Schema(schema) => printing = Some(ChangePrinter::new(format, schema)),
            Change::Rows { rows, frontier } => {
                let (Some(printing), Some(rows)) = (&mut printing, rows) else { continue };
                printing.print(&rows, out)?;
                out.flush()?;
                if let Some(at) = frontier.filter(|_| format == Format::Table) {
                    say(&format!("as of {at}"));
                }
            }
        }
    }
}

/// The printer of an unbounded sequence of batches.
enum ChangePrinter {
    /// Prints each batch as a complete document.
    PerBatch(Format, SchemaRef),
    /// Prints all batches as one stream.
    Streaming(Printer),
}

impl ChangePrinter {
    fn new(format: Format, schema: SchemaRef) -> ChangePrinter {
        match format {
            Format::Table | Format::Json => ChangePrinter::PerBatch(format, schema),
            Format::Csv | Format::Spreadsheet | Format::NdJson => {
                ChangePrinter::Streaming(Printer::new(format, schema))
            }
        }
    }

    fn print(&mut self, rows: &RecordBatch, out: &mut dyn Write) -> std::io::Result<()> {
        match self {
            ChangePrinter::PerBatch(format, schema) => {
                out.write_all(to_text(*format, schema, std::slice::from_ref(rows))?.as_bytes())
            }
            ChangePrinter::Streaming(printer) => printer.batch(rows, out),
        }
    }
}
