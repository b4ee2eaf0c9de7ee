//! Views of [`MemHost`](super::MemHost). They fold in-memory events lazily on each read, using the
//! node's code for folds, checkpoints and merges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewCatalog, ViewDefinition, ViewEntry};
use alluvium_dataflow::host::FoldState;
use alluvium_formats::columns;
use alluvium_formats::layout::Layout;
use alluvium_views::dataflow::SeedChunk;
use alluvium_views::fold::{
    Checkpoint, FoldError, KeyRange, Keys, Limits, Merge, Quarantined, Selection, StoredError,
    StoredGroups, ViewState, Visit, group_hash,
};
use alluvium_views::plan::Maintained;
use arrow::array::{RecordBatch, UInt64Array};
use arrow::compute::take_record_batch;

use super::{Streams, publish, unavailable};
use crate::host::{HostError, ViewChange, ViewPartition, ViewRead};
use crate::views::ViewCompiler;

/// Settings for batching and checkpointing in the fold.
#[derive(Clone, Copy, Debug)]
pub struct FoldSettings {
    /// Maximum number of events per fold call.
    pub rows_max: usize,
    /// Number of events between checkpoints.
    pub checkpoint_every: usize,
    /// True to drop and reopen the state after each checkpoint.
    pub reopens: bool,
    /// Memory limit for the groups of one view in one partition.
    pub resident_bytes_max: usize,
    /// The fold implementation.
    pub fold: Fold,
}

/// Selects a correct or a deliberately broken fold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fold {
    /// The fold that a node uses.
    #[default]
    Sound,
    /// A mutant that loses the first event of each batch and folds the second twice. Event counts
    /// do not reveal it.
    Mutant,
}

impl Default for FoldSettings {
    fn default() -> FoldSettings {
        FoldSettings {
            rows_max: 8_192,
            checkpoint_every: 100_000,
            reopens: false,
            resident_bytes_max: 64 << 20,
            fold: Fold::Sound,
        }
    }
}

/// An in-memory store of checkpointed groups.
#[derive(Debug, Default)]
struct MemGroups {
    groups: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The values of large `DISTINCT` sets.
    values: BTreeSet<Vec<u8>>,
}

impl MemGroups {
    fn apply(&mut self, checkpoint: &Checkpoint) {
        for range in &checkpoint.delete_ranges {
            self.groups.retain(|key, _| !range.contains(key));
        }
        for key in &checkpoint.deletes {
            self.groups.remove(key);
        }
        self.groups.extend(checkpoint.puts.iter().cloned());
        for range in &checkpoint.delete_value_ranges {
            self.values.retain(|value| !range.contains(value));
        }
        self.values.extend(checkpoint.values.iter().cloned());
    }

    fn digest(&self) -> u128 {
        let hashes = self.groups.iter().map(|(key, value)| group_hash(key, value));
        hashes.fold(0, u128::wrapping_add)
    }
}

impl StoredGroups for MemGroups {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError> {
        Ok(keys.iter().map(|key| self.groups.get(*key).cloned()).collect())
    }

    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        for (key, value) in &self.groups {
            if range.contains(key) && visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_values(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        for value in self.values.range(range.start.clone()..) {
            if !range.contains(value) || visit(value, &[]).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// A view and its state.
#[derive(Debug)]
pub(super) struct MemView {
    pub(super) entry: ViewEntry,
    /// The per-partition state, if the view folds a stream.
    pub(super) folding: Option<(Maintained, Vec<Folding>)>,
    pub(super) is_outdated: bool,
}

/// One partition of one view.
#[derive(Debug)]
pub(super) struct Folding {
    pub(super) state: ViewState,
    stored: MemGroups,
    row: Option<Vec<u8>>,
    pub(super) quarantined: Vec<Quarantined>,
    unstored: usize,
    pub(super) parked: Option<String>,
}

impl Folding {
    fn new(maintained: &Maintained, start: Offset, limits: Limits) -> Result<Folding, HostError> {
        let definition = Arc::clone(&maintained.definition);
        let state = ViewState::open(definition, start, None, limits).map_err(unavailable)?;
        Ok(Folding {
            state,
            stored: MemGroups::default(),
            row: None,
            quarantined: Vec::new(),
            unstored: 0,
            parked: None,
        })
    }

    pub(super) fn checkpoint(&mut self) -> Result<(), HostError> {
        let checkpoint = self.state.checkpoint(&self.stored).map_err(unavailable)?;
        self.stored.apply(&checkpoint);
        self.row = Some(checkpoint.row);
        self.quarantined.extend(checkpoint.quarantined);
        self.state.stored();
        self.unstored = 0;
        Ok(())
    }

    /// Discards the in-memory state, simulating a restart.
    fn reopen(&mut self, maintained: &Maintained, limits: Limits) -> Result<(), HostError> {
        let start = self.state.progress().start;
        let definition = Arc::clone(&maintained.definition);
        self.state =
            ViewState::open(definition, start, self.row.as_deref(), limits).map_err(unavailable)?;
        self.unstored = 0;
        Ok(())
    }

    fn fold(
        &mut self,
        first: Offset,
        rows: &RecordBatch,
        maintained: &Maintained,
        settings: &FoldSettings,
    ) -> Result<(), HostError> {
        let limits = Limits { resident_bytes_max: settings.resident_bytes_max };
        let mut done = 0;
        while done < rows.num_rows() && self.parked.is_none() {
            let capacity = settings.checkpoint_every.saturating_sub(self.unstored).max(1);
            let count = settings.rows_max.min(capacity).min(rows.num_rows() - done);
            let mut slice = rows.slice(done, count);
            if settings.fold == Fold::Mutant && 1 < count {
                let last = u64::try_from(count).unwrap_or(u64::MAX) - 1;
                let indexes = UInt64Array::from_iter_values(std::iter::once(1).chain(1..=last));
                slice = take_record_batch(&slice, &indexes).map_err(unavailable)?;
            }
            let at = first.advance(u64::try_from(done).unwrap_or(u64::MAX));
            let folded = match self.state.fold(at, &slice, &self.stored) {
                Ok(folded) => folded,
                Err(FoldError::Poisoned { offset, reason }) => {
                    self.parked = Some(format!("event {offset}: {reason}"));
                    return Ok(());
                }
                Err(error) => return Err(unavailable(error)),
            };
            done += count;
            self.unstored += count;
            if folded.checkpoint_due || settings.checkpoint_every <= self.unstored {
                self.checkpoint()?;
                if settings.reopens {
                    self.reopen(maintained, limits)?;
                }
            }
        }
        Ok(())
    }
}

impl MemView {
    pub(super) fn new(
        entry: ViewEntry,
        streams: &Streams,
        compiler: &ViewCompiler,
    ) -> Result<MemView, HostError> {
        let mut kept = MemView { entry, folding: None, is_outdated: false };
        let catalog = streams.catalog();
        let compiled = compiler
            .compiled(&kept.entry.current, &catalog, &streams.views())
            .map_err(unavailable)?;
        kept.is_outdated = compiled.is_outdated;
        let Some(maintained) = compiled.maintained.clone() else {
            return Ok(kept);
        };
        let limits = Limits { resident_bytes_max: streams.settings.resident_bytes_max };
        let stream = &streams.by_name[&maintained.stream.definition.name];
        let partitions = stream.partitions.iter();
        let foldings =
            partitions.map(|partition| Folding::new(&maintained, partition.start, limits));
        kept.folding = Some((maintained.clone(), foldings.collect::<Result<_, _>>()?));
        Ok(kept)
    }

    /// Folds events up to `ends`, or all events if it is `None`.
    pub(super) fn advance(
        &mut self,
        streams: &StreamsOnly<'_>,
        ends: Option<&Frontier>,
    ) -> Result<(), HostError> {
        let Some((maintained, foldings)) = &mut self.folding else {
            return Ok(());
        };
        let stream = streams.by_name.values().find(|it| it.stream.id == maintained.stream.id);
        let stream = stream.expect("a stream with views is not dropped");

        let layout = Layout::new(&stream.stream.definition.schema);
        let numbers = (0..).map(PartitionNumber);
        for ((number, partition), folding) in numbers.zip(&stream.partitions).zip(foldings) {
            let end = ends.and_then(|ends| ends.0.get(&number)).copied().unwrap_or(partition.end);
            for (first, appended_at, rows) in &partition.log {
                let next = folding.state.progress().next;
                let rows_end = first.advance(u64::try_from(rows.num_rows()).unwrap_or(0));
                if rows_end <= next || end <= *first || end <= next {
                    continue;
                }
                let from = next.max(*first);
                let hidden = columns::with_hidden(rows, *first, *appended_at);
                let all = layout.to_scan(&hidden, number).map_err(unavailable)?;
                let columns = maintained.columns.fields().iter().map(|field| {
                    let own = layout
                        .index_of(field)
                        .filter(|_| !HIDDEN_COLUMNS.contains(&field.name().as_str()));
                    let column =
                        own.map(|index| all.column(index)).or(all.column_by_name(field.name()));
                    Arc::clone(column.expect("the fold reads columns of the stream"))
                });
                let rows = RecordBatch::try_new(Arc::clone(&maintained.columns), columns.collect());
                let rows = rows.map_err(unavailable)?;
                let rows =
                    rows.slice(count(from.since(*first)), count(end.min(rows_end).since(from)));
                folding.fold(from, &rows, maintained, streams.settings)?;
            }
        }
        Ok(())
    }

    fn parked(&self) -> Option<HostError> {
        let (_, foldings) = self.folding.as_ref()?;
        let reason = foldings.iter().find_map(|folding| folding.parked.as_ref())?;
        let name = &self.entry.current.definition.name;
        Some(HostError::Unavailable { reason: format!("view \"{name}\" is parked at {reason}") })
    }

    fn read(&self, selection: &Selection) -> Result<ViewRead, HostError> {
        let Some((maintained, foldings)) = &self.folding else {
            return Err(HostError::Unavailable { reason: "the view folds nothing".into() });
        };
        let merge = Merge::new(Arc::clone(&maintained.definition)).map_err(unavailable)?;
        let mut merge = merge.selecting(selection);
        let (mut frontier, mut quarantined) = (Frontier::default(), 0);
        for (number, folding) in (0..).map(PartitionNumber).zip(foldings) {
            let keys = selection.keys();
            folding.state.read(keys, &folding.stored, &mut merge).map_err(unavailable)?;
            let progress = folding.state.progress();
            frontier.0.insert(number, progress.next);
            quarantined += progress.counts.quarantined;
        }
        Ok(ViewRead {
            groups: merge.finish_in_parts().map_err(unavailable)?,
            frontier,
            quarantined,
        })
    }

    fn audit(&mut self) -> Result<Vec<ViewPartition>, HostError> {
        let Some((maintained, foldings)) = &mut self.folding else {
            return Err(HostError::Unavailable { reason: "the view folds nothing".into() });
        };
        let mut parts = Vec::new();
        for (number, folding) in (0..).map(PartitionNumber).zip(foldings) {
            folding.checkpoint()?;
            let progress = folding.state.progress();
            // Read the stored state, bypassing the in-memory groups.
            let limits = Limits { resident_bytes_max: 0 };
            let definition = Arc::clone(&maintained.definition);
            let state = ViewState::open(definition, progress.start, folding.row.as_deref(), limits)
                .map_err(unavailable)?;
            let mut merge = Merge::new(Arc::clone(&maintained.definition)).map_err(unavailable)?;
            let read =
                state.read(&Keys::All, &folding.stored, &mut merge).and_then(|()| merge.finish());
            let (batches, damage) = match read {
                Ok(batches) => (batches, None),
                Err(error) => (Vec::new(), Some(error.to_string())),
            };
            parts.push(ViewPartition {
                partition: number,
                start: progress.start,
                next: progress.next,
                watermark: progress.watermark.map(Time),
                digest: progress.digest,
                digest_read: folding.stored.digest(),
                batches,
                quarantined: folding.quarantined.iter().map(|event| event.offset).collect(),
                damage,
            });
        }
        Ok(parts)
    }
}

/// A borrow of the streams alone, so that the views can be borrowed mutably.
pub(super) struct StreamsOnly<'a> {
    pub(super) by_name: &'a BTreeMap<String, super::MemStream>,
    pub(super) settings: &'a FoldSettings,
}

pub(super) fn count(rows: u64) -> usize {
    usize::try_from(rows).expect("the row count of a batch fits in a usize")
}

impl Streams {
    pub(super) fn views(&self) -> ViewCatalog {
        let entries = self.views.iter();
        let now = entries.map(|(name, kept)| (name.clone(), kept.entry.clone())).collect();
        publish(&mut self.published.borrow_mut().1, now)
    }

    fn begin(&mut self, definition: ViewDefinition, resumed: u32) -> ViewEntry {
        self.view_id += 1;
        let id = ViewId(self.view_id);
        let view = View {
            id,
            definition,
            created_at: Time(self.now),
            lineage: None,
            plan: None,
            alias: None,
        };
        ViewEntry { current: Arc::new(view), next: None, built: true, resumed }
    }

    pub(super) fn dependants(&self, name: &str) -> Vec<String> {
        let reading = self.views.iter().filter(|(_, kept)| {
            kept.entry.current.definition.reads.iter().any(|read| read == name)
        });
        reading.map(|(view, _)| view.clone()).collect()
    }

    pub(super) fn create_view(
        &mut self,
        definition: ViewDefinition,
        if_not_exists: bool,
        or_replace: bool,
        compiler: &ViewCompiler,
    ) -> Result<(), HostError> {
        let name = definition.name.clone();
        if self.views.contains_key(&name) && !or_replace {
            if if_not_exists {
                return Ok(());
            }
            return Err(HostError::NameTaken { name, what: "view" });
        }
        let entry = self.begin(definition, 0);
        let kept = MemView::new(entry, self, compiler)?;
        self.views.insert(name, kept);
        Ok(())
    }

    pub(super) fn drop_view(&mut self, name: &str, if_exists: bool) -> Result<(), HostError> {
        let dependants = self.dependants(name);
        if !dependants.is_empty() {
            return Err(HostError::HasDependants { name: name.into(), dependants });
        }
        match self.views.remove(name) {
            None if !if_exists => Err(HostError::UnknownView { name: name.into() }),
            _ => Ok(()),
        }
    }

    pub(super) fn change_view(
        &mut self,
        name: &str,
        change: ViewChange,
        compiler: &ViewCompiler,
    ) -> Result<(), HostError> {
        let Some(kept) = self.views.get_mut(name) else {
            return Err(HostError::UnknownView { name: name.into() });
        };
        match change {
            ViewChange::Rebuild => {
                let definition = kept.entry.current.definition.clone();
                let entry = self.begin(definition, 0);
                let kept = MemView::new(entry, self, compiler)?;
                self.views.insert(name.into(), kept);
                Ok(())
            }
            ViewChange::Resume => {
                kept.entry.resumed += 1;
                for folding in kept.folding.iter_mut().flat_map(|(_, foldings)| foldings) {
                    folding.parked = None;
                }
                Ok(())
            }
            ViewChange::Cancel => Err(HostError::Invalid {
                reason: format!("view \"{name}\" has no build in progress"),
            }),
        }
    }

    pub(super) fn with_view<T>(
        &mut self,
        view: &View,
        ends: Option<&Frontier>,
        act: impl FnOnce(&mut ViewAt<'_>) -> Result<T, HostError>,
    ) -> Result<T, HostError> {
        let name = &view.definition.name;
        let streams = StreamsOnly { by_name: &self.by_name, settings: &self.settings };
        let Some(kept) = self.views.get_mut(name) else {
            return Err(HostError::UnknownView { name: name.clone() });
        };
        kept.advance(&streams, ends)?;
        act(&mut ViewAt(kept))
    }

    /// Resets every view to its last checkpoint.
    pub(super) fn reopen_views(&mut self) -> Result<(), HostError> {
        let limits = Limits { resident_bytes_max: self.settings.resident_bytes_max };
        for kept in self.views.values_mut() {
            if let Some((maintained, foldings)) = &mut kept.folding {
                for folding in foldings {
                    folding.reopen(maintained, limits)?;
                }
            }
        }
        Ok(())
    }

    /// Applies `change` to each stored group of a view in one partition.
    pub(super) fn damage(
        &mut self,
        name: &str,
        partition: usize,
        change: &mut dyn FnMut(&mut Vec<u8>),
    ) {
        let kept = self.views.get_mut(name).expect("the test created it");
        let (_, foldings) = kept.folding.as_mut().expect("it folds a stream");
        foldings[partition].checkpoint().expect("groups in memory can be stored");
        for value in foldings[partition].stored.groups.values_mut() {
            change(value);
        }
    }
}

/// A view that has been folded up to the requested frontier.
pub(super) struct ViewAt<'a>(&'a mut MemView);

impl ViewAt<'_> {
    pub(super) fn fold_state(&self, partition: PartitionNumber) -> Result<FoldState, HostError> {
        let (_, foldings) = self.0.folding.as_ref().ok_or_else(|| unavailable("it is no fold"))?;
        let Folding { state, stored, row, .. } = &foldings[partition.0 as usize];
        let chunk = SeedChunk {
            groups: stored.groups.clone().into_iter().collect(),
            values: stored.values.iter().cloned().collect(),
            row: row.clone(),
        };
        let chunks = Box::pin(futures::stream::iter([Ok(chunk)]));
        Ok(FoldState { start: state.progress().start, chunks })
    }

    pub(super) fn read(&self, selection: &Selection) -> Result<ViewRead, HostError> {
        match self.0.parked() {
            Some(error) => Err(error),
            None => self.0.read(selection),
        }
    }

    pub(super) fn audit(&mut self) -> Result<Vec<ViewPartition>, HostError> {
        self.0.audit()
    }
}
