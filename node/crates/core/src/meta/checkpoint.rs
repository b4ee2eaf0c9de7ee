//! The encoding of the meta group's checkpoint.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! version u8 = 6 to 16 | next stream id u64 | next group id u64 | next producer id u64
//! stream count u32   | each, in name order: id u64 | created_at i64 | groups: list of u64
//!                                           | definition
//! producer count u32 | each, in name order: name text | id u64 | epoch u32
//! views, as in `super::views`
//! members, as in `super::member_codec`
//! placements, as in `super::placement`
//! version 10: schemas, as in `super::schemas`
//! version 11: foreign objects, as in `super::foreign_codec` | tiered files, as in `super::tier`
//! version 16: sequences and comments, as in `super::objects_codec`
//! access, as in `super::access`
//! surviving count u32 | each stream with a zone or region goal: id u64 | survive
//! version 7: quotas, as in `super::access`
//! version 8: count u32 | each stream with a locality: id u64 | locality
//! version 9: count u32 | each dropped stream: id u64 | dropped_at i64 | purge_at i64
//! version 12: optional last exempt stream u64 | policy clauses, as in `super::access`
//! version 13: plans, as in `super::stored_plans`
//!             | lineages, as in `super::inheritance` | deletions, as in `super::deletions`
//!             | optional last unbound view u64 | revision, as in `super::revision`
//!             | holds, as in `super::holds_codec`
//! version 14: aliases, as in `super::aliases`
//! version 15: the homes of shards, as in `super::shard_placement`
//!             | runs, as in `super::rounds_codec`
//! version 16: the cleanups of topics, as in `super::cleanup`
//!             | sessions, as in `super::sessions`
//! version 17: the readers of the runs, as in `super::rounds_codec`
//! ```
//!
//! The dropped streams follow the named ones in the list of streams.
//!
//! Version 7 is written only if a role has a quota, version 8 only if a stream has a locality,
//! version 9 only while a dropped stream is kept, version 10 only while a created schema exists,
//! version 11 only while a foreign object or a tiered file does, and later ones only for state that
//! needs cluster version 11, so nodes without those features can read all other checkpoints. Older
//! versions remain readable:
//!
//! | version | lacks | default |
//! |---|---|---|
//! | 1 | views | none |
//! | up to 2 | members and placements | all groups on the first node |
//! | up to 3 | `given_up`, `placed_at` and `as_of` of placements | empty and 0 |
//! | up to 4 | access control | only the built-in roles |
//! | up to 5 | survival goals | the loss of a node |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::access::{
    decode_access, decode_policy_clauses, decode_quotas, encode_access, encode_policy_clauses,
    encode_quotas,
};
use super::catalog::{Meta, Producer};
use super::cleanup::{decode_cleanups, encode_cleanups};
use super::definition::{decode_definition, decode_survive, encode_definition, encode_survive};
use super::deletions::Deletions;
use super::dropped::DroppedStream;
use super::foreign_codec::{decode_objects, encode_objects};
use super::holds::Holds;
use super::member_codec::{decode_locality, decode_members, encode_locality, encode_members};
use super::placement::{Placements, WithAsOf};
use super::revision::Revision;
use super::rounds::Runs;
use super::schemas::{decode_schemas, encode_schemas};
use super::sessions::Sessions;
use super::shard_placement::ShardPlacement;
use super::tier::TierCatalog;
use super::views::{Views, WithPartitions};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Epoch, GroupId, ProducerId, StreamId, ViewId};
use crate::stream::{Stream, Survive};
use crate::time::Time;

const VERSION: u8 = 17;
const VERSION_WITHOUT_READERS: u8 = 16;
const VERSION_WITHOUT_CLEANUPS: u8 = 15;
const VERSION_WITHOUT_SHARDS: u8 = 14;
const VERSION_WITHOUT_ALIASES: u8 = 13;
const VERSION_WITHOUT_REVISION: u8 = 12;
const VERSION_WITHOUT_EXEMPT: u8 = 11;
const VERSION_WITHOUT_FOREIGN: u8 = 10;
const VERSION_WITHOUT_SCHEMAS: u8 = 9;
const VERSION_WITHOUT_DROPPED: u8 = 8;
const VERSION_WITHOUT_LOCALITY: u8 = 7;
const VERSION_WITHOUT_QUOTAS: u8 = 6;
const VERSION_WITHOUT_VIEWS: u8 = 1;
const VERSION_WITHOUT_MEMBERS: u8 = 2;
const VERSION_WITHOUT_AS_OF: u8 = 3;
const VERSION_WITHOUT_ACCESS: u8 = 4;
const VERSION_WITHOUT_SURVIVE: u8 = 5;

/// The streams of a checkpoint, before it is known which of them are dropped.
type Streams = BTreeMap<StreamId, Stream>;

/// Encodes the state.
pub(super) fn encode(meta: &Meta) -> Bytes {
    let mut writer = Writer::new();
    let local = || meta.stored_streams().filter(|it| !it.definition.locality.is_empty());
    let version = oldest_version(meta);
    writer.u8(version);
    writer.u64(meta.next_stream);
    writer.u64(meta.next_group);
    writer.u64(meta.next_producer);
    writer.count(meta.stored_streams().count());
    meta.stored_streams().for_each(|stream| encode_stream(&mut writer, stream));
    writer.count(meta.producers.len());
    for (name, producer) in &meta.producers {
        writer.text(name);
        writer.u64(producer.id.0);
        writer.u32(producer.epoch.0);
    }
    meta.views.encode(&mut writer);
    encode_members(&mut writer, &meta.members);
    meta.placements.encode(&mut writer);
    if VERSION_WITHOUT_SCHEMAS < version {
        encode_schemas(&mut writer, &meta.schemas);
    }
    if VERSION_WITHOUT_FOREIGN < version {
        encode_objects(&mut writer, &meta.foreign);
        meta.tier.encode(&mut writer);
    }
    if VERSION_WITHOUT_CLEANUPS < version {
        meta.encode_objects(&mut writer);
    }
    encode_access(&mut writer, &meta.access);
    let surviving = || meta.stored_streams().filter(|it| it.definition.survive != Survive::Node);
    writer.count(surviving().count());
    for stream in surviving() {
        writer.u64(stream.id.0);
        encode_survive(&mut writer, stream.definition.survive);
    }
    if VERSION_WITHOUT_QUOTAS < version {
        encode_quotas(&mut writer, &meta.access);
    }
    if VERSION_WITHOUT_LOCALITY < version {
        writer.count(local().count());
        for stream in local() {
            writer.u64(stream.id.0);
            encode_locality(&mut writer, &stream.definition.locality);
        }
    }
    if VERSION_WITHOUT_DROPPED < version {
        writer.count(meta.dropped.len());
        for (id, dropped) in &meta.dropped {
            writer.u64(id.0);
            writer.i64(dropped.dropped_at.0);
            writer.i64(dropped.purge_at.0);
        }
    }
    if VERSION_WITHOUT_EXEMPT < version {
        writer.flag(meta.last_exempt_stream.is_some());
        meta.last_exempt_stream.iter().for_each(|stream| writer.u64(stream.0));
        encode_policy_clauses(&mut writer, &meta.access);
    }
    if VERSION_WITHOUT_REVISION < version {
        meta.views.encode_plans(&mut writer);
        meta.views.encode_lineages(&mut writer);
        meta.deletions.encode(&mut writer);
        encode_revision(&mut writer, meta);
        meta.holds.encode(&mut writer);
    }
    if VERSION_WITHOUT_ALIASES < version {
        meta.views.encode_aliases(&mut writer);
    }
    if VERSION_WITHOUT_SHARDS < version {
        meta.shard_placement.encode(&mut writer);
        meta.runs.encode(&mut writer);
    }
    if VERSION_WITHOUT_CLEANUPS < version {
        encode_cleanups(&mut writer, &meta.holds.cleanups);
        meta.sessions.encode(&mut writer);
    }
    if VERSION_WITHOUT_READERS < version {
        meta.runs.encode_readers(&mut writer);
    }
    writer.finish()
}

fn encode_revision(writer: &mut Writer, meta: &Meta) {
    writer.flag(meta.last_unbound_view.is_some());
    meta.last_unbound_view.iter().for_each(|view| writer.u64(view.0));
    meta.revision.encode(writer);
}

/// Returns the oldest version that can hold the state.
fn oldest_version(meta: &Meta) -> u8 {
    if meta.runs.has_readers() {
        VERSION
    } else if !meta.sequences.0.is_empty()
        || !meta.comments.is_empty()
        || !meta.holds.cleanups.is_empty()
        || !meta.sessions.entries().is_empty()
    {
        VERSION_WITHOUT_READERS
    } else if !meta.shard_placement.is_empty() {
        VERSION_WITHOUT_CLEANUPS
    } else if !meta.views.aliases().is_empty() {
        VERSION_WITHOUT_SHARDS
    } else if meta.last_unbound_view.is_some()
        || meta.revision != Revision::default()
        || meta.deletions.serial != 0
        || meta.holds.serial != 0
        || !meta.views.lineages().is_empty()
        || !meta.views.plans().is_empty()
    {
        VERSION_WITHOUT_ALIASES
    } else if meta.last_exempt_stream.is_some()
        || meta.access.uses_row_security()
        || meta.access.uses_kafka_access()
    {
        VERSION_WITHOUT_REVISION
    } else if !meta.foreign.is_empty() || meta.tier.token != 0 {
        VERSION_WITHOUT_EXEMPT
    } else if !meta.schemas.is_empty() {
        VERSION_WITHOUT_FOREIGN
    } else if !meta.dropped.is_empty() {
        VERSION_WITHOUT_SCHEMAS
    } else if meta.stored_streams().any(|it| !it.definition.locality.is_empty()) {
        VERSION_WITHOUT_DROPPED
    } else if meta.access.roles().values().any(|role| !role.quotas.is_empty()) {
        VERSION_WITHOUT_LOCALITY
    } else {
        VERSION_WITHOUT_QUOTAS
    }
}

fn encode_stream(writer: &mut Writer, stream: &Stream) {
    writer.u64(stream.id.0);
    writer.i64(stream.created_at.0);
    writer.count(stream.groups.len());
    for group in &stream.groups {
        writer.u64(group.0);
    }
    encode_definition(writer, &stream.definition);
}

/// Decodes and validates the state.
pub(super) fn decode(bytes: &[u8]) -> Result<Meta, Malformed> {
    let mut reader = Reader::new(bytes);
    let version = reader.version_up_to(VERSION)?;
    let mut meta = Meta {
        next_stream: reader.u64()?,
        next_group: reader.u64()?,
        next_producer: reader.u64()?,
        ..Meta::default()
    };
    let mut streams = Streams::new();
    for _ in 0..reader.count(32)? {
        let stream = decode_stream(&mut reader)?;
        streams.insert(stream.id, stream);
    }
    decode_producers(&mut reader, &mut meta)?;
    match version {
        VERSION_WITHOUT_VIEWS => {}
        VERSION_WITHOUT_MEMBERS => meta.views = Views::decode(&mut reader, WithPartitions::No)?,
        _ => meta.views = Views::decode(&mut reader, WithPartitions::Yes)?,
    }
    let groups = streams.values().flat_map(|stream| stream.groups.iter().copied());
    if VERSION_WITHOUT_MEMBERS < version {
        meta.members = decode_members(&mut reader)?;
        let with = if version == VERSION_WITHOUT_AS_OF { WithAsOf::No } else { WithAsOf::Yes };
        meta.placements = Placements::decode(&mut reader, with)?;
        meta.placements.check(groups, &meta.members)?;
    } else {
        meta.placements = Placements::on_first_node(groups);
    }
    if VERSION_WITHOUT_SCHEMAS < version {
        meta.schemas = decode_schemas(&mut reader)?;
    }
    if VERSION_WITHOUT_FOREIGN < version {
        meta.foreign = decode_objects(&mut reader)?;
        meta.tier = Arc::new(TierCatalog::decode(&mut reader)?);
    }
    if VERSION_WITHOUT_CLEANUPS < version {
        meta.decode_objects(&mut reader)?;
    }
    if VERSION_WITHOUT_ACCESS < version {
        meta.access =
            Arc::new(decode_access(&mut reader, &|key| has_grants(&meta, &streams, key))?);
    }
    if VERSION_WITHOUT_SURVIVE < version {
        decode_surviving(&mut reader, &mut streams)?;
    }
    if VERSION_WITHOUT_QUOTAS < version {
        decode_quotas(&mut reader, Arc::make_mut(&mut meta.access))?;
    }
    if VERSION_WITHOUT_LOCALITY < version {
        decode_local(&mut reader, &mut streams)?;
    }
    if VERSION_WITHOUT_DROPPED < version {
        meta.dropped = decode_dropped(&mut reader, &mut streams)?;
    }
    if VERSION_WITHOUT_EXEMPT < version {
        meta.last_exempt_stream = reader.flag()?.then(|| reader.u64().map(StreamId)).transpose()?;
        decode_policy_clauses(&mut reader, Arc::make_mut(&mut meta.access))?;
    }
    if VERSION_WITHOUT_REVISION < version {
        meta.views.decode_plans(&mut reader)?;
        meta.views.decode_lineages(&mut reader)?;
        meta.deletions = Deletions::decode(&mut reader)?;
        meta.last_unbound_view = reader.flag()?.then(|| reader.u64().map(ViewId)).transpose()?;
        meta.revision = Revision::decode(&mut reader)?;
        meta.holds = Arc::new(Holds::decode(&mut reader)?);
    }
    if VERSION_WITHOUT_ALIASES < version {
        meta.views.decode_aliases(&mut reader)?;
    }
    if VERSION_WITHOUT_SHARDS < version {
        meta.shard_placement = Arc::new(ShardPlacement::decode(&mut reader)?);
        meta.runs = Arc::new(Runs::decode(&mut reader)?);
    }
    if VERSION_WITHOUT_CLEANUPS < version {
        Arc::make_mut(&mut meta.holds).cleanups = decode_cleanups(&mut reader)?;
        meta.sessions = Arc::new(Sessions::decode(&mut reader)?);
    }
    if VERSION_WITHOUT_READERS < version {
        Arc::make_mut(&mut meta.runs).decode_readers(&mut reader)?;
    }
    reader.end()?;
    for stream in streams.into_values() {
        if let Some(twin) = meta.streams.insert(stream.definition.name.clone(), Arc::new(stream)) {
            let name = &twin.definition.name;
            return Err(Malformed::inconsistent(format!("two streams are named \"{name}\"")));
        }
    }
    check_ids(&meta)?;
    meta.check_schemas()?;
    meta.views.check(&meta.streams)?;
    Ok(meta)
}

/// Returns true if `key` is that of something that can have an owner and grants.
fn has_grants(meta: &Meta, streams: &Streams, key: &str) -> bool {
    streams.values().any(|it| it.definition.name == key)
        || meta.is_relation(key)
        || DroppedStream::is_key(key)
        || meta.is_schema_key(key)
        || meta.is_foreign_key(key)
}

fn decode_producers(reader: &mut Reader<'_>, meta: &mut Meta) -> Result<(), Malformed> {
    for _ in 0..reader.count(16)? {
        let name = reader.text()?.to_owned();
        let producer = Producer { id: ProducerId(reader.u64()?), epoch: Epoch(reader.u32()?) };
        meta.producer_names.insert(producer.id, name.clone());
        meta.producers.insert(name, producer);
    }
    Ok(())
}

fn decode_surviving(reader: &mut Reader<'_>, streams: &mut Streams) -> Result<(), Malformed> {
    for _ in 0..reader.count(9)? {
        let id = StreamId(reader.u64()?);
        let survive = decode_survive(reader)?;
        let Some(stream) = streams.get_mut(&id) else {
            return Err(Malformed::inconsistent(format!("survival goal for unknown stream {id}")));
        };
        stream.definition.survive = survive;
    }
    Ok(())
}

fn decode_local(reader: &mut Reader<'_>, streams: &mut Streams) -> Result<(), Malformed> {
    for _ in 0..reader.count(12)? {
        let id = StreamId(reader.u64()?);
        let locality = decode_locality(reader)?;
        let Some(stream) = streams.get_mut(&id) else {
            return Err(Malformed::inconsistent(format!("locality for unknown stream {id}")));
        };
        stream.definition.locality = locality;
    }
    Ok(())
}

/// Moves the dropped streams out of `streams`.
fn decode_dropped(
    reader: &mut Reader<'_>,
    streams: &mut Streams,
) -> Result<BTreeMap<StreamId, DroppedStream>, Malformed> {
    let mut dropped = BTreeMap::new();
    for _ in 0..reader.count(24)? {
        let id = StreamId(reader.u64()?);
        let (dropped_at, purge_at) = (Time(reader.i64()?), Time(reader.i64()?));
        let Some(stream) = streams.remove(&id).map(Arc::new) else {
            return Err(Malformed::inconsistent(format!("unknown stream {id} is dropped")));
        };
        dropped.insert(id, DroppedStream { stream, dropped_at, purge_at });
    }
    Ok(dropped)
}

fn decode_stream(reader: &mut Reader<'_>) -> Result<Stream, Malformed> {
    let id = StreamId(reader.u64()?);
    let created_at = Time(reader.i64()?);
    let mut groups = Vec::new();
    for _ in 0..reader.count(8)? {
        groups.push(GroupId(reader.u64()?));
    }
    let definition = decode_definition(reader)?;
    if groups.len() != definition.partitions as usize {
        let (name, partitions) = (&definition.name, definition.partitions);
        let reason = format!("{} groups for {partitions} partitions of \"{name}\"", groups.len());
        return Err(Malformed::inconsistent(reason));
    }
    Ok(Stream { id, definition, groups, created_at })
}

/// Rejects a checkpoint that would allow an id to be assigned twice, which would mix the events of
/// two partitions.
fn check_ids(meta: &Meta) -> Result<(), Malformed> {
    let mut groups = BTreeSet::from([GroupId::META]);
    for stream in meta.stored_streams() {
        let name = &stream.definition.name;
        if meta.next_stream <= stream.id.0 {
            return Err(Malformed::inconsistent(format!("id of \"{name}\" is not allocated")));
        }
        for &group in &stream.groups {
            if meta.next_group <= group.0 || !groups.insert(group) {
                let reason = format!("group {group} of \"{name}\" is duplicate or not allocated");
                return Err(Malformed::inconsistent(reason));
            }
        }
    }
    let last_producer = meta.producer_names.last_key_value().map_or(0, |(id, _)| id.0);
    let is_one_to_one = meta.producer_names.len() == meta.producers.len();
    if meta.next_producer <= last_producer || !is_one_to_one {
        return Err(Malformed::inconsistent("producer ids are duplicate or not allocated"));
    }
    Ok(())
}
