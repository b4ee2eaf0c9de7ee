//! Passes on the changes of a [fold](crate::fold)'s groups.
//!
//! A fold can be read only where it is, and a dataflow must stop at any frontier. The operator
//! therefore starts from a *seed*, which is a checkpoint of each partition of the fold, and folds
//! the later events itself. A fold's state is a function of its events, so both have the same
//! groups, and the operator has the fold's history.
//!
//! ```text
//! map 0: partition u32 | 0            → the row of the checkpoint
//!        partition u32 | 1 | key      → a group
//!        partition u32 | 2 | value    → nothing, for the values of large DISTINCT sets
//! map 1: key                          → the merged group, as it was last passed on
//! map 2: nothing                      → kind u8 | key, the cursor of a sweep
//!        0 | key with the window last → the key of a changed pane, until its windows are merged
//! ```
//!
//! A step merges the groups that its events have changed, and compares them with map 1. A *sweep*
//! does that in slices: for all groups after a new seed, and for the oldest after retention.
//! Sessions are not stored by age, so their retention sweeps all groups, as that of the fold does.
//!
//! A step whose panes are in too many windows defers those to a sweep. Taking fewer events instead
//! would merge the same windows again in each step.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::stream::StreamDefinition;
use arrow::array::{AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, SchemaRef, UInt64Type};
use arrow::error::ArrowError;

use super::changes::{Changes, conform, take_all};
use super::codec::RowCodec;
use super::context::{Context, StepError};
use super::fold_sweep::{Sweep, first_keys};
use super::links::{Links, Seed};
use super::progress::Usage;
use super::state::{Space, StorageError, Stored, Writes, after};
use crate::fold::{
    self, Checkpoint, Definition, KeyRange, Merge, StoredError, StoredGroups, ViewState, WindowKind,
};

const ROW: u8 = 0;
const GROUP: u8 = 1;
const VALUE: u8 = 2;

/// The kinds of sweep.
const ALL_GROUPS: u8 = 0;
const DROPPED_GROUPS: u8 = 1;
const DEFERRED_PANES: u8 = 2;

/// A key begins with its window. Only a null one, which is never dropped, sorts before this.
const FIRST_WINDOW: &[u8] = &[1];

/// The most groups that are merged at once, if each can have megabytes of collected values.
const COLLECTED_GROUPS_MAX: usize = 2;

/// The most panes in a hopping window that does not count as long.
const SHORT_HOP_PANES_MAX: usize = 64;

/// The memory for the sets and lists of the long hopping windows that are merged at once.
const WINDOW_VALUES_BYTES: usize = 16 << 20;

/// The operator. Its input has the columns of the definition, the partition and the offset.
#[derive(Debug)]
pub struct Fold {
    definition: Arc<Definition>,
    partitions: u32,
    /// The number of partitions with which the stream was created.
    first_partitions: u32,
    output: RowCodec,
}

/// A part of the checkpoint of one partition of a fold.
#[derive(Debug, Default)]
pub struct SeedChunk {
    /// Keys and values of groups.
    pub groups: Vec<(Vec<u8>, Vec<u8>)>,
    /// Values of large `DISTINCT` sets.
    pub values: Vec<Vec<u8>>,
    /// The row of the checkpoint, which only the last part has.
    pub row: Option<Vec<u8>>,
}

/// The state of one partition in map 0.
struct Partition<'a>(&'a Space<'a>, u32);

impl Fold {
    /// Creates the operator, whose `output` has the columns of the groups.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        definition: Arc<Definition>,
        stream: &StreamDefinition,
        output: &SchemaRef,
    ) -> Result<Fold, ArrowError> {
        Ok(Fold {
            definition,
            partitions: stream.partitions,
            first_partitions: stream.first_partitions(),
            output: RowCodec::new(output, &[])?,
        })
    }

    /// Returns true if each event makes the operator merge all sessions of the view.
    #[must_use]
    pub fn is_costly(&self) -> bool {
        self.has_sessions() && self.definition.groups.len() == 1
    }

    fn has_sessions(&self) -> bool {
        self.definition.window.is_some_and(|it| matches!(it.kind, WindowKind::Session { .. }))
    }

    /// Returns true if one event changes the rows of many hopping windows.
    #[must_use]
    pub fn has_long_hops(&self) -> bool {
        SHORT_HOP_PANES_MAX < self.panes()
    }

    /// Returns the number of panes in a hopping window, and otherwise 1.
    fn panes(&self) -> usize {
        match self.definition.window.map(|window| window.kind) {
            Some(WindowKind::Hop { slide, size }) => {
                (size / fold::pane_length(slide, size)).unsigned_abs() as usize
            }
            Some(_) | None => 1,
        }
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        format!("fold {} in {}", self.definition.fingerprint, self.first_partitions)
    }

    /// Stores a part of a seed, after the former one was [deleted](super::delete_entries). With
    /// the last part, it also returns the offset of the next event.
    ///
    /// # Errors
    /// Fails if the checkpoint is of another fold.
    pub fn store_seed(
        &self,
        chunk: SeedChunk,
        partition: PartitionNumber,
        stored: &dyn Stored,
        node: u16,
        usage: &mut Usage,
    ) -> Result<(Writes, Option<Offset>), StepError> {
        let mut space = Space::new(stored, node, 0);
        for (key, value) in chunk.groups {
            space.set(&key_of(partition.0, GROUP, &key), None, Some(&value));
        }
        for value in chunk.values {
            space.set(&key_of(partition.0, VALUE, &value), None, Some(&[]));
        }
        let mut next = None;
        if let Some(row) = chunk.row {
            next = Some(self.open(Some(&row))?.progress().next);
            space.set(&key_of(partition.0, ROW, &[]), None, Some(&row));
        }
        let mut writes = Writes::default();
        space.finish(&mut writes, usage);
        Ok((writes, next))
    }

    /// Folds events, or without any does a slice of a sweep. Also returns true if a sweep remains.
    pub(super) fn apply(
        &self,
        events: &RecordBatch,
        spaces: &mut [Space<'_>],
        links: &mut Links,
        context: &mut Context<'_>,
    ) -> Result<(Changes, bool), StepError> {
        let [folded, passed, cursor] = spaces else { unreachable!("the operator has three maps") };
        let rows = Vec::from_iter((0..self.partitions).map(|it| key_of(it, ROW, &[])));
        let rows = folded.get(&slices(&rows))?;
        let states = rows.iter().map(|row| self.open(row.as_deref()));
        let mut states = states.collect::<Result<Vec<_>, _>>()?;

        // Find the groups that may have changed.
        let known = cursor.get(&[&[]])?.pop().flatten();
        let mut sweep =
            if links.seed == Seed::Copied { Some(vec![ALL_GROUPS]) } else { known.clone() };
        if links.seed == Seed::Copied {
            links.seed = Seed::Running;
        }
        let cutoffs = |states: &[ViewState]| Vec::from_iter(states.iter().map(ViewState::cutoff));
        let former_cutoffs = cutoffs(&states);
        let mut changed = self.fold(events, &mut states, folded)?;
        if self.definition.groups.is_empty() {
            changed.insert(Vec::new());
        }
        let prefixes = (0..self.partitions).map(|it| key_of(it, GROUP, &[])).collect();
        let groups = Sweep { states: &states, folded, prefixes, passed, panes: self.panes() };
        let has_panes = states[0].panes().is_some();
        let has_retention = self.definition.options.retention.is_some();
        let slice_bytes = context.slice_bytes();
        let at = |kind: u8, next: Option<Vec<u8>>| next.map(|next| [&[kind], &next[..]].concat());
        let mut oldest = Vec::new();
        match sweep.clone().as_deref() {
            Some([ALL_GROUPS, from @ ..]) if events.num_rows() == 0 => {
                sweep = at(ALL_GROUPS, groups.add_changed(from, slice_bytes, &mut changed)?)
                    .or_else(|| has_panes.then(|| vec![DEFERRED_PANES]));
            }
            Some([DEFERRED_PANES, from @ ..]) if events.num_rows() == 0 => {
                let next = groups.add_deferred(cursor, from, slice_bytes, &mut changed)?;
                sweep = at(DEFERRED_PANES, next)
                    .or_else(|| at(DROPPED_GROUPS, has_retention.then(|| FIRST_WINDOW.to_vec())));
            }
            Some([DROPPED_GROUPS, from @ ..]) if events.num_rows() == 0 => {
                sweep = at(DROPPED_GROUPS, groups.add_oldest(from, slice_bytes, &mut oldest)?);
            }
            // These events come with a new seed, whose sweep has yet to merge their windows.
            Some([ALL_GROUPS, ..]) if has_panes => {
                changed.clear();
                sweep = Some(vec![ALL_GROUPS]);
            }
            None if context.partition_bytes() < groups.window_bytes(&changed) => {
                groups.defer(cursor, &std::mem::take(&mut changed));
                sweep = Some(vec![DEFERRED_PANES]);
            }
            None if self.has_sessions() => {
                sweep = (cutoffs(&states) != former_cutoffs).then(|| vec![ALL_GROUPS]);
            }
            None if has_retention => {
                oldest = first_keys(passed, &[], FIRST_WINDOW, 0)?.0;
                sweep = at(DROPPED_GROUPS, oldest.last().cloned());
            }
            Some(_) | None => {}
        }
        context.spend(groups.window_bytes(&changed))?;
        let probe = oldest.last().cloned();
        let mut keys = states[0].affected_by(changed)?;
        keys.extend(oldest);

        // Merge them. Retention drops the oldest first, so its sweep ends at a group that remains.
        let mut keys = Vec::from_iter(keys);
        let merged = self.merge_in_parts(&keys, &states, folded)?;
        if self.has_sessions() {
            keys = sessions_below(&keys, &merged, passed)?;
        }
        if probe.is_some_and(|key| merged.contains_key(&key)) {
            sweep = None;
        }
        let remains = sweep.is_some();
        cursor.set(&[], known.map(|known| known.len()), sweep.as_deref());
        links.omitted_events = states.iter().map(|it| it.progress().counts.quarantined).sum();
        Ok((self.pass_on(keys, &merged, passed)?, remains))
    }

    fn open(&self, row: Option<&[u8]>) -> Result<ViewState, StepError> {
        let limits = fold::Limits { resident_bytes_max: usize::MAX };
        let opened = ViewState::open(Arc::clone(&self.definition), Offset::ZERO, row, limits);
        Ok(opened.map_err(|error| StorageError(error.to_string()))?)
    }

    /// Folds events in log order, and returns the keys of the groups that have changed.
    fn fold(
        &self,
        events: &RecordBatch,
        states: &mut [ViewState],
        folded: &mut Space<'_>,
    ) -> Result<BTreeSet<Vec<u8>>, StepError> {
        let width = self.definition.input.fields().len();
        let numbers = |column: usize| {
            let values = cast(events.column(column), &DataType::UInt64)?;
            Ok::<_, ArrowError>(values.as_primitive::<UInt64Type>().values().clone())
        };
        let partitions = numbers(width)?;
        let offsets = numbers(width + 1)?;
        let place = |row: &u32| (partitions[*row as usize], offsets[*row as usize]);
        let mut order = Vec::from_iter(0..events.num_rows() as u32);
        order.sort_by_key(place);

        let mut keys = BTreeSet::new();
        for rows in order.chunk_by(|one, next| place(one).0 == place(next).0) {
            let partition = place(&rows[0]).0 as u32;
            let state = &mut states[partition as usize];
            // Deleted events leave gaps in the offsets.
            for run in rows.chunk_by(|one, next| place(one).1 + 1 == place(next).1) {
                let columns = take_all(&events.columns()[..width], run)?;
                let first = Offset(place(&run[0]).1);
                state.skip_to(first);
                let rows = conform(&self.definition.input, columns, run.len())?;
                state.fold(first, &rows, &Partition(folded, partition))?;
            }
            let checkpoint = state.checkpoint(&Partition(folded, partition))?;
            keys.extend(checkpoint.puts.iter().map(|(key, _)| key.clone()));
            let row = checkpoint.row.clone();
            store(checkpoint, partition, folded)?;
            state.stored();

            // Sessions are read by ranges, each of which would search all groups in memory.
            if self.has_sessions() {
                *state = self.open(Some(&row))?;
            }
        }
        Ok(keys)
    }

    /// Like [`Fold::merge`], with a bound on the states that are in memory at once.
    fn merge_in_parts(
        &self,
        keys: &[Vec<u8>],
        states: &[ViewState],
        folded: &Space<'_>,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StepError> {
        let mut merged = BTreeMap::new();
        let Some(panes) = states[0].panes().filter(|_| self.has_long_hops()) else {
            let collects = self.definition.aggregates.iter().any(|it| it.collector.is_some());
            if !collects {
                return self.merge(keys, states, folded);
            }
            for keys in keys.chunks(COLLECTED_GROUPS_MAX) {
                merged.extend(self.merge(keys, states, folded)?);
            }
            return Ok(merged);
        };

        // The windows of a block share their panes, and each can have the values of all those.
        for keys in panes.by_block(keys) {
            let read = self.read(&keys, states, folded)?;
            let mut count = keys.len();
            if states[0].keeps_values() {
                let bytes = read.union_bytes().unwrap_or(usize::MAX);
                count = (WINDOW_VALUES_BYTES / bytes.max(1)).max(COLLECTED_GROUPS_MAX);
            }
            if keys.len() <= count {
                merged.extend(self.encode(read, &states[0])?);
                continue;
            }
            drop(read);
            for keys in keys.chunks(count) {
                merged.extend(self.merge(keys, states, folded)?);
            }
        }
        Ok(merged)
    }

    /// Reads the groups that make up the rows with these [names](ViewState::affected_by).
    fn read(
        &self,
        keys: &[Vec<u8>],
        states: &[ViewState],
        folded: &Space<'_>,
    ) -> Result<Merge, StepError> {
        let mut merge = Merge::new(Arc::clone(&self.definition)).map_err(fold::FoldError::from)?;
        for (partition, state) in (0..).zip(states) {
            state.read_affected(keys, &Partition(folded, partition), &mut merge)?;
        }
        Ok(merge)
    }

    /// Returns the encoded rows that have these [names](ViewState::affected_by), by their keys.
    fn merge(
        &self,
        keys: &[Vec<u8>],
        states: &[ViewState],
        folded: &Space<'_>,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StepError> {
        self.encode(self.read(keys, states, folded)?, &states[0])
    }

    /// Returns the encoded rows of a merge, by their keys.
    fn encode(
        &self,
        merge: Merge,
        state: &ViewState,
    ) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, StepError> {
        let mut merged = BTreeMap::new();
        for groups in merge.finish()? {
            let rows = conform(&self.output.schema, groups.columns().to_vec(), groups.num_rows())?;
            let rows = self.output.all.encode(&rows)?;
            for (row, key) in state.keys_of(&groups)?.into_iter().enumerate() {
                merged.insert(key, rows.get(row).to_vec());
            }
        }
        Ok(merged)
    }

    /// Returns the difference between some groups and what was last passed on for their keys.
    fn pass_on(
        &self,
        keys: Vec<Vec<u8>>,
        merged: &BTreeMap<Vec<u8>, Vec<u8>>,
        passed: &mut Space<'_>,
    ) -> Result<Changes, StepError> {
        let known = passed.get(&slices(&keys))?;
        let mut rows = Vec::new();
        let mut weights = Vec::new();
        for (key, before) in keys.into_iter().zip(&known) {
            let after = merged.get(&key);
            if before.as_ref() == after {
                continue;
            }
            for (row, weight) in [(before.as_ref(), -1), (after, 1)] {
                rows.extend(row.map(Vec::as_slice));
                weights.extend(row.map(|_| weight));
            }
            passed.set(&key, before.as_ref().map(Vec::len), after.map(Vec::as_slice));
        }
        Ok(Changes { rows: self.output.decode(rows)?, weights })
    }
}

/// Returns the keys of the `merged` sessions, and of the earlier ones with these prefixes.
fn sessions_below(
    prefixes: &[Vec<u8>],
    merged: &BTreeMap<Vec<u8>, Vec<u8>>,
    passed: &Space<'_>,
) -> Result<Vec<Vec<u8>>, StorageError> {
    let mut keys = BTreeSet::from_iter(merged.keys().cloned());
    for prefix in prefixes {
        passed.scan(prefix, &mut |key, _| {
            keys.insert(key.to_vec());
            ControlFlow::Continue(())
        })?;
    }
    Ok(keys.into_iter().collect())
}

/// Writes the checkpoint of a partition.
fn store(checkpoint: Checkpoint, partition: u32, folded: &mut Space<'_>) -> Result<(), StepError> {
    let mut entries = BTreeMap::new();
    let ranges = [(GROUP, &checkpoint.delete_ranges), (VALUE, &checkpoint.delete_value_ranges)];
    for (kind, ranges) in ranges {
        for range in ranges {
            let deleted = Partition(folded, partition).scan_kind(kind, range, &mut |key, _| {
                entries.insert(key_of(partition, kind, key), None);
                ControlFlow::Continue(())
            });
            deleted.map_err(|error| StorageError(error.0))?;
        }
    }
    for key in checkpoint.deletes {
        entries.insert(key_of(partition, GROUP, &key), None);
    }
    for (key, value) in checkpoint.puts {
        entries.insert(key_of(partition, GROUP, &key), Some(value));
    }
    for value in checkpoint.values {
        entries.insert(key_of(partition, VALUE, &value), Some(Vec::new()));
    }
    entries.insert(key_of(partition, ROW, &[]), Some(checkpoint.row));

    let known = folded.get(&Vec::from_iter(entries.keys().map(Vec::as_slice)))?;
    for ((key, value), known) in entries.into_iter().zip(known) {
        folded.set(&key, known.map(|known| known.len()), value.as_deref());
    }
    Ok(())
}

fn key_of(partition: u32, kind: u8, key: &[u8]) -> Vec<u8> {
    [&partition.to_be_bytes()[..], &[kind], key].concat()
}

fn slices(keys: &[Vec<u8>]) -> Vec<&[u8]> {
    keys.iter().map(Vec::as_slice).collect()
}

impl Partition<'_> {
    fn scan_kind(
        &self,
        kind: u8,
        range: &KeyRange,
        visit: &mut fold::Visit<'_>,
    ) -> Result<(), StoredError> {
        let prefix = key_of(self.1, kind, &[]);
        let end = range.end.as_ref().map(|end| key_of(self.1, kind, end));
        let end = end.or_else(|| after(&prefix)).unwrap_or_default();
        let mut visit = |key: &[u8], value: &[u8]| visit(&key[prefix.len()..], value);
        let scanned = self.0.scan_between(&key_of(self.1, kind, &range.start), &end, &mut visit);
        scanned.map_err(|error| StoredError(error.0))
    }
}

impl StoredGroups for Partition<'_> {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError> {
        // The store wants its keys in order, and a fold asks in the order of the events.
        let mut order = Vec::from_iter(0..keys.len());
        order.sort_unstable_by_key(|index| keys[*index]);
        let sorted = Vec::from_iter(order.iter().map(|index| key_of(self.1, GROUP, keys[*index])));
        let found = self.0.get(&slices(&sorted)).map_err(|error| StoredError(error.0))?;
        let mut values = vec![None; keys.len()];
        for (index, value) in order.into_iter().zip(found) {
            values[index] = value;
        }
        Ok(values)
    }

    fn scan(&self, range: &KeyRange, visit: &mut fold::Visit<'_>) -> Result<(), StoredError> {
        self.scan_kind(GROUP, range, visit)
    }

    fn scan_values(
        &self,
        range: &KeyRange,
        visit: &mut fold::Visit<'_>,
    ) -> Result<(), StoredError> {
        self.scan_kind(VALUE, range, visit)
    }
}
