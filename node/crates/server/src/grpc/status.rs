//! Maps all errors to gRPC status codes.

use std::time::Duration;

use alluvium_core::meta::access::decide::Refused;
use alluvium_query::{ErrorKind, SqlError};
use alluvium_runtime::error::{AppendError, ChangeError, RETRY_AFTER};
use alluvium_runtime::ingest::LocalAppendError;
use alluvium_runtime::ingest::streams::NotLocalOwner;
use alluvium_service::append::producers::ProducerError;
use alluvium_service::auth::AuthError;
use alluvium_service::statement::{StatementError, sqlstate};
use alluvium_service::view::ViewAccessError;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

/// The metadata key for the milliseconds after which a call may be retried.
pub const RETRY_AFTER_HEADER: &str = "retry-after-ms";

/// The metadata key for the SQLSTATE of a failed statement.
const SQLSTATE_HEADER: &str = "alluvium-sqlstate";

/// The metadata key for the node to retry on, given by its id in `system.nodes`.
pub const OWNER_HEADER: &str = "alluvium-owner";

/// The metadata key for that node's client address.
pub const OWNER_ADDR_HEADER: &str = "alluvium-owner-addr";

/// Returns the status code of an append error and, if the batch may be retried, the delay.
pub fn append_code(error: &AppendError) -> (Code, Option<Duration>) {
    match error {
        AppendError::UnknownStream { .. } => (Code::NotFound, None),
        AppendError::Invalid(_) => (Code::InvalidArgument, None),
        AppendError::Denied { .. } => (Code::PermissionDenied, None),
        AppendError::Busy { .. } => (Code::ResourceExhausted, Some(RETRY_AFTER)),
        AppendError::OverQuota { retry_after } => (Code::ResourceExhausted, Some(*retry_after)),
        AppendError::DiskFull => (Code::ResourceExhausted, None),
        AppendError::Damaged { .. } => (Code::DataLoss, None),
        AppendError::Refused { .. } => (Code::Internal, None),
        AppendError::Fenced { .. } => (Code::FailedPrecondition, None),
        AppendError::OutOfSequence { .. } => (Code::OutOfRange, None),
        // Not `Unavailable`, which client libraries retry automatically.
        AppendError::InDoubt => (Code::Unknown, None),
        AppendError::NotOwner { .. }
        | AppendError::NoMajority { .. }
        | AppendError::Suspended { .. }
        | AppendError::Lost
        | AppendError::Split
        | AppendError::Stopping => (Code::Unavailable, Some(RETRY_AFTER)),
    }
}

/// Converts an append error for a unary call.
pub fn append_status(error: &AppendError) -> Status {
    let (code, retry_after) = append_code(error);
    with_retry_after(Status::new(code, error.to_string()), retry_after)
}

/// Converts the error of an append that may have disabled forwarding.
pub fn here_status(error: &LocalAppendError) -> Status {
    match error {
        LocalAppendError::NotLocalOwner(error) => not_here_status(error),
        LocalAppendError::Append(error) => append_status(error),
    }
}

/// Converts the error for a call that another node must serve. The metadata names that node.
pub fn not_here_status(error: &NotLocalOwner) -> Status {
    match error {
        NotLocalOwner::Remote { owner, addr, .. } => {
            let mut status = Status::failed_precondition(error.to_string());
            status.metadata_mut().insert(OWNER_HEADER, owner.0.into());
            if let Ok(addr) = addr.parse() {
                status.metadata_mut().insert(OWNER_ADDR_HEADER, addr);
            }
            status
        }
        NotLocalOwner::NoOwner => {
            with_retry_after(Status::unavailable(error.to_string()), Some(RETRY_AFTER))
        }
    }
}

/// Adapts a status for OpenTelemetry exporters, which retry on `Unavailable` but drop their data on
/// `ResourceExhausted` and `Unknown`. Duplicate telemetry is preferable to lost telemetry.
pub fn export_status(status: Status) -> Status {
    let is_retryable = status.metadata().contains_key(RETRY_AFTER_HEADER);
    // A full disk comes without a delay, but the export succeeds as soon as there is room.
    if is_retryable || matches!(status.code(), Code::Unknown | Code::ResourceExhausted) {
        return Status::unavailable(status.message());
    }
    status
}

/// Converts a producer error.
pub fn producer_status(error: &ProducerError) -> Status {
    match error {
        ProducerError::Name { reason } => Status::invalid_argument(reason.clone()),
        ProducerError::Append(error) => append_status(error),
        ProducerError::Change(error) => change_status(error),
        ProducerError::Forgotten | ProducerError::Spent => {
            Status::failed_precondition(error.to_string())
        }
        ProducerError::Unavailable { reason } => Status::unavailable(reason.clone()),
    }
}

/// Converts the error of a catalog change.
pub fn change_status(error: &ChangeError) -> Status {
    match error {
        ChangeError::Busy => {
            with_retry_after(Status::resource_exhausted(error.to_string()), Some(RETRY_AFTER))
        }
        ChangeError::Invalid { .. } => Status::invalid_argument(error.to_string()),
        ChangeError::ClusterVersionTooLow(_) => Status::failed_precondition(error.to_string()),
        ChangeError::NotLeader { .. }
        | ChangeError::Refused { .. }
        | ChangeError::Removed
        | ChangeError::Lost
        | ChangeError::NotStarted { .. }
        | ChangeError::Stopping => Status::unavailable(error.to_string()),
    }
}

/// Converts a SQL error.
pub fn sql_status(error: &SqlError) -> Status {
    let code = match error.kind() {
        _ if sqlstate::is_conflict(error.state()) => Code::Aborted,
        ErrorKind::Syntax | ErrorKind::InvalidArgument => Code::InvalidArgument,
        ErrorKind::NotFound => Code::NotFound,
        ErrorKind::AlreadyExists => Code::AlreadyExists,
        ErrorKind::Unsupported => Code::Unimplemented,
        ErrorKind::ResourceExhausted => Code::ResourceExhausted,
        ErrorKind::Unavailable => Code::Unavailable,
        ErrorKind::OutOfRange => Code::OutOfRange,
        ErrorKind::Cancelled => Code::Cancelled,
        ErrorKind::Denied => Code::PermissionDenied,
        ErrorKind::InDoubt => Code::Unknown,
        ErrorKind::Internal => Code::Internal,
    };
    with_retry_after(Status::new(code, error.to_string()), error.retry_after())
}

/// Converts the error of a statement that admission control rejected.
fn full_status(error: &StatementError) -> Status {
    with_retry_after(Status::resource_exhausted(error.to_string()), Some(RETRY_AFTER))
}

/// Converts a statement error.
pub fn run_status(error: &StatementError) -> Status {
    let mut status = match error {
        StatementError::Sql(error) => sql_status(error),
        StatementError::Deadline { .. } => Status::deadline_exceeded(error.to_string()),
        StatementError::Full | StatementError::OverQuota { .. } => full_status(error),
        StatementError::Cancelled => Status::cancelled(error.to_string()),
    };
    let state = MetadataValue::from_static(sqlstate::sql_state(error));
    status.metadata_mut().insert(SQLSTATE_HEADER, state);
    status
}

/// Converts an authentication error.
pub fn auth_status(error: &AuthError) -> Status {
    match error {
        // Not `ResourceExhausted`, on which telemetry exporters drop their data.
        AuthError::Busy => {
            with_retry_after(Status::unavailable(error.to_string()), Some(RETRY_AFTER))
        }
        AuthError::Missing
        | AuthError::Malformed
        | AuthError::Wrong
        | AuthError::Token
        | AuthError::Jwt(_)
        | AuthError::Readable => Status::unauthenticated(error.to_string()),
    }
}

/// Converts an authorization error.
pub fn refused_status(refused: &Refused) -> Status {
    Status::permission_denied(refused.to_string())
}

/// Converts the error of a lookup or subscription.
pub fn view_status(error: ViewAccessError) -> Status {
    let code = match &error {
        ViewAccessError::Unknown { .. } => Code::NotFound,
        ViewAccessError::NeedsSql { .. } => Code::FailedPrecondition,
        ViewAccessError::Column { .. }
        | ViewAccessError::Invalid { .. }
        | ViewAccessError::Keys(_)
        | ViewAccessError::Computed { .. } => Code::InvalidArgument,
        ViewAccessError::Forgotten { .. } => Code::OutOfRange,
        ViewAccessError::Replaced { .. } | ViewAccessError::Ended { .. } => Code::Aborted,
        ViewAccessError::TooLarge { .. } => Code::ResourceExhausted,
        ViewAccessError::Condition(error) => return sql_status(error),
        ViewAccessError::Host(_) => Code::Unknown,
    };
    match error {
        // Host errors are mapped in one place, the conversion to `SqlError`.
        ViewAccessError::Host(error) => sql_status(&SqlError::from(error)),
        error => Status::new(code, error.to_string()),
    }
}

fn with_retry_after(mut status: Status, retry_after: Option<Duration>) -> Status {
    if let Some(wait) = retry_after {
        let wait = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        status.metadata_mut().insert(RETRY_AFTER_HEADER, wait.into());
    }
    status
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::{NodeId, PartitionNumber};

    use super::*;

    #[test]
    fn a_misrouted_call_names_the_owner() {
        let (stream, addr) = ("s".to_owned(), "h:7400".to_owned());
        let (partition, owner) = (PartitionNumber(3), NodeId(2));
        let remote = NotLocalOwner::Remote { stream, partition, owner, addr };
        let status = here_status(&LocalAppendError::NotLocalOwner(remote));
        assert_eq!(status.code(), Code::FailedPrecondition);
        assert_eq!(status.metadata().get(OWNER_HEADER).unwrap(), "2");
        assert_eq!(status.metadata().get(OWNER_ADDR_HEADER).unwrap(), "h:7400");
        let status = not_here_status(&NotLocalOwner::NoOwner);
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.metadata().contains_key(RETRY_AFTER_HEADER));
    }

    #[test]
    fn busy_authentication_is_retryable() {
        let status = auth_status(&AuthError::Busy);
        assert_eq!(status.code(), Code::Unavailable);
        assert!(status.metadata().contains_key(RETRY_AFTER_HEADER));
        assert_eq!(auth_status(&AuthError::Wrong).code(), Code::Unauthenticated);
    }

    #[test]
    fn an_in_doubt_write_is_not_retryable() {
        let reason = "3 rows stand".to_owned();
        for status in
            [append_status(&AppendError::InDoubt), sql_status(&SqlError::in_doubt(reason))]
        {
            assert_eq!(status.code(), Code::Unknown);
            assert!(!status.metadata().contains_key(RETRY_AFTER_HEADER));
        }
    }

    #[test]
    fn exporters_retry_transient_errors() {
        let cases = [
            (run_status(&StatementError::Full), Code::Unavailable),
            (append_status(&AppendError::Busy { reason: "too much waits" }), Code::Unavailable),
            (append_status(&AppendError::Lost), Code::Unavailable),
            (append_status(&AppendError::InDoubt), Code::Unavailable),
            (append_status(&AppendError::DiskFull), Code::Unavailable),
            (run_status(&StatementError::Cancelled), Code::Cancelled),
        ];
        for (status, expected) in cases {
            let message = status.message().to_owned();
            let exported = export_status(status);
            assert_eq!((exported.code(), exported.message()), (expected, message.as_str()));
        }
    }
}
