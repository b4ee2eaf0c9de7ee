//! Writes rows as Parquet, CSV or JSON.

use std::fs::File;
use std::io::{BufWriter, Seek, Write};

use alluvium_core::foreign::{Options, Wrapper};
use alluvium_formats::print::{Format, Printer};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::WriterProperties;

use super::store::temp_failed;
use super::{Existing, Store, attachment, parquet_types};
use crate::{ConnectorError, Result};

/// The most rows and bytes in a row group, which a writer holds in memory.
const GROUP_ROWS_MAX: usize = 128 << 10;
const GROUP_BYTES_MAX: usize = 32 << 20;

/// The format of a written file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOptions {
    /// Parquet, compressed with zstd.
    Parquet,
    /// CSV with a header, or one JSON object per line.
    Text(Format),
}

impl WriteOptions {
    /// Parses the options. Without `format`, the extension of `url` tells it.
    pub fn parse(url: &str, options: &Options) -> Result<WriteOptions> {
        let invalid = |reason: String| Err(ConnectorError::Invalid(reason));
        let is_known = |(name, value): &(&String, &String)| {
            *name == "format" || *name == "header" && value.eq_ignore_ascii_case("true")
        };
        if let Some((name, _)) = options.iter().find(|option| !is_known(option)) {
            return invalid(format!(
                "files are written with FORMAT alone, not with {name}; COPY TO STDOUT has more options"
            ));
        }
        let format = options.get("format").map(String::as_str).or(url.rsplit('.').next());
        match format.unwrap_or_default().to_lowercase().as_str() {
            "parquet" => Ok(WriteOptions::Parquet),
            "csv" => Ok(WriteOptions::Text(Format::Csv)),
            "spreadsheet" => Ok(WriteOptions::Text(Format::Spreadsheet)),
            "json" | "ndjson" | "jsonl" => Ok(WriteOptions::Text(Format::NdJson)),
            _ => invalid(
                "give FORMAT parquet, csv, spreadsheet or json, or such an extension".into(),
            ),
        }
    }
}

/// A file that is being written. It stays in a temporary file until it is finished.
pub struct FileWriter {
    store: Store,
    encoder: Encoder,
}

enum Encoder {
    Parquet(Box<ArrowWriter<File>>),
    Text(Printer, BufWriter<File>),
}

impl std::fmt::Debug for FileWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileWriter").field("store", &self.store).finish_non_exhaustive()
    }
}

impl Store {
    /// Checks that files can be written at the location.
    pub fn check_writable(&self) -> Result<()> {
        if self.location.wrapper == Wrapper::Http || self.location.path.contains('*') {
            let reason = format!("cannot write to {self}: it is a web address or a glob");
            return Err(ConnectorError::Invalid(reason));
        }
        Ok(())
    }

    /// Starts a file.
    pub fn writer(&self, schema: SchemaRef, options: WriteOptions) -> Result<FileWriter> {
        self.check_writable()?;
        let file = self.connectors.temp_file()?;
        let encoder = match options {
            WriteOptions::Text(format) => {
                Encoder::Text(Printer::new(format, schema), BufWriter::new(file))
            }
            WriteOptions::Parquet => {
                let properties = WriterProperties::builder()
                    .set_compression(Compression::ZSTD(ZstdLevel::default()))
                    .set_max_row_group_row_count(Some(GROUP_ROWS_MAX))
                    .set_max_row_group_bytes(Some(GROUP_BYTES_MAX));
                let schema = parquet_types::file_schema(&schema);
                let writer = ArrowWriter::try_new(file, schema, Some(properties.build()))?;
                Encoder::Parquet(Box::new(writer))
            }
        };
        Ok(FileWriter { store: self.clone(), encoder })
    }
}

impl FileWriter {
    /// Adds rows, and returns the size of the file so far.
    pub fn write(&mut self, rows: &RecordBatch) -> Result<u64> {
        let size = match &mut self.encoder {
            Encoder::Parquet(writer) => {
                writer.write(&parquet_types::file_rows(rows)?)?;
                (writer.bytes_written() + writer.in_progress_size()) as u64
            }
            Encoder::Text(printer, file) => printer
                .batch(rows, file)
                .and_then(|()| file.stream_position())
                .map_err(temp_failed)?,
        };
        if self.store.connectors.temp_bytes_max < size {
            let reason = "the file would be larger than spill_bytes; write several, or raise that";
            return Err(ConnectorError::Invalid(reason.into()));
        }
        Ok(size)
    }

    /// Adds an entry to the metadata of a Parquet file.
    pub fn annotate(&mut self, key: &str, value: String) {
        if let Encoder::Parquet(writer) = &mut self.encoder {
            writer.append_key_value_metadata(KeyValue::new(key.into(), value));
        }
    }

    /// Adds a table to a Parquet file, for [`Store::attachment`]. It is not among the file's rows.
    pub fn attach(&mut self, name: &str, rows: &RecordBatch) -> Result<()> {
        match &mut self.encoder {
            Encoder::Parquet(writer) => attachment::write(writer, name, rows),
            Encoder::Text(..) => Ok(()),
        }
    }

    /// Stores the file under a path.
    pub async fn finish(self, path: &str, existing: Existing) -> Result<()> {
        let file = match self.encoder {
            Encoder::Parquet(writer) => writer.into_inner()?,
            Encoder::Text(printer, mut file) => {
                printer.finish(&mut file).and_then(|()| file.flush()).map_err(temp_failed)?;
                file.into_parts().0
            }
        };
        self.store.put(path, file, existing).await
    }
}
