//! Looks at the first rows of some files before all of them are read.
//!
//! A statement's notices precede its rows, and one file may need the decimal mark of another. A
//! file that cannot be read is passed over here, since the read that follows reports it.

use std::collections::BTreeMap;

use alluvium_core::foreign::Wrapper;
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_formats::files::{ChunkRows, FileError, FileFormat, MarkEvidence, Reader, Source};
use arrow::array::AsArray;
use futures::{StreamExt, stream};

use super::{FileEntry, FileOptions, Store};
use crate::{Result, blocking};

/// The most files of a sample that has to be downloaded or read to its end.
pub(super) const SAMPLED_FILES_MAX: usize = 32;

/// The most local files of which the first rows are read, at a few milliseconds each.
const LOCAL_FILES_MAX: usize = 256;

/// The number of files that are fetched at a time.
pub(super) const FETCHES_MAX: usize = 8;

/// The number of rows of a file that are read for its notices.
const NOTICED_ROWS: usize = 1_024;

/// The files that have been fetched whole, by path, so that a statement fetches each once.
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    sources: BTreeMap<String, Source>,
    bytes: u64,
}

impl Fetched {
    /// Returns a file, if it has been kept.
    #[must_use]
    pub fn get(&self, file: &FileEntry) -> Option<Source> {
        self.sources.get(&file.path).cloned()
    }

    /// Keeps a file unless too many are open, or their size would pass `bytes_max`.
    pub(super) fn keep(&mut self, file: &FileEntry, source: &Source, bytes_max: u64) {
        let Source::Open { file: open, .. } = source else { return };
        let bytes = self.bytes + open.metadata().map_or(file.size, |metadata| metadata.len());
        let is_new = !self.sources.contains_key(&file.path);
        if is_new && bytes <= bytes_max && self.sources.len() < SAMPLED_FILES_MAX {
            self.sources.insert(file.path.clone(), source.clone());
            self.bytes = bytes;
        }
    }
}

/// Returns up to `count_max` files that are spread evenly, with the first and the last.
pub(super) fn spread(files: &[FileEntry], count_max: usize) -> Vec<FileEntry> {
    let count = files.len().min(count_max);
    (0..count).map(|at| files[at * (files.len() - 1) / (count - 1).max(1)].clone()).collect()
}

/// Returns what the first rows of a file say about its decimal mark.
pub async fn mark_evidence(source: Source, options: &FileOptions) -> Result<MarkEvidence> {
    let options = options.read.clone();
    blocking(move || Ok(Reader::open(source, &options)?.mark_evidence()?)).await
}

/// Returns true for digits such as `02134`.
fn has_leading_zero(text: &str) -> bool {
    1 < text.len() && text.starts_with('0') && text.bytes().all(|byte| byte.is_ascii_digit())
}

impl Store {
    /// Returns the size of the sample that gives decimal marks and notices.
    #[must_use]
    pub fn surveyed_files_max(&self) -> usize {
        if self.location.wrapper == Wrapper::File { LOCAL_FILES_MAX } else { SAMPLED_FILES_MAX }
    }

    /// Adds to `options` the decimal marks that a sample of the files proves. Returns true if one
    /// of them has numbers that need such a mark.
    pub async fn share_marks(
        &self,
        files: &[FileEntry],
        options: &mut FileOptions,
        fetched: &mut Fetched,
    ) -> bool {
        let may_be_table = options.read.format.is_none_or(|format| format == FileFormat::Csv);
        if !may_be_table || options.read.decimal_mark.is_some() {
            return false;
        }
        let evidence = self.survey(files, options, fetched, Reader::mark_evidence).await;
        evidence.iter().for_each(|evidence| options.read.shared_marks.add(*evidence));
        evidence.contains(&MarkEvidence::Ambiguous)
    }

    /// Returns what the readers guess or leave out at the start of a sample of the files.
    pub async fn notices(
        &self,
        files: &[FileEntry],
        schema: &StreamSchema,
        options: &FileOptions,
        fetched: &mut Fetched,
    ) -> Vec<String> {
        let options = FileOptions { read: options.ignoring_extra_columns(), ..options.clone() };
        let schema = schema.clone();
        let look = move |reader: Reader| {
            let mut chunks = reader.chunks(&schema, NOTICED_ROWS)?;
            chunks.next().transpose()?;
            Ok(chunks.take_notices())
        };
        self.survey(files, &options, fetched, look).await.concat()
    }

    /// Makes an inferred integer column text if it has a leading zero at the start of a file that
    /// inference has not read.
    pub(super) async fn keep_leading_zeros(
        &self,
        files: &[FileEntry],
        columns: &mut [Column],
        options: &FileOptions,
        fetched: &mut Fetched,
    ) {
        if files.len().min(self.surveyed_files_max()) <= SAMPLED_FILES_MAX
            || !columns.iter().any(|column| column.column_type == ColumnType::BigInt)
        {
            return;
        }

        // Read the integers as they are written.
        let mut written = columns.to_vec();
        for column in &mut written {
            if column.column_type == ColumnType::BigInt {
                column.column_type = ColumnType::Text;
            }
        }
        let Ok(schema) = StreamSchema::new(written) else { return };
        let options = FileOptions { read: options.ignoring_extra_columns(), ..options.clone() };
        let look = move |reader: Reader| {
            let mut names: Vec<String> = Vec::new();
            let first = reader.chunks(&schema, NOTICED_ROWS)?.next().transpose()?;
            if let Some(ChunkRows::Batch(rows)) = first.map(|chunk| chunk.rows) {
                for (field, values) in rows.schema_ref().fields().iter().zip(rows.columns()) {
                    let texts = values.as_string_opt::<i32>();
                    if texts.is_some_and(|texts| texts.iter().flatten().any(has_leading_zero)) {
                        names.push(field.name().clone());
                    }
                }
            }
            Ok(names)
        };
        let padded: Vec<String> = self.survey(files, &options, fetched, look).await.concat();

        for column in columns {
            if column.column_type == ColumnType::BigInt && padded.contains(&column.name) {
                column.column_type = ColumnType::Text;
            }
        }
    }

    /// Applies `look` to a sample of the files that are text.
    async fn survey<T: Send + 'static>(
        &self,
        files: &[FileEntry],
        options: &FileOptions,
        fetched: &mut Fetched,
        look: impl Fn(Reader) -> std::result::Result<T, FileError> + Clone + Send + 'static,
    ) -> Vec<T> {
        let mut sample = spread(files, self.surveyed_files_max());
        sample.retain(|file| !options.may_be_parquet(file));
        let known = fetched.clone();
        let sources = stream::iter(sample).map(|file| self.fetch_once(file, &known));
        let mut sources = sources.buffered(FETCHES_MAX).boxed();
        let mut found = Vec::new();
        while let Some(outcome) = sources.next().await {
            let Ok((file, source)) = outcome else { continue };
            fetched.keep(&file, &source, self.connectors.temp_bytes_max);
            let look = look.clone();
            let read = options.read.clone();
            found.extend(blocking(move || Ok(look(Reader::open(source, &read)?)?)).await.ok());
        }
        found
    }

    /// Returns a file with its content, which is fetched unless it has been kept.
    pub(super) async fn fetch_once(
        &self,
        file: FileEntry,
        fetched: &Fetched,
    ) -> Result<(FileEntry, Source)> {
        let source = match fetched.get(&file) {
            Some(source) => source,
            None => self.fetch(&file).await?,
        };
        Ok((file, source))
    }
}
