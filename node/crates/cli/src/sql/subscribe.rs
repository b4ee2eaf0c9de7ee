//! `SUBSCRIBE`: prints a view's changes or a stream's events until cancelled.
//!
//! A subscription has no end, so each batch is printed as its own table or JSON array. CSV and
//! NDJSON form one continuous stream. In table format, the frontier to resume from goes to standard
//! error. A named consumer advances after each batch has been written and flushed.

use std::io::Write;

use alluvium_client::{Client, Event, Frontier, Position, StreamSubscription};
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
) -> Result<!, CliError> {
    let Subscribe { view, condition, from, consumer, .. } = subscribe.clone();
    let from = match from {
        Start::Now => Position::Now,
        Start::Snapshot => Position::Start,
        Start::Time(time) => Position::Time(time),
        Start::After(text) => {
            Position::After(text.parse::<Frontier>().map_err(|it| CliError::Usage(it.to_string()))?)
        }
    };
    let request = StreamSubscription { stream: view, condition, from, consumer };
    let (mut events, mut printing) = (client.subscribe_to_stream(request).await?, None);
    loop {
        match events.next().await? {
            Event::Schema(schema) => printing = Some(ChangePrinter::new(format, schema)),
            Event::Rows { rows, frontier } => {
                if let (Some(printing), Some(rows)) = (&mut printing, rows) {
                    printing.print(&rows, out)?;
                    out.flush()?;
                    if let Some(at) = frontier.as_ref().filter(|_| format == Format::Table) {
                        say(&format!("as of {at}"));
                    }
                }
                if let (Some(name), Some(at)) = (&subscribe.consumer, frontier) {
                    client.advance_consumer(name, &at).await?;
                }
            }
            Event::Missed { partition, offsets } => say(&format!(
                "warning: retention deleted {} unread events of partition {partition}, from offset {}",
                offsets.end - offsets.start,
                offsets.start
            )),
            _ => {}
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
