//! The command that changes a stream's definition, and its encoding.
//!
//! The proposer computes the new definition, and the queries with which the stream's views keep
//! their meaning. The command takes effect only if neither the stream, nor the set of its views,
//! nor their queries have changed since.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! id u64 | based on u32 | survive | locality | definition | readers, as in `rename`
//! | in kind 37: former queries, in the same form
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use super::definition::{decode_whole_definition, encode_whole_definition};
use super::placement::unmet_goal;
use super::rename::{
    decode_former_queries, decode_readers, encode_former_queries, encode_readers, redirect,
};
use super::{Meta, MetaOutcome, TableKind};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{GroupId, Offset, StreamId, ViewId};
use crate::stream::{Stream, StreamDefinition};
use crate::view::View;

/// Replaces the definition of a stream. Its partitions keep their state, and so do its views unless
/// events were deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlterStream {
    /// The stream.
    pub id: StreamId,
    /// The schema version from which the new definition was derived.
    pub based_on: u32,
    /// The new definition, with a later schema version.
    pub definition: StreamDefinition,
    /// The new query of each generation that reads the stream.
    pub readers: BTreeMap<ViewId, String>,
    /// The queries from which the new ones were derived, for the readers that also read another
    /// table. A change of that table edits them too, and its edit must not be overwritten.
    pub former_queries: BTreeMap<ViewId, String>,
}

impl AlterStream {
    /// Changes a generation that reads the stream, whose name was `name`.
    pub fn apply_to(&self, view: &mut View, name: &str) {
        redirect(view, (name, &self.definition.name), &self.readers);
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.id.0);
        writer.u32(self.based_on);
        encode_whole_definition(writer, &self.definition);
        encode_readers(writer, &self.readers);
        encode_former_queries(writer, &self.former_queries);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<AlterStream, Malformed> {
        let (id, based_on) = (StreamId(reader.u64()?), reader.u32()?);
        let definition = decode_whole_definition(reader)?;
        if definition.schema.version() <= based_on {
            return Err(Malformed::inconsistent("a change must raise the version of its stream"));
        }
        let readers = decode_readers(reader, &definition.name)?;
        Ok(AlterStream { id, based_on, definition, readers, former_queries: BTreeMap::new() })
    }

    pub(super) fn decode_with_former(reader: &mut Reader<'_>) -> Result<AlterStream, Malformed> {
        let alter = AlterStream::decode(reader)?;
        let former_queries = decode_former_queries(reader, &alter.definition.name)?;
        Ok(AlterStream { former_queries, ..alter })
    }
}

impl Meta {
    /// Forgets which events of a partition were deleted from `end` on, where a recovery has cut it
    /// off. New events will have those offsets. Splits move back to `end` too.
    pub fn cut_deleted(&mut self, group: GroupId, end: Offset) {
        let dropped = self.dropped.values_mut().map(|dropped| &mut dropped.stream);
        for stream in self.streams.values_mut().chain(dropped) {
            let partition = stream.partitions().find(|(_, own)| *own == group);
            let Some((number, _)) = partition else { continue };
            let schema = &mut Arc::make_mut(stream).definition.schema;
            let mut history = schema.history().clone();
            history.deleted.cut(number, end);
            let partitioning = &mut history.partitioning;
            for offsets in partitioning.splits.iter_mut().chain([&mut partitioning.settled]) {
                if let Some(offset) = offsets.get_mut(number.0 as usize) {
                    *offset = end.min(*offset);
                }
            }
            *schema = schema.clone().with_history(history);
        }
    }

    pub(super) fn alter_stream(&mut self, alter: &AlterStream) -> MetaOutcome {
        let new = &alter.definition;
        let Some(stream) = self.streams.values().find(|stream| stream.id == alter.id).cloned()
        else {
            return MetaOutcome::AlterOutdated { name: new.name.clone() };
        };
        if let Some(refusal) = self.refuse_alter(&stream.definition, alter) {
            return refusal;
        }
        let name = &stream.definition.name;

        self.views.change_each(
            |view| alter.readers.contains_key(&view.id),
            |view| alter.apply_to(view, name),
        );
        if stream.definition.schema.deleted() != new.schema.deleted() {
            let kept = &self.erasing_views(alter.id) | &self.layers_apart_from(alter.id);
            self.views.start_over(alter.id, &new.name, &kept);
        }
        if *name != new.name {
            Arc::make_mut(&mut self.access).rename_table(name, &new.name);
            self.streams.remove(name);
        }
        let mut altered = Stream { definition: new.clone(), ..Stream::clone(&stream) };
        self.add_partitions(&mut altered);
        self.streams.insert(new.name.clone(), Arc::new(altered));
        MetaOutcome::StreamAltered
    }

    fn refuse_alter(&self, old: &StreamDefinition, alter: &AlterStream) -> Option<MetaOutcome> {
        let new = &alter.definition;
        if old == new {
            // The command is a retry.
            return Some(MetaOutcome::NothingToDo);
        }
        let readers = self.views.readers(&old.name);
        // No change alters these options, so other values come from another definition.
        let is_same_layout = (old.routed_partitions(), old.survive, &old.locality)
            == (new.routed_partitions(), new.survive, &new.locality)
            && (old.partitions == new.partitions || !old.is_growing());
        let is_current = is_same_layout
            && old.schema.version() == alter.based_on
            && self.views.have_queries(&alter.former_queries);
        if !is_current || !readers.iter().eq(alter.readers.keys()) {
            return Some(MetaOutcome::AlterOutdated { name: old.name.clone() });
        }
        if old.schema.deleted() != new.schema.deleted()
            && let Some(refusal) = self.refuse_deletion(alter.id)
        {
            return Some(refusal);
        }
        if self.view(&new.name).is_some() {
            return Some(MetaOutcome::NameTaken { name: new.name.clone(), what: TableKind::View });
        }
        if old.name != new.name && self.streams.contains_key(&new.name) {
            return Some(MetaOutcome::StreamExists { name: new.name.clone() });
        }
        if let Some(refusal) = self.refuse_topic(new, &old.name) {
            return Some(refusal);
        }
        let unmet = unmet_goal(new, &self.members).filter(|_| old.replicas != new.replicas);
        unmet.map(|reason| MetaOutcome::GoalUnsatisfiable { reason })
    }
}
