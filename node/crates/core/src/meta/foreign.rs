//! The commands that change [foreign objects](crate::foreign).
//!
//! Invariants: an object that another one uses cannot be dropped or renamed, and no foreign table
//! has the name of a stream or view.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::catalog::{Meta, allocate_id};
use super::command::MetaCommand;
use super::outcome::MetaOutcome;
use super::version::{FEDERATION, KAFKA};
use crate::foreign::replication::{Replication, Statuses};
use crate::foreign::{
    Definition, ForeignCatalog, ForeignKind, ForeignObject, StandIn, Status, Wrapper,
};
use crate::ids::NodeId;
use crate::time::Time;

/// Maximum number of foreign objects. Every node holds all of them in memory.
pub const FOREIGN_OBJECTS_MAX: usize = 10_000;

/// A change to the foreign object that has a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignCommand {
    /// The object's name.
    pub name: String,
    /// The change.
    pub change: ForeignChange,
}

/// A change to a foreign object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForeignChange {
    /// Creates the object.
    Create(Definition),
    /// Replaces its definition. The id, the owner and the grants stay.
    Replace(Definition),
    /// Drops it.
    Drop(ForeignKind),
    /// Pauses a source or sink at this time, or resumes it.
    Pause(ForeignKind, Option<Time>),
    /// Records the progress of the source or sink with this id.
    Report(ForeignKind, u64, Status),
    /// Records the status of some tables of a source, unless a later attempt has done so.
    ReportTables {
        /// The id of the source.
        id: u64,
        /// The number of the attempt that reports.
        attempt: u64,
        /// The tables whose status has changed.
        tables: Statuses,
    },
    /// Makes a source compare the local table with this name.
    Repair(String),
    /// Names the [`StandIn`] of a source or sink, or withdraws it.
    StandIn(ForeignKind, Option<NodeId>),
}

/// The reason why a command does not fit the existing foreign objects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForeignRefusal {
    /// An object has this key.
    #[error("{} exists already", described(.0))]
    Exists(String),
    /// No object has this key.
    #[error("{} does not exist", described(.0))]
    Unknown(String),
    /// The object with the first key is used by the one with the second.
    #[error("{} is used by {}; drop that first", described(.0), described(.1))]
    InUse(String, String),
    /// No further object can be created.
    #[error("the limit of {FOREIGN_OBJECTS_MAX} foreign objects has been reached")]
    TooMany,
}

fn described(key: &str) -> String {
    let (kind, name) = key.split_once(' ').unwrap_or(("table", key));
    format!("{kind} \"{name}\"")
}

impl ForeignChange {
    /// Returns the kind of the changed object.
    #[must_use]
    pub fn kind(&self) -> ForeignKind {
        match self {
            ForeignChange::Create(it) | ForeignChange::Replace(it) => it.kind(),
            ForeignChange::Drop(kind)
            | ForeignChange::Pause(kind, _)
            | ForeignChange::StandIn(kind, _)
            | ForeignChange::Report(kind, ..) => *kind,
            ForeignChange::ReportTables { .. } | ForeignChange::Repair(_) => ForeignKind::Source,
        }
    }
}

impl Meta {
    /// Returns the foreign objects.
    #[must_use]
    pub fn foreign(&self) -> &ForeignCatalog {
        &self.foreign
    }

    /// Returns true if `key` is that of a foreign object or of a wrapper, and so can have grants.
    pub(super) fn is_foreign_key(&self, key: &str) -> bool {
        let since = |wrapper: &Wrapper| if *wrapper == Wrapper::Kafka { KAFKA } else { FEDERATION };
        let is_it = |it: &Wrapper| since(it) <= self.cluster_version() && it.key() == key;
        self.foreign.contains_key(key) || Wrapper::ALL.iter().any(is_it)
    }

    /// Returns the reason why foreign objects stand in the way of a command on streams or views.
    pub(super) fn foreign_obstacle(&self, command: &MetaCommand) -> Option<ForeignRefusal> {
        let taken = command.new_table_name().filter(|name| self.foreign.contains_key(*name));
        match taken {
            Some(name) => Some(ForeignRefusal::Exists(name.to_owned())),
            None => self.check_unused(self.freed_name(command)?).err(),
        }
    }

    /// Returns the name that a command takes from a stream or view.
    fn freed_name<'a>(&'a self, command: &'a MetaCommand) -> Option<&'a String> {
        #[allow(clippy::wildcard_enum_match_arm, reason = "few commands name a table")]
        match command {
            MetaCommand::DropStream { name, .. }
            | MetaCommand::DropStreamKeeping { name, .. }
            | MetaCommand::DropView { name, .. } => Some(name),
            MetaCommand::RenameView(rename) => Some(&rename.name),
            MetaCommand::AlterStream(alter) => {
                let (name, _) = self.streams.iter().find(|(_, stream)| stream.id == alter.id)?;
                Some(name).filter(|name| **name != alter.definition.name)
            }
            _ => None,
        }
    }

    pub(super) fn change_foreign(&mut self, command: ForeignCommand) -> MetaOutcome {
        let key = command.change.kind().key(&command.name);
        if matches!(command.change, ForeignChange::Create(Definition::Function(_)))
            && let Some(missing) = self.missing_schema(&command.name)
        {
            return MetaOutcome::SchemaRefused(missing);
        }
        match self.changed_object(&key, command) {
            Ok(Some(object)) => {
                Arc::make_mut(&mut self.foreign).insert(key.clone(), Arc::new(object));
            }
            Ok(None) => {
                Arc::make_mut(&mut self.foreign).remove(&key);
                Arc::make_mut(&mut self.access).forget_table(&key);
            }
            Err(refusal) => return MetaOutcome::ForeignRefused(refusal),
        }
        MetaOutcome::ForeignChanged { key }
    }

    /// Returns the object as the command leaves it, or `None` if it is dropped.
    fn changed_object(
        &mut self,
        key: &str,
        ForeignCommand { name, change }: ForeignCommand,
    ) -> Result<Option<ForeignObject>, ForeignRefusal> {
        let unknown = || ForeignRefusal::Unknown(key.to_owned());
        let existing = self.foreign.get(key).map(|it| ForeignObject::clone(it)).ok_or_else(unknown);
        Ok(Some(match change {
            ForeignChange::Create(definition) => {
                if existing.is_ok() || self.is_table(key) {
                    return Err(ForeignRefusal::Exists(key.to_owned()));
                }
                if FOREIGN_OBJECTS_MAX <= self.foreign.len() {
                    return Err(ForeignRefusal::TooMany);
                }
                self.check_uses(&definition)?;
                let behind_since = definition.link().map(|link| link.created_at);
                let status = Status { behind_since, ..Status::default() };
                let id = allocate_id(&mut self.next_stream);
                let replication = Replication::default();
                ForeignObject {
                    id,
                    name,
                    definition,
                    is_paused: false,
                    status,
                    replication,
                    stand_in: StandIn::default(),
                }
            }
            ForeignChange::Replace(definition) => {
                self.check_uses(&definition)?;
                without_former_tables(ForeignObject { definition, ..existing? })
            }
            ForeignChange::Drop(_) => return existing.and(self.check_unused(key)).map(|()| None),
            ForeignChange::Pause(_, at) => {
                let mut object = ForeignObject { is_paused: at.is_some(), ..existing? };
                object.status.behind_since = object.status.behind_since.or(at);
                object
            }
            ForeignChange::Report(_, id, status) => match existing? {
                object if object.id != id => return Err(unknown()),
                object if object.is_paused => object,
                object => ForeignObject { status, ..object },
            },
            ForeignChange::ReportTables { id, attempt, tables } => {
                let mut object = existing?;
                // A source is paused before it gives up a table, so that no gate closes meanwhile.
                let closes = tables.values().any(|status| status.gate.closed_for.is_some());
                let is_outdated = object.id != id || attempt < object.replication.attempt;
                if is_outdated || (closes && object.is_paused) {
                    return Err(unknown());
                }
                object.replication.attempt = attempt;
                object.replication.tables.extend(tables);
                without_former_tables(object)
            }
            ForeignChange::Repair(table) => {
                let mut object = existing?;
                object.replication.request_repair(table);
                without_former_tables(object)
            }
            ForeignChange::StandIn(_, node) => {
                let mut object = existing?;
                object.stand_in.set(node);
                object
            }
        }))
    }

    fn check_uses(&self, definition: &Definition) -> Result<(), ForeignRefusal> {
        let is_missing = |key: &String| !self.foreign.contains_key(key) && !self.is_table(key);
        let missing = definition.uses().into_iter().find(is_missing);
        missing.map_or(Ok(()), |key| Err(ForeignRefusal::Unknown(key)))
    }

    fn check_unused(&self, key: &str) -> Result<(), ForeignRefusal> {
        let uses_it = |it: &ForeignObject| it.definition.uses().iter().any(|used| used == key);
        let user = self.foreign.values().find(|object| uses_it(object));
        user.map_or(Ok(()), |user| Err(ForeignRefusal::InUse(key.to_owned(), user.key())))
    }

    /// Returns the objects with all sources and sinks paused. A restored cluster must not write
    /// where the original one may still be writing. A sink also stops following: its position may
    /// lie beyond the restored events, so it has to check that first.
    pub(super) fn paused_foreign(&self) -> ForeignCatalog {
        let paused = self.foreign.iter().map(|(key, object)| {
            let mut object = ForeignObject::clone(object);
            object.is_paused = object.definition.link().is_some();
            object.status.is_following &= object.definition.kind() != ForeignKind::Sink;
            object.replication.restore();
            object.stand_in.set(None);
            (key.clone(), Arc::new(object))
        });
        Arc::new(paused.collect())
    }
}

/// Removes the state of the tables that a source does not have.
fn without_former_tables(mut object: ForeignObject) -> ForeignObject {
    let own = BTreeSet::from_iter(object.source_tables().into_iter().map(|table| table.local));
    object.replication.tables.retain(|name, _| own.contains(name));
    object.replication.repairs.retain(|name, _| own.contains(name));
    object
}
