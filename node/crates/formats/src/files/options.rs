//! The options that override what the reader detects, and their parser.

use encoding_rs::Encoding;

use super::marks::{SampleCheck, SharedMarks};
use crate::rows::{DateOrder, DecimalMark};
use crate::suggest;
use crate::zone::Zone;

/// The format of an input file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFormat {
    /// One JSON object per line. It is read like [`FileFormat::Json`].
    NdJson,
    /// Concatenated JSON objects, or arrays of objects.
    Json,
    /// Values separated by commas or another delimiter.
    Csv,
    /// Plain text with one event per line.
    Lines,
    /// Apache Parquet.
    Parquet,
    /// Arrow IPC, in the file or the streaming format.
    Arrow,
}

/// The treatment of a file's column that the stream lacks, if the stream refuses unknown fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtraColumns {
    /// The column is left out.
    Ignore,
    /// The file is refused.
    Refuse,
}

/// The way in which messages write an option.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Spelling {
    /// As on a command line: `--date-order dmy`.
    #[default]
    Flag,
    /// As in a URL: `date_order=dmy`.
    Parameter,
    /// As in SQL: `date_order => 'dmy'`.
    Sql,
}

impl Spelling {
    fn name(self, name: &str) -> String {
        match self {
            Spelling::Flag => format!("--{}", name.replace('_', "-")),
            Spelling::Parameter | Spelling::Sql => name.into(),
        }
    }

    /// Writes an option with its value.
    pub(super) fn option(self, name: &str, value: &str) -> String {
        match self {
            Spelling::Flag => format!("{} {value}", self.name(name)),
            Spelling::Parameter => format!("{name}={value}"),
            Spelling::Sql => format!("{name} => '{value}'"),
        }
    }
}

/// The options of a read. What is `None` is detected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// The format.
    pub format: Option<FileFormat>,
    /// The ASCII character between the cells of a row.
    pub delimiter: Option<u8>,
    /// The ASCII character around a quoted cell, or `None` if no cell is quoted.
    pub quote: Option<u8>,
    /// The character before the fraction of a number.
    pub decimal_mark: Option<DecimalMark>,
    /// The marks of the other files, for one whose own numbers prove none.
    pub shared_marks: SharedMarks,
    /// The check of `shared_marks`, if they come from only some of the files.
    pub sample_check: Option<SampleCheck>,
    /// The encoding of a text file without a byte-order mark.
    pub encoding: Option<&'static Encoding>,
    /// Whether a row names the columns. Without one, cells are in the stream's order.
    pub header: Option<bool>,
    /// The number of lines before the header or the first row.
    pub skip_rows: Option<u64>,
    /// The texts that are null in every column unless they are quoted.
    pub nulls: Vec<String>,
    /// The order of day and month in a date such as 03/04/2024.
    pub date_order: Option<DateOrder>,
    /// The zone of TIMESTAMPTZ values that have no offset.
    pub time_zone: Option<Zone>,
    /// Whether the spaces around unquoted text are removed.
    pub trim: Option<bool>,
    /// Whether a row without values is a row of nulls. Otherwise it is skipped.
    pub keep_empty_rows: bool,
    /// The treatment of columns that the stream lacks.
    pub extra_columns: Option<ExtraColumns>,
    /// Whether bad rows are returned beside the good ones. Otherwise the first is an error.
    pub keep_going: bool,
    /// The way in which messages write an option.
    pub spelling: Spelling,
}

impl Default for ReadOptions {
    fn default() -> ReadOptions {
        ReadOptions {
            format: None,
            delimiter: None,
            quote: Some(b'"'),
            decimal_mark: None,
            shared_marks: SharedMarks::default(),
            sample_check: None,
            encoding: None,
            header: None,
            skip_rows: None,
            nulls: Vec::new(),
            date_order: None,
            time_zone: None,
            trim: None,
            keep_empty_rows: false,
            extra_columns: None,
            keep_going: false,
            spelling: Spelling::default(),
        }
    }
}

/// An unknown option, or a value that an option does not take.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidOption(String);

/// A description of the values that an option takes.
type Expected = String;

impl ReadOptions {
    /// The names that [`ReadOptions::set`] takes.
    pub const NAMES: [&str; 14] = [
        "format",
        "delimiter",
        "quote",
        "decimal_mark",
        "encoding",
        "header",
        "skip_rows",
        "null",
        "date_order",
        "time_zone",
        "trim",
        "empty_rows",
        "extra_columns",
        "keep_going",
    ];

    /// Sets an option from a flag or a query parameter. The name may have hyphens or underscores.
    /// Each `null` adds a text.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), InvalidOption> {
        let name = name.replace('-', "_");
        let spelled = self.spelling.name(&name);
        match self.set_known(&name, value) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let hint = suggest::hint(&name, ReadOptions::NAMES.into_iter());
                Err(InvalidOption(format!("there is no option {spelled}{hint}")))
            }
            Err(expected) => {
                Err(InvalidOption(format!("{spelled} takes {expected}, not {value:?}")))
            }
        }
    }

    /// Returns false if there is no such option.
    fn set_known(&mut self, name: &str, value: &str) -> Result<bool, Expected> {
        let boolean = || one_of(value, &[("true", true), ("false", false)]);
        match name {
            "format" if value.eq_ignore_ascii_case("tsv") => {
                self.format = Some(FileFormat::Csv);
                self.delimiter.get_or_insert(b'\t');
            }
            "format" => self.format = Some(format(value)?),
            "delimiter" => self.delimiter = Some(character(value, "tab")?),
            "quote" if value == "none" || value.is_empty() => self.quote = None,
            "quote" => self.quote = Some(character(value, "none")?),
            "decimal_mark" => self.decimal_mark = Some(decimal_mark(value)?),
            "encoding" => self.encoding = Some(encoding(value)?),
            "header" => self.header = Some(boolean()?),
            "skip_rows" => self.skip_rows = Some(value.parse().or(Err("a number of lines"))?),
            "null" => self.nulls.push(value.into()),
            "date_order" => {
                let orders = [("dmy", DateOrder::DayFirst), ("mdy", DateOrder::MonthFirst)];
                self.date_order = Some(one_of(value, &orders)?);
            }
            "time_zone" => {
                let zone = Zone::parse(value).or(Err("a zone such as Europe/Berlin"))?;
                self.time_zone = Some(zone);
            }
            "trim" => self.trim = Some(boolean()?),
            "empty_rows" => {
                self.keep_empty_rows = one_of(value, &[("skip", false), ("keep", true)])?;
            }
            "extra_columns" => {
                let choices = [("ignore", ExtraColumns::Ignore), ("refuse", ExtraColumns::Refuse)];
                self.extra_columns = Some(one_of(value, &choices)?);
            }
            "keep_going" => self.keep_going = boolean()?,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn one_of<T: Copy>(value: &str, choices: &[(&str, T)]) -> Result<T, Expected> {
    let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(value));
    found
        .map(|&(_, choice)| choice)
        .ok_or_else(|| choices.iter().map(|&(name, _)| name).collect::<Vec<_>>().join(" or "))
}

fn format(value: &str) -> Result<FileFormat, Expected> {
    let formats = [
        ("csv", FileFormat::Csv),
        ("json", FileFormat::Json),
        ("ndjson", FileFormat::NdJson),
        ("jsonl", FileFormat::NdJson),
        ("lines", FileFormat::Lines),
        ("parquet", FileFormat::Parquet),
        ("arrow", FileFormat::Arrow),
    ];
    one_of(value, &formats).or(Err("csv, tsv, json, ndjson, lines, parquet or arrow".into()))
}

fn decimal_mark(value: &str) -> Result<DecimalMark, Expected> {
    match value {
        "." => Ok(DecimalMark::Point),
        "," => Ok(DecimalMark::Comma),
        _ => one_of(value, &[("point", DecimalMark::Point), ("comma", DecimalMark::Comma)]),
    }
}

fn encoding(value: &str) -> Result<&'static Encoding, Expected> {
    Encoding::for_label_no_replacement(value.as_bytes())
        .ok_or_else(|| "an encoding such as utf-8, utf-16le, windows-1252 or shift_jis".into())
}

fn character(value: &str, example: &str) -> Result<u8, Expected> {
    match value.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        b"comma" => Ok(b','),
        b"semicolon" => Ok(b';'),
        b"pipe" => Ok(b'|'),
        b"space" => Ok(b' '),
        &[byte] if !b"\r\n".contains(&byte) => Ok(byte),
        _ => Err(format!("one ASCII character or {example}")),
    }
}
