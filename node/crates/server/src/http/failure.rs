//! JSON error responses: the SQLSTATE, the message, the position in the statement, and the retry
//! delay.

use std::time::Duration;

use alluvium_query::{ErrorKind, Kept, SqlError, SqlState};
use alluvium_runtime::error::{AppendError, RETRY_AFTER};
use alluvium_service::append::producers::ProducerError;
use alluvium_service::auth::AuthError;
use alluvium_service::statement::transaction::kept_suffix;
use alluvium_service::statement::{StatementError, sqlstate};
use alluvium_service::view::ViewAccessError;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

/// An error response of the HTTP API.
#[derive(Debug)]
pub struct Failure {
    status: StatusCode,
    code: &'static str,
    message: String,
    place: Option<usize>,
    /// The index of the failed statement in a transaction.
    statement: Option<usize>,
    /// The delay after which the request may be retried.
    retry_after: Option<Duration>,
}

impl Failure {
    pub fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Failure {
        Failure {
            status,
            code,
            message: message.into(),
            place: None,
            statement: None,
            retry_after: None,
        }
    }

    pub fn internal(error: impl std::fmt::Display) -> Failure {
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "XX000", error.to_string())
    }

    /// Tells the client to retry after `wait`.
    pub fn retry_after(self, wait: Duration) -> Failure {
        Failure { retry_after: Some(wait), ..self }
    }

    /// Names the statement of a transaction that has failed.
    pub fn in_statement(self, index: usize) -> Failure {
        Failure { statement: Some(index), ..self }
    }

    /// Adds what a rollback has kept. If that includes rows, the result does not invite a retry.
    pub fn after_rollback(self, kept: Kept) -> Failure {
        let message = format!("{}{}", self.message, kept_suffix(kept));
        let invites_retry = self.retry_after.is_some()
            || [StatusCode::TOO_MANY_REQUESTS, StatusCode::GATEWAY_TIMEOUT].contains(&self.status);
        if invites_retry && kept.rows.is_some() {
            return Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "40003", message);
        }
        Failure { message, ..self }
    }

    /// Marks a request that failed after it had stored events, so that clients do not retry it.
    pub fn after_storing(self, event_count: u64) -> Failure {
        let message = format!("{}; {event_count} earlier events were appended", self.message);
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "40003", message)
    }

    /// Converts an authentication error.
    pub fn of_auth(error: &AuthError) -> Failure {
        let (status, retry_after) = match error {
            AuthError::Busy => (StatusCode::TOO_MANY_REQUESTS, Some(RETRY_AFTER)),
            AuthError::Missing
            | AuthError::Malformed
            | AuthError::Wrong
            | AuthError::Token
            | AuthError::Jwt(_)
            | AuthError::Readable => (StatusCode::UNAUTHORIZED, None),
        };
        Failure { retry_after, ..Failure::new(status, "28000", error.to_string()) }
    }

    /// Converts a statement error.
    pub fn of_run(sql: &str, error: &StatementError) -> Failure {
        let status = match error {
            StatementError::Sql(error) => status_of(error),
            StatementError::Deadline { .. } => StatusCode::GATEWAY_TIMEOUT,
            StatementError::Full | StatementError::OverQuota { .. } => {
                StatusCode::TOO_MANY_REQUESTS
            }
            StatementError::Cancelled => StatusCode::CONFLICT,
        };
        let message = error.to_string();
        let place = sqlstate::error_position(sql, error);
        let retry_after = match error {
            StatementError::Full | StatementError::OverQuota { .. } => Some(RETRY_AFTER),
            StatementError::Sql(error) if error.kind() == ErrorKind::Unavailable => {
                Some(RETRY_AFTER)
            }
            // A query that exceeds its memory limit would do so again, so it has no retry delay.
            StatementError::Sql(error) => error.retry_after(),
            StatementError::Deadline { .. } | StatementError::Cancelled => None,
        };
        Failure { place, retry_after, ..Failure::new(status, sqlstate::sql_state(error), message) }
    }

    /// Converts an error that rejects or ends a subscription.
    pub fn of_view(condition: &str, error: ViewAccessError) -> Failure {
        let (status, code) = match &error {
            ViewAccessError::Unknown { .. } => (StatusCode::NOT_FOUND, "42P01"),
            ViewAccessError::NeedsSql { .. } => (StatusCode::BAD_REQUEST, "0A000"),
            ViewAccessError::Column { .. } => (StatusCode::BAD_REQUEST, "42703"),
            ViewAccessError::Invalid { .. }
            | ViewAccessError::Keys(_)
            | ViewAccessError::Computed { .. } => (StatusCode::BAD_REQUEST, "22023"),
            ViewAccessError::Forgotten { .. } => (StatusCode::GONE, "55000"),
            ViewAccessError::Replaced { .. } | ViewAccessError::Ended { .. } => {
                (StatusCode::CONFLICT, "55000")
            }
            ViewAccessError::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "54000"),
            ViewAccessError::Condition(error) => {
                return Failure::of_run(condition, &error.clone().into());
            }
            ViewAccessError::Host(_) => (StatusCode::SERVICE_UNAVAILABLE, "57P03"),
        };
        match error {
            // Host errors are mapped in one place, the conversion to `SqlError`.
            ViewAccessError::Host(error) => Failure::of_run("", &SqlError::from(error).into()),
            error => Failure::new(status, code, error.to_string()),
        }
    }

    /// Converts an append error.
    pub fn of_append(error: &AppendError) -> Failure {
        let soon = Some(RETRY_AFTER);
        let (status, code, retry_after) = match error {
            AppendError::UnknownStream { .. } => (StatusCode::NOT_FOUND, "42P01", None),
            AppendError::Invalid(_) => (StatusCode::BAD_REQUEST, invalid_rows_code(error), None),
            AppendError::Denied { .. } => (StatusCode::FORBIDDEN, "42501", None),
            AppendError::Busy { .. } => (StatusCode::TOO_MANY_REQUESTS, "53400", soon),
            AppendError::OverQuota { retry_after } => {
                (StatusCode::TOO_MANY_REQUESTS, "53400", Some(*retry_after))
            }
            AppendError::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "53100", None),
            AppendError::Damaged { .. } => (StatusCode::INTERNAL_SERVER_ERROR, "XX001", None),
            AppendError::Refused { .. } => (StatusCode::INTERNAL_SERVER_ERROR, "XX000", None),
            // Avoid the status codes that client libraries retry automatically.
            AppendError::InDoubt => (StatusCode::INTERNAL_SERVER_ERROR, "40003", None),
            AppendError::Fenced { .. } | AppendError::OutOfSequence { .. } => {
                (StatusCode::CONFLICT, "55000", None)
            }
            AppendError::NotOwner { .. }
            | AppendError::NoMajority { .. }
            | AppendError::Suspended { .. }
            | AppendError::Lost
            | AppendError::Split
            | AppendError::Stopping => (StatusCode::SERVICE_UNAVAILABLE, "57P03", soon),
        };
        Failure { retry_after, ..Failure::new(status, code, error.to_string()) }
    }

    /// Converts a producer error.
    pub fn of_producer(error: &ProducerError) -> Failure {
        match error {
            ProducerError::Append(error) => Failure::of_append(error),
            ProducerError::Name { reason } => {
                Failure::new(StatusCode::BAD_REQUEST, "22023", reason.clone())
            }
            ProducerError::Forgotten | ProducerError::Spent => {
                Failure::new(StatusCode::CONFLICT, "55000", error.to_string())
            }
            ProducerError::Change(_) | ProducerError::Unavailable { .. } => {
                let status = StatusCode::SERVICE_UNAVAILABLE;
                let retry_after = Some(RETRY_AFTER);
                Failure { retry_after, ..Failure::new(status, "57P03", error.to_string()) }
            }
        }
    }

    /// Returns the JSON body of the response.
    pub fn document(&self) -> Value {
        let mut error = json!({ "code": self.code, "message": self.message });
        if let Some(place) = self.place {
            error["position"] = json!(place);
        }
        if let Some(index) = self.statement {
            error["statement"] = json!(index);
        }
        if let Some(wait) = self.retry_after {
            error["retry_after_ms"] = json!(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX));
        }
        json!({ "error": error })
    }
}

/// Returns the SQLSTATE of refused rows. Only a violated constraint has one of its own.
fn invalid_rows_code(error: &AppendError) -> &'static str {
    match SqlError::invalid(error.to_string()).classified().state() {
        state @ (SqlState::UniqueViolation | SqlState::CheckViolation) => state.code(),
        _ => SqlState::InvalidParameterValue.code(),
    }
}

fn status_of(error: &SqlError) -> StatusCode {
    match error.kind() {
        _ if sqlstate::is_conflict(error.state()) => StatusCode::CONFLICT,
        ErrorKind::Syntax | ErrorKind::InvalidArgument | ErrorKind::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        ErrorKind::NotFound => StatusCode::NOT_FOUND,
        ErrorKind::AlreadyExists | ErrorKind::Cancelled => StatusCode::CONFLICT,
        ErrorKind::Unsupported => StatusCode::BAD_REQUEST,
        ErrorKind::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        ErrorKind::Denied => StatusCode::FORBIDDEN,
        ErrorKind::InDoubt | ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let kind = [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))];
        (self.status, kind, format!("{}\n", self.document())).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_in_doubt_write_is_not_retryable() {
        let reason = "3 rows stand".to_owned();
        let failures = [
            Failure::of_append(&AppendError::InDoubt),
            Failure::of_run("", &SqlError::in_doubt(reason).into()),
        ];
        for failure in failures {
            let found = (failure.status, failure.code, failure.retry_after);
            assert_eq!(found, (StatusCode::INTERNAL_SERVER_ERROR, "40003", None));
        }
    }

    #[test]
    fn kept_rows_change_only_a_code_that_invites_a_retry() {
        let kept =
            Kept { rows: Some(alluvium_query::KeptCause::Drop), catalog: true, files: false };
        for (error, code) in
            [(SqlError::denied("no"), "42501"), (SqlError::conflict("no"), "40003")]
        {
            let failure = Failure::of_run("", &error.into()).after_rollback(kept);
            assert_eq!((failure.code, failure.retry_after), (code, None));
            assert!(failure.message.contains("before the DROP"));
        }
    }

    #[test]
    fn only_transient_errors_are_retryable() {
        let full = |retry_after| SqlError::exhausted("full").with_retry_after(retry_after);
        let wait = Duration::from_secs(3);
        let cases = [
            (StatementError::Full, Some(RETRY_AFTER)),
            (SqlError::unavailable("no owner").into(), Some(RETRY_AFTER)),
            (full(Some(wait)).into(), Some(wait)),
            (full(None).into(), None),
            (StatementError::Cancelled, None),
        ];
        for (error, expected) in cases {
            assert_eq!(Failure::of_run("", &error).retry_after, expected, "{error}");
        }
    }
}
