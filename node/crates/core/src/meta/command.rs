//! The commands of the meta group. `command_codec` has their encoding.

use super::access::AccessCommand;
use super::alter::AlterStream;
use super::change_logs::SetChangeLog;
use super::deletions::DeletionStep;
use super::foreign::{ForeignChange, ForeignCommand};
use super::growth::GrowthReport;
use super::holds::HoldChange;
use super::inheritance::Inheritance;
use super::members::{Addresses, Locality, MemberState};
use super::objects::ObjectCommand;
use super::rename::RenameView;
use super::revision::{GuardedKind, Revision};
use super::sessions::SessionChange;
use super::stored_plans::StorePlan;
use super::tier::TierChange;
use crate::foreign::Definition;
use crate::ids::{GroupId, Index, NodeId, PartitionNumber, StreamId, ViewId};
use crate::index::IndexChange;
use crate::stream::StreamDefinition;
use crate::time::Time;
use crate::transaction_id::TransactionId;
use crate::view::ViewDefinition;

/// A command in the meta group's Raft log.
/// An invalid name or definition fails to decode, so commands are proposed only through
/// [`super::Meta::admit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaCommand {
    /// Creates a stream.
    CreateStream {
        /// The stream's definition.
        definition: StreamDefinition,
        /// If true, an existing stream with this name is not an error.
        if_not_exists: bool,
        /// The proposer's time.
        created_at: Time,
    },
    /// Drops a stream and deletes its events at once.
    DropStream {
        /// The stream's name.
        name: String,
        /// If true, a missing stream is not an error.
        if_exists: bool,
    },
    /// Drops a stream, but keeps its events so that it can be brought back.
    DropStreamKeeping {
        /// The stream's name.
        name: String,
        /// If true, a missing stream is not an error.
        if_exists: bool,
        /// The proposer's time.
        dropped_at: Time,
        /// The time from which the events may be deleted.
        purge_at: Time,
    },
    /// Brings a dropped stream back.
    UndropStream {
        /// The dropped stream.
        id: StreamId,
        /// The name that the stream gets, which must be free.
        name: String,
    },
    /// Deletes the events of a dropped stream.
    PurgeStream {
        /// The dropped stream.
        id: StreamId,
    },
    /// Drops a producer. The name then opens a new producer, which starts at sequence 0.
    DropProducer {
        /// The producer's name.
        name: String,
        /// If true, a missing producer is not an error.
        if_exists: bool,
    },
    /// Creates a producer, or raises the epoch of an existing one.
    OpenProducer {
        /// The producer's name.
        name: String,
    },
    /// Creates a view, or a new generation of an existing one.
    CreateView {
        /// The view's definition.
        definition: ViewDefinition,
        /// If true, an existing view with this name is left unchanged and is not an error.
        if_not_exists: bool,
        /// If true, an existing view is replaced: immediately if the new generation needs no
        /// backfill, otherwise once it has caught up.
        or_replace: bool,
        /// The proposer's time.
        created_at: Time,
    },
    /// Makes a generation that has caught up the current one. A no-op unless that generation is
    /// being built.
    SwitchView {
        /// The view's name.
        name: String,
        /// The generation.
        id: ViewId,
    },
    /// Drops a view and its state.
    DropView {
        /// The view's name.
        name: String,
        /// If true, a missing view is not an error.
        if_exists: bool,
    },
    /// Builds a new generation of a view from the log, alongside the current one.
    RebuildView {
        /// The view's name.
        name: String,
        /// The proposer's time.
        created_at: Time,
    },
    /// Builds a generation in PostgreSQL's dialect to replace one in the original dialect. It does
    /// nothing unless `id` is the view's only generation.
    UpgradeView {
        /// The view's name.
        name: String,
        /// The generation to replace.
        id: ViewId,
        /// The proposer's time.
        created_at: Time,
    },
    /// Resumes a parked view.
    ResumeView {
        /// The view's name.
        name: String,
    },
    /// Cancels a build. Discards the next generation, or drops the view if its first generation has
    /// not caught up.
    CancelView {
        /// The view's name.
        name: String,
    },
    /// Adds a new node and assigns its id. Idempotent: the same token gets the same id.
    Join {
        /// The random token that identifies the node's data directory.
        token: u128,
        /// The node's display name.
        name: String,
        /// The node's advertised addresses.
        addresses: Addresses,
        /// The node's locality.
        locality: Locality,
        /// The lowest and highest cluster versions that the node supports.
        versions: (u32, u32),
        /// The proposer's time.
        at: Time,
    },
    /// Updates a member's registration and marks it alive, after it starts or becomes reachable
    /// again.
    Announce {
        /// The node's id.
        node: NodeId,
        /// The token with which the node joined.
        token: u128,
        /// The node's display name.
        name: String,
        /// The node's advertised addresses.
        addresses: Addresses,
        /// The node's locality.
        locality: Locality,
        /// The lowest and highest cluster versions that the node supports.
        versions: (u32, u32),
        /// The proposer's time.
        at: Time,
    },
    /// Changes a member's lifecycle state.
    SetMemberState {
        /// The member's id.
        node: NodeId,
        /// The new state.
        state: MemberState,
        /// The proposer's time.
        at: Time,
    },
    /// Records that a member timed out or came back.
    SetAlive {
        /// The member's id.
        node: NodeId,
        /// True if the member is alive.
        alive: bool,
        /// The proposer's time.
        at: Time,
    },
    /// Sets a group's desired voters and preferred leader.
    Place {
        /// The group's id.
        group: GroupId,
        /// The desired voters.
        wanted: Vec<NodeId>,
        /// The preferred leader, which must be in `wanted`.
        leader: NodeId,
    },
    /// Reports a group's actual voters, from its leader. Ignored if the catalog has a report from a
    /// later index of the group's log, since a deposed leader's report can arrive late.
    Moved {
        /// The group's id.
        group: GroupId,
        /// The group's current voters.
        voters: Vec<NodeId>,
        /// The leader's applied index in the group's log at the time of the report.
        as_of: Index,
        /// The [`super::Placement::placed_at`] of the placement that the leader was acting on.
        by: Index,
    },
    /// Reports, from a partition's leader, that a view generation has caught up in that partition.
    /// Once all partitions have, the generation becomes current.
    PartCaughtUp {
        /// The view's name.
        name: String,
        /// The generation.
        id: ViewId,
        /// The partition of the source stream.
        partition: PartitionNumber,
    },
    /// Raises the cluster version.
    RaiseVersion {
        /// The new version.
        version: u32,
    },
    /// Changes roles, grants, owners or policies.
    Access(AccessCommand),
    /// Creates a schema.
    CreateSchema {
        /// The schema's name.
        name: String,
        /// If true, an existing schema with this name is not an error.
        if_not_exists: bool,
    },
    /// Drops a schema that has no streams or views.
    DropSchema {
        /// The schema's name.
        name: String,
        /// If true, a missing schema is not an error.
        if_exists: bool,
    },
    /// Renames a view.
    RenameView(RenameView),
    /// Changes a stream's definition.
    AlterStream(AlterStream),
    /// Prepares or ends the deletion of events in a transaction.
    Deletion {
        /// The attempt to commit.
        id: TransactionId,
        /// The step.
        step: DeletionStep,
    },
    /// Changes the indexes of a view's generations that are dataflows.
    IndexView {
        /// The view's name.
        name: String,
        /// The index to create or drop.
        change: IndexChange,
    },
    /// Sets the change log of a view.
    SetChangeLog(SetChangeLog),
    /// Changes a secret, server, foreign table, source or sink.
    Foreign(ForeignCommand),
    /// Confirms a hold, releases events, or reports the flushed copies of dataflows.
    Holds(HoldChange),
    /// Deletes events or replaces a fold, and lets folds keep their history.
    Inherit(Box<Inheritance>),
    /// Stores the plan of a dataflow.
    StorePlan(StorePlan),
    /// Ends a phase in the growth of a stream.
    Growth(GrowthReport),
    /// Changes a sequence or a comment, or replaces a rewritten table.
    Object(ObjectCommand),
    /// Changes the sessions of clients, or their advisory locks.
    Session(SessionChange),
    /// Changes the tiered files of a partition.
    Tier {
        /// The partition's group.
        group: GroupId,
        /// The change.
        change: TierChange,
    },
    /// Creates an object with an owning role.
    Owned {
        /// The owning role.
        owner: String,
        /// The command that creates it.
        create: Box<MetaCommand>,
    },
    /// Makes a change, unless one that conflicts with it was made after it was checked.
    Guarded {
        /// The revision from before the check.
        seen: Revision,
        /// A command that [needs a guard](MetaCommand::needs_guard).
        change: Box<MetaCommand>,
    },
}

impl MetaCommand {
    /// Returns true if the command needs a [`MetaCommand::Guarded`] around it.
    #[must_use]
    pub fn needs_guard(&self) -> bool {
        self.guarded_kind().is_some() || self.can_discard_state()
    }

    /// Returns true if the command can make a dataflow be built again.
    pub(super) fn can_discard_state(&self) -> bool {
        if let MetaCommand::Owned { create, .. } = self {
            return create.can_discard_state();
        }
        matches!(
            self,
            MetaCommand::AlterStream(_)
                | MetaCommand::CreateView { or_replace: true, .. }
                | MetaCommand::Object(ObjectCommand::Widen { .. })
                | MetaCommand::RebuildView { .. }
                | MetaCommand::RenameView(_)
                | MetaCommand::Inherit(_)
        )
    }

    /// Returns the kind of a command that can conflict with a policy or a change of a table.
    #[must_use]
    pub fn guarded_kind(&self) -> Option<GuardedKind> {
        #[allow(clippy::wildcard_enum_match_arm, reason = "few commands concern policies")]
        match self {
            MetaCommand::Owned { create, .. } => create.guarded_kind(),
            MetaCommand::Access(AccessCommand::CreatePolicy { .. }) => Some(GuardedKind::Policy),
            MetaCommand::AlterStream(_)
            | MetaCommand::Object(ObjectCommand::Replace { .. } | ObjectCommand::Widen { .. })
            | MetaCommand::DropStream { .. }
            | MetaCommand::DropStreamKeeping { .. }
            | MetaCommand::UndropStream { .. }
            | MetaCommand::CreateView { or_replace: true, .. }
            | MetaCommand::Inherit(_)
            | MetaCommand::RenameView(_)
            | MetaCommand::CancelView { .. }
            | MetaCommand::DropView { .. } => Some(GuardedKind::Table),
            _ => None,
        }
    }

    /// Returns the name that the command gives to a stream or view.
    pub(super) fn new_table_name(&self) -> Option<&str> {
        #[allow(clippy::wildcard_enum_match_arm, reason = "few commands name a table")]
        match self {
            MetaCommand::CreateStream { definition, .. } => Some(&definition.name),
            MetaCommand::CreateView { definition, .. } => Some(&definition.name),
            MetaCommand::UndropStream { name, .. } => Some(name),
            MetaCommand::Object(ObjectCommand::Replace { rename, .. }) => {
                Some(&rename.definition.name)
            }
            MetaCommand::RenameView(rename) => Some(&rename.new_name),
            MetaCommand::AlterStream(alter) => Some(&alter.definition.name),
            MetaCommand::Foreign(ForeignCommand {
                name,
                change: ForeignChange::Create(Definition::Table(_)),
            }) => Some(name),
            _ => None,
        }
    }
}
