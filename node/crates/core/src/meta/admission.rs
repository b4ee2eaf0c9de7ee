//! The check that every command passes before it is proposed.
//!
//! A committed entry cannot be taken back, and every replica applies it again at each start. So a
//! command is encoded and decoded first, and only bytes that decode reach the log.

use bytes::Bytes;

use super::{ClusterVersionTooLow, Meta, MetaCommand, command_codec};

/// The reason why a command was not proposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotAdmitted {
    /// The command exceeds a limit or is malformed. A retry fails in the same way.
    #[error("{reason}")]
    Invalid {
        /// The violated rule.
        reason: String,
    },
    /// Some member may not understand the command yet.
    #[error(transparent)]
    ClusterVersionTooLow(#[from] ClusterVersionTooLow),
}

impl Meta {
    /// Returns the log entry for a command, which every member can decode and apply.
    ///
    /// # Errors
    /// Fails if the command is invalid or requires a newer cluster version.
    pub fn admit(&self, command: &MetaCommand) -> Result<Bytes, NotAdmitted> {
        let entry = command.encode_valid()?;
        self.check_cluster_version(command)?;
        Ok(entry)
    }
}

impl MetaCommand {
    /// Encodes the command and checks that it decodes.
    ///
    /// # Errors
    /// Returns [`NotAdmitted::Invalid`] if it does not.
    pub fn encode_valid(&self) -> Result<Bytes, NotAdmitted> {
        let entry = self.encode();
        match command_codec::decode(&entry) {
            Ok(_) => Ok(entry),
            Err(malformed) => Err(NotAdmitted::Invalid { reason: malformed.to_string() }),
        }
    }
}
