//! Records the `DELETE`s that dataflows with a history apply to their state (ADR 0023).
//!
//! Such a dataflow keeps its generation. Its [`History`] has the erasure until every holder has
//! flushed a copy that follows it. A copy that lacks it after that imports another's state.
//!
//! Layout, in the notation of [`crate::codec`] and [`super::holds_codec`]:
//!
//! ```text
//! erasure:  id u64 | cut: frontier | counted: frontier | stream u64
//!           | sources: list of (source u16 | list of u16) | keys: list of 32 bytes
//!           | paths: list of list of text
//! erasures: newest u64 | forgotten u64 | list of (stream u64 | schema version u32)
//!           | list of erasure
//! command:  list of (view u64 | erasure)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::holds::{History, Holds};
use super::holds_codec::{decode_frontier, encode_frontier};
use super::{AlterStream, Meta, MetaOutcome};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{StreamId, ViewId};
use crate::lineage::{KeyHash, Lineage, check_ascending};
use crate::stream::{Frontier, Stream};

const ERASURE_BYTES_MIN: usize = 32;

/// The columns that have the key in some sources of a dataflow, by the number of the source.
pub type KeyColumns = BTreeMap<u16, Vec<u16>>;

/// What one `DELETE` does to the state of one dataflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erasure {
    /// Greater than that of any earlier erasure. It is taken from the clock, so that a restored
    /// catalog does not repeat one that some state has had.
    pub id: u64,
    /// The stream.
    pub stream: StreamId,
    /// Events from here on count even if they have an erased key, unless they are deleted.
    pub cut: Frontier,
    /// The end of the deleted events, if they leave a trace in the state: they go on counting,
    /// have displaced other rows, or have moved a watermark.
    pub counted: Frontier,
    /// The sources whose rows go if they have an erased key. One without columns is only read
    /// again, because a union mixes its rows with theirs.
    pub sources: KeyColumns,
    /// The hashes of the erased keys.
    pub keys: BTreeSet<KeyHash>,
    /// The first parts of the key may be fields of one JSON column. These names lead to each.
    pub paths: Vec<Vec<String>>,
}

/// The erasures of one dataflow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Erasures {
    /// The id of the newest, or 0.
    pub newest: u64,
    /// The id of the newest that is no longer pending, or 0.
    pub forgotten: u64,
    /// For each stream, the version of the schema that its newest erasure came with.
    versions: BTreeMap<StreamId, u32>,
    /// Those that some holder has yet to flush, in order.
    pending: Vec<Arc<Erasure>>,
}

impl Erasures {
    /// Returns the pending erasures after the one with this id.
    pub fn after(&self, id: u64) -> impl Iterator<Item = &Arc<Erasure>> {
        self.pending.iter().filter(move |erasure| id < erasure.id)
    }

    /// Returns true if an erasure has deleted events that this definition of a stream still shows.
    #[must_use]
    pub fn are_ahead_of(&self, stream: &Stream) -> bool {
        let version = stream.definition.schema.version();
        self.versions.get(&stream.id).is_some_and(|erased| version < *erased)
    }

    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.newest);
        writer.u64(self.forgotten);
        writer.count(self.versions.len());
        for (stream, version) in &self.versions {
            writer.u64(stream.0);
            writer.u32(*version);
        }
        writer.count(self.pending.len());
        self.pending.iter().for_each(|erasure| erasure.encode(writer));
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Erasures, Malformed> {
        let newest = reader.u64()?;
        let forgotten = reader.u64()?;
        let mut erasures = Erasures { newest, forgotten, ..Erasures::default() };
        for _ in 0..reader.count(12)? {
            erasures.versions.insert(StreamId(reader.u64()?), reader.u32()?);
        }
        for _ in 0..reader.count(ERASURE_BYTES_MIN)? {
            erasures.pending.push(Arc::new(Erasure::decode(reader)?));
        }
        Ok(erasures)
    }
}

impl Erasure {
    fn encode(&self, writer: &mut Writer) {
        writer.u64(self.id);
        encode_frontier(writer, &self.cut);
        encode_frontier(writer, &self.counted);
        writer.u64(self.stream.0);
        writer.count(self.sources.len());
        for (source, columns) in &self.sources {
            writer.u16(*source);
            writer.count(columns.len());
            columns.iter().for_each(|column| writer.u16(*column));
        }
        writer.count(self.keys.len());
        self.keys.iter().for_each(|key| writer.raw(key));
        writer.count(self.paths.len());
        for path in &self.paths {
            writer.count(path.len());
            path.iter().for_each(|name| writer.text(name));
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Erasure, Malformed> {
        let id = reader.u64()?;
        let cut = decode_frontier(reader)?;
        let counted = decode_frontier(reader)?;
        let stream = StreamId(reader.u64()?);
        let mut sources = Vec::new();
        for _ in 0..reader.count(6)? {
            let source = reader.u16()?;
            let columns = (0..reader.count(2)?).map(|_| reader.u16());
            sources.push((source, columns.collect::<Result<Vec<_>, _>>()?));
        }
        check_ascending(sources.iter().map(|(source, _)| source))?;
        let mut keys = Vec::new();
        for _ in 0..reader.count(size_of::<KeyHash>())? {
            let mut key = KeyHash::default();
            key.copy_from_slice(reader.raw(size_of::<KeyHash>())?);
            keys.push(key);
        }
        check_ascending(keys.iter())?;
        let mut paths = Vec::new();
        for _ in 0..reader.count(4)? {
            let mut path = Vec::new();
            for _ in 0..reader.count(4)? {
                path.push(reader.text()?.to_owned());
            }
            paths.push(path);
        }
        let sources = KeyColumns::from_iter(sources);
        Ok(Erasure { id, stream, cut, counted, sources, keys: BTreeSet::from_iter(keys), paths })
    }
}

pub(super) fn encode_erasures(writer: &mut Writer, erasures: &BTreeMap<ViewId, Erasure>) {
    writer.count(erasures.len());
    for (view, erasure) in erasures {
        writer.u64(view.0);
        erasure.encode(writer);
    }
}

pub(super) fn decode_erasures(
    reader: &mut Reader<'_>,
) -> Result<BTreeMap<ViewId, Erasure>, Malformed> {
    let mut erasures = Vec::new();
    for _ in 0..reader.count(ERASURE_BYTES_MIN)? {
        erasures.push((ViewId(reader.u64()?), Erasure::decode(reader)?));
    }
    check_ascending(erasures.iter().map(|(view, _)| view))?;
    Ok(BTreeMap::from_iter(erasures))
}

impl History {
    /// Drops the pending erasures once every holder has reported a copy. An erasure changes the
    /// version of the inputs, and a node reports only a copy that has had all erasures.
    pub(super) fn forget_erasures(&mut self) {
        let all_have_reported = self.holders.iter().all(|copy| self.flushed.contains_key(copy));
        if all_have_reported && !self.holders.is_empty() {
            self.erasures.forgotten = self.erasures.newest;
            self.erasures.pending.clear();
        }
    }
}

impl Meta {
    /// Applies a `DELETE` through which some dataflows keep their state, and some folds theirs.
    pub(super) fn erase(
        &mut self,
        erasures: BTreeMap<ViewId, Erasure>,
        heirs: Vec<Lineage>,
        alter: &AlterStream,
    ) -> MetaOutcome {
        if let Some(refusal) = self.refuse_erasures(&erasures, alter) {
            return refusal;
        }

        // Record the erasures first, which exempts their views from starting over.
        let readers = BTreeSet::from_iter(erasures.keys().copied());
        let contained = self.contained_in(&readers);
        let before = Arc::clone(&self.holds);
        let Holds { streams, views, .. } = Arc::make_mut(&mut self.holds);
        for (view, mut erasure) in erasures {
            let Some(history) = views.get_mut(&view) else { continue };
            // Every copy must be able to read the same events again.
            if let Some(held) = streams.get(&alter.id) {
                erasure.cut.merge(&held.released);
            }
            let known = &mut Arc::make_mut(history).erasures;
            known.newest = erasure.id;
            known.versions.insert(alter.id, alter.definition.schema.version());
            known.pending.push(Arc::new(erasure));
        }

        let outcome = self.delete_with_heirs(heirs, Some(alter));
        if outcome == MetaOutcome::StreamAltered {
            self.keep_readers(&readers, contained);
        } else {
            self.holds = before;
        }
        outcome
    }

    /// Returns the dataflows that have an erasure for the change of a stream that is being applied.
    pub(super) fn erasing_views(&self, stream: StreamId) -> BTreeSet<ViewId> {
        let Some(stream) = self.streams().values().find(|it| it.id == stream) else {
            return BTreeSet::new();
        };
        let histories = self.holds.views.iter();
        let erasing = histories.filter(|(_, history)| history.erasures.are_ahead_of(stream));
        erasing.map(|(view, _)| *view).collect()
    }

    fn refuse_erasures(
        &self,
        erasures: &BTreeMap<ViewId, Erasure>,
        alter: &AlterStream,
    ) -> Option<MetaOutcome> {
        let outdated = || Some(MetaOutcome::AlterOutdated { name: alter.definition.name.clone() });
        let is_applied = |(view, erasure): (&ViewId, &Erasure)| {
            self.holds.history(*view).is_some_and(|it| it.erasures.newest == erasure.id)
        };
        let stream = self.streams().values().find(|stream| stream.id == alter.id);
        if stream.is_none_or(|stream| stream.definition.schema.version() != alter.based_on) {
            // The command may be a retry. Another `DELETE` can give the stream the same definition.
            let is_retry = erasures.iter().any(is_applied);
            return if is_retry { Some(MetaOutcome::NothingToDo) } else { outdated() };
        }

        if self.is_erasing_any(erasures) {
            return outdated();
        }
        for view in self.views.generations() {
            let Some(erasure) = erasures.get(&view.id) else { continue };
            let history = self.holds.history(view.id);
            let is_next = history.is_some_and(|it| it.erasures.newest < erasure.id);
            if !is_next || erasure.stream != alter.id {
                return outdated();
            }
        }
        None
    }
}
