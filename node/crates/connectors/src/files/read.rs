//! Infers the columns of files, and reads their rows.

use std::collections::BTreeSet;

use alluvium_core::foreign::Options;
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_formats::files::{
    Chunk, ExtraColumns, FileFormat, Inference, ReadOptions, Reader, Source, Spelling,
    StreamOptions,
};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::paths::{EXACT_PATHS, FILENAME, path_columns};
use super::survey::{FETCHES_MAX, SAMPLED_FILES_MAX, spread};
use super::{Fetched, FileEntry, Store};
use crate::{ConnectorError, Result, blocking};

/// The options with which files are read: those of ingest, and those about paths.
#[derive(Clone, Debug)]
pub struct FileOptions {
    /// The options of ingest.
    pub read: ReadOptions,
    pub(super) hive_partitioning: bool,
    pub(super) exact_paths: bool,
    pub(super) filename: bool,
}

/// The result of inference.
#[derive(Debug, Default)]
pub struct Inferred {
    /// The columns in the files, followed by those in their paths.
    pub columns: Vec<Column>,
    /// The files that were fetched whole, so that a scan need not fetch them again.
    pub fetched: Fetched,
    /// What the readers have guessed or left out.
    pub notices: Vec<String>,
}

impl FileOptions {
    /// Parses the options.
    pub fn parse(options: &Options) -> Result<FileOptions> {
        let read = ReadOptions { spelling: Spelling::Sql, ..ReadOptions::default() };
        let mut parsed =
            FileOptions { read, hive_partitioning: true, exact_paths: false, filename: false };
        for (name, value) in options {
            let invalid = |reason: &str| ConnectorError::Invalid(format!("{name} {reason}"));
            let flag = || value.to_lowercase().parse().map_err(|_| invalid("takes true or false"));
            match name.as_str() {
                "hive_partitioning" => parsed.hive_partitioning = flag()?,
                EXACT_PATHS => parsed.exact_paths = flag()?,
                FILENAME => parsed.filename = flag()?,
                "keep_going" => return Err(invalid("applies only to ingest")),
                _ => parsed
                    .read
                    .set(name, value)
                    .map_err(|it| ConnectorError::Invalid(it.to_string()))?,
            }
        }
        Ok(parsed)
    }

    /// Returns true if a file is worth a look for a Parquet footer.
    #[must_use]
    pub fn may_be_parquet(&self, file: &FileEntry) -> bool {
        self.read.format.map_or(file.path.ends_with(".parquet"), |it| it == FileFormat::Parquet)
    }

    /// Returns declared columns with the one that the option `filename` asks for.
    #[must_use]
    pub fn with_filename(&self, mut columns: Vec<Column>) -> Vec<Column> {
        if self.filename && columns.iter().all(|column| column.name != FILENAME) {
            columns.push(Column::new(FILENAME, ColumnType::Text, true));
        }
        columns
    }

    /// Returns the options for a reader that wants some of the columns of a file.
    #[must_use]
    pub fn ignoring_extra_columns(&self) -> ReadOptions {
        let extra_columns = self.read.extra_columns.or(Some(ExtraColumns::Ignore));
        ReadOptions { extra_columns, ..self.read.clone() }
    }
}

impl Store {
    /// Infers columns from a sample that is spread over the files, and notes in `options` what it
    /// has found out about dates and numbers.
    pub async fn infer(&self, files: &[FileEntry], options: &mut FileOptions) -> Result<Inferred> {
        if files.is_empty() {
            return Err(ConnectorError::NotFound(format!("no file matches {self}")));
        }
        let mut fetched = Fetched::default();
        if 1 < files.len() {
            self.share_marks(files, options, &mut fetched).await;
        }
        let given = options.clone();
        let known = fetched.clone();
        let mut sources = stream::iter(spread(files, SAMPLED_FILES_MAX))
            .map(|file| self.sample(file, &given, &known))
            .buffered(FETCHES_MAX)
            .boxed();
        let mut inference = Inference::default();
        let mut integers: BTreeSet<String> = BTreeSet::new();
        while let Some((file, source)) = sources.try_next().await? {
            fetched.keep(&file, &source, self.connectors.temp_bytes_max);
            if given.may_be_parquet(&file) && 1 < files.len() {
                let footer = source.clone();
                let read = given.read.clone();
                integers.extend(
                    blocking(move || Ok(bigint_names(footer, &read).unwrap_or_default())).await?,
                );
            }
            let read = options.read.clone();
            inference = blocking(move || {
                inference.add(&mut Reader::open(source, &read)?)?;
                Ok(inference)
            })
            .await?;
        }
        options.read.date_order = options.read.date_order.or(inference.date_order());
        let mut notices = inference.notices().to_vec();
        let stream = inference.stream("files", &StreamOptions::default());
        let stream = stream.map_err(|error| ConnectorError::Invalid(format!("{self}: {error}")))?;
        let mut columns = stream.definition.schema.columns().to_vec();
        self.keep_leading_zeros(files, &mut columns, options, &mut fetched).await;
        for column in &columns {
            if column.column_type == ColumnType::Double && integers.contains(&column.name) {
                notices.push(format!(
                    "column \"{}\" has integers in some files and floats in others, so integers \
                     beyond 2^53 are rounded; declare it as NUMERIC to keep them",
                    column.name
                ));
            }
        }
        for column in path_columns(files, options) {
            if columns.iter().all(|it| it.name != column.name) {
                columns.push(column);
            } else {
                let option = if column.name == FILENAME { FILENAME } else { "hive_partitioning" };
                notices.push(format!(
                    "column \"{}\" is both in the files and in their paths, and is read from the \
                     paths; set {option} to false to read it from the files",
                    column.name
                ));
            }
        }
        Ok(Inferred { columns, fetched, notices })
    }

    /// Returns as much of a file as inference needs.
    async fn sample(
        &self,
        file: FileEntry,
        options: &FileOptions,
        fetched: &Fetched,
    ) -> Result<(FileEntry, Source)> {
        if options.may_be_parquet(&file)
            && let Some(footer) = self.footer(&file).await?
        {
            return Ok((file, footer.alone));
        }
        self.fetch_once(file, fetched).await
    }
}

/// Returns the columns that one file alone would have as `BIGINT`.
fn bigint_names(source: Source, options: &ReadOptions) -> Option<Vec<String>> {
    let mut inference = Inference::default();
    inference.add(&mut Reader::open(source, options).ok()?).ok()?;
    let stream = inference.stream("file", &StreamOptions::default()).ok()?;
    let columns = stream.definition.schema.columns().iter();
    let integers = columns.filter(|column| column.column_type == ColumnType::BigInt);
    Some(integers.map(|column| column.name.clone()).collect())
}

/// Reads a file as ingest would for a stream with this schema.
pub fn read_chunks(
    source: Source,
    (schema, options): (StreamSchema, ReadOptions),
    chunk_rows: usize,
) -> BoxStream<'static, Result<Chunk>> {
    let open = blocking(move || Ok(Reader::open(source, &options)?.chunks(&schema, chunk_rows)?));
    let chunks = stream::once(open).map_ok(|chunks| {
        stream::try_unfold(chunks, |mut chunks| {
            blocking(move || Ok(chunks.next().transpose()?.map(|chunk| (chunk, chunks))))
        })
    });
    chunks.try_flatten().boxed()
}
