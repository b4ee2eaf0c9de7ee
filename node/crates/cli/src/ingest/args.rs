//! The arguments of `alluvium ingest`.

use std::path::PathBuf;

use alluvium_formats::files::{ReadOptions, StreamOptions};
use clap::Args;

use crate::connect::ConnectArgs;
use crate::error::CliError;

/// Arguments of `alluvium ingest`.
#[derive(Clone, Debug, Args)]
pub struct IngestArgs {
    /// Connection options.
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// Stream to append to
    pub stream: String,
    /// CSV, JSON, Parquet, Arrow or log files, optionally compressed; - reads standard input
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Check all rows and list the bad ones, but store nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Append bad rows to this table, which is created if it is missing, and go on
    #[arg(long, value_name = "TABLE")]
    pub dead_letters: Option<String>,
    /// Producer name that makes the ingest resumable: a rerun skips the rows already appended. A
    /// different input needs a different name
    #[arg(long, value_name = "NAME")]
    pub producer: Option<String>,
    /// Resume without comparing the skipped rows, as is needed after their columns were altered
    #[arg(long, requires = "producer")]
    pub same_input: bool,
    /// Rows per batch; use the same value for all runs of a producer
    #[arg(long, value_name = "ROWS", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub batch_rows: u64,
    /// Maximum rows per second
    #[arg(long, value_name = "ROWS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub rate: Option<u64>,
    /// Do not show progress
    #[arg(long, short)]
    pub quiet: bool,
    /// The stream to create.
    #[command(flatten)]
    pub new_stream: CreateArgs,
    /// How to read the files.
    #[command(flatten)]
    pub read: ReadArgs,
}

/// The arguments that create the stream.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Creating the stream")]
pub struct CreateArgs {
    /// Infer the columns from the files, print the statement and create the stream
    #[arg(long)]
    pub create: bool,
    /// Event time column; numbers in it are read as times since 1970 [default: the only timestamp]
    #[arg(long, value_name = "COLUMN", requires = "create")]
    pub event_time: Option<String>,
    /// Columns of the partition key
    #[arg(long, value_name = "COLUMN,...", value_delimiter = ',', requires = "create")]
    pub partition_by: Vec<String>,
    /// Number of partitions [default: 1]
    #[arg(long, value_name = "COUNT", requires = "create")]
    pub partitions: Option<u32>,
}

/// The arguments that override what is detected in a file. [`ReadOptions::set`] parses the values.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Reading files (detected unless given)")]
pub struct ReadArgs {
    /// Input format
    #[arg(long, visible_alias = "file-format", value_name = "FORMAT")]
    #[arg(value_parser = ["csv", "tsv", "json", "ndjson", "jsonl", "lines", "parquet", "arrow"])]
    pub format: Option<String>,
    /// Character between fields, or tab
    #[arg(long, value_name = "CHAR")]
    pub delimiter: Option<String>,
    /// Character around fields, or none
    #[arg(long, value_name = "CHAR")]
    pub quote: Option<String>,
    /// Character before the fraction of a number
    #[arg(long, value_name = "point|comma")]
    pub decimal_mark: Option<String>,
    /// Text encoding, such as utf-8, utf-16le or windows-1252
    #[arg(long, value_name = "NAME")]
    pub encoding: Option<String>,
    /// Whether the first row names the columns
    #[arg(long, value_name = "true|false")]
    pub header: Option<String>,
    /// Number of rows before the header
    #[arg(long, value_name = "ROWS")]
    pub skip_rows: Option<String>,
    /// Text that stands for null, also in text columns; may be repeated
    #[arg(long, value_name = "TEXT", allow_negative_numbers = true)]
    pub null: Vec<String>,
    /// Order of day and month in dates such as 03/04/2024
    #[arg(long, value_name = "dmy|mdy")]
    pub date_order: Option<String>,
    /// Zone of TIMESTAMPTZ values that have no offset [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Whether to remove spaces around fields
    #[arg(long, value_name = "true|false")]
    pub trim: Option<String>,
    /// Whether a row without values is skipped or read as nulls
    #[arg(long, value_name = "skip|keep")]
    pub empty_rows: Option<String>,
    /// Treatment of columns that the stream lacks
    #[arg(long, value_name = "ignore|refuse")]
    pub extra_columns: Option<String>,
}

impl CreateArgs {
    /// Returns the parts of the stream's definition that the user gave.
    pub fn options(&self) -> StreamOptions {
        StreamOptions {
            event_time: self.event_time.clone(),
            partition_by: self.partition_by.clone(),
            partitions: self.partitions,
        }
    }
}

impl ReadArgs {
    /// Parses the arguments.
    pub fn options(&self) -> Result<ReadOptions, CliError> {
        let given = [
            ("format", self.format.as_slice()),
            ("delimiter", self.delimiter.as_slice()),
            ("quote", self.quote.as_slice()),
            ("decimal_mark", self.decimal_mark.as_slice()),
            ("encoding", self.encoding.as_slice()),
            ("header", self.header.as_slice()),
            ("skip_rows", self.skip_rows.as_slice()),
            ("null", self.null.as_slice()),
            ("date_order", self.date_order.as_slice()),
            ("time_zone", self.time_zone.as_slice()),
            ("trim", self.trim.as_slice()),
            ("empty_rows", self.empty_rows.as_slice()),
            ("extra_columns", self.extra_columns.as_slice()),
        ];
        let mut options = ReadOptions::default();
        for (name, values) in given {
            for value in values {
                options.set(name, value).map_err(|error| CliError::Usage(error.to_string()))?;
            }
        }
        Ok(options)
    }
}
