//! Statement errors and their translation from DataFusion and Arrow errors.
//!
//! All statements share one error type, and the protocol handlers map [`SqlError::kind`] to their
//! status codes. A message is one paragraph that starts in lower case, without the prefixes that
//! the libraries add. If a name is not found, the message suggests the closest stream or column.
//! Types have their SQL names, and text in quotes is the user's and is never changed.

mod library;
mod phrases;
mod position;
mod quotes;
mod state;
mod type_names;
mod wording;

use std::time::Duration;

use alluvium_core::schema::{InvalidChange, InvalidSchema};
use alluvium_formats::rows::InvalidRows;
use alluvium_formats::sql::script::TokenizeError;
use alluvium_formats::suggest;
use arrow::error::ArrowError;
use datafusion::error::DataFusionError;

pub use self::position::Location;
pub use self::state::SqlState;

/// Starts the name of a function that replaces one of DataFusion's. Messages omit it.
pub(crate) const REPLACEMENT_PREFIX: &str = "postgres_";

/// The category of an error, which determines whether the client may retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The text is not valid SQL.
    Syntax,
    /// The statement names a stream, column or function that does not exist.
    NotFound,
    /// The statement is valid SQL but has a wrong type, an out-of-range number or a forbidden null.
    InvalidArgument,
    /// The name is already in use.
    AlreadyExists,
    /// The statement uses a feature that is not supported.
    Unsupported,
    /// Memory, temporary disk space or a queue is full. A later retry may succeed.
    ResourceExhausted,
    /// The node cannot serve the statement at the moment.
    Unavailable,
    /// The requested frontier has expired or has not been reached yet.
    OutOfRange,
    /// The client cancelled the statement or disconnected.
    Cancelled,
    /// The caller lacks a required privilege.
    Denied,
    /// Some or all rows may have been appended, so a retry may duplicate them.
    InDoubt,
    /// A bug in the node, or stored data that is lost.
    Internal,
}

/// An error that ends a statement.
///
/// Test its category with [`SqlError::kind`]: a pattern for one variant misses
/// [`SqlError::Detailed`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum SqlError {
    /// See [`ErrorKind::Syntax`].
    #[error("{reason}")]
    Syntax {
        /// The location and nature of the error.
        reason: String,
    },
    /// See [`ErrorKind::NotFound`].
    #[error("{reason}")]
    NotFound {
        /// The missing name and the closest existing one.
        reason: String,
    },
    /// See [`ErrorKind::InvalidArgument`].
    #[error("{reason}")]
    InvalidArgument {
        /// The problem and its remedy.
        reason: String,
    },
    /// See [`ErrorKind::AlreadyExists`].
    #[error("{reason}")]
    AlreadyExists {
        /// The conflicting name.
        reason: String,
    },
    /// See [`ErrorKind::Unsupported`].
    #[error("{reason}")]
    Unsupported {
        /// The unsupported feature and an alternative.
        reason: String,
    },
    /// See [`ErrorKind::ResourceExhausted`].
    #[error("{reason}")]
    ResourceExhausted {
        /// The exhausted resource.
        reason: String,
        /// The delay after which the statement may be retried, if known.
        retry_after: Option<Duration>,
    },
    /// See [`ErrorKind::Unavailable`].
    #[error("{reason}")]
    Unavailable {
        /// The cause of the unavailability.
        reason: String,
    },
    /// See [`ErrorKind::OutOfRange`].
    #[error("{reason}")]
    OutOfRange {
        /// The requested offset and the available range.
        reason: String,
    },
    /// See [`ErrorKind::Cancelled`].
    #[error("the statement was cancelled")]
    Cancelled,
    /// See [`ErrorKind::Denied`].
    #[error("{reason}")]
    Denied {
        /// The missing privilege and the role that lacks it.
        reason: String,
    },
    /// See [`ErrorKind::InDoubt`].
    #[error("{reason}")]
    InDoubt {
        /// The rows that were or may have been appended.
        reason: String,
    },
    /// See [`ErrorKind::Internal`].
    #[error("{reason}")]
    Internal {
        /// Details for the log and for a bug report.
        reason: String,
    },
    /// An error with a location, or with a more specific SQLSTATE than that of its kind.
    #[error("{reason}")]
    Detailed {
        /// The category: `Syntax`, `NotFound`, `InvalidArgument`, `AlreadyExists` or `Internal`.
        kind: ErrorKind,
        /// The condition.
        state: SqlState,
        /// The place that the parser reported.
        location: Option<Location>,
        /// The problem and its remedy.
        reason: String,
    },
}

impl SqlError {
    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        match self {
            SqlError::Syntax { .. } => ErrorKind::Syntax,
            SqlError::NotFound { .. } => ErrorKind::NotFound,
            SqlError::InvalidArgument { .. } => ErrorKind::InvalidArgument,
            SqlError::AlreadyExists { .. } => ErrorKind::AlreadyExists,
            SqlError::Unsupported { .. } => ErrorKind::Unsupported,
            SqlError::ResourceExhausted { .. } => ErrorKind::ResourceExhausted,
            SqlError::Unavailable { .. } => ErrorKind::Unavailable,
            SqlError::OutOfRange { .. } => ErrorKind::OutOfRange,
            SqlError::Cancelled => ErrorKind::Cancelled,
            SqlError::Denied { .. } => ErrorKind::Denied,
            SqlError::InDoubt { .. } => ErrorKind::InDoubt,
            SqlError::Internal { .. } => ErrorKind::Internal,
            SqlError::Detailed { kind, .. } => *kind,
        }
    }

    /// Returns the SQLSTATE.
    pub fn state(&self) -> SqlState {
        match self {
            SqlError::Detailed { state, .. } => *state,
            other => SqlState::of_kind(other.kind()),
        }
    }

    /// Returns the place that the parser reported, if any.
    pub fn location(&self) -> Option<Location> {
        match self {
            SqlError::Detailed { location, .. } => *location,
            _ => None,
        }
    }

    /// Returns the 1-based character position of the error in `sql`. An error without a location
    /// points at the first name that its message quotes.
    pub fn position(&self, sql: &str) -> Option<usize> {
        let reported = self.location().and_then(|location| location.position(sql));
        reported.or_else(|| position::quoted_name(sql, &self.to_string()))
    }

    /// Sets the SQLSTATE, as [`SqlError::with_details`] does.
    #[must_use]
    pub fn with_state(self, state: SqlState) -> SqlError {
        let location = self.location();
        self.with_details(state, location)
    }

    /// Sets the SQLSTATE and the location. The kinds that [`SqlError::Detailed`] does not list have
    /// one code each, and stay as they are.
    #[must_use]
    pub fn with_details(self, state: SqlState, location: Option<Location>) -> SqlError {
        if state == self.state() && location == self.location() {
            return self;
        }
        let kind = self.kind();
        match self {
            SqlError::Syntax { reason }
            | SqlError::NotFound { reason }
            | SqlError::InvalidArgument { reason }
            | SqlError::AlreadyExists { reason }
            | SqlError::Internal { reason }
            | SqlError::Detailed { reason, .. } => {
                SqlError::Detailed { kind, state, location, reason }
            }
            other => other,
        }
    }

    /// Derives the SQLSTATE and the location from the message. Call it where a cause that exists
    /// only as text is converted. For a message of your own, use [`SqlError::with_state`].
    #[must_use]
    pub fn classified(self) -> SqlError {
        let state = phrases::state(self.kind(), &self.outline());
        let location = Location::in_message(&self.to_string());
        self.with_details(state, location)
    }

    /// Returns an invalid argument whose message is `context`, followed by this error's message.
    pub(crate) fn into_invalid(self, context: &str) -> SqlError {
        // A name that the cause does not find is not one that the statement itself looks up.
        let keeps_state = self.kind() == ErrorKind::InvalidArgument
            && self.state() != SqlState::UndefinedFunction;
        let state = if keeps_state { self.state() } else { SqlState::InvalidParameterValue };
        SqlError::invalid(format!("{context}: {self}")).with_details(state, self.location())
    }

    /// Returns the delay after which the statement may be retried, if known.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            SqlError::ResourceExhausted { retry_after, .. } => *retry_after,
            SqlError::Syntax { .. }
            | SqlError::NotFound { .. }
            | SqlError::InvalidArgument { .. }
            | SqlError::AlreadyExists { .. }
            | SqlError::Unsupported { .. }
            | SqlError::Unavailable { .. }
            | SqlError::OutOfRange { .. }
            | SqlError::Cancelled
            | SqlError::Denied { .. }
            | SqlError::InDoubt { .. }
            | SqlError::Internal { .. }
            | SqlError::Detailed { .. } => None,
        }
    }

    /// Returns the message with nothing between its quotes, where the user's names and values are.
    pub fn outline(&self) -> String {
        let message = self.to_string();
        quotes::parts(&message)
            .map(
                |(plain, quoted)| {
                    if quoted.is_empty() { plain.into() } else { format!("{plain}\"\"") }
                },
            )
            .collect()
    }

    /// Appends `suffix` to the message.
    pub(crate) fn with_suffix(mut self, suffix: &str) -> SqlError {
        match &mut self {
            SqlError::Syntax { reason }
            | SqlError::NotFound { reason }
            | SqlError::InvalidArgument { reason }
            | SqlError::AlreadyExists { reason }
            | SqlError::Unsupported { reason }
            | SqlError::ResourceExhausted { reason, .. }
            | SqlError::Unavailable { reason }
            | SqlError::OutOfRange { reason }
            | SqlError::Denied { reason }
            | SqlError::InDoubt { reason }
            | SqlError::Internal { reason }
            | SqlError::Detailed { reason, .. } => reason.push_str(suffix),
            SqlError::Cancelled => {}
        }
        self
    }

    /// Adapts the error for a statement that had already appended `row_count` rows.
    ///
    /// Those rows are not rolled back, so a retryable error becomes [`SqlError::InDoubt`]: a retry
    /// would duplicate them.
    #[must_use]
    pub fn after_rows(self, row_count: u64) -> SqlError {
        match self {
            error if row_count == 0 => error,
            SqlError::ResourceExhausted { reason, .. }
            | SqlError::Unavailable { reason }
            | SqlError::InDoubt { reason } => {
                let (reason, _) = reason.split_once("; try again").unwrap_or((reason.as_str(), ""));
                let reason = format!(
                    "{row_count} rows were already appended, and a retry would append them again: \
                     {reason}"
                );
                SqlError::InDoubt { reason }
            }
            error => {
                error.with_suffix(&format!(" ({row_count} earlier rows were already appended)"))
            }
        }
    }

    pub(crate) fn syntax(reason: impl Into<String>) -> SqlError {
        SqlError::Syntax { reason: reason.into() }
    }

    pub(crate) fn invalid(reason: impl Into<String>) -> SqlError {
        SqlError::InvalidArgument { reason: type_names::in_sql(&reason.into()) }
    }

    pub(crate) fn unknown_column(reason: String) -> SqlError {
        SqlError::NotFound { reason }.with_state(SqlState::UndefinedColumn)
    }

    pub(crate) fn unsupported(reason: impl Into<String>) -> SqlError {
        SqlError::Unsupported { reason: type_names::in_sql(&reason.into()) }
    }

    pub(crate) fn internal(reason: impl Into<String>) -> SqlError {
        SqlError::Internal { reason: reason.into() }
    }

    /// Returns the error for a stream that is not in the catalog, suggesting the closest name.
    pub(crate) fn unknown_stream<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> SqlError {
        let hint = suggest::hint(name, known);
        SqlError::NotFound { reason: format!("stream \"{name}\" does not exist{hint}") }
    }
}

impl From<SqlError> for DataFusionError {
    fn from(error: SqlError) -> DataFusionError {
        DataFusionError::External(Box::new(error))
    }
}

impl From<DataFusionError> for SqlError {
    fn from(error: DataFusionError) -> SqlError {
        library::translate(&error)
    }
}

impl From<ArrowError> for SqlError {
    fn from(error: ArrowError) -> SqlError {
        DataFusionError::from(error).into()
    }
}

impl From<TokenizeError> for SqlError {
    fn from(error: TokenizeError) -> SqlError {
        SqlError::syntax(error.to_string()).classified()
    }
}

impl From<InvalidSchema> for SqlError {
    fn from(error: InvalidSchema) -> SqlError {
        let invalid = SqlError::invalid(error.to_string());
        match error {
            InvalidSchema::Key { .. } => invalid.with_state(SqlState::NotNullViolation),
            _ => invalid,
        }
    }
}

impl From<InvalidChange> for SqlError {
    fn from(error: InvalidChange) -> SqlError {
        match error {
            InvalidChange::Schema(error) => error.into(),
            InvalidChange::NoMissingValue { .. } => {
                SqlError::invalid(error.to_string()).with_state(SqlState::NotNullViolation)
            }
            InvalidChange::NotWider { .. } => SqlError::invalid(error.to_string()),
        }
    }
}

impl From<InvalidRows> for SqlError {
    fn from(error: InvalidRows) -> SqlError {
        let invalid = SqlError::invalid(error.to_string());
        match error {
            InvalidRows::Null { .. } | InvalidRows::MissingColumn { .. } => {
                invalid.with_state(SqlState::NotNullViolation)
            }
            InvalidRows::UnknownColumn { .. } => invalid.with_state(SqlState::InvalidText),
            // The reason for a bad value is a string, which may be Arrow's.
            _ => invalid.classified(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_after_appended_rows_are_not_retryable() {
        let busy = SqlError::ResourceExhausted {
            reason: "it is full; try again in 50 ms".into(),
            retry_after: Some(Duration::from_millis(50)),
        };
        let invalid = SqlError::invalid("row 7 is wrong");
        assert_eq!(busy.clone().after_rows(0).retry_after(), busy.retry_after());
        let cases = [
            (busy, ErrorKind::InDoubt, "append them again: it is full"),
            (SqlError::Unavailable { reason: "gone".into() }, ErrorKind::InDoubt, "again: gone"),
            (invalid, ErrorKind::InvalidArgument, "wrong (3 earlier rows were already appended)"),
        ];
        for (error, kind, end) in cases {
            let error = error.after_rows(3);
            assert_eq!((error.kind(), error.retry_after()), (kind, None));
            assert!(error.to_string().ends_with(end), "{error}");
        }
    }
}
