//! The encoding of the meta group's commands.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! version u8 = 1 | kind u8
//! kind 1, create stream: if_not_exists flag | created_at i64 | definition
//! kind 2, drop stream:   if_exists flag | name text
//! kind 3, open producer: name text
//! kind 4, create view:   if_not_exists flag | or_replace flag | created_at i64 | view definition
//! kind 5, switch view:   name text | id u64
//! kind 6, drop view:     if_exists flag | name text
//! kind 7, rebuild view:  created_at i64 | name text
//! kind 8, resume view:   name text
//! kind 9, cancel view:   name text
//! kind 10, join:             registration
//! kind 11, announce:         node u64 | registration
//! kind 12, set member state: node u64 | state | at i64
//! kind 13, set alive:        node u64 | alive flag | at i64
//! kind 14, place:            group u64 | wanted: nodes | leader u64
//! kind 15, moved (legacy):   group u64 | voters: nodes; decoded with as_of = 0 and by = 0
//! kind 16, part caught up:   name text | id u64 | partition u32
//! kind 17, raise version:    version u32
//! kind 18, moved:            group u64 | voters: nodes | as_of u64 | by u64
//! kind 19, access:           access command, as in `access::codec`
//! kind 20, owned:            owner text | a command that creates something, as bytes
//! kind 21, create stream with a zone or region goal: survive | as kind 1
//! kind 22, create stream with a locality: survive | locality | as kind 1
//! kind 23, drop stream, keeping it: if_exists flag | name text | dropped_at i64 | purge_at i64
//! kind 24, undrop stream:           id u64 | name text
//! kind 25, purge stream:            id u64
//! kind 26, drop producer:           if_exists flag | name text
//! kind 27, create schema:           if_not_exists flag | name text
//! kind 28, drop schema:             if_exists flag | name text
//! kind 29, rename view:             as in `rename`
//! kind 30, upgrade view:            created_at i64 | name text | id u64
//! kind 31, alter stream:            as in `alter`
//! kind 32, index view:              name text | creates flag | index, or its name text
//! kind 33, foreign object:          as in `foreign_codec`
//! kind 34, tiered files:            as in `tier`
//! kind 37, alter stream, with the former queries of views: as in `alter`
//! kind 38, rename view, with the former queries of views:  as in `rename`
//! kind 39, guarded: revision, as in `revision` | a command of another kind, as bytes
//! kind 40, deletion of a transaction: as in `deletions`
//! kind 45, holds:   a change, as in `holds_codec`
//! kind 52, inherit: as in `inheritance`
//! kind 58, store plan: as in `stored_plans`
//! kind 121, sequences and comments: as in `objects_codec`
//! ```
//!
//! `member_codec` defines registration, state and nodes.

use bytes::Bytes;

use super::access::{decode_access_command, encode_access_command};
use super::alter::AlterStream;
use super::change_logs::SetChangeLog;
use super::command::MetaCommand;
use super::definition::{
    decode_definition, decode_placement_options, decode_survive, encode_definition,
    encode_placement_options,
};
use super::deletions::DeletionStep;
use super::foreign::ForeignCommand;
use super::growth::GrowthReport;
use super::holds::HoldChange;
use super::inheritance::Inheritance;
use super::member_codec::{
    decode_nodes, decode_registration, decode_state, encode_nodes, encode_registration,
    encode_state,
};
use super::members::Registration;
use super::names::{check_producer_name, check_schema_name, check_table_name};
use super::objects::ObjectCommand;
use super::rename::RenameView;
use super::revision::Revision;
use super::sessions::SessionChange;
use super::stored_plans::StorePlan;
use super::tier::TierChange;
use super::view_codec::{decode_view_definition, encode_view_definition};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{GroupId, Index, NodeId, PartitionNumber, StreamId, ViewId};
use crate::index::IndexChange;
use crate::replica::CorruptCommand;
use crate::stream::{StreamDefinition, Survive};
use crate::time::Time;
use crate::transaction_id::decode_id;

const VERSION: u8 = 1;
const KIND_CREATE_STREAM: u8 = 1;
const KIND_DROP_STREAM: u8 = 2;
const KIND_OPEN_PRODUCER: u8 = 3;
const KIND_CREATE_VIEW: u8 = 4;
const KIND_SWITCH_VIEW: u8 = 5;
const KIND_DROP_VIEW: u8 = 6;
const KIND_REBUILD_VIEW: u8 = 7;
const KIND_RESUME_VIEW: u8 = 8;
const KIND_CANCEL_VIEW: u8 = 9;
const KIND_JOIN: u8 = 10;
const KIND_ANNOUNCE: u8 = 11;
const KIND_SET_MEMBER_STATE: u8 = 12;
const KIND_SET_ALIVE: u8 = 13;
const KIND_PLACE: u8 = 14;
const KIND_MOVED_AS_OF_0: u8 = 15;
const KIND_PART_CAUGHT_UP: u8 = 16;
const KIND_RAISE_VERSION: u8 = 17;
const KIND_MOVED: u8 = 18;
const KIND_ACCESS: u8 = 19;
const KIND_OWNED: u8 = 20;
const KIND_CREATE_SURVIVING: u8 = 21;
const KIND_CREATE_LOCAL: u8 = 22;
const KIND_DROP_STREAM_KEEPING: u8 = 23;
const KIND_UNDROP_STREAM: u8 = 24;
const KIND_PURGE_STREAM: u8 = 25;
const KIND_DROP_PRODUCER: u8 = 26;
const KIND_CREATE_SCHEMA: u8 = 27;
const KIND_DROP_SCHEMA: u8 = 28;
const KIND_RENAME_VIEW: u8 = 29;
const KIND_UPGRADE_VIEW: u8 = 30;
const KIND_ALTER_STREAM: u8 = 31;
const KIND_INDEX_VIEW: u8 = 32;
const KIND_FOREIGN: u8 = 33;
const KIND_TIER: u8 = 34;
const KIND_ALTER_WITH_FORMER: u8 = 37;
const KIND_RENAME_WITH_FORMER: u8 = 38;
const KIND_GUARDED: u8 = 39;
const KIND_DELETION: u8 = 40;
const KIND_HOLDS: u8 = 45;
const KIND_INHERIT: u8 = 52;
const KIND_STORE_PLAN: u8 = 58;
const KIND_SESSION: u8 = 130;
const KIND_GROWTH: u8 = 120;
const KIND_OBJECT: u8 = 121;
const KIND_SET_CHANGE_LOG: u8 = 59;

impl MetaCommand {
    /// Encodes the command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        writer.u8(self.kind());
        if let MetaCommand::CreateStream { definition, .. } = self {
            encode_placement_options(&mut writer, definition);
        }
        self.encode_body(&mut writer);
        writer.finish()
    }

    fn kind(&self) -> u8 {
        match self {
            MetaCommand::CreateStream { definition, .. } if !definition.locality.is_empty() => {
                KIND_CREATE_LOCAL
            }
            MetaCommand::CreateStream { definition, .. } => match definition.survive {
                Survive::Node => KIND_CREATE_STREAM,
                Survive::Zone | Survive::Region => KIND_CREATE_SURVIVING,
            },
            MetaCommand::DropStream { .. } => KIND_DROP_STREAM,
            MetaCommand::DropStreamKeeping { .. } => KIND_DROP_STREAM_KEEPING,
            MetaCommand::UndropStream { .. } => KIND_UNDROP_STREAM,
            MetaCommand::PurgeStream { .. } => KIND_PURGE_STREAM,
            MetaCommand::DropProducer { .. } => KIND_DROP_PRODUCER,
            MetaCommand::OpenProducer { .. } => KIND_OPEN_PRODUCER,
            MetaCommand::CreateView { .. } => KIND_CREATE_VIEW,
            MetaCommand::SwitchView { .. } => KIND_SWITCH_VIEW,
            MetaCommand::DropView { .. } => KIND_DROP_VIEW,
            MetaCommand::RebuildView { .. } => KIND_REBUILD_VIEW,
            MetaCommand::UpgradeView { .. } => KIND_UPGRADE_VIEW,
            MetaCommand::ResumeView { .. } => KIND_RESUME_VIEW,
            MetaCommand::CancelView { .. } => KIND_CANCEL_VIEW,
            MetaCommand::Join { .. } => KIND_JOIN,
            MetaCommand::Announce { .. } => KIND_ANNOUNCE,
            MetaCommand::SetMemberState { .. } => KIND_SET_MEMBER_STATE,
            MetaCommand::SetAlive { .. } => KIND_SET_ALIVE,
            MetaCommand::Place { .. } => KIND_PLACE,
            MetaCommand::Moved { .. } => KIND_MOVED,
            MetaCommand::PartCaughtUp { .. } => KIND_PART_CAUGHT_UP,
            MetaCommand::RaiseVersion { .. } => KIND_RAISE_VERSION,
            MetaCommand::Access(_) => KIND_ACCESS,
            MetaCommand::Owned { .. } => KIND_OWNED,
            MetaCommand::Guarded { .. } => KIND_GUARDED,
            MetaCommand::CreateSchema { .. } => KIND_CREATE_SCHEMA,
            MetaCommand::DropSchema { .. } => KIND_DROP_SCHEMA,
            MetaCommand::RenameView(rename) if rename.former_queries.is_empty() => KIND_RENAME_VIEW,
            MetaCommand::RenameView(_) => KIND_RENAME_WITH_FORMER,
            MetaCommand::AlterStream(alter) if alter.former_queries.is_empty() => KIND_ALTER_STREAM,
            MetaCommand::AlterStream(_) => KIND_ALTER_WITH_FORMER,
            MetaCommand::Deletion { .. } => KIND_DELETION,
            MetaCommand::SetChangeLog(_) => KIND_SET_CHANGE_LOG,
            MetaCommand::IndexView { .. } => KIND_INDEX_VIEW,
            MetaCommand::Holds(_) => KIND_HOLDS,
            MetaCommand::Inherit(_) => KIND_INHERIT,
            MetaCommand::StorePlan(_) => KIND_STORE_PLAN,
            MetaCommand::Growth(_) => KIND_GROWTH,
            MetaCommand::Object(_) => KIND_OBJECT,
            MetaCommand::Foreign(_) => KIND_FOREIGN,
            MetaCommand::Session(_) => KIND_SESSION,
            MetaCommand::Tier { .. } => KIND_TIER,
        }
    }

    fn encode_body(&self, writer: &mut Writer) {
        match self {
            MetaCommand::CreateStream { definition, if_not_exists, created_at } => {
                writer.flag(*if_not_exists);
                writer.i64(created_at.0);
                encode_definition(writer, definition);
            }
            MetaCommand::DropStream { name, if_exists: flag }
            | MetaCommand::DropProducer { name, if_exists: flag }
            | MetaCommand::DropSchema { name, if_exists: flag }
            | MetaCommand::DropView { name, if_exists: flag }
            | MetaCommand::CreateSchema { name, if_not_exists: flag } => {
                writer.flag(*flag);
                writer.text(name);
            }
            MetaCommand::DropStreamKeeping { name, if_exists, dropped_at, purge_at } => {
                writer.flag(*if_exists);
                writer.text(name);
                writer.i64(dropped_at.0);
                writer.i64(purge_at.0);
            }
            MetaCommand::UndropStream { id, name } => {
                writer.u64(id.0);
                writer.text(name);
            }
            MetaCommand::PurgeStream { id } => writer.u64(id.0),
            MetaCommand::OpenProducer { name }
            | MetaCommand::ResumeView { name }
            | MetaCommand::CancelView { name } => writer.text(name),
            MetaCommand::CreateView { .. }
            | MetaCommand::RebuildView { .. }
            | MetaCommand::SwitchView { .. }
            | MetaCommand::SetChangeLog(_)
            | MetaCommand::IndexView { .. }
            | MetaCommand::UpgradeView { .. } => self.encode_view_body(writer),
            MetaCommand::RenameView(rename) => rename.encode(writer),
            MetaCommand::AlterStream(alter) => alter.encode(writer),
            MetaCommand::Deletion { id, step } => step.encode(*id, writer),
            MetaCommand::Foreign(command) => command.encode(writer),
            MetaCommand::Holds(change) => change.encode(writer),
            MetaCommand::Inherit(change) => change.encode(writer),
            MetaCommand::StorePlan(command) => command.encode(writer),
            MetaCommand::Growth(report) => report.encode(writer),
            MetaCommand::Object(command) => command.encode(writer),
            MetaCommand::Session(change) => change.encode(writer),
            MetaCommand::Access(command) => encode_access_command(writer, command),
            MetaCommand::Guarded { seen, change } => encode_guarded(writer, *seen, change),
            MetaCommand::Owned { owner, create } => {
                writer.text(owner);
                writer.bytes(&create.encode());
            }
            MetaCommand::Join { .. }
            | MetaCommand::Announce { .. }
            | MetaCommand::SetMemberState { .. }
            | MetaCommand::SetAlive { .. }
            | MetaCommand::Place { .. }
            | MetaCommand::Moved { .. }
            | MetaCommand::PartCaughtUp { .. }
            | MetaCommand::Tier { .. }
            | MetaCommand::RaiseVersion { .. } => self.encode_cluster_body(writer),
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "`encode_body` lists the commands")]
    fn encode_view_body(&self, writer: &mut Writer) {
        match self {
            MetaCommand::CreateView { definition, if_not_exists, or_replace, created_at } => {
                writer.flag(*if_not_exists);
                writer.flag(*or_replace);
                writer.i64(created_at.0);
                encode_view_definition(writer, definition);
            }
            MetaCommand::RebuildView { name, created_at } => {
                writer.i64(created_at.0);
                writer.text(name);
            }
            MetaCommand::SwitchView { name, id } => {
                writer.text(name);
                writer.u64(id.0);
            }
            MetaCommand::SetChangeLog(command) => command.encode(writer),
            MetaCommand::IndexView { name, change } => {
                writer.text(name);
                change.encode(writer);
            }
            MetaCommand::UpgradeView { name, id, created_at } => {
                writer.i64(created_at.0);
                writer.text(name);
                writer.u64(id.0);
            }
            _ => unreachable!("the command changes no view"),
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "`encode_body` lists the commands")]
    fn encode_cluster_body(&self, writer: &mut Writer) {
        match self {
            MetaCommand::Join { token, name, addresses, locality, versions, at } => {
                encode_registration(writer, *token, name, addresses, locality, *versions, *at);
            }
            MetaCommand::Announce { node, token, name, addresses, locality, versions, at } => {
                writer.u64(node.0);
                encode_registration(writer, *token, name, addresses, locality, *versions, *at);
            }
            MetaCommand::SetMemberState { node, state, at } => {
                writer.u64(node.0);
                encode_state(writer, *state);
                writer.i64(at.0);
            }
            MetaCommand::SetAlive { node, alive, at } => {
                writer.u64(node.0);
                writer.flag(*alive);
                writer.i64(at.0);
            }
            MetaCommand::Place { group, wanted, leader } => {
                writer.u64(group.0);
                encode_nodes(writer, wanted);
                writer.u64(leader.0);
            }
            MetaCommand::Moved { group, voters, as_of, by } => {
                writer.u64(group.0);
                encode_nodes(writer, voters);
                writer.u64(as_of.0);
                writer.u64(by.0);
            }
            MetaCommand::PartCaughtUp { name, id, partition } => {
                writer.text(name);
                writer.u64(id.0);
                writer.u32(partition.0);
            }
            MetaCommand::RaiseVersion { version } => writer.u32(*version),
            MetaCommand::Tier { group, change } => {
                writer.u64(group.0);
                change.encode(writer);
            }
            _ => unreachable!("the command changes nothing of the cluster"),
        }
    }

    /// Decodes and validates a command.
    pub fn decode(bytes: &[u8]) -> Result<MetaCommand, CorruptCommand> {
        decode(bytes).map_err(|malformed| CorruptCommand::new(format!("meta command: {malformed}")))
    }
}

pub(super) fn decode(bytes: &[u8]) -> Result<MetaCommand, Malformed> {
    let mut reader = Reader::new(bytes);
    reader.version(VERSION)?;
    let at = reader.position();
    let kind = reader.u8()?;
    let command = match kind {
        KIND_CREATE_STREAM..=KIND_CANCEL_VIEW
        | KIND_CREATE_SURVIVING..=KIND_CREATE_LOCAL
        | KIND_UPGRADE_VIEW => decode_table_command(kind, &mut reader)?,
        KIND_JOIN..=KIND_MOVED => decode_cluster_command(kind, &mut reader)?,
        KIND_ACCESS => MetaCommand::Access(decode_access_command(&mut reader)?),
        KIND_OWNED => decode_owned(&mut reader)?,
        KIND_GUARDED => decode_guarded(&mut reader)?,
        KIND_CREATE_SCHEMA => {
            let (if_not_exists, name) = (reader.flag()?, reader.text()?.to_owned());
            check_schema_name(&name)
                .map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
            MetaCommand::CreateSchema { name, if_not_exists }
        }
        KIND_DROP_SCHEMA => {
            let if_exists = reader.flag()?;
            MetaCommand::DropSchema { name: reader.text()?.to_owned(), if_exists }
        }
        KIND_RENAME_VIEW => MetaCommand::RenameView(RenameView::decode(&mut reader)?),
        KIND_ALTER_STREAM => MetaCommand::AlterStream(AlterStream::decode(&mut reader)?),
        KIND_RENAME_WITH_FORMER => {
            MetaCommand::RenameView(RenameView::decode_with_former(&mut reader)?)
        }
        KIND_ALTER_WITH_FORMER => {
            MetaCommand::AlterStream(AlterStream::decode_with_former(&mut reader)?)
        }
        KIND_DELETION => {
            let id = decode_id(&mut reader)?;
            MetaCommand::Deletion { id, step: DeletionStep::decode(&mut reader)? }
        }
        KIND_TIER => {
            let group = GroupId(reader.u64()?);
            MetaCommand::Tier { group, change: TierChange::decode(&mut reader)? }
        }
        KIND_FOREIGN => MetaCommand::Foreign(ForeignCommand::decode(&mut reader)?),
        KIND_HOLDS => MetaCommand::Holds(HoldChange::decode(&mut reader)?),
        KIND_INHERIT => MetaCommand::Inherit(Box::new(Inheritance::decode(&mut reader)?)),
        KIND_STORE_PLAN => MetaCommand::StorePlan(StorePlan::decode(&mut reader)?),
        KIND_OBJECT => MetaCommand::Object(ObjectCommand::decode(&mut reader)?),
        KIND_GROWTH => MetaCommand::Growth(GrowthReport::decode(&mut reader)?),
        KIND_SET_CHANGE_LOG => MetaCommand::SetChangeLog(SetChangeLog::decode(&mut reader)?),
        KIND_SESSION => MetaCommand::Session(SessionChange::decode(&mut reader)?),
        KIND_INDEX_VIEW => {
            let name = reader.text()?.to_owned();
            MetaCommand::IndexView { name, change: IndexChange::decode(&mut reader)? }
        }
        KIND_DROP_STREAM_KEEPING..=KIND_DROP_PRODUCER => decode_drop_command(kind, &mut reader)?,
        found => {
            let what = "kind of meta command";
            return Err(Malformed::Unknown { what, found: u64::from(found), at });
        }
    };
    reader.end()?;
    Ok(command)
}

fn encode_guarded(writer: &mut Writer, seen: Revision, change: &MetaCommand) {
    seen.encode(writer);
    writer.bytes(&change.encode());
}

/// Decodes a `Guarded` command. It cannot wrap another, which rules out recursion.
fn decode_guarded(reader: &mut Reader<'_>) -> Result<MetaCommand, Malformed> {
    let seen = Revision::decode(reader)?;
    let bytes = reader.bytes()?;
    if bytes.get(1) == Some(&KIND_GUARDED) {
        return Err(Malformed::inconsistent("a command has at most one guard"));
    }
    Ok(MetaCommand::Guarded { seen, change: Box::new(decode(bytes)?) })
}

/// Decodes an `Owned` command. It may wrap only a create command, which rules out recursion.
fn decode_owned(reader: &mut Reader<'_>) -> Result<MetaCommand, Malformed> {
    let owner = reader.text()?.to_owned();
    let bytes = reader.bytes()?;
    match bytes.get(1) {
        Some(&(KIND_CREATE_SCHEMA | KIND_CREATE_STREAM | KIND_CREATE_VIEW)) => {}
        Some(&(KIND_CREATE_SURVIVING | KIND_CREATE_LOCAL | KIND_FOREIGN)) => {}
        _ => return Err(Malformed::inconsistent("only streams and views have an owner")),
    }
    Ok(MetaCommand::Owned { owner, create: Box::new(decode(bytes)?) })
}

/// Decodes a command that changes streams, producers or views.
fn decode_table_command(kind: u8, reader: &mut Reader<'_>) -> Result<MetaCommand, Malformed> {
    let command = match kind {
        KIND_CREATE_STREAM | KIND_CREATE_SURVIVING | KIND_CREATE_LOCAL => {
            let (survive, locality) = match kind {
                KIND_CREATE_STREAM => (Survive::Node, Vec::new()),
                KIND_CREATE_SURVIVING => (decode_survive(reader)?, Vec::new()),
                _ => decode_placement_options(reader)?,
            };
            let if_not_exists = reader.flag()?;
            let created_at = Time(reader.i64()?);
            let definition = decode_definition(reader)?;
            let definition = StreamDefinition { survive, locality, ..definition };
            MetaCommand::CreateStream { definition, if_not_exists, created_at }
        }
        KIND_DROP_STREAM => {
            let if_exists = reader.flag()?;
            MetaCommand::DropStream { name: reader.text()?.to_owned(), if_exists }
        }
        KIND_OPEN_PRODUCER => {
            let name = reader.text()?;
            check_producer_name(name)
                .map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
            MetaCommand::OpenProducer { name: name.to_owned() }
        }
        KIND_CREATE_VIEW => {
            let (if_not_exists, or_replace) = (reader.flag()?, reader.flag()?);
            let created_at = Time(reader.i64()?);
            let definition = decode_view_definition(reader)?;
            MetaCommand::CreateView { definition, if_not_exists, or_replace, created_at }
        }
        KIND_SWITCH_VIEW => {
            let name = reader.text()?.to_owned();
            MetaCommand::SwitchView { name, id: ViewId(reader.u64()?) }
        }
        KIND_DROP_VIEW => {
            let if_exists = reader.flag()?;
            MetaCommand::DropView { name: reader.text()?.to_owned(), if_exists }
        }
        KIND_REBUILD_VIEW => {
            let created_at = Time(reader.i64()?);
            MetaCommand::RebuildView { name: reader.text()?.to_owned(), created_at }
        }
        KIND_UPGRADE_VIEW => {
            let (created_at, name) = (Time(reader.i64()?), reader.text()?.to_owned());
            MetaCommand::UpgradeView { name, id: ViewId(reader.u64()?), created_at }
        }
        KIND_RESUME_VIEW => MetaCommand::ResumeView { name: reader.text()?.to_owned() },
        KIND_CANCEL_VIEW => MetaCommand::CancelView { name: reader.text()?.to_owned() },
        kind => unreachable!("kind {kind} changes no table"),
    };
    Ok(command)
}

/// Decodes a command that concerns a dropped stream or drops a producer.
fn decode_drop_command(kind: u8, reader: &mut Reader<'_>) -> Result<MetaCommand, Malformed> {
    let command = match kind {
        KIND_DROP_STREAM_KEEPING => {
            let (if_exists, name) = (reader.flag()?, reader.text()?.to_owned());
            let (dropped_at, purge_at) = (Time(reader.i64()?), Time(reader.i64()?));
            MetaCommand::DropStreamKeeping { name, if_exists, dropped_at, purge_at }
        }
        KIND_UNDROP_STREAM => {
            let (id, name) = (StreamId(reader.u64()?), reader.text()?.to_owned());
            check_table_name(&name)
                .map_err(|invalid| Malformed::inconsistent(invalid.to_string()))?;
            MetaCommand::UndropStream { id, name }
        }
        KIND_PURGE_STREAM => MetaCommand::PurgeStream { id: StreamId(reader.u64()?) },
        KIND_DROP_PRODUCER => {
            let if_exists = reader.flag()?;
            MetaCommand::DropProducer { name: reader.text()?.to_owned(), if_exists }
        }
        kind => unreachable!("kind {kind} drops nothing"),
    };
    Ok(command)
}

/// Decodes a command that changes members, placements or the version, or reports view progress.
fn decode_cluster_command(kind: u8, reader: &mut Reader<'_>) -> Result<MetaCommand, Malformed> {
    let command = match kind {
        KIND_JOIN => {
            let Registration { token, name, addresses, locality, versions, at } =
                decode_registration(reader)?;
            MetaCommand::Join { token, name, addresses, locality, versions, at }
        }
        KIND_ANNOUNCE => {
            let node = NodeId(reader.u64()?);
            let Registration { token, name, addresses, locality, versions, at } =
                decode_registration(reader)?;
            MetaCommand::Announce { node, token, name, addresses, locality, versions, at }
        }
        KIND_SET_MEMBER_STATE => {
            let node = NodeId(reader.u64()?);
            let state = decode_state(reader)?;
            MetaCommand::SetMemberState { node, state, at: Time(reader.i64()?) }
        }
        KIND_SET_ALIVE => {
            let node = NodeId(reader.u64()?);
            let alive = reader.flag()?;
            MetaCommand::SetAlive { node, alive, at: Time(reader.i64()?) }
        }
        KIND_PLACE => {
            let group = GroupId(reader.u64()?);
            let wanted = decode_nodes(reader)?;
            MetaCommand::Place { group, wanted, leader: NodeId(reader.u64()?) }
        }
        KIND_MOVED_AS_OF_0 => {
            let group = GroupId(reader.u64()?);
            let voters = decode_nodes(reader)?;
            MetaCommand::Moved { group, voters, as_of: Index(0), by: Index(0) }
        }
        KIND_MOVED => {
            let group = GroupId(reader.u64()?);
            let voters = decode_nodes(reader)?;
            let (as_of, by) = (Index(reader.u64()?), Index(reader.u64()?));
            MetaCommand::Moved { group, voters, as_of, by }
        }
        KIND_PART_CAUGHT_UP => {
            let name = reader.text()?.to_owned();
            let id = ViewId(reader.u64()?);
            MetaCommand::PartCaughtUp { name, id, partition: PartitionNumber(reader.u32()?) }
        }
        KIND_RAISE_VERSION => MetaCommand::RaiseVersion { version: reader.u32()? },
        kind => unreachable!("kind {kind} changes nothing of the cluster"),
    };
    Ok(command)
}
