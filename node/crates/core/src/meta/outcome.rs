//! The results of meta commands.

use std::fmt;
use std::sync::Arc;

use super::access::InvalidAccess;
use super::foreign::ForeignRefusal;
use super::members::MemberState;
use crate::ids::{Epoch, GroupId, NodeId, ProducerId, ViewId};
use crate::sequence::Drawn;
use crate::stream::Stream;
use crate::view::{View, ViewEntry};

/// The result of applying a meta command. It is identical on every replica and is returned to the
/// proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaOutcome {
    /// The stream was created.
    StreamCreated(Arc<Stream>),
    /// A stream with this name already exists; nothing changed.
    StreamExists {
        /// The name.
        name: String,
    },
    /// There are too few nodes or sites for the stream's survival goal or locality; nothing
    /// changed.
    GoalUnsatisfiable {
        /// A user-facing description of the required and available nodes.
        reason: String,
    },
    /// The stream was dropped.
    StreamDropped(Arc<Stream>),
    /// The dropped stream has a name again.
    StreamUndropped(Arc<Stream>),
    /// The events of the dropped stream can no longer be brought back.
    StreamPurged(Arc<Stream>),
    /// The entry violates a limit of its format; nothing changed.
    Invalid {
        /// The violated rule.
        reason: String,
    },
    /// The producer was dropped.
    ProducerDropped,
    /// There is no such producer; nothing changed.
    ProducerUnknown {
        /// The name.
        name: String,
    },
    /// There is no such stream; nothing changed.
    StreamUnknown {
        /// The name.
        name: String,
    },
    /// The command was a no-op, and that is not an error.
    NothingToDo,
    /// The producer has a new epoch. Earlier epochs are fenced as it reaches each partition.
    ProducerOpened {
        /// The producer's id, which is the same in every epoch.
        id: ProducerId,
        /// The new epoch, starting at 1.
        epoch: Epoch,
    },
    /// The producer's epochs are exhausted; nothing changed.
    ProducerEpochsExhausted {
        /// The name.
        name: String,
    },
    /// The view was created and can be queried.
    ViewCreated(Arc<View>),
    /// A new generation of the view is being built alongside the current one.
    ViewBuilding {
        /// The generation to build.
        next: Arc<View>,
        /// The build that this one supersedes. The shell must delete its state.
        abandoned: Option<Arc<View>>,
    },
    /// A generation of the view became current.
    ViewSwitched {
        /// The current generation.
        view: Arc<View>,
        /// The generations that it supersedes. The shell must delete their state.
        ended: Vec<Arc<View>>,
    },
    /// The generation being built was discarded before any query saw it. The shell must delete its
    /// state.
    ViewCancelled(Arc<View>),
    /// The view was resumed.
    ViewResumed {
        /// The name.
        name: String,
        /// The number of times the view has been resumed.
        resumed: u32,
    },
    /// The view was dropped. The shell must delete the state of its generations.
    ViewDropped(ViewEntry),
    /// The name is taken by a view; nothing changed.
    ViewExists {
        /// The name.
        name: String,
    },
    /// There is no such view; nothing changed.
    ViewUnknown {
        /// The name.
        name: String,
    },
    /// The name belongs to another kind of table; nothing changed.
    NameTaken {
        /// The name.
        name: String,
        /// The kind of table that has the name.
        what: TableKind,
    },
    /// Other views depend on the stream or view; nothing changed.
    HasDependants {
        /// The stream or view.
        name: String,
        /// The dependent views, sorted by name.
        dependants: Vec<String>,
    },
    /// The view reads a stream or view that does not exist; nothing changed.
    ReadsUnknown {
        /// The missing stream or view.
        name: String,
    },
    /// The view would create a dependency cycle; nothing changed.
    ReadsItself {
        /// The view.
        name: String,
        /// The input through which the view would read itself.
        through: String,
    },
    /// One partition of the generation has caught up, but others have not.
    ViewPartBuilt {
        /// The name.
        name: String,
        /// The generation.
        id: ViewId,
        /// The number of partitions that have not caught up.
        left: u32,
    },
    /// The node is a member.
    Joined {
        /// The node's id, which is the same for every join with the same token.
        node: NodeId,
    },
    /// The cluster is full, or the node does not support its version; nothing changed.
    JoinRefused {
        /// A user-facing explanation.
        reason: String,
    },
    /// The member's registration was updated, and it is marked alive.
    Announced,
    /// There is no such member; nothing changed.
    MemberUnknown {
        /// The id.
        node: NodeId,
    },
    /// The member has been removed permanently; nothing changed.
    MemberRemoved {
        /// The id.
        node: NodeId,
    },
    /// The command is not valid for this member; nothing changed.
    MemberRefused {
        /// The id.
        node: NodeId,
        /// A user-facing explanation.
        reason: String,
    },
    /// The member's state or liveness changed.
    MemberChanged {
        /// The id.
        node: NodeId,
        /// The member's current state.
        state: MemberState,
    },
    /// The group's placement changed.
    Placed {
        /// The group.
        group: GroupId,
    },
    /// The cluster version was raised.
    VersionRaised {
        /// The version.
        version: u32,
    },
    /// A member does not support the version; nothing changed.
    VersionRefused {
        /// The version.
        version: u32,
        /// A user-facing explanation that names the member.
        reason: String,
    },
    /// Roles, grants, owners or policies changed.
    AccessChanged,
    /// The access command was rejected; nothing changed.
    AccessRefused(InvalidAccess),
    /// The schema was created.
    SchemaCreated {
        /// The name.
        name: String,
    },
    /// The schema was dropped.
    SchemaDropped,
    /// The command does not fit the existing schemas; nothing changed.
    SchemaRefused(SchemaRefusal),
    /// The stream has its new definition.
    StreamAltered,
    /// The stream or its readers changed after the change was prepared; nothing changed.
    AlterOutdated {
        /// The stream.
        name: String,
    },
    /// The view has its new name.
    ViewRenamed,
    /// A foreign object was created, changed or dropped.
    ForeignChanged {
        /// Its key.
        key: String,
    },
    /// The tiered files of a partition changed.
    TierChanged {
        /// The name of the cluster's directory in the store.
        token: u64,
        /// The id of the upload, if one has begun.
        upload: u64,
    },
    /// The command does not fit the foreign objects; nothing changed.
    ForeignRefused(ForeignRefusal),
    /// The indexes or the change log of a view were changed.
    ViewAltered,
    /// The plan of a dataflow was stored.
    ViewPlanned,
    /// A hold was confirmed, events were released, or flushed copies were recorded.
    HoldsChanged,
    /// A command has changed at most the [rounds](super::rounds) of shards.
    RoundsChanged,
    /// A command has changed at most the [sessions](super::sessions).
    SessionsChanged,
    /// A sequence or a comment was changed.
    ObjectChanged,
    /// Values of a sequence were drawn for the proposer.
    Drawn(Drawn),
    /// A sequence and another relation would have the same name; nothing changed.
    RelationExists {
        /// The name.
        name: String,
    },
    /// A deletion would build a view again that includes released events; nothing changed.
    WouldLoseHistory {
        /// The view.
        view: String,
    },
    /// A conflicting change was made after a guarded command was checked; nothing changed.
    GuardOutdated,
    /// The view or its readers changed after the rename was prepared; nothing changed.
    RenameOutdated {
        /// The view.
        name: String,
    },
}

impl MetaOutcome {
    /// Returns true for the outcomes of frequent commands after which a node has nothing to
    /// reconcile.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        matches!(self, MetaOutcome::RoundsChanged | MetaOutcome::Drawn(_))
    }
}

/// The reason why a command does not fit the existing schemas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaRefusal {
    /// The name is taken.
    #[error("schema \"{name}\" exists already")]
    Exists {
        /// The schema.
        name: String,
    },
    /// There is no such schema.
    #[error("schema \"{name}\" does not exist")]
    Unknown {
        /// The schema.
        name: String,
    },
    /// The schema cannot be dropped.
    #[error("schema \"{name}\" has streams or views; drop them first, or add CASCADE")]
    NotEmpty {
        /// The schema.
        name: String,
    },
    /// No further schema can be created.
    #[error("the limit of {count_max} schemas has been reached")]
    TooMany {
        /// The limit.
        count_max: usize,
    },
}

/// The kind of object that a table name refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableKind {
    /// A stream.
    Stream,
    /// A view.
    View,
}

impl fmt::Display for TableKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TableKind::Stream => "stream",
            TableKind::View => "view",
        })
    }
}
