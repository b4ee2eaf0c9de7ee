//! The interface between the SQL engine and the node that it runs in.
//!
//! [`Host`] combines one trait per job. Tests use the in-memory implementation
//! [`MemHost`](crate::testing::MemHost).

mod catalog;
mod consumers;
mod foreign;
pub mod guard;
mod remote;
pub mod roles;
pub mod streams;
mod system;
pub mod transactions;
mod views;

use std::fmt::Debug;
use std::time::Duration;

use alluvium_core::meta::{ForeignRefusal, SchemaRefusal};
use alluvium_sql::error::{ErrorKind, SqlError, SqlState};

use self::roles::RoleHost;
use self::transactions::TransactionHost;

pub use self::catalog::CatalogHost;
pub use self::consumers::{ConsumerHost, ConsumerRow};
pub use self::foreign::{ForeignHost, SourceAudit};
pub use self::remote::Workers;
pub use self::streams::StreamHost;
pub use self::system::{
    MoveRow, NodeRow, PartitionRow, ProducerRow, QuarantineRow, QueryRow, SegmentRow, SystemHost,
    ViewRow,
};
pub use self::views::{
    CutRead, CutSource, GroupRead, ViewHistory, ViewHost, ViewPartition, ViewRead, outdated_notice,
    quarantine_notice, quarantined_rows_notice,
};
pub use alluvium_dataflow::pins::Freshness;
pub use alluvium_dataflow::pins::{ColumnStatistics, PartitionPin, SegmentPin, TailPin};
pub use alluvium_dataflow::pins::{FragmentOutput, RemotePartition};
pub use alluvium_sql::parser::view::ViewChange;

/// All services that the engine needs from its node. It is implemented for every type that
/// implements the supertraits.
pub trait Host:
    CatalogHost
    + StreamHost
    + ViewHost
    + SystemHost
    + RoleHost
    + ForeignHost
    + ConsumerHost
    + TransactionHost
    + Debug
    + 'static
{
}

impl<T> Host for T where
    T: CatalogHost
        + StreamHost
        + ViewHost
        + SystemHost
        + RoleHost
        + ForeignHost
        + ConsumerHost
        + TransactionHost
        + Debug
        + 'static
{
}

/// An error from the host.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The stream does not exist.
    #[error("stream \"{name}\" does not exist")]
    UnknownStream {
        /// The requested name.
        name: String,
    },
    /// A stream with this name already exists.
    #[error("stream \"{name}\" exists already")]
    StreamExists {
        /// The requested name.
        name: String,
    },
    /// The stream was altered after the statement had resolved its names, and before it had any
    /// effect.
    #[error("\"{name}\" was altered during the statement; try again")]
    StreamChanged {
        /// The stream's name.
        name: String,
    },
    /// The view does not exist.
    #[error("view \"{name}\" does not exist")]
    UnknownView {
        /// The requested name.
        name: String,
    },
    /// A view or stream with this name already exists.
    #[error("{what} \"{name}\" exists already")]
    NameTaken {
        /// The requested name.
        name: String,
        /// The kind of the existing object: `view` or `stream`.
        what: &'static str,
    },
    /// Views depend on the object.
    #[error("\"{name}\" is read by {}; drop or replace them first", .dependants.join(", "))]
    HasDependants {
        /// The requested name.
        name: String,
        /// The names of the dependent views.
        dependants: Vec<String>,
    },
    /// The change does not fit the existing schemas.
    #[error(transparent)]
    Schema(#[from] SchemaRefusal),
    /// The change does not fit the existing foreign objects.
    #[error(transparent)]
    Foreign(#[from] ForeignRefusal),
    /// No query with this id is running.
    #[error("query \"{id}\" is not running; system.queries lists the running queries")]
    UnknownQuery {
        /// The requested id.
        id: String,
    },
    /// The request is invalid.
    #[error("{reason}")]
    Invalid {
        /// The problem and its remedy.
        reason: String,
    },
    /// Backpressure: too much work is pending. A later retry may succeed.
    #[error("{reason}")]
    Busy {
        /// The exhausted resource.
        reason: String,
        /// The delay before a retry.
        retry_after: Duration,
    },
    /// A resource such as the disk is full, and waiting will not free it.
    #[error("{reason}")]
    Full {
        /// The exhausted resource.
        reason: String,
    },
    /// The node cannot serve the request, for example because a partition is damaged or the node is
    /// shutting down.
    #[error("{reason}")]
    Unavailable {
        /// The cause.
        reason: String,
    },
    /// Some or all rows may have been appended, so a retry may duplicate them.
    #[error("{reason}")]
    InDoubt {
        /// A description of the unknown outcome.
        reason: String,
    },
    /// An `as of` frontier refers to events that retention has deleted or that do not exist yet.
    #[error("{reason}")]
    OutOfRange {
        /// The requested offset and the available range.
        reason: String,
    },
}

impl From<HostError> for SqlError {
    fn from(error: HostError) -> SqlError {
        let reason = error.to_string();
        match error {
            HostError::StreamChanged { .. } => SqlError::outdated(reason),
            HostError::UnknownStream { .. }
            | HostError::UnknownView { .. }
            | HostError::Foreign(ForeignRefusal::Unknown(_))
            | HostError::UnknownQuery { .. } => SqlError::not_found(reason),
            HostError::StreamExists { .. }
            | HostError::NameTaken { .. }
            | HostError::Foreign(ForeignRefusal::Exists(_)) => SqlError::already_exists(reason),
            HostError::Schema(SchemaRefusal::Unknown { .. }) => {
                SqlError::not_found(reason).with_state(SqlState::UndefinedSchema)
            }
            HostError::Schema(SchemaRefusal::Exists { .. }) => {
                SqlError::already_exists(reason).with_state(SqlState::DuplicateSchema)
            }
            HostError::Invalid { .. } => {
                SqlError::new(ErrorKind::InvalidArgument, reason).classified()
            }
            HostError::HasDependants { .. }
            | HostError::Foreign(ForeignRefusal::InUse(..) | ForeignRefusal::TooMany)
            | HostError::Schema(SchemaRefusal::NotEmpty { .. } | SchemaRefusal::TooMany { .. }) => {
                SqlError::new(ErrorKind::InvalidArgument, reason)
            }
            HostError::Busy { retry_after, .. } => {
                SqlError::exhausted(reason).with_retry_after(Some(retry_after))
            }
            HostError::Full { .. } => SqlError::exhausted(reason),
            HostError::Unavailable { .. } => SqlError::unavailable(reason),
            HostError::InDoubt { .. } => SqlError::in_doubt(reason),
            HostError::OutOfRange { .. } => SqlError::out_of_range(reason),
        }
    }
}
