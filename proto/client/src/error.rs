//! What can go wrong, and whether the same call may succeed later.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Code, Status};

/// Why a call was not answered as hoped.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// The address is none.
    #[error("\"{addr}\" is not HOST:PORT, such as 127.0.0.1:7400")]
    BadAddress {
        /// As given.
        addr: String,
    },
    /// Nobody listens there.
    #[error("no node answers at {addr}")]
    NoNode {
        /// Where one was looked for.
        addr: String,
    },
    /// Somebody listens there, and is not who was looked for or does not encrypt.
    #[error("no encrypted connection to {addr}: {reason}")]
    NotTrusted {
        /// Where a node was looked for.
        addr: String,
        /// What was seen.
        reason: String,
    },
    /// A connection that nothing encrypts ended before there was an answer: the node went away, or
    /// takes encrypted ones only.
    #[error("the node at {addr} ended the connection: {reason}")]
    Unanswered {
        /// The node.
        addr: String,
        /// What was seen.
        reason: String,
    },
    /// The connection ended in the middle of a call.
    #[error("the connection to the node at {addr} broke: {reason}")]
    Broken {
        /// The node.
        addr: String,
        /// What was seen.
        reason: String,
    },
    /// The node said no, or would.
    #[error("{message}")]
    Refused {
        /// In the node's words.
        message: String,
        /// Whether the same call may succeed later.
        retry: Retry,
    },
    /// The answer makes no sense: the other side is another version, or no node at all.
    #[error("the answer of the node at {addr} cannot be understood: {reason}")]
    Garbled {
        /// The node.
        addr: String,
        /// What is missing.
        reason: String,
    },
}

/// Whether the same call may succeed later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// Not as it stands.
    Never,
    /// After this long, or longer.
    After(Duration),
}

impl ClientError {
    /// Whether the same call may succeed later.
    pub fn retry(&self) -> Retry {
        // Long enough for a node that restarts to notice, short enough not to be felt.
        const RECONNECT_AFTER: Duration = Duration::from_millis(100);
        match self {
            ClientError::NoNode { .. }
            | ClientError::Unanswered { .. }
            | ClientError::Broken { .. } => Retry::After(RECONNECT_AFTER),
            ClientError::Refused { retry, .. } => *retry,
            ClientError::BadAddress { .. }
            | ClientError::NotTrusted { .. }
            | ClientError::Garbled { .. } => Retry::Never,
        }
    }

    /// A refusal of this side, in the place of the node's.
    pub(crate) fn refused(message: impl Into<String>) -> ClientError {
        ClientError::Refused { message: message.into(), retry: Retry::Never }
    }
}

/// The node at the other end, as errors name it.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub addr: Arc<str>,
    pub is_encrypted: bool,
}

impl Node {
    /// A call got no answer at all.
    pub fn unanswered(&self, status: &Status) -> ClientError {
        match self.failed(status) {
            ClientError::Broken { addr, reason } if !self.is_encrypted => {
                ClientError::Unanswered { addr, reason }
            }
            error => error,
        }
    }

    /// A call failed, or ended in the middle of its answer.
    pub fn failed(&self, status: &Status) -> ClientError {
        // A status made on this side carries what went wrong with the connection; one that a node
        // sent carries nothing.
        if let Some(source) = std::error::Error::source(status) {
            return self.broken(root(source).to_string());
        }
        let after = status.metadata().get("retry-after-ms").and_then(|value| value.to_str().ok());
        let after = after.and_then(|text| text.parse().ok()).map(Duration::from_millis);
        refused(status.code(), status.message(), after)
    }

    pub fn broken(&self, reason: impl Into<String>) -> ClientError {
        ClientError::Broken { addr: self.addr.to_string(), reason: reason.into() }
    }

    pub fn garbled(&self, reason: impl Into<String>) -> ClientError {
        ClientError::Garbled { addr: self.addr.to_string(), reason: reason.into() }
    }
}

/// What an error comes from.
pub(crate) fn root<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> &'a (dyn std::error::Error + 'static) {
    let mut root = error;
    while let Some(deeper) = root.source() {
        root = deeper;
    }
    root
}

pub(crate) fn refused(code: Code, message: &str, after: Option<Duration>) -> ClientError {
    // A node that is stopping or starting may not say when to come back. One that is full says so
    // only where waiting helps: a full disk stays full.
    const RETRY_AFTER: Duration = Duration::from_millis(100);
    let retry = match (code, after) {
        (_, Some(after)) => Retry::After(after),
        (Code::Unavailable, None) => Retry::After(RETRY_AFTER),
        (_, None) => Retry::Never,
    };
    let message = if message.is_empty() { code.description() } else { message };
    ClientError::Refused { message: message.to_owned(), retry }
}
