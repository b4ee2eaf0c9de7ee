//! Writes rows as CSV.
//!
//! As in PostgreSQL, a null is an empty field and the empty string is `""`. Arrow's writer cannot
//! make that distinction.

use std::io::Write;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{FieldRef, Schema};
use arrow::error::ArrowError;
use arrow::util::display::{ArrayFormatter, FormatOptions};

use super::values;

/// The reader for which CSV is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// A program, which gets every value exactly.
    Exact,
    /// A spreadsheet, which must not take text for a formula.
    Spreadsheet,
}

/// Excel reads a file as UTF-8 only if it begins with this mark.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The line that ends the data of `COPY`, unless it is quoted.
const END_OF_COPY: &str = "\\.";

/// Writes the line of column names.
pub(super) fn write_header(
    schema: &Schema,
    dialect: Dialect,
    out: &mut dyn Write,
) -> Result<(), ArrowError> {
    let mut line = String::new();
    if dialect == Dialect::Spreadsheet {
        line.push(BYTE_ORDER_MARK);
    }
    for (index, field) in schema.fields().iter().enumerate() {
        if index != 0 {
            line.push(',');
        }
        push_text(field.name(), dialect, &mut line);
    }
    Ok(writeln!(out, "{line}")?)
}

/// Writes one line per row.
pub(super) fn write_rows(
    batch: &RecordBatch,
    dialect: Dialect,
    out: &mut dyn Write,
) -> Result<(), ArrowError> {
    let fields = batch.schema_ref().fields().iter();
    let arrays: Vec<ArrayRef> = fields.zip(batch.columns()).map(flatten).collect();
    let options = FormatOptions::new();
    let mut columns = Vec::new();
    for array in &arrays {
        let formatter = ArrayFormatter::try_new(array.as_ref(), &options)?;
        columns.push((formatter, array.logical_nulls(), array.data_type().is_numeric()));
    }
    let (mut lines, mut value) = (String::new(), String::new());
    for row in 0..batch.num_rows() {
        for (index, (formatter, nulls, is_numeric)) in columns.iter().enumerate() {
            if index != 0 {
                lines.push(',');
            }
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                continue;
            }
            value.clear();
            formatter.value(row).write(&mut value)?;
            // To a spreadsheet, `-inf` is a formula.
            match *is_numeric && value.ends_with(|c: char| c.is_ascii_digit()) {
                true => lines.push_str(&value),
                false => push_text(&value, dialect, &mut lines),
            }
        }
        lines.push('\n');
    }
    Ok(out.write_all(lines.as_bytes())?)
}

/// Converts lists and structs to JSON, and bytes to hex.
fn flatten((field, column): (&FieldRef, &ArrayRef)) -> ArrayRef {
    let texts = match field.data_type().is_nested() {
        // A map that JSON cannot represent is formatted as in a table.
        true => values::json_texts(field, column).ok(),
        false => values::byte_texts(column),
    };
    texts.unwrap_or_else(|| Arc::clone(column))
}

/// Appends a field, with quotes if it needs them.
fn push_text(text: &str, dialect: Dialect, line: &mut String) {
    let is_for_spreadsheet = dialect == Dialect::Spreadsheet;
    let is_quoted = text.is_empty()
        || text == END_OF_COPY
        || text.bytes().any(|byte| matches!(byte, b',' | b'"' | b'\n' | b'\r'))
        // Spreadsheets may also split at these.
        || (is_for_spreadsheet && text.contains([';', '\t']));
    let apostrophe = if is_for_spreadsheet && is_like_formula(text) { "'" } else { "" };
    match is_quoted {
        true => line.extend(["\"", apostrophe, &text.replace('"', "\"\""), "\""]),
        false => line.extend([apostrophe, text]),
    }
}

/// Returns true if a spreadsheet might evaluate `text`. Some trim a field first.
fn is_like_formula(text: &str) -> bool {
    text.starts_with(['\t', '\r']) || text.trim_start().starts_with(['=', '+', '-', '@'])
}

#[cfg(test)]
mod tests {
    use arrow::array::{Float64Array, Int64Array, NullArray, StringArray};

    use super::*;
    use crate::print::{Format, to_text};

    fn print<const N: usize>(format: Format, columns: [(&str, ArrayRef); N]) -> String {
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        to_text(format, &batch.schema(), &[batch]).unwrap()
    }

    fn texts(values: &[Option<&str>]) -> ArrayRef {
        Arc::new(StringArray::from(values.to_vec()))
    }

    #[test]
    fn the_empty_string_differs_from_null() {
        let text = texts(&[Some(""), None]);
        assert_eq!(print(Format::Csv, [("a", text.clone())]), "a\n\"\"\n\n");
        let nulls = Arc::new(NullArray::new(2));
        assert_eq!(print(Format::Csv, [("a", text), ("b", nulls)]), "a,b\n\"\",\n,\n");
    }

    #[test]
    fn exact_csv_only_adds_quotes() {
        let values = ["=1+1", "a,b", "say \"hi\"", "a\nb", "\\.", "\u{1b};\t"].map(Some);
        assert_eq!(
            print(Format::Csv, [("-x,y", texts(&values))]),
            "\"-x,y\"\n=1+1\n\"a,b\"\n\"say \"\"hi\"\"\"\n\"a\nb\"\n\"\\.\"\n\u{1b};\t\n"
        );
    }

    #[test]
    fn a_spreadsheet_gets_formulas_as_text() {
        let cases = [
            ("=1+1", "'=1+1"),
            ("+47 22", "'+47 22"),
            ("-2+3", "'-2+3"),
            ("@SUM(A1)", "'@SUM(A1)"),
            ("  =1", "'  =1"),
            ("\tx", "\"'\tx\""),
            ("\rx", "\"'\rx\""),
            ("=T(\"a\",1)", "\"'=T(\"\"a\"\",1)\""),
            ("a;=1", "\"a;=1\""),
            ("a-b", "a-b"),
        ];
        for (text, field) in cases {
            let printed = print(Format::Spreadsheet, [(text, texts(&[Some(text)]))]);
            assert_eq!(printed, format!("\u{feff}{field}\n{field}\n"));
        }
    }

    #[test]
    fn a_spreadsheet_gets_negative_numbers_as_numbers() {
        let whole: ArrayRef = Arc::new(Int64Array::from(vec![-5, 0]));
        let real: ArrayRef = Arc::new(Float64Array::from(vec![-1.5e-9, f64::NEG_INFINITY]));
        assert_eq!(
            print(Format::Spreadsheet, [("n", whole), ("x", real)]),
            "\u{feff}n,x\n-5,-1.5e-9\n0,'-inf\n"
        );
    }
}
