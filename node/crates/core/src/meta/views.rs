//! The catalog's views and the commands that change them.
//!
//! Queries read a view's current generation. A next generation can be built alongside it and
//! replaces it after catching up. A fold or a dataflow needs this backfill; any other
//! generation has no state and is ready immediately.
//!
//! Dependencies are tracked by name, not by column. The proposer must check that a replacement is
//! compatible with the views that depend on it.
//!
//! Invariants:
//!
//! - A name belongs to one stream or one view.
//! - A view's inputs exist, and dependencies have no cycles.
//! - Every generation has a unique id.
//! - Caught-up partitions are recorded only for unbuilt generations, and never cover all
//!   partitions.
//!
//! Checkpoint layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! next view id u64
//! view count u32       | each, in name order: current view | next: optional view | built flag
//!                                           | resumed u32
//! generation count u32 | each, in id order: view id u64 | caught-up partitions: list of u32;
//!                        absent before checkpoint version 3
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::catalog::{FIRST_ID, allocate_id};
use super::outcome::{MetaOutcome, TableKind};
use super::rename::RenameView;
use super::version::SHARED_STATE;
use super::view_codec::{decode_view, encode_view};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{PartitionNumber, StreamId, ViewId};
use crate::index::IndexChange;
use crate::stream::Stream;
use crate::time::Time;
use crate::view::{View, ViewDefinition, ViewEntry};

const ENTRY_BYTES_MIN: usize = 32;
const GENERATION_BYTES_MIN: usize = 12;
const PARTITION_BYTES: usize = 4;

type Streams = BTreeMap<String, Arc<Stream>>;

/// The arguments of a create-view command.
pub(super) struct CreateView {
    pub definition: ViewDefinition,
    pub if_not_exists: bool,
    pub or_replace: bool,
    pub created_at: Time,
}

/// Selects the encoding of views: with or without the caught-up partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WithPartitions {
    No,
    Yes,
}

/// The views, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Views {
    next_id: u64,
    entries: BTreeMap<String, ViewEntry>,
    caught_up: BTreeMap<ViewId, BTreeSet<PartitionNumber>>,
}

impl Default for Views {
    fn default() -> Views {
        Views { next_id: FIRST_ID, entries: BTreeMap::new(), caught_up: BTreeMap::new() }
    }
}

impl Views {
    pub fn entries(&self) -> &BTreeMap<String, ViewEntry> {
        &self.entries
    }

    pub fn generations(&self) -> impl Iterator<Item = &View> {
        self.entries.values().flat_map(generations).map(Arc::as_ref)
    }

    /// Returns the sorted names of the views that read `name` in any of their generations.
    pub fn dependants(&self, name: &str) -> Vec<String> {
        let reading =
            self.entries.iter().filter(|(_, entry)| reads(entry).any(|read| read == name));
        reading.map(|(dependant, _)| dependant.clone()).collect()
    }

    pub fn create(&mut self, command: CreateView, streams: &Streams) -> MetaOutcome {
        let CreateView { mut definition, if_not_exists, or_replace, created_at } = command;
        let name = definition.name.clone();
        if streams.contains_key(&name) {
            return MetaOutcome::NameTaken { name, what: TableKind::Stream };
        }
        let exists = self.entries.contains_key(&name);
        if exists && if_not_exists {
            return MetaOutcome::NothingToDo;
        }
        if exists && !or_replace {
            return MetaOutcome::ViewExists { name };
        }
        if let Some(through) = definition.reads.iter().find(|read| self.leads_to(read, &name)) {
            return MetaOutcome::ReadsItself { through: through.clone(), name };
        }
        if let Some(name) = self.unknown_read(&definition, streams) {
            return MetaOutcome::ReadsUnknown { name };
        }
        let extended = definition.options.extends.take();
        if extended.is_some() && extended != self.entries.get(&name).map(|it| it.current.id) {
            return MetaOutcome::GuardOutdated;
        }
        let mut view = self.begin(definition, created_at);
        if !exists {
            let built = !needs_building(&view);
            let entry = ViewEntry { current: view.clone(), next: None, built, resumed: 0 };
            self.entries.insert(name, entry);
            return MetaOutcome::ViewCreated(view);
        }
        let entry = self.entries.get_mut(&name).expect("checked above");
        if extended.is_some() {
            Arc::make_mut(&mut view).stand_in_for(&entry.current);
        }
        let abandoned = entry.next.take();
        if needs_building(&view) {
            entry.next = Some(view.clone());
            return MetaOutcome::ViewBuilding { next: view, abandoned };
        }
        entry.built = true;
        let replaced = std::mem::replace(&mut entry.current, view.clone());
        MetaOutcome::ViewSwitched {
            view,
            ended: [Some(replaced), abandoned].into_iter().flatten().collect(),
        }
    }

    /// Makes generation `id`, which has caught up, the current one.
    pub fn switch(&mut self, name: String, id: ViewId) -> MetaOutcome {
        let Some(entry) = self.entries.get_mut(&name) else {
            return MetaOutcome::ViewUnknown { name };
        };
        if let Some(mut next) = entry.next.take_if(|next| next.id == id) {
            // A view keeps the log that it has got while its other shards were built.
            let former = &entry.current.definition;
            if next.inherits_into_shards() && next.definition.query == former.query {
                let log = &mut Arc::make_mut(&mut next).definition.options.change_log;
                *log = log.or(former.options.change_log);
            }
            let replaced = std::mem::replace(&mut entry.current, next);
            entry.built = true;
            return MetaOutcome::ViewSwitched {
                view: entry.current.clone(),
                ended: vec![replaced],
            };
        }
        if entry.current.id == id && !entry.built {
            entry.built = true;
            return MetaOutcome::ViewSwitched { view: entry.current.clone(), ended: Vec::new() };
        }
        MetaOutcome::NothingToDo
    }

    /// Records that one partition of generation `id` has caught up, and switches to the generation
    /// once all have.
    pub fn part_caught_up(
        &mut self,
        name: String,
        id: ViewId,
        partition: PartitionNumber,
        streams: &Streams,
    ) -> MetaOutcome {
        let Some(entry) = self.entries.get(&name) else {
            return MetaOutcome::ViewUnknown { name };
        };
        let Some(partitions) =
            unbuilt(entry).find(|view| view.id == id).and_then(|view| partitions_of(view, streams))
        else {
            return MetaOutcome::NothingToDo;
        };
        if partitions <= partition.0 {
            return MetaOutcome::NothingToDo;
        }
        let caught_up = self.caught_up.entry(id).or_default();
        if !caught_up.insert(partition) {
            return MetaOutcome::NothingToDo;
        }
        let count = u32::try_from(caught_up.len()).expect("no more than partitions");
        match partitions - count {
            0 => self.switch(name, id),
            left => MetaOutcome::ViewPartBuilt { name, id, left },
        }
    }

    /// Discards the backfill progress of generations that are built or gone. Must be called after
    /// every change to the views.
    pub fn forget_ended(&mut self) {
        if self.caught_up.is_empty() {
            return;
        }
        let unbuilt: BTreeSet<ViewId> =
            self.entries.values().flat_map(unbuilt).map(|view| view.id).collect();
        self.caught_up.retain(|id, _| unbuilt.contains(id));
    }

    pub fn rebuild(&mut self, name: String, created_at: Time) -> MetaOutcome {
        let Some(entry) = self.entries.get(&name) else {
            return MetaOutcome::ViewUnknown { name };
        };
        if !needs_building(&entry.current) {
            return MetaOutcome::NothingToDo;
        }
        let next = self.begin(entry.current.definition.clone(), created_at);
        let entry = self.entries.get_mut(&name).expect("checked above");
        let abandoned = entry.next.replace(next.clone());
        MetaOutcome::ViewBuilding { next, abandoned }
    }

    /// Starts to rebuild generation `id` in PostgreSQL's dialect, unless the view has changed since
    /// the proposer checked it.
    pub fn upgrade(&mut self, name: &str, id: ViewId, created_at: Time) -> MetaOutcome {
        let only = self.entries.get(name).filter(|entry| entry.next.is_none());
        let checked =
            only.map(|entry| &entry.current).filter(|view| view.id == id && needs_building(view));
        let Some(definition) = checked.and_then(|view| view.definition.upgraded()) else {
            return MetaOutcome::NothingToDo;
        };
        let next = self.begin(definition, created_at);
        self.entries.get_mut(name).expect("checked above").next = Some(next.clone());
        MetaOutcome::ViewBuilding { next, abandoned: None }
    }

    pub fn resume(&mut self, name: String) -> MetaOutcome {
        let Some(entry) = self.entries.get_mut(&name) else {
            return MetaOutcome::ViewUnknown { name };
        };
        entry.resumed =
            entry.resumed.checked_add(1).expect("a view is resumed fewer than 2^32 times");
        MetaOutcome::ViewResumed { name, resumed: entry.resumed }
    }

    /// Cancels a build. Discards the next generation, or drops the view if its first one is
    /// unbuilt. An heir has no generation to go back to, and its view has a history, so it stays.
    pub fn cancel(&mut self, name: String) -> MetaOutcome {
        let Some(entry) = self.entries.get_mut(&name) else {
            return MetaOutcome::ViewUnknown { name };
        };
        if let Some(next) = entry.next.take() {
            return MetaOutcome::ViewCancelled(next);
        }
        if entry.is_inheriting() {
            let reason = format!(
                "view \"{name}\" is following a DELETE, which cannot be cancelled; wait for it, \
                 or give up the view and its history with DROP MATERIALIZED VIEW"
            );
            return MetaOutcome::Invalid { reason };
        }
        match entry.built {
            true => MetaOutcome::NothingToDo,
            false => self.remove(name),
        }
    }

    pub fn drop_view(&mut self, name: String, if_exists: bool, streams: &Streams) -> MetaOutcome {
        match (self.entries.contains_key(&name), streams.contains_key(&name), if_exists) {
            (true, _, _) => self.remove(name),
            (false, true, _) => MetaOutcome::NameTaken { name, what: TableKind::Stream },
            (false, false, true) => MetaOutcome::NothingToDo,
            (false, false, false) => MetaOutcome::ViewUnknown { name },
        }
    }

    /// Renames a view, and updates the generations that read it.
    pub fn rename(&mut self, rename: &RenameView, streams: &Streams) -> MetaOutcome {
        let (name, new_name) = (rename.name.clone(), rename.new_name.clone());
        match self.entries.get(&new_name) {
            // The command is a retry.
            Some(entry) if entry.current.id == rename.id => return MetaOutcome::NothingToDo,
            Some(_) => return MetaOutcome::ViewExists { name: new_name },
            None if streams.contains_key(&new_name) => {
                return MetaOutcome::NameTaken { name: new_name, what: TableKind::Stream };
            }
            None => {}
        }
        let Some(entry) = self.entries.get(&name) else {
            return MetaOutcome::ViewUnknown { name };
        };
        let readers = self.readers(&name);
        if entry.current.id != rename.id
            || !readers.iter().eq(rename.readers.keys())
            || !self.have_queries(&rename.former_queries)
        {
            return MetaOutcome::RenameOutdated { name };
        }
        self.change_each(|view| rename.concerns(view), |view| rename.apply_to(view));
        let renamed = self.entries.remove(&name);
        self.entries.extend(renamed.map(|entry| (new_name, entry)));
        MetaOutcome::ViewRenamed
    }

    /// Changes the indexes of a view's generations. Before [`SHARED_STATE`], only dataflows have
    /// any.
    pub fn index(&mut self, name: String, change: &IndexChange, version: u32) -> MetaOutcome {
        let concerns = |view: &View| {
            let options = &view.definition.options;
            let has_rows =
                options.dataflow || view.definition.materialized && SHARED_STATE <= version;
            view.definition.name == name && has_rows && !options.has_filtered_shards()
        };
        if !self.entries.values().flat_map(generations).any(|view| concerns(view)) {
            return MetaOutcome::ViewUnknown { name };
        }
        self.change_each(concerns, |view| {
            let options = &mut view.definition.options;
            change.apply_to(&mut options.indexes);
            // Without its indexes, a fold may be followed by its groups again.
            let may_lose_rows = view.definition.folds.is_some() && options.indexes.is_empty();
            options.change_log.take_if(|log| may_lose_rows && log.is_implicit());
        });
        MetaOutcome::ViewAltered
    }

    /// Returns the generations that read a stream or view.
    pub fn readers(&self, table: &String) -> BTreeSet<ViewId> {
        let all = self.entries.values().flat_map(generations);
        all.filter(|view| view.definition.reads.contains(table)).map(|view| view.id).collect()
    }

    /// Returns true if no generation has another query than the one listed for it.
    pub fn have_queries(&self, queries: &BTreeMap<ViewId, String>) -> bool {
        let mut all = self.entries.values().flat_map(generations);
        all.all(|view| queries.get(&view.id).is_none_or(|query| *query == view.definition.query))
    }

    /// Changes the generations that `concerns` selects. They keep their ids, and so their state.
    pub fn change_each(&mut self, concerns: impl Fn(&View) -> bool, change: impl Fn(&mut View)) {
        for entry in self.entries.values_mut() {
            let all = std::iter::once(&mut entry.current).chain(&mut entry.next);
            all.filter(|view| concerns(view)).for_each(|view| change(Arc::make_mut(view)));
        }
    }

    /// Replaces each generation whose state includes the events of a stream with an empty one,
    /// unless it is `kept`.
    pub fn start_over(&mut self, stream: StreamId, name: &str, kept: &BTreeSet<ViewId>) {
        let includes = |view: &&Arc<View>| {
            let ViewDefinition { folds, options, reads, .. } = &view.definition;
            *folds == Some(stream)
                || options.dataflow && reads.iter().any(|read| self.leads_to(read, name))
        };
        let all = self.entries.values().flat_map(generations);
        let outdated: BTreeSet<ViewId> = all.filter(includes).map(|view| view.id).collect();
        self.renew(&(&outdated - kept));
    }

    /// Gives some generations new ids, and so empty state.
    pub fn renew(&mut self, outdated: &BTreeSet<ViewId>) {
        for entry in self.entries.values_mut() {
            entry.built &= !outdated.contains(&entry.current.id);
            let all = std::iter::once(&mut entry.current).chain(&mut entry.next);
            for view in all.filter(|view| outdated.contains(&view.id)) {
                let view = Arc::make_mut(view);
                view.id = ViewId(allocate_id(&mut self.next_id));
                view.lineage = None;
                view.alias = None;
            }
        }
        self.forget_ended();
    }

    fn remove(&mut self, name: String) -> MetaOutcome {
        let dependants = self.dependants(&name);
        if !dependants.is_empty() {
            return MetaOutcome::HasDependants { name, dependants };
        }
        match self.entries.remove(&name) {
            Some(entry) => MetaOutcome::ViewDropped(entry),
            None => MetaOutcome::ViewUnknown { name },
        }
    }

    fn begin(&mut self, definition: ViewDefinition, created_at: Time) -> Arc<View> {
        let id = ViewId(allocate_id(&mut self.next_id));
        Arc::new(View { id, definition, created_at, lineage: None, plan: None, alias: None })
    }

    /// Returns an input of the definition that does not exist. The folded stream is matched by id,
    /// so a stream that was dropped and recreated since the view was planned counts as missing.
    fn unknown_read(&self, definition: &ViewDefinition, streams: &Streams) -> Option<String> {
        let reads = &definition.reads;
        let exists = |name: &str| streams.contains_key(name) || self.entries.contains_key(name);
        if let Some(name) = reads.iter().find(|name| !exists(name)) {
            return Some(name.clone());
        }
        let folds = definition.folds?;
        let mut folded = reads.iter().filter_map(|name| streams.get(name));
        if folded.any(|stream| stream.id == folds) {
            return None;
        }
        let stream = reads.iter().find(|name| streams.contains_key(*name));
        Some(stream.or(reads.first()).cloned().unwrap_or_default())
    }

    /// Returns true if `from` is `to`, or reads it directly or transitively in any generation.
    fn leads_to(&self, from: &str, to: &str) -> bool {
        let mut seen = BTreeSet::new();
        let mut left = vec![from];
        while let Some(name) = left.pop() {
            if name == to {
                return true;
            }
            if seen.insert(name) {
                left.extend(self.entries.get(name).into_iter().flat_map(reads));
            }
        }
        false
    }

    pub fn encode(&self, writer: &mut Writer) {
        writer.u64(self.next_id);
        writer.count(self.entries.len());
        for entry in self.entries.values() {
            encode_view(writer, &entry.current);
            writer.flag(entry.next.is_some());
            if let Some(next) = &entry.next {
                encode_view(writer, next);
            }
            writer.flag(entry.built);
            writer.u32(entry.resumed);
        }
        writer.count(self.caught_up.len());
        for (id, partitions) in &self.caught_up {
            writer.u64(id.0);
            writer.count(partitions.len());
            for partition in partitions {
                writer.u32(partition.0);
            }
        }
    }

    /// Reads the output of [`Views::encode`]. Old checkpoints lack the caught-up partitions.
    pub fn decode(reader: &mut Reader<'_>, partitions: WithPartitions) -> Result<Views, Malformed> {
        let mut views = Views { next_id: reader.u64()?, ..Views::default() };
        for _ in 0..reader.count(ENTRY_BYTES_MIN)? {
            let current = Arc::new(decode_view(reader)?);
            let next = match reader.flag()? {
                true => Some(Arc::new(decode_view(reader)?)),
                false => None,
            };
            let (built, resumed) = (reader.flag()?, reader.u32()?);
            let name = current.definition.name.clone();
            let entry = ViewEntry { current, next, built, resumed };
            views.entries.insert(name, entry);
        }
        match partitions {
            WithPartitions::No => return Ok(views),
            WithPartitions::Yes => {}
        }
        for _ in 0..reader.count(GENERATION_BYTES_MIN)? {
            let id = ViewId(reader.u64()?);
            let count = reader.count(PARTITION_BYTES)?;
            let caught_up: Result<_, _> =
                (0..count).map(|_| Ok(PartitionNumber(reader.u32()?))).collect();
            views.caught_up.insert(id, caught_up?);
        }
        Ok(views)
    }

    /// Rejects a checkpoint that violates the view invariants.
    pub fn check(&self, streams: &Streams) -> Result<(), Malformed> {
        let broken =
            |name: &str, how: &str| Err(Malformed::inconsistent(format!("view \"{name}\" {how}")));
        let mut ids = BTreeSet::new();
        let mut reporting = 0;
        for (name, entry) in &self.entries {
            for view in unbuilt(entry) {
                let Some(caught_up) = self.caught_up.get(&view.id) else { continue };
                reporting += 1;
                let count = partitions_of(view, streams).unwrap_or(0);
                let is_within = caught_up.last().is_some_and(|last| last.0 < count);
                if !is_within || caught_up.len() == count as usize {
                    return broken(name, "has invalid caught-up partitions");
                }
            }
            if streams.contains_key(name) {
                return broken(name, "has the name of a stream");
            }
            for view in generations(entry) {
                if self.next_id <= view.id.0 || !ids.insert(view.id) {
                    return broken(name, "has a duplicate or unallocated id");
                }
                if view.definition.name != *name {
                    return broken(name, "has a different name in its next generation");
                }
                if let Some(missing) = self.unknown_read(&view.definition, streams) {
                    return broken(name, &format!("reads \"{missing}\", which does not exist"));
                }
            }
            if reads(entry).any(|read| self.leads_to(read, name)) {
                return broken(name, "reads itself");
            }
        }
        if reporting != self.caught_up.len() {
            return Err(Malformed::inconsistent("caught-up partitions of an unknown generation"));
        }
        Ok(())
    }
}

fn needs_building(view: &View) -> bool {
    view.definition.has_state()
}

/// Returns the partition count of the stream that a generation folds. That stream cannot be dropped
/// while the generation exists.
fn partitions_of(view: &View, streams: &Streams) -> Option<u32> {
    let folds = view.definition.folds?;
    let mut reads = view.definition.reads.iter().filter_map(|name| streams.get(name));
    reads.find(|stream| stream.id == folds).map(|stream| stream.definition.partitions)
}

/// Returns the generations that have not caught up yet.
fn unbuilt(entry: &ViewEntry) -> impl Iterator<Item = &Arc<View>> {
    (!entry.built).then_some(&entry.current).into_iter().chain(&entry.next)
}

fn generations(entry: &ViewEntry) -> impl Iterator<Item = &Arc<View>> {
    std::iter::once(&entry.current).chain(&entry.next)
}

fn reads(entry: &ViewEntry) -> impl Iterator<Item = &str> {
    generations(entry).flat_map(|view| view.definition.reads.iter().map(String::as_str))
}
