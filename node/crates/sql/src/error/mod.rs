//! Statement errors and their translation from DataFusion and Arrow errors.
//!
//! All statements share one error type, and the protocol handlers map [`SqlError::kind`] to their
//! status codes. A message is one paragraph that starts in lower case, without the prefixes that
//! the libraries add. If a name is not found, the message suggests the closest stream or column.
//! Types have their SQL names, and text in quotes is the user's and is never changed.

mod conversions;
mod library;
pub mod literals;
mod phrases;
mod position;
mod quotes;
mod state;
pub mod type_names;
mod violation;
mod wording;

use std::time::Duration;

use alluvium_formats::suggest;
use arrow::error::ArrowError;
use datafusion::error::DataFusionError;

pub use self::position::Location;
pub use self::state::SqlState;
pub use self::violation::Violation;

/// Starts the name of a function that replaces one of DataFusion's. Messages omit it.
pub const REPLACEMENT_PREFIX: &str = "postgres_";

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
#[derive(Clone, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct SqlError {
    kind: ErrorKind,
    state: SqlState,
    /// The place that the parser reported.
    location: Option<Location>,
    retry_after: Option<Duration>,
    is_lost_lease: bool,
    is_outdated: bool,
    /// The problem and its remedy.
    reason: String,
}

impl SqlError {
    /// Creates an error with the default SQLSTATE of its kind.
    pub fn new(kind: ErrorKind, reason: impl Into<String>) -> SqlError {
        let state = SqlState::of_kind(kind);
        let reason = reason.into();
        SqlError {
            kind,
            state,
            location: None,
            retry_after: None,
            is_lost_lease: false,
            is_outdated: false,
            reason,
        }
    }

    /// Marks this as the error of a request that only the node with a lease could serve.
    #[must_use]
    pub fn under_lease(self) -> SqlError {
        SqlError { is_lost_lease: self.kind == ErrorKind::Unavailable, ..self }
    }

    /// Returns true if a node failed while it held rows for the statement. A new plan would read
    /// another copy.
    pub fn is_lost_lease(&self) -> bool {
        self.is_lost_lease
    }

    /// Creates the error of a statement whose relation has changed since it was planned.
    pub fn outdated(reason: impl Into<String>) -> SqlError {
        SqlError { is_outdated: true, ..SqlError::not_found(reason) }
    }

    /// Returns true if the statement has had no effect, and is likely to succeed with a new plan.
    pub fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the SQLSTATE.
    pub fn state(&self) -> SqlState {
        self.state
    }

    /// Returns the place that the parser reported, if any.
    pub fn location(&self) -> Option<Location> {
        self.location
    }

    /// Returns the 1-based character position of the error in `sql`. An error without a location
    /// points at the first name that its message quotes.
    pub fn position(&self, sql: &str) -> Option<usize> {
        let reported = self.location().and_then(|location| location.position(sql));
        reported.or_else(|| position::quoted_name(sql, &self.to_string()))
    }

    /// Sets the SQLSTATE.
    #[must_use]
    pub fn with_state(self, state: SqlState) -> SqlError {
        SqlError { state, ..self }
    }

    /// Sets the SQLSTATE and the location.
    #[must_use]
    pub fn with_details(self, state: SqlState, location: Option<Location>) -> SqlError {
        SqlError { state, location, ..self }
    }

    /// Sets the delay after which the statement may be retried.
    #[must_use]
    pub fn with_retry_after(self, retry_after: Option<Duration>) -> SqlError {
        SqlError { retry_after, ..self }
    }

    /// Derives the SQLSTATE and the location from the message. Call it where a cause that exists
    /// only as text is converted. For a message of your own, use [`SqlError::with_state`].
    #[must_use]
    pub fn classified(self) -> SqlError {
        let state = phrases::state(self.kind(), &self.outline());
        let location = Location::in_message(&self.to_string());
        self.with_details(state, location)
    }

    /// Sets the SQLSTATE that a cause carries. Without one, the error is [`Self::classified`].
    #[must_use]
    pub fn with_code(self, code: Option<&str>) -> SqlError {
        match code.and_then(SqlState::from_code) {
            Some(state) => self.with_state(state),
            None => self.classified(),
        }
    }

    /// Returns an invalid argument whose message is `context`, followed by this error's message.
    pub fn into_invalid(self, context: &str) -> SqlError {
        // A name that the cause does not find is not one that the statement itself looks up.
        let keeps_state = self.kind() == ErrorKind::InvalidArgument
            && self.state() != SqlState::UndefinedFunction;
        let state = if keeps_state { self.state() } else { SqlState::InvalidParameterValue };
        SqlError::invalid(format!("{context}: {self}")).with_details(state, self.location())
    }

    /// Returns the delay after which the statement may be retried, if known.
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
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
    pub fn with_suffix(mut self, suffix: &str) -> SqlError {
        self.reason.push_str(suffix);
        self
    }

    /// Adapts the error for a statement that had already appended `row_count` rows.
    ///
    /// Those rows are not rolled back, so the error becomes `ErrorKind::InDoubt`: any other says
    /// that nothing has changed, and a retry would duplicate them.
    #[must_use]
    pub fn after_rows(self, row_count: u64) -> SqlError {
        match self.kind {
            _ if row_count == 0 => self,
            ErrorKind::ResourceExhausted | ErrorKind::Unavailable | ErrorKind::InDoubt => {
                let (reason, _) =
                    self.reason.split_once("; try again").unwrap_or((&self.reason, ""));
                SqlError::in_doubt(format!(
                    "{row_count} rows were already appended, and a retry would append them again: \
                     {reason}"
                ))
            }
            _ => SqlError::in_doubt(format!(
                "{self} ({row_count} earlier rows were already appended)"
            )),
        }
    }

    /// Creates the error for text that is not valid SQL.
    pub fn syntax(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::Syntax, reason)
    }

    /// Creates the error for a wrong type or value. Arrow's type names become those of SQL.
    pub fn invalid(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::InvalidArgument, type_names::in_sql(&reason.into()))
    }

    /// Creates the error for a missing feature. Arrow's type names become those of SQL.
    pub fn unsupported(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::Unsupported, type_names::in_sql(&reason.into()))
    }

    /// Creates the error for a name that does not exist.
    pub fn not_found(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::NotFound, reason)
    }

    /// Creates the error for a name that is in use.
    pub fn already_exists(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::AlreadyExists, reason)
    }

    /// Creates the error for a resource that is used up.
    pub fn exhausted(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::ResourceExhausted, reason)
    }

    /// Creates the error for a statement that may succeed later.
    pub fn unavailable(reason: impl ToString) -> SqlError {
        SqlError::new(ErrorKind::Unavailable, reason.to_string())
    }

    /// Creates the error for a frontier that cannot be read.
    pub fn out_of_range(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::OutOfRange, reason)
    }

    /// Creates the error for a missing privilege.
    pub fn denied(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::Denied, reason)
    }

    /// Creates the error for a write whose outcome is unknown.
    pub fn in_doubt(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::InDoubt, reason)
    }

    /// Creates the error for a transaction that has met another, and may be run again.
    pub fn conflict(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::Unavailable, reason).with_state(SqlState::SerializationFailure)
    }

    /// Creates the error for a bug or for lost data.
    pub fn internal(reason: impl Into<String>) -> SqlError {
        SqlError::new(ErrorKind::Internal, reason)
    }

    /// Creates the error for a statement whose client no longer waits.
    pub fn cancelled() -> SqlError {
        SqlError::new(ErrorKind::Cancelled, "the statement was cancelled")
    }

    /// Creates the error for a column that does not exist.
    pub fn unknown_column(reason: String) -> SqlError {
        SqlError::not_found(reason).with_state(SqlState::UndefinedColumn)
    }

    /// Returns the error for a stream that is not in the catalog, suggesting the closest name.
    pub fn unknown_stream<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> SqlError {
        let hint = suggest::hint(name, known);
        SqlError::not_found(format!("stream \"{name}\" does not exist{hint}"))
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
