//! The files of an ingest, which are opened one at a time and may be read more than once.

use std::path::{Path, PathBuf};

use alluvium_core::schema::StreamSchema;
use alluvium_formats::files::{Chunks, FileError, Inference, ReadOptions, Reader, Source};

use crate::error::CliError;

/// Rows per read, a compromise between throughput and latency.
const CHUNK_ROWS: usize = 8_192;

/// The files of an ingest, with the options to read them.
#[derive(Debug)]
pub struct Files {
    files: Vec<File>,
    /// The options for files that are opened from here on.
    pub options: ReadOptions,
}

#[derive(Debug)]
struct File {
    path: PathBuf,
    /// The size of a regular file. Standard input and other pipes have none.
    size: Option<u64>,
    /// The reader of a pipe whose start was read for inference. A pipe cannot be opened again.
    begun: Option<Reader>,
}

impl From<FileError> for CliError {
    fn from(error: FileError) -> CliError {
        CliError::Failed(error.to_string())
    }
}

impl Files {
    /// Checks that all files exist, so that a wrong path does not cause a partial ingest.
    pub fn new(paths: &[PathBuf], mut options: ReadOptions) -> Result<Files, CliError> {
        if 1 < paths.iter().filter(|path| is_stdin(path)).count() {
            return Err(CliError::Usage("standard input (-) can be read only once".into()));
        }
        let file = |path: &PathBuf| Ok(File { path: path.clone(), size: size(path)?, begun: None });
        let files: Vec<File> = paths.iter().map(file).collect::<Result<_, CliError>>()?;
        if 1 < files.len() && options.decimal_mark.is_none() {
            // A pipe cannot be read twice, and the load reports a file that cannot be read at all.
            for file in files.iter().filter(|file| file.size.is_some()) {
                let reader = Reader::open(Source::from_argument(&file.path), &options);
                if let Ok(evidence) = reader.and_then(Reader::mark_evidence) {
                    options.shared_marks.add(evidence);
                }
            }
        }
        Ok(Files { files, options })
    }

    /// Returns the number of files.
    pub fn count(&self) -> usize {
        self.files.len()
    }

    /// Returns the total size of the files, or `None` if one of them is a pipe.
    pub fn bytes_total(&self) -> Option<u64> {
        self.files.iter().map(|file| file.size).sum()
    }

    /// Reads all files for their columns.
    pub fn infer(&mut self) -> Result<Inference, CliError> {
        let mut inference = Inference::default();
        for file in &mut self.files {
            let mut reader = Reader::open(Source::from_argument(&file.path), &self.options)?;
            inference.add(&mut reader)?;
            file.begun = file.size.is_none().then_some(reader);
        }
        self.options.date_order = self.options.date_order.or(inference.date_order());
        Ok(inference)
    }

    /// Starts to read the rows of the file at `index`.
    pub fn open(&mut self, index: usize, schema: &StreamSchema) -> Result<Chunks, CliError> {
        let file = &mut self.files[index];
        let reader = match file.begun.take() {
            Some(reader) => reader,
            None => Reader::open(Source::from_argument(&file.path), &self.options)?,
        };
        Ok(reader.chunks(schema, CHUNK_ROWS)?)
    }
}

fn size(path: &Path) -> Result<Option<u64>, CliError> {
    if is_stdin(path) {
        return Ok(None);
    }
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => Err(CliError::Usage(format!(
            "{} is a directory; list its files instead",
            path.display()
        ))),
        Ok(found) => Ok(found.is_file().then_some(found.len())),
        Err(error) => Err(CliError::Usage(format!("read {}: {error}", path.display()))),
    }
}

fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_paths_are_rejected_up_front() {
        let files = |paths: &[&str]| {
            let paths: Vec<PathBuf> = paths.iter().map(PathBuf::from).collect();
            Files::new(&paths, ReadOptions::default()).map_err(|error| error.to_string())
        };
        assert!(files(&["/nowhere/a.csv"]).unwrap_err().starts_with("read /nowhere/a.csv"));
        assert!(files(&["/"]).unwrap_err().contains("is a directory"));
        assert!(files(&["-", "-"]).unwrap_err().contains("only once"));
        assert_eq!(files(&["-"]).unwrap().bytes_total(), None);
    }
}
