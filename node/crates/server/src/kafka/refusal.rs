//! Errors as Kafka's clients understand them. The code decides whether a client retries.

use alluvium_core::consumer_group::GroupError;
use alluvium_core::transactional_producer::ProducerError;
use alluvium_formats::rows::InvalidRows;
use alluvium_query::{ErrorKind, SqlError};
use alluvium_runtime::error::AppendError;
use alluvium_service::kafka_transaction;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::protocol::StrBytes;

/// The longest message. A string of the protocol holds at most 32 KiB.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// The failure of a request, or of its part for one topic or partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub code: Code,
    pub reason: String,
}

pub(super) type Result<T> = std::result::Result<T, Refusal>;

impl Refusal {
    pub fn new(code: Code, reason: impl ToString) -> Refusal {
        Refusal { code, reason: reason.to_string() }
    }

    /// Converts an error of a transaction. `retry` is the code on which the client repeats its
    /// request, which is safe whether or not it has taken effect.
    pub fn of_transaction(error: kafka_transaction::Error, retry: Code) -> Refusal {
        use kafka_transaction::Error::{Append, Damaged, Producer, Read, Unsupported, Write};
        tracing::debug!(%error, "a request of a transactional producer has failed");
        match error {
            Unsupported => Refusal::new(Code::TransactionalIdAuthorizationFailed, error),
            Producer(error) => error.into(),
            Append(error @ (AppendError::Invalid(_) | AppendError::Denied { .. })) => error.into(),
            Append(_) | Write(_) | Read(_) | Damaged(_) => Refusal::new(retry, error),
        }
    }

    /// Gives the refusal of a topic a code that clients retry when a coordinator returns it.
    pub fn at_coordinator(self) -> Refusal {
        match self.code {
            Code::NotLeaderOrFollower => Refusal { code: Code::CoordinatorNotAvailable, ..self },
            _ => self,
        }
    }

    /// Converts an error of the tables in which groups and their offsets are kept.
    pub fn of_coordinator(error: SqlError) -> Refusal {
        tracing::debug!(%error, "cannot reach the state of a consumer group");
        match error.kind() {
            ErrorKind::InvalidArgument => Refusal::new(Code::InvalidGroupId, error),
            ErrorKind::Denied => Refusal::new(Code::GroupAuthorizationFailed, error),
            _ => Refusal::new(Code::CoordinatorNotAvailable, error),
        }
    }
}

/// Returns the error code of an outcome, which is 0 for success.
pub(super) fn code<T>(outcome: &Result<T>) -> i16 {
    outcome.as_ref().map_or_else(|refusal| refusal.code.code(), |_| 0)
}

/// Returns the error message of an outcome.
pub(super) fn message<T>(outcome: &Result<T>) -> Option<StrBytes> {
    let refusal = outcome.as_ref().err()?;
    Some(String::from_iter(refusal.reason.chars().take(MESSAGE_CHARS_MAX)).into())
}

impl From<AppendError> for Refusal {
    fn from(error: AppendError) -> Refusal {
        let code = match &error {
            AppendError::UnknownStream { .. } => Code::UnknownTopicOrPartition,
            AppendError::Invalid(
                InvalidRows::TooManyBytes { .. } | InvalidRows::TooManyEvents { .. },
            ) => Code::MessageTooLarge,
            AppendError::Invalid(_) => Code::InvalidRecord,
            AppendError::Denied { .. } => Code::TopicAuthorizationFailed,
            // Every client retries this code, and knows that nothing was appended.
            AppendError::Busy { .. }
            | AppendError::OverQuota { .. }
            | AppendError::Suspended { .. }
            | AppendError::Refused { .. } => Code::NotEnoughReplicas,
            AppendError::DiskFull | AppendError::Damaged { .. } => Code::KafkaStorageError,
            AppendError::Fenced { .. } => Code::InvalidProducerEpoch,
            AppendError::OutOfSequence { .. } => Code::OutOfOrderSequenceNumber,
            AppendError::NotOwner { .. }
            | AppendError::NoMajority { .. }
            | AppendError::Split
            | AppendError::Stopping => Code::NotLeaderOrFollower,
            AppendError::Lost | AppendError::InDoubt => Code::RequestTimedOut,
        };
        Refusal::new(code, error)
    }
}

impl From<SqlError> for Refusal {
    fn from(error: SqlError) -> Refusal {
        let code = match error.kind() {
            ErrorKind::Denied => Code::TopicAuthorizationFailed,
            ErrorKind::NotFound => Code::UnknownTopicOrPartition,
            ErrorKind::AlreadyExists => Code::TopicAlreadyExists,
            ErrorKind::InvalidArgument | ErrorKind::Unsupported => Code::InvalidRequest,
            ErrorKind::Syntax | ErrorKind::Internal => Code::UnknownServerError,
            // A client that is told OFFSET_OUT_OF_RANGE gives up its position, so only Fetch itself
            // decides that.
            _ => Code::NotLeaderOrFollower,
        };
        Refusal::new(code, error)
    }
}

impl From<GroupError> for Refusal {
    fn from(error: GroupError) -> Refusal {
        let code = match error {
            GroupError::UnknownMember => Code::UnknownMemberId,
            GroupError::Fenced => Code::FencedInstanceId,
            GroupError::IllegalGeneration => Code::IllegalGeneration,
            GroupError::Rebalancing => Code::RebalanceInProgress,
            GroupError::InconsistentProtocol => Code::InconsistentGroupProtocol,
            GroupError::Full => Code::GroupMaxSizeReached,
        };
        Refusal::new(code, code)
    }
}

impl From<ProducerError> for Refusal {
    fn from(error: ProducerError) -> Refusal {
        let code = match error {
            ProducerError::Unknown => Code::InvalidProducerIdMapping,
            // Older clients lack PRODUCER_FENCED, and newer ones take this code for it.
            ProducerError::Fenced => Code::InvalidProducerEpoch,
            ProducerError::NotOpen => Code::InvalidTxnState,
            ProducerError::OutOfSequence => Code::OutOfOrderSequenceNumber,
            ProducerError::InvalidTimeout => Code::InvalidTransactionTimeout,
            // On MESSAGE_TOO_LARGE, Java's producer would split the batch and try again.
            ProducerError::TooLarge => Code::RecordListTooLarge,
        };
        Refusal::new(code, error)
    }
}
