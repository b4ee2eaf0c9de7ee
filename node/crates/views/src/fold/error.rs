//! Errors of view maintenance.

use alluvium_core::ids::Offset;

use crate::aggregate::{StateError, UnsupportedAggregate};
use crate::group::KeyError;

/// An error folding events or reading groups. After any error other than [`FoldError::OutOfOrder`]
/// and [`FoldError::Poisoned`], the state that was being modified must be reopened from its last
/// checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum FoldError {
    /// The events do not start at the next offset.
    #[error("expected events from offset {expected}, got {found}")]
    OutOfOrder {
        /// The next offset.
        expected: Offset,
        /// The offset that was given.
        found: Offset,
    },
    /// An event cannot be folded, and the view is configured to stop on errors. All earlier events
    /// are folded.
    #[error(
        "the event at {offset} cannot be applied: {reason}; RESUME VIEW will stop there again, and \
         CREATE OR REPLACE … WITH (on_error = 'quarantine') skips it"
    )]
    Poisoned {
        /// The offset of the event.
        offset: Offset,
        /// The error that the event caused.
        reason: String,
    },
    /// The stored groups could not be read.
    #[error("read stored groups")]
    Stored(#[from] StoredError),
    /// The temporary storage of a read failed. The view's state is intact.
    #[error("{0}")]
    Overflow(String),
    /// A stored group is corrupt.
    #[error("a stored group is damaged: {reason}")]
    Damaged {
        /// A description of the problem.
        reason: String,
    },
    /// An aggregate of a group cannot be computed.
    #[error(transparent)]
    State(#[from] StateError),
    /// The definition is inconsistent with its expressions.
    #[error(transparent)]
    Definition(#[from] DefinitionError),
    /// An earlier error left the state inconsistent.
    #[error("an earlier error left the view's state unusable; it must be reopened")]
    Broken,
}

/// An error reading stored groups.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StoredError(pub String);

/// An invalid view definition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DefinitionError {
    /// A grouping key, or a value for one, has the wrong type.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// An aggregate cannot be maintained incrementally.
    #[error(transparent)]
    Aggregate(#[from] UnsupportedAggregate),
    /// The aggregates cannot be numbered with 16 bits.
    #[error("a view can have at most 65,535 aggregates; split it into several views")]
    TooManyAggregates,
    /// The window is invalid.
    #[error("{0}")]
    Window(&'static str),
    /// An expression returned a type other than the declared one.
    #[error("the expression of column {column} returned {found}, expected {expected}")]
    Expression {
        /// The column name.
        column: String,
        /// The declared type.
        expected: String,
        /// The actual type.
        found: String,
    },
}

/// An error opening checkpointed state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CorruptState {
    /// The state has another encoding version or belongs to another definition, and must be
    /// rebuilt.
    #[error("the stored state has a different {what}")]
    Incompatible {
        /// The part that differs.
        what: &'static str,
    },
    /// The view's metadata row is malformed.
    #[error("the stored row of the view is malformed")]
    Malformed,
    /// The definition is invalid.
    #[error(transparent)]
    Definition(#[from] DefinitionError),
}

impl From<KeyError> for FoldError {
    fn from(error: KeyError) -> FoldError {
        match error {
            KeyError::Malformed => FoldError::Damaged { reason: error.to_string() },
            KeyError::Type(_) | KeyError::Column { .. } => FoldError::Definition(error.into()),
        }
    }
}

impl CorruptState {
    /// The error for state with another fingerprint.
    pub const OTHER_DEFINITION: CorruptState = CorruptState::Incompatible { what: "definition" };
}
