//! The meta group's state and the application of commands to it.
//!
//! Invariants: an id is never reused, even after its object is dropped. Every partition's group,
//! and the meta group, has a placement.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::access::{Access, AccessCommand, InvalidAccess, SCHEMA_KEY_PREFIX, schema_key};
use super::checkpoint;
use super::command::MetaCommand;
use super::command_codec;
use super::deletions::Deletions;
use super::dropped::DroppedStream;
use super::holds::Holds;
use super::members::{Member, Members, Registration};
use super::names::is_anonymous_producer;
use super::objects::{ObjectCommand, SequenceChange};
use super::outcome::{MetaOutcome, TableKind};
use super::placement::{Placement, Placements, Report, unmet_goal};
use super::rename::RenameView;
use super::revision::Revision;
use super::rounds::Runs;
use super::sessions::{SessionChange, Sessions};
use super::shard_placement::ShardPlacement;
use super::tier::TierCatalog;
use super::version::{KEEPS_HISTORY, VIEW_BINDINGS};
use super::views::{CreateView, Views};
use crate::codec::Malformed;
use crate::comment::{Commented, Comments};
use crate::foreign::ForeignCatalog;
use crate::ids::{Epoch, GroupId, Index, NodeId, ProducerId, StreamId, ViewId};
use crate::replica::{CorruptCheckpoint, CorruptCommand, Machine};
use crate::sequence::Sequences;
use crate::stream::{Stream, StreamDefinition};
use crate::time::Time;
use crate::view::ViewEntry;

/// The ids of the created schemas, by name. No stream has the same id as a schema.
pub type SchemaCatalog = Arc<BTreeMap<String, u64>>;

pub(super) const FIRST_ID: u64 = 1;
const FIRST_EPOCH: Epoch = Epoch(1);

/// Producer ids skipped on restore, because the original cluster may have assigned them after the
/// backup. Those producers may still be running. If a new producer shared an id with one of them,
/// its batches would be mistaken for retries.
const PRODUCER_IDS_SKIPPED: u64 = 1 << 32;

/// Producer epochs skipped on restore, because the original cluster may have started them after the
/// backup. This allows for more than one per second for half a year. The latest of them may still
/// be sending, and an epoch opened in the new cluster must fence it.
const EPOCHS_SKIPPED: u32 = 1 << 24;

/// The number of anonymous producers whose names the catalog remembers. One that is still running
/// when its name is forgotten goes on under its id.
pub const ANONYMOUS_PRODUCERS_MAX: usize = 1_000;

/// The catalog, membership and placements. The default is the state of a new cluster: empty, with
/// the meta group on the first node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    pub(super) next_stream: u64,
    pub(super) next_group: u64,
    pub(super) next_producer: u64,
    pub(super) schemas: SchemaCatalog,
    pub(super) streams: BTreeMap<String, Arc<Stream>>,
    pub(super) dropped: BTreeMap<StreamId, DroppedStream>,
    pub(super) deletions: Deletions,
    pub(super) producers: BTreeMap<String, Producer>,
    /// The reverse index of `producers`.
    pub(super) producer_names: BTreeMap<ProducerId, String>,
    pub(super) views: Views,
    pub(super) sequences: Arc<Sequences>,
    pub(super) comments: Arc<Comments>,
    pub(super) foreign: ForeignCatalog,
    pub(super) tier: Arc<TierCatalog>,
    pub(super) holds: Arc<Holds>,
    pub(super) shard_placement: Arc<ShardPlacement>,
    pub(super) runs: Arc<Runs>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) members: Members,
    pub(super) placements: Placements,
    /// The stored value of [`Meta::last_exempt_stream`].
    pub(super) last_exempt_stream: Option<StreamId>,
    /// The newest generation at the time at which the cluster reached [`VIEW_BINDINGS`].
    pub(super) last_unbound_view: Option<ViewId>,
    pub(super) revision: Revision,
    /// In an `Arc`, so that authorization checks can share it.
    pub(super) access: Arc<Access>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Producer {
    pub id: ProducerId,
    pub epoch: Epoch,
}

impl Default for Meta {
    fn default() -> Meta {
        Meta {
            next_stream: FIRST_ID,
            // Group 0 is the meta group itself.
            next_group: GroupId::META.0 + 1,
            next_producer: FIRST_ID,
            schemas: SchemaCatalog::default(),
            streams: BTreeMap::new(),
            dropped: BTreeMap::new(),
            deletions: Deletions::default(),
            producers: BTreeMap::new(),
            producer_names: BTreeMap::new(),
            views: Views::default(),
            sequences: Arc::default(),
            comments: Arc::default(),
            foreign: ForeignCatalog::default(),
            tier: Arc::default(),
            holds: Arc::default(),
            shard_placement: Arc::default(),
            runs: Arc::default(),
            sessions: Arc::default(),
            members: Members::default(),
            placements: Placements::default(),
            last_exempt_stream: None,
            last_unbound_view: None,
            revision: Revision::default(),
            access: Arc::default(),
        }
    }
}

impl Meta {
    /// Returns the streams by name.
    #[must_use]
    pub fn streams(&self) -> &BTreeMap<String, Arc<Stream>> {
        &self.streams
    }

    /// Looks up a stream.
    #[must_use]
    pub fn stream(&self, name: &str) -> Option<&Arc<Stream>> {
        self.streams.get(name)
    }

    /// Returns the views by name.
    #[must_use]
    pub fn views(&self) -> &BTreeMap<String, ViewEntry> {
        self.views.entries()
    }

    /// Returns the newest generation that `ALTER` of an older release may have bound to the wrong
    /// column.
    #[must_use]
    pub fn last_unbound_view(&self) -> Option<ViewId> {
        if VIEW_BINDINGS <= self.cluster_version() {
            return self.last_unbound_view;
        }
        self.views().values().map(|entry| entry.next.as_ref().unwrap_or(&entry.current).id).max()
    }

    /// Returns the counts of the guarded commands so far.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Looks up a view.
    #[must_use]
    pub fn view(&self, name: &str) -> Option<&ViewEntry> {
        self.views.entries().get(name)
    }

    /// Returns the sorted names of the views that read a stream or view.
    #[must_use]
    pub fn dependants(&self, name: &str) -> Vec<String> {
        self.views.dependants(name)
    }

    /// Returns the name of a producer.
    #[must_use]
    pub fn producer_name(&self, producer: ProducerId) -> Option<&str> {
        self.producer_names.get(&producer).map(String::as_str)
    }

    /// Returns the id and latest epoch of a producer.
    #[must_use]
    pub fn producer(&self, name: &str) -> Option<(ProducerId, Epoch)> {
        self.producers.get(name).map(|producer| (producer.id, producer.epoch))
    }

    /// Returns the ids of the producers whose state is kept until they are dropped.
    pub fn named_producers(&self) -> impl Iterator<Item = ProducerId> {
        let names = self.producer_names.iter();
        names.filter(|(_, name)| !is_anonymous_producer(name)).map(|(id, _)| *id)
    }

    /// Returns the members by id, including removed ones.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<NodeId, Member> {
        &self.members.rows
    }

    /// Looks up a member.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.rows.get(&node)
    }

    /// Returns the placements of all groups, starting with the meta group.
    #[must_use]
    pub fn placements(&self) -> &BTreeMap<GroupId, Placement> {
        self.placements.rows()
    }

    /// Looks up a group's placement.
    #[must_use]
    pub fn placement(&self, group: GroupId) -> Option<&Placement> {
        self.placements.rows().get(&group)
    }

    /// Returns the cluster version. Newer commands and messages are not used until it is raised.
    #[must_use]
    pub fn cluster_version(&self) -> u32 {
        self.members.version
    }

    /// Returns the highest version that all members support, or `None` if there are no members.
    #[must_use]
    pub fn max_supported_version(&self) -> Option<u32> {
        self.members.not_removed().map(|member| member.versions.1).min()
    }

    /// Returns the sessions that have advisory locks or temporary tables.
    #[must_use]
    pub fn sessions(&self) -> &Arc<Sessions> {
        &self.sessions
    }

    /// Returns the roles, grants, owners and policies.
    #[must_use]
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// Returns true if a stream or view has this name.
    #[must_use]
    pub fn is_table(&self, name: &str) -> bool {
        self.streams.contains_key(name) || self.view(name).is_some()
    }

    /// Returns the catalog for a new cluster that is restored from a backup or recovered from one
    /// node. The members are discarded, and all groups are placed on the first node.
    #[must_use]
    pub fn for_restored_cluster(&self) -> Meta {
        let members = Members { version: self.members.version, ..Members::default() };
        let groups = self.stored_streams().flat_map(|stream| stream.groups.iter().copied());
        let placements = Placements::on_first_node(groups);
        let next_producer = self.next_producer.saturating_add(PRODUCER_IDS_SKIPPED);
        let mut producers = self.producers.clone();
        for producer in producers.values_mut() {
            producer.epoch = Epoch(producer.epoch.0.saturating_add(EPOCHS_SKIPPED));
        }
        let foreign = self.paused_foreign();
        let holds = self.holds_without_reports();
        let runs = self.recovered_runs();
        Meta { next_producer, producers, foreign, holds, runs, members, placements, ..self.clone() }
    }

    fn create_stream(
        &mut self,
        definition: StreamDefinition,
        if_not_exists: bool,
        created_at: Time,
    ) -> MetaOutcome {
        let name = definition.name.clone();
        if self.view(&name).is_some() {
            return MetaOutcome::NameTaken { name, what: TableKind::View };
        }
        match (self.streams.contains_key(&name), if_not_exists) {
            (true, true) => return MetaOutcome::NothingToDo,
            (true, false) => return MetaOutcome::StreamExists { name },
            (false, _) => {}
        }
        if let Some(refusal) = self.refuse_topic(&definition, &name) {
            return refusal;
        }
        if let Some(reason) = unmet_goal(&definition, &self.members) {
            return MetaOutcome::GoalUnsatisfiable { reason };
        }
        let id = StreamId(allocate_id(&mut self.next_stream));
        let groups = (0..definition.partitions)
            .map(|_| GroupId(allocate_id(&mut self.next_group)))
            .collect();
        let stream = Arc::new(Stream { id, definition, groups, created_at });
        self.placements.create(&stream, &self.members);
        self.streams.insert(name, Arc::clone(&stream));
        MetaOutcome::StreamCreated(stream)
    }

    /// Drops a stream. `kept` holds the times of the drop and of the purge, if the events are kept.
    fn drop_stream(
        &mut self,
        name: String,
        if_exists: bool,
        kept: Option<(Time, Time)>,
    ) -> MetaOutcome {
        if self.view(&name).is_some() {
            return MetaOutcome::NameTaken { name, what: TableKind::View };
        }
        let dependants = self.dependants(&name);
        if !dependants.is_empty() {
            return MetaOutcome::HasDependants { name, dependants };
        }
        match (self.streams.remove(&name), if_exists) {
            (Some(stream), _) => {
                match kept {
                    Some((dropped_at, purge_at)) => {
                        let stream = Arc::clone(&stream);
                        self.keep_dropped(DroppedStream { stream, dropped_at, purge_at });
                    }
                    None => self.placements.remove(&stream.groups),
                }
                MetaOutcome::StreamDropped(stream)
            }
            (None, true) => MetaOutcome::NothingToDo,
            (None, false) => MetaOutcome::StreamUnknown { name },
        }
    }

    fn open_producer(&mut self, name: String) -> MetaOutcome {
        if let Some(producer) = self.producers.get_mut(&name) {
            // Each restore skips many epochs, so hundreds of successive restores can exhaust them.
            let Some(epoch) = producer.epoch.0.checked_add(1) else {
                return MetaOutcome::ProducerEpochsExhausted { name };
            };
            producer.epoch = Epoch(epoch);
            return MetaOutcome::ProducerOpened { id: producer.id, epoch: producer.epoch };
        }
        let producer =
            Producer { id: ProducerId(allocate_id(&mut self.next_producer)), epoch: FIRST_EPOCH };
        self.producer_names.insert(producer.id, name.clone());
        self.producers.insert(name, producer);
        if KEEPS_HISTORY <= self.cluster_version() {
            self.forget_oldest_anonymous_producers();
        }
        MetaOutcome::ProducerOpened { id: producer.id, epoch: producer.epoch }
    }

    fn forget_oldest_anonymous_producers(&mut self) {
        let names = self.producer_names.values().rev();
        let anonymous = names.filter(|name| is_anonymous_producer(name));
        let oldest: Vec<String> = anonymous.skip(ANONYMOUS_PRODUCERS_MAX).cloned().collect();
        for name in oldest {
            self.drop_producer(name, true);
        }
    }

    fn drop_producer(&mut self, name: String, if_exists: bool) -> MetaOutcome {
        match (self.producers.remove(&name), if_exists) {
            (Some(producer), _) => {
                self.producer_names.remove(&producer.id);
                MetaOutcome::ProducerDropped
            }
            (None, true) => MetaOutcome::NothingToDo,
            (None, false) => MetaOutcome::ProducerUnknown { name },
        }
    }

    fn execute(&mut self, index: Index, command: MetaCommand) -> MetaOutcome {
        if let Some(missing) = command.new_table_name().and_then(|name| self.missing_schema(name)) {
            return MetaOutcome::SchemaRefused(missing);
        }
        match self.foreign_obstacle(&command) {
            Some(refusal) => MetaOutcome::ForeignRefused(refusal),
            None => self.dispatch_with_dependents(index, command),
        }
    }

    pub(super) fn dispatch(&mut self, index: Index, command: MetaCommand) -> MetaOutcome {
        match command {
            MetaCommand::CreateStream { definition, if_not_exists, created_at } => {
                self.create_stream(definition, if_not_exists, created_at)
            }
            MetaCommand::DropStream { name, if_exists } => self.drop_stream(name, if_exists, None),
            MetaCommand::DropStreamKeeping { name, if_exists, dropped_at, purge_at } => {
                self.drop_stream(name, if_exists, Some((dropped_at, purge_at)))
            }
            MetaCommand::UndropStream { id, name } => self.undrop_stream(id, name),
            MetaCommand::PurgeStream { id } => self.purge_stream(id),
            MetaCommand::DropProducer { name, if_exists } => self.drop_producer(name, if_exists),
            MetaCommand::OpenProducer { name } => self.open_producer(name),
            MetaCommand::CreateView { definition, if_not_exists, or_replace, created_at } => {
                let create = CreateView { definition, if_not_exists, or_replace, created_at };
                self.views.create(create, &self.streams)
            }
            MetaCommand::SwitchView { name, id } => self.switch_view(name, id),
            MetaCommand::PartCaughtUp { name, id, partition } => {
                self.views.part_caught_up(name, id, partition, &self.streams)
            }
            MetaCommand::DropView { name, if_exists } => {
                self.views.drop_view(name, if_exists, &self.streams)
            }
            MetaCommand::RebuildView { name, created_at } => self.views.rebuild(name, created_at),
            MetaCommand::UpgradeView { name, id, created_at } => {
                self.views.upgrade(&name, id, created_at)
            }
            MetaCommand::ResumeView { name } => self.views.resume(name),
            MetaCommand::CancelView { name } => self.views.cancel(name),
            MetaCommand::SetChangeLog(command) => command.apply(&mut self.views),
            MetaCommand::IndexView { name, change } => {
                self.views.index(name, &change, self.cluster_version())
            }
            MetaCommand::Join { token, name, addresses, locality, versions, at } => {
                let joining = Registration { token, name, addresses, locality, versions, at };
                self.members.join(joining)
            }
            MetaCommand::Announce { node, token, name, addresses, locality, versions, at } => {
                let announced = Registration { token, name, addresses, locality, versions, at };
                self.members.announce(node, announced)
            }
            MetaCommand::SetMemberState { node, state, at } => {
                let held = self.placements.held_by(node);
                self.members.set_state(node, state, at, &held)
            }
            MetaCommand::SetAlive { node, alive, at } => self.members.set_alive(node, alive, at),
            MetaCommand::Place { group, wanted, leader } => {
                self.placements.place(group, wanted, leader, index, &self.members)
            }
            MetaCommand::Moved { group, voters, as_of, by } => {
                let report = Report { voters, as_of, by };
                self.placements.moved(group, report, &self.members)
            }
            MetaCommand::RaiseVersion { version } => self.raise_version(version),
            MetaCommand::CreateSchema { name, if_not_exists } => {
                self.create_schema(name, if_not_exists)
            }
            MetaCommand::DropSchema { name, if_exists } => self.drop_schema(name, if_exists),
            MetaCommand::RenameView(rename) => self.rename_view(&rename),
            MetaCommand::AlterStream(alter) => self.alter_stream(&alter),
            MetaCommand::Deletion { id, step } => self.step_deletion(id, step),
            MetaCommand::Tier { group, change } => self.change_tier(index, group, change),
            MetaCommand::Holds(change) => self.change_holds(change),
            MetaCommand::Inherit(change) => self.inherit(*change),
            MetaCommand::Session(change) => self.change_sessions(change),
            MetaCommand::StorePlan(command) => self.store_plan(&command),
            MetaCommand::Object(command) => self.change_object(index, command),
            MetaCommand::Growth(report) => self.record_growth(report),
            MetaCommand::Foreign(command) => self.change_foreign(command),
            MetaCommand::Access(command) => self.change_access(command),
            MetaCommand::Owned { owner, create } => self.create_owned(index, &owner, *create),
            MetaCommand::Guarded { seen, change } => self.execute_guarded(index, seen, *change),
        }
    }

    fn execute_guarded(
        &mut self,
        index: Index,
        seen: Revision,
        change: MetaCommand,
    ) -> MetaOutcome {
        if change.can_discard_state() && self.revision.has_loss_since(seen) {
            return MetaOutcome::GuardOutdated;
        }
        if change.guarded_kind().is_some_and(|kind| !self.revision.advance(kind, seen)) {
            return MetaOutcome::GuardOutdated;
        }
        self.execute(index, change)
    }

    fn change_sessions(&mut self, change: SessionChange) -> MetaOutcome {
        Arc::make_mut(&mut self.sessions).change(change);
        MetaOutcome::SessionsChanged
    }

    fn switch_view(&mut self, name: String, id: ViewId) -> MetaOutcome {
        if self.awaits_copies(id) {
            return MetaOutcome::NothingToDo;
        }
        let outcome = self.views.switch(name, id);
        // A statement may just have found that the former generation can be built again.
        if matches!(outcome, MetaOutcome::ViewSwitched { .. }) && self.holds.lost(id).is_some() {
            self.revision.count_loss();
        }
        outcome
    }

    fn rename_view(&mut self, rename: &RenameView) -> MetaOutcome {
        let outcome = self.views.rename(rename, &self.streams);
        if outcome == MetaOutcome::ViewRenamed {
            Arc::make_mut(&mut self.access).rename_table(&rename.name, &rename.new_name);
            let [from, to] =
                [&rename.name, &rename.new_name].map(|name| Commented::View(name.clone()));
            self.move_comments(&from, &to, &Some);
            // The edited queries may have other plans, so the nodes must report again.
            self.holds = self.holds_without_reports();
        }
        outcome
    }

    /// Returns true if `key` is the [`schema_key`] of an existing schema.
    pub(super) fn is_schema_key(&self, key: &str) -> bool {
        key.strip_prefix(SCHEMA_KEY_PREFIX).is_some_and(|name| self.schemas.contains_key(name))
    }

    fn change_access(&mut self, command: AccessCommand) -> MetaOutcome {
        let is_table = |name: &str| {
            self.is_relation(name) || self.is_schema_key(name) || self.is_foreign_key(name)
        };
        match self.access.execute(command, self.cluster_version(), &is_table) {
            Ok(next) if next == *self.access => MetaOutcome::NothingToDo,
            Ok(next) => {
                self.access = Arc::new(next);
                MetaOutcome::AccessChanged
            }
            Err(invalid) => MetaOutcome::AccessRefused(invalid),
        }
    }

    /// Creates an object owned by `owner`. A replaced view keeps its previous owner.
    fn create_owned(&mut self, index: Index, owner: &str, create: MetaCommand) -> MetaOutcome {
        if !self.access.roles().contains_key(owner) {
            let name = owner.to_owned();
            return MetaOutcome::AccessRefused(InvalidAccess::RoleUnknown { name });
        }
        let outcome = self.execute(index, create);
        if let MetaOutcome::SchemaCreated { name } = &outcome {
            Arc::make_mut(&mut self.access).own(&schema_key(name), owner);
        }
        if let MetaOutcome::ForeignChanged { key } = &outcome
            && self.foreign.contains_key(key)
        {
            Arc::make_mut(&mut self.access).own(key, owner);
        }
        if let MetaOutcome::StreamCreated(stream) = &outcome {
            Arc::make_mut(&mut self.access).own(&stream.definition.name, owner);
        }
        if let MetaOutcome::ViewCreated(view) = &outcome {
            Arc::make_mut(&mut self.access).own(&view.definition.name, owner);
        }
        outcome
    }

    /// Removes the owner, grants and policies of a dropped table, so that a later table with the
    /// same name does not inherit them.
    fn drop_access_of_dropped(&mut self, outcome: &MetaOutcome) {
        if let MetaOutcome::StreamDropped(stream) = outcome {
            Arc::make_mut(&mut self.access).forget_table(&stream.definition.name);
        }
        if let MetaOutcome::ViewDropped(entry) = outcome {
            Arc::make_mut(&mut self.access).forget_table(&entry.current.definition.name);
        }
    }
}

/// Allocates an id. The counter only increases, so ids are never reused.
pub(super) fn allocate_id(next: &mut u64) -> u64 {
    let id = *next;
    *next = id.checked_add(1).expect("fewer than 2^64 ids are allocated");
    id
}

impl Machine for Meta {
    type Outcome = MetaOutcome;

    fn apply(&mut self, index: Index, command: &Bytes) -> Result<MetaOutcome, CorruptCommand> {
        let command = match command_codec::decode(command) {
            Ok(command) => command,
            // Releases before cluster version 4 could commit a command that exceeds a limit. No
            // release applies it, so skipping it keeps the replicas equal. Raising a limit
            // therefore needs a new kind of command.
            Err(Malformed::Inconsistent { reason }) => return Ok(MetaOutcome::Invalid { reason }),
            Err(malformed) => {
                return Err(CorruptCommand::new(format!("meta command: {malformed}")));
            }
        };
        let is_frequent = matches!(
            command,
            MetaCommand::Holds(_)
                | MetaCommand::Moved { .. }
                | MetaCommand::Place { .. }
                | MetaCommand::OpenProducer { .. }
                | MetaCommand::Tier { .. }
                | MetaCommand::Object(ObjectCommand::Sequence(_, SequenceChange::Draw(_)))
        );
        let outcome = self.execute(index, command);
        // The frequent commands change no stream, view or member.
        if !is_frequent {
            self.update_dependents();
            self.update_holds();
        }
        self.views.forget_ended();
        self.forget_tier_of_removed();
        self.drop_access_of_dropped(&outcome);
        Ok(outcome)
    }

    fn checkpoint(&self) -> Bytes {
        checkpoint::encode(self)
    }

    fn restore(bytes: &[u8]) -> Result<Meta, CorruptCheckpoint> {
        let restored = checkpoint::decode(bytes);
        restored.map_err(|malformed| CorruptCheckpoint::new(format!("meta: {malformed}")))
    }
}
