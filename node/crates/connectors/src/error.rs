//! The errors of all connectors.

use std::error::Error;

use alluvium_formats::files::FileError;
use arrow::error::ArrowError;
use parquet::errors::ParquetError;

/// The result of a connector's operation.
pub type Result<T> = std::result::Result<T, ConnectorError>;

/// A failure to read or write foreign data. The text names the cause, and the remedy if one is
/// known.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConnectorError {
    /// The request or the data is wrong, so a retry fails in the same way.
    #[error("{0}")]
    Invalid(String),
    /// This node's configuration or the other system forbids the access.
    #[error("{0}")]
    Denied(String),
    /// The file or table does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The file exists, and was not to be replaced.
    #[error("{0}")]
    Exists(String),
    /// The other system cannot be reached or has failed. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<FileError> for ConnectorError {
    fn from(error: FileError) -> ConnectorError {
        ConnectorError::Invalid(error.to_string())
    }
}

impl From<ArrowError> for ConnectorError {
    fn from(error: ArrowError) -> ConnectorError {
        ConnectorError::Invalid(error.to_string())
    }
}

impl From<ParquetError> for ConnectorError {
    fn from(error: ParquetError) -> ConnectorError {
        ConnectorError::Invalid(error.to_string())
    }
}

impl ConnectorError {
    /// Converts the failure of an operation on the file `name`.
    pub(crate) fn of_io(name: &str, error: impl Into<std::io::Error>) -> ConnectorError {
        use std::io::ErrorKind::{AlreadyExists, CrossesDevices, NotFound, PermissionDenied};
        let error = error.into();
        match error.kind() {
            NotFound => ConnectorError::NotFound(format!("{name} does not exist")),
            AlreadyExists => ConnectorError::Exists(format!("{name} exists already")),
            // This is how `openat2` refuses a path that leaves its directory.
            CrossesDevices => ConnectorError::Denied(format!("{name} is outside --import-dir")),
            PermissionDenied => ConnectorError::Denied(format!("{name}: {error}")),
            _ => ConnectorError::Unavailable(format!("{name}: {error}")),
        }
    }
}

/// Returns an error and its causes, outermost first.
pub(crate) fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Returns the text of the innermost cause, since the outer ones of network libraries say little.
/// The body of a response is left out, because S3 repeats the request's token in it.
pub(crate) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let text = causes(error).last().unwrap_or(error).to_string();
    text.split(['<', '\n']).next().unwrap_or_default().trim_end_matches([':', ' ']).to_owned()
}
