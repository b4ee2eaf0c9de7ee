//! Renders a result of two columns, a label and a number, as a bar chart.

use std::fmt::Write;

use alluvium_formats::print::escaped;
use arrow::array::{Array, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};

/// Maximum characters of a label. Longer labels end in `…`.
const LABEL_CHARS_MAX: usize = 40;

/// Minimum width of the bar area in cells, even on a narrow screen.
const CELLS_MIN: usize = 10;

/// Block characters that fill a cell from the left in eighths.
const EIGHTHS: [&str; 8] = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"];

/// A formatted row.
struct Row {
    label: String,
    number: String,
    /// The bar's value, or 0 for NULL.
    value: f64,
}

/// Maps values to bars that extend from a zero axis.
struct Scale {
    cells: usize,
    /// Cells to the left of the axis.
    below: usize,
    /// The range of the values, extended to include 0.
    span: f64,
}

/// Draws a chart for the given screen width. Returns `None` unless there are exactly two columns
/// and the second is numeric.
pub fn draw(rows: &[RecordBatch], screen_columns: usize) -> Option<String> {
    let schema = rows.first()?.schema();
    if schema.fields().len() != 2 || !schema.field(1).data_type().is_numeric() {
        return None;
    }
    let (first, second) = (shorten(schema.field(0).name()), escaped(schema.field(1).name()));
    let mut bars = Vec::new();
    for batch in rows {
        // On a formatting error the caller falls back to a table.
        bars.extend(rows_of(batch).ok()?);
    }
    let labels = widest(&first, bars.iter().map(|row| &row.label));
    let numbers = widest(&second, bars.iter().map(|row| &row.number));
    // Allow for the padding and the column separator.
    let taken = labels + numbers + 5;
    let scale = Scale::of(&bars, screen_columns.saturating_sub(taken).max(CELLS_MIN));
    let rule = format!("{}+{}", "-".repeat(labels + 2), "-".repeat(numbers + 2));
    let mut text = format!(" {first:<labels$} | {second:>numbers$}\n{rule}\n");
    for Row { label, number, value } in &bars {
        let line = format!(" {label:<labels$} | {number:>numbers$} {}", scale.bar(*value));
        text.push_str(line.trim_end());
        text.push('\n');
    }
    let noun = if bars.len() == 1 { "row" } else { "rows" };
    writeln!(text, "({} {noun})", bars.len()).expect("writing to a String cannot fail");
    Some(text)
}

/// Returns the width of a column in characters.
fn widest<'a>(name: &str, texts: impl Iterator<Item = &'a String>) -> usize {
    texts.map(|text| text.chars().count()).fold(name.chars().count(), usize::max)
}

fn rows_of(batch: &RecordBatch) -> Result<Vec<Row>, ArrowError> {
    let options = FormatOptions::new().with_null("NULL").with_display_error(true);
    let labels = ArrayFormatter::try_new(batch.column(0).as_ref(), &options)?;
    let numbers = ArrayFormatter::try_new(batch.column(1).as_ref(), &options)?;
    let values = cast(batch.column(1), &DataType::Float64)?;
    let values = values.as_primitive::<Float64Type>();
    let rows = (0..batch.num_rows()).map(|row| Row {
        label: shorten(&labels.value(row).to_string()),
        number: numbers.value(row).to_string(),
        value: if values.is_valid(row) { values.value(row) } else { 0.0 },
    });
    Ok(rows.collect())
}

fn shorten(label: &str) -> String {
    let label = escaped(label).into_owned();
    match label.char_indices().nth(LABEL_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &label[..end]),
        None => label,
    }
}

impl Scale {
    fn of(rows: &[Row], cells: usize) -> Scale {
        let (mut least, mut greatest) = (0.0_f64, 0.0_f64);
        for row in rows.iter().filter(|row| row.value.is_finite()) {
            least = least.min(row.value);
            greatest = greatest.max(row.value);
        }
        let span = greatest - least;
        let below = if span == 0.0 { 0.0 } else { -least / span * cells as f64 };
        Scale { cells, below: below.round() as usize, span }
    }

    /// Renders one bar. Zero, infinite and NaN values have none.
    fn bar(&self, value: f64) -> String {
        if !value.is_finite() || value == 0.0 {
            return String::new();
        }
        let cells = value.abs() / self.span * self.cells as f64;
        if value < 0.0 {
            let cells = (cells.round() as usize).min(self.below);
            return " ".repeat(self.below - cells) + &"█".repeat(cells);
        }
        let eighths = ((cells * 8.0).round() as usize).min((self.cells - self.below) * 8);
        " ".repeat(self.below) + &"█".repeat(eighths / 8) + EIGHTHS[eighths % 8]
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Float64Array, Int64Array, StringArray};

    use super::*;

    fn batch(labels: &[&str], numbers: ArrayRef) -> RecordBatch {
        let labels: ArrayRef = Arc::new(StringArray::from(labels.to_vec()));
        RecordBatch::try_from_iter([("carrier", labels), ("n", numbers)]).unwrap()
    }

    #[test]
    fn bars_are_as_long_as_the_screen_allows() {
        let first = batch(&["AA", "UA"], Arc::new(Int64Array::from(vec![4, 1])));
        let second = batch(&["DL"], Arc::new(Int64Array::from(vec![None::<i64>])));
        let expected = "\
\x20carrier |    n
---------+------
 AA      |    4 ██████████
 UA      |    1 ██▌
 DL      | NULL
(3 rows)
";
        assert_eq!(draw(&[first.clone(), second.clone()], 26).unwrap(), expected);
        assert_eq!(draw(&[first, second], 0).unwrap(), expected, "a screen of no known width");
    }

    #[test]
    fn negative_bars_extend_left() {
        let numbers = vec![-1.0, 3.0, f64::INFINITY, 0.0];
        let rows = batch(&["a", "b", "c", "d"], Arc::new(Float64Array::from(numbers)));
        let expected = "\
\x20carrier |    n
---------+------
 a       | -1.0 ███
 b       |  3.0    ███████
 c       |  inf
 d       |  0.0
(4 rows)
";
        assert_eq!(draw(&[rows], 26).unwrap(), expected);
    }

    #[test]
    fn labels_show_control_characters_as_escapes() {
        let rows = batch(&["\u{1b}[2J"], Arc::new(Int64Array::from(vec![0])));
        assert!(draw(&[rows], 26).unwrap().contains("\n \\x1b[2J | 0\n"));
    }

    #[test]
    fn only_a_name_and_a_number_make_a_bar() {
        let texts: ArrayRef = Arc::new(StringArray::from(vec!["x"]));
        assert!(draw(&[batch(&["a"], texts.clone())], 80).is_none());
        let alone = RecordBatch::try_from_iter([("a", texts)]).unwrap();
        assert!(draw(&[alone], 80).is_none());
        assert!(draw(&[], 80).is_none());
    }
}
