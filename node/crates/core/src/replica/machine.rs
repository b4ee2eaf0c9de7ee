//! The replicated state machine interface.
//!
//! A machine must be deterministic: the same commands in the same order produce the same state and
//! outcomes on every replica. It must never fail for a local reason. A command that cannot be
//! decoded is corrupt on all replicas alike.

use std::fmt::Debug;

use bytes::Bytes;

use crate::ids::Index;

/// A deterministic state machine that a [`super::Replica`] feeds with committed commands.
pub trait Machine {
    /// The result of applying a command, identical on every replica.
    type Outcome: Clone + Debug;

    /// Applies the command at `index`. Indexes are strictly increasing but have gaps, because some
    /// entries carry no command.
    ///
    /// # Errors
    /// Returns [`CorruptCommand`] if this version does not know the command. The replica then
    /// stops, since another version might apply it and skipping it would make replicas diverge.
    fn apply(&mut self, index: Index, command: &Bytes) -> Result<Self::Outcome, CorruptCommand>;

    /// Serializes the entire state. Equal states produce equal bytes.
    fn checkpoint(&self) -> Bytes;

    /// Restores the state from the output of [`Machine::checkpoint`].
    ///
    /// # Errors
    /// Returns [`CorruptCheckpoint`] if this version cannot decode the bytes.
    fn restore(bytes: &[u8]) -> Result<Self, CorruptCheckpoint>
    where
        Self: Sized;
}

/// A committed command cannot be decoded. The error is permanent: the log is damaged or was written
/// by a newer version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("corrupt command: {reason}")]
pub struct CorruptCommand {
    /// A description of the problem.
    pub reason: String,
}

impl CorruptCommand {
    /// Creates the error from a description.
    #[must_use]
    pub fn new(reason: impl Into<String>) -> CorruptCommand {
        CorruptCommand { reason: reason.into() }
    }
}

/// A checkpoint cannot be decoded. The error is permanent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("corrupt checkpoint: {reason}")]
pub struct CorruptCheckpoint {
    /// A description of the problem.
    pub reason: String,
}

impl CorruptCheckpoint {
    /// Creates the error from a description.
    #[must_use]
    pub fn new(reason: impl Into<String>) -> CorruptCheckpoint {
        CorruptCheckpoint { reason: reason.into() }
    }
}
