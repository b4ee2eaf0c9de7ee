//! Dropped streams whose events are kept, so that `UNDROP STREAM` can bring them back.
//!
//! A dropped stream has no name in the catalog, but its partitions keep their placements: they are
//! replicated, moved and repaired like any others until the planner purges the stream. Its owner,
//! grants and policies are kept under [`DroppedStream::key`].

use std::sync::Arc;

use super::{Meta, MetaOutcome, TableKind};
use crate::ids::StreamId;
use crate::stream::Stream;
use crate::time::Time;

/// The start of a dropped stream's key. No table name contains a colon.
const KEY_PREFIX: &str = "dropped:";

/// A stream that was dropped and can still be brought back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DroppedStream {
    /// The stream, under the name that it last had.
    pub stream: Arc<Stream>,
    /// The time of the drop.
    pub dropped_at: Time,
    /// The time from which the events may be deleted.
    pub purge_at: Time,
}

impl DroppedStream {
    /// Returns the table name under which the stream's owner, grants and policies are kept.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{KEY_PREFIX}{}", self.stream.id.0)
    }

    /// Returns true if `table` is the key of a dropped stream rather than the name of a table.
    #[must_use]
    pub fn is_key(table: &str) -> bool {
        table.starts_with(KEY_PREFIX)
    }
}

impl Meta {
    /// Returns the dropped streams that can be brought back, by id.
    #[must_use]
    pub fn dropped_streams(&self) -> &std::collections::BTreeMap<StreamId, DroppedStream> {
        &self.dropped
    }

    /// Returns every stream that has partitions: the named ones, then the dropped ones.
    pub fn stored_streams(&self) -> impl Iterator<Item = &Arc<Stream>> + Clone {
        self.streams.values().chain(self.dropped.values().map(|dropped| &dropped.stream))
    }

    /// Returns the catalog as it would be after purging every dropped stream.
    #[must_use]
    pub fn without_dropped_streams(&self) -> Meta {
        let mut meta = self.clone();
        for id in self.dropped.keys() {
            meta.purge_stream(*id);
        }
        meta
    }

    /// Keeps a stream that was just removed from the named ones.
    pub(super) fn keep_dropped(&mut self, dropped: DroppedStream) {
        let name = &dropped.stream.definition.name;
        Arc::make_mut(&mut self.access).rename_table(name, &dropped.key());
        self.dropped.insert(dropped.stream.id, dropped);
    }

    pub(super) fn undrop_stream(&mut self, id: StreamId, name: String) -> MetaOutcome {
        if self.view(&name).is_some() {
            return MetaOutcome::NameTaken { name, what: TableKind::View };
        }
        match self.streams.get(&name) {
            // The command is a retry.
            Some(stream) if stream.id == id => return MetaOutcome::NothingToDo,
            Some(_) => return MetaOutcome::StreamExists { name },
            None => {}
        }
        let Some(dropped) = self.dropped.remove(&id) else {
            return MetaOutcome::StreamUnknown { name };
        };
        Arc::make_mut(&mut self.access).rename_table(&dropped.key(), &name);
        let mut stream = dropped.stream;
        Arc::make_mut(&mut stream).definition.name.clone_from(&name);
        if self.refuse_topic(&stream.definition, &name).is_some() {
            // The topic was created again, and stays with its new stream.
            Arc::make_mut(&mut stream).definition.schema.forget_topic_name();
        }
        self.streams.insert(name, Arc::clone(&stream));
        MetaOutcome::StreamUndropped(stream)
    }

    pub(super) fn purge_stream(&mut self, id: StreamId) -> MetaOutcome {
        let Some(dropped) = self.dropped.remove(&id) else { return MetaOutcome::NothingToDo };
        Arc::make_mut(&mut self.access).forget_table(&dropped.key());
        self.placements.remove(&dropped.stream.groups);
        MetaOutcome::StreamPurged(dropped.stream)
    }
}
