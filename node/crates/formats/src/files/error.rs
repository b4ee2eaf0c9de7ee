//! The errors that end the reading of a file.

use std::fmt::Display;
use std::io;

/// An error reading rows from a file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// Neither the name nor the content tells the format.
    #[error("{path}: cannot determine the file format from the name or the content; {remedy}")]
    UnknownFormat {
        /// The path as the caller gave it.
        path: String,
        /// The option that names the format.
        remedy: String,
    },
    /// The file could not be read.
    #[error("{path}: {source}")]
    Io {
        /// The path as the caller gave it.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is malformed, or its rows do not match the stream's schema.
    #[error("{path}: {reason}")]
    Invalid {
        /// The path as the caller gave it.
        path: String,
        /// A description of the problem, with the row and column if known.
        reason: String,
    },
    /// Bytes in memory unpack to more than their limit.
    #[error("{path}: the content unpacks to more than the limit of {bytes_max} bytes")]
    TooLarge {
        /// The name that the caller gave.
        path: String,
        /// The limit.
        bytes_max: u64,
    },
}

/// The payload of the I/O error with which a reader reports that its limit was passed.
#[derive(Debug, thiserror::Error)]
#[error("the content unpacks to more than the limit of {0} bytes")]
pub(super) struct LimitPassed(pub u64);

impl FileError {
    pub(super) fn of_io(path: &str, source: io::Error) -> FileError {
        match source.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(&LimitPassed(bytes_max)) => FileError::TooLarge { path: path.into(), bytes_max },
            None if source.kind() == io::ErrorKind::InvalidData => FileError::invalid(path, source),
            None => FileError::Io { path: path.into(), source },
        }
    }

    pub(super) fn invalid(path: &str, reason: impl Display) -> FileError {
        FileError::Invalid { path: path.into(), reason: reason.to_string() }
    }
}
