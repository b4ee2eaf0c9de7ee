//! Prints query results as tables, CSV or JSON.
//!
//! CSV and NDJSON are streamed, so a result may exceed memory. A table needs all its rows to
//! compute column widths, so its length is limited and the footer reports any truncation.

use std::io::Write;
use std::time::Duration;

use alluvium_client::{Part, Summary};
use alluvium_formats::print::{Format, Printer};

use super::chart;
use super::session::Reply;
use crate::error::{CliError, say_notice};
use crate::status::format_count;

/// Maximum rows of a table, which amounts to a few megabytes of text.
pub const TABLE_ROWS_MAX: u64 = 10_000;

/// A description of a printed result.
#[derive(Debug)]
pub struct Printed {
    /// The summary that ended the result.
    pub summary: Summary,
    /// Number of rows printed. Only a truncated table prints fewer than the result has.
    pub shown: u64,
    /// True if the statement returns a result set.
    pub has_rows: bool,
}

/// Prints a result. A statement without a result set prints its command tag in table format, an
/// empty array in JSON, and nothing otherwise.
pub(crate) async fn print_result(
    reply: Reply,
    format: Format,
    out: &mut dyn Write,
) -> Result<Printed, CliError> {
    let (printed, printer) = take(reply, format, out).await?;
    finish(&printed, printer, format, out)?;
    Ok(printed)
}

/// Prints a result as a bar chart, or as a table if its columns do not suit a chart.
pub(super) async fn print_chart(
    reply: Reply,
    screen_columns: usize,
    out: &mut dyn Write,
) -> Result<Printed, CliError> {
    let (printed, printer) = take(reply, Format::Table, out).await?;
    let rows = printer.as_ref().map(Printer::kept).unwrap_or_default();
    match chart::draw(rows, screen_columns) {
        Some(bars) => out.write_all(bars.as_bytes())?,
        None => finish(&printed, printer, Format::Table, out)?,
    }
    Ok(printed)
}

/// Consumes a result, and writes rows as they arrive if the format allows it. Notices go to
/// standard error.
async fn take(
    reply: Reply,
    format: Format,
    out: &mut dyn Write,
) -> Result<(Printed, Option<Printer>), CliError> {
    let mut result = match reply {
        Reply::Answer(answer) => answer,
        Reply::Tag(tag) => {
            let summary = Summary { tag: tag.into(), ..Summary::default() };
            return Ok((Printed { summary, shown: 0, has_rows: false }, None));
        }
    };
    let mut printer = None;
    let mut summary = None;
    while let Some(part) = result.next().await? {
        match part {
            Part::Schema(schema) => {
                if !schema.fields().is_empty() {
                    printer = Some(Printer::new(format, schema));
                }
            }
            Part::Rows(batch) => {
                let Some(printer) = &mut printer else { continue };
                let rows_left = rows_left(format, printer.row_count());
                printer.batch(&batch.slice(0, batch.num_rows().min(rows_left)), out)?;
            }
            Part::Summary(said) => summary = Some(said),
        }
    }
    for notice in result.notices() {
        say_notice(notice);
    }
    let summary = summary.expect("a result ends with a summary or an error");
    let shown = printer.as_ref().map_or(0, Printer::row_count);
    let has_rows = printer.is_some();
    Ok((Printed { summary, shown, has_rows }, printer))
}

fn finish(
    printed: &Printed,
    printer: Option<Printer>,
    format: Format,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    match printer {
        Some(printer) => printer.finish(out)?,
        None => match format {
            Format::Table => writeln!(out, "{}", printed.summary.tag)?,
            Format::Json => writeln!(out, "[]")?,
            Format::Csv | Format::Spreadsheet | Format::NdJson => {}
        },
    }
    Ok(())
}

/// Returns the number of rows that may still be printed.
fn rows_left(format: Format, shown: u64) -> usize {
    match format {
        Format::Table => usize::try_from(TABLE_ROWS_MAX - shown).unwrap_or(usize::MAX),
        Format::Csv | Format::Spreadsheet | Format::Json | Format::NdJson => usize::MAX,
    }
}

/// Returns the footer of a table: any truncation, the elapsed time and the frontier.
pub fn note(printed: &Printed, elapsed: Duration) -> String {
    let Printed { summary, shown, has_rows } = printed;
    let mut parts = Vec::new();
    if *has_rows && *shown < summary.row_count {
        let (shown, all) = (format_count(*shown), format_count(summary.row_count));
        parts.push(format!("the first {shown} of {all} rows (--format csv writes all)"));
    }
    parts.push(format!("{:.1} ms", elapsed.as_secs_f64() * 1_000.0));
    let as_of: Vec<String> = summary.as_of.iter().map(ToString::to_string).collect();
    if !as_of.is_empty() {
        parts.push(format!("as of {}", as_of.join(" ")));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(row_count: u64, as_of: &[&str]) -> Summary {
        let as_of = as_of.iter().map(|text| text.parse().unwrap()).collect();
        Summary { as_of, row_count, elapsed: Duration::ZERO, tag: "SELECT".into() }
    }

    #[test]
    fn the_footer_shows_time_and_frontier() {
        let ms = Duration::from_micros(12_340);
        let printed = |row_count, shown, has_rows, as_of| Printed {
            summary: summary(row_count, as_of),
            shown,
            has_rows,
        };
        let cases = [
            (printed(1, 1, true, &["a=0:5"][..]), "12.3 ms, as of a=0:5"),
            (printed(2, 2, true, &["a=0:5,1:6", "b=0:1"]), "12.3 ms, as of a=0:5,1:6 b=0:1"),
            (printed(0, 0, false, &[]), "12.3 ms"),
            (
                printed(20_000, 10_000, true, &[]),
                "the first 10,000 of 20,000 rows (--format csv writes all), 12.3 ms",
            ),
        ];
        for (printed, expected) in cases {
            assert_eq!(note(&printed, ms), expected);
        }
    }

    #[test]
    fn only_tables_have_a_row_limit() {
        assert_eq!(rows_left(Format::Table, 9_999), 1);
        assert_eq!(rows_left(Format::Table, 10_000), 0);
        assert_eq!(rows_left(Format::Csv, 10_000), usize::MAX);
    }
}
