//! Merges the groups of several partitions into one table.
//!
//! Groups are merged in the order in which they are added, so the same partitions in the same order
//! give bit-identical results.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Schema, SchemaRef};

use super::definition::{Definition, WindowKind};
use super::error::{DefinitionError, FoldError};
use super::layout::Layout;
use super::overflow::Overflowed;
use super::read::Keys;
use super::resident::{GroupHeader, Resident, merge_each};
use super::selection::{KeyFilter, Selection};
use super::stored::KeyRange;
use super::{assemble, hopping};
use crate::aggregate::States;
use crate::group::GroupTable;

/// The maximum number of rows per output batch.
const BATCH_ROWS: usize = 8_192;

/// The number of stored groups that are added between two checks of the memory.
const CHECKED_GROUPS: usize = 64;

/// Collects groups and merges those with equal keys.
#[derive(Debug)]
pub struct Merge {
    pub(super) layout: Arc<Layout>,
    /// True if no group is added twice.
    disjoint: bool,
    pub(super) groups: Merged,
    batches: Vec<RecordBatch>,
    cutoff: Option<i64>,
    wanted: Wanted,
    /// The filter on stored keys.
    filter: KeyFilter,
    /// The filter on the keys of windows that are assembled at read time.
    whole: KeyFilter,
    columns: Option<Vec<usize>>,
    pub(super) overflow: Option<Overflowed>,
}

/// The groups of one partition, encoded for transfer to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Collected {
    /// The retention cutoff in microseconds. Windows that end at or before it are dropped.
    pub cutoff: Option<i64>,
    /// The keys and values of the groups, in the stored encoding.
    pub groups: Vec<(Vec<u8>, Vec<u8>)>,
}

/// Groups by slot.
#[derive(Debug)]
pub(super) struct Merged {
    pub table: GroupTable,
    pub states: Vec<Box<dyn States>>,
    /// True for each requested aggregate. The states of the others have no slots.
    pub kept: Vec<bool>,
    /// The time of each session's last event.
    pub lasts: Vec<i64>,
}

/// The requested hopping windows, which are assembled from panes.
#[derive(Clone, Debug)]
pub(super) enum Wanted {
    All,
    Range(KeyRange),
    These(HashSet<Vec<u8>>),
}

impl Wanted {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        match self {
            Wanted::All => true,
            Wanted::Range(range) => range.contains(key),
            Wanted::These(keys) => keys.contains(key),
        }
    }
}

impl Merged {
    /// Creates an empty table. `kept` selects the aggregates; an empty slice selects all.
    pub(super) fn new(layout: &Layout, kept: &[bool]) -> Result<Merged, DefinitionError> {
        let table = GroupTable::new(&layout.codec);
        let states = layout.states()?;
        let kept = if kept.is_empty() { vec![true; states.len()] } else { kept.to_vec() };
        Ok(Merged { table, states, kept, lasts: Vec::new() })
    }

    /// Returns the states of the requested aggregates.
    pub(super) fn kept(&mut self) -> impl Iterator<Item = &mut Box<dyn States>> {
        let states = self.states.iter_mut().zip(&self.kept);
        states.filter(|(_, kept)| **kept).map(|(states, _)| states)
    }

    /// Returns the approximate memory usage.
    pub(super) fn bytes(&self) -> usize {
        let states = self.states.iter().map(|states| states.bytes()).sum::<usize>();
        self.table.bytes() + states + self.lasts.capacity() * size_of::<i64>()
    }

    /// Resizes the states to cover every slot of the table.
    fn grow(&mut self) {
        let len = self.table.len();
        if self.lasts.len() < len {
            self.lasts.resize(len, i64::MIN);
            self.kept().for_each(|states| states.resize(len));
        }
    }

    /// Leaves one empty state of each requested aggregate. Its slot has no key.
    pub(super) fn reset_to_one_slot(&mut self) {
        for states in self.kept() {
            states.keep(&[]);
            states.resize(1);
        }
    }

    /// Returns the slot of a key, adding an empty one if the key is new.
    pub(super) fn slot(&mut self, key: &[u8]) -> u32 {
        let slot = self.table.intern_key(key);
        self.grow();
        slot
    }

    pub(super) fn key(&self, slot: u32) -> Vec<u8> {
        let mut key = Vec::new();
        self.table.key(slot, &mut key);
        key
    }

    /// Merges groups into slots.
    pub(super) fn merge(
        &mut self,
        slots: &[u32],
        from: &[Box<dyn States>],
        numbers: &[u32],
    ) -> Result<(), FoldError> {
        let states = self.states.iter_mut().zip(from).zip(&self.kept);
        for ((states, from), _) in states.filter(|(_, kept)| **kept) {
            states.absorb(slots, from.as_ref(), numbers)?;
        }
        Ok(())
    }

    /// Merges the states of a stored group into a slot.
    fn merge_stored(&mut self, slot: u32, mut bytes: &[u8]) -> Result<(), FoldError> {
        let all = self.states.iter_mut().zip(&self.kept);
        merge_each(&mut bytes, all, |(states, kept), bytes| match kept {
            true => states.merge(slot, bytes),
            false => states.skip(bytes),
        })
    }

    /// Returns the slots of all groups.
    pub(super) fn slots(&self) -> Vec<u32> {
        (0..).take(self.table.len()).collect()
    }
}

impl Merge {
    /// Creates a merge for any number of partitions.
    ///
    /// # Errors
    /// Fails if the definition is invalid.
    pub fn new(definition: Arc<Definition>) -> Result<Merge, DefinitionError> {
        Merge::with_layout(Arc::new(Layout::new(definition)?), &[])
    }

    /// Like [`Merge::new`]. See [`Merged::new`] for `kept`.
    pub(super) fn with_layout(
        layout: Arc<Layout>,
        kept: &[bool],
    ) -> Result<Merge, DefinitionError> {
        Ok(Merge {
            groups: Merged::new(&layout, kept)?,
            layout,
            disjoint: false,
            batches: Vec::new(),
            cutoff: None,
            wanted: Wanted::All,
            filter: KeyFilter::default(),
            whole: KeyFilter::default(),
            columns: None,
            overflow: None,
        })
    }

    /// Like [`Merge::new`], but faster. Requires that no group occurs in two partitions: either
    /// there is only one, or the grouping keys include the partition key.
    ///
    /// # Errors
    /// Fails if the definition is invalid.
    pub fn disjoint(definition: Arc<Definition>) -> Result<Merge, DefinitionError> {
        let mut merge = Merge::new(definition)?;
        // Hopping windows must still be assembled from the panes of all reads.
        merge.disjoint = !merge.has_panes();
        Ok(merge)
    }

    /// Restricts the output to the selection's groups and columns. Reads into this merge must cover
    /// [`Selection::keys`].
    #[must_use]
    pub fn selecting(mut self, selection: &Selection) -> Merge {
        let is_whole_later = match self.layout.window.as_ref().map(|window| window.kind) {
            Some(WindowKind::Hop { .. }) => true,
            Some(WindowKind::Session { .. }) => !self.disjoint,
            Some(WindowKind::Tumble { .. } | WindowKind::Zoned { .. }) | None => false,
        };
        (self.filter, self.whole) = if is_whole_later {
            selection.filter.without(self.layout.window_position())
        } else {
            (selection.filter.clone(), KeyFilter::default())
        };
        if let Some(columns) = &selection.columns {
            let groups = self.layout.order.len();
            for (aggregate, kept) in self.groups.kept.iter_mut().enumerate() {
                *kept = columns.contains(&(groups + aggregate));
            }
        }
        self.columns.clone_from(&selection.columns);
        self
    }

    /// Returns a merge with the same settings, without groups and without an overflow.
    pub(super) fn emptied(&self) -> Result<Merge, DefinitionError> {
        Ok(Merge {
            layout: Arc::clone(&self.layout),
            groups: Merged::new(&self.layout, &self.groups.kept)?,
            batches: Vec::new(),
            wanted: self.wanted.clone(),
            filter: self.filter.clone(),
            whole: self.whole.clone(),
            columns: self.columns.clone(),
            overflow: None,
            ..*self
        })
    }

    /// Returns the memory of one group that has all those which were added. No window of these
    /// panes is larger. Returns `None` if that group would exceed a limit.
    pub(crate) fn union_bytes(&self) -> Option<usize> {
        let mut union = Merged::new(&self.layout, &self.groups.kept).ok()?;
        union.reset_to_one_slot();
        let slots = self.groups.slots();
        union.merge(&vec![0; slots.len()], &self.groups.states, &slots).ok()?;
        Some(union.states.iter().map(|states| states.bytes()).sum())
    }

    /// Returns the filter on stored keys.
    pub(super) fn filter(&self) -> &KeyFilter {
        &self.filter
    }

    /// Returns true if the group with this key is selected.
    pub(super) fn passes(&self, key: &[u8]) -> Result<bool, FoldError> {
        Ok(self.filter.passes(&self.layout.codec, key).map_err(DefinitionError::from)?)
    }

    pub(super) fn has_panes(&self) -> bool {
        assemble::panes(&self.layout).is_some()
    }

    /// Excludes windows that end at or before `cutoff`. The latest cutoff of all partitions
    /// applies, so a window is never returned after one partition has dropped its share.
    pub(super) fn raise_cutoff(&mut self, cutoff: Option<i64>) {
        self.cutoff = self.cutoff.max(cutoff);
    }

    /// Restricts the output to the windows in `range` and returns the key range to read for them.
    pub(super) fn restrict(&mut self, range: &KeyRange) -> KeyRange {
        if !self.has_panes() {
            return range.clone();
        }
        self.wanted = Wanted::Range(range.clone());
        assemble::pane_range(&self.layout, range)
    }

    /// Restricts the output to the windows with these keys and returns the key ranges of their
    /// panes.
    pub(super) fn restrict_to(&mut self, keys: &[Vec<u8>]) -> Vec<KeyRange> {
        if !self.has_panes() {
            return Vec::new();
        }
        self.wanted = Wanted::These(keys.iter().cloned().collect());
        assemble::pane_ranges(&self.layout, keys)
    }

    pub(super) fn add_resident(
        &mut self,
        resident: &Resident,
        slots: &[u32],
    ) -> Result<(), FoldError> {
        for slots in slots.chunks(BATCH_ROWS) {
            if self.disjoint && self.has_room_for_rows() {
                let rows = self.batch(&resident.table, &resident.states, slots)?;
                self.overflow
                    .iter_mut()
                    .for_each(|it| it.row_bytes += rows.get_array_memory_size());
                self.batches.push(rows);
            } else {
                self.make_room()?;
                self.merge_resident(resident, slots)?;
            }
        }
        Ok(())
    }

    /// Like [`Merge::add_resident`], but keeps the states, so that values can be added to them.
    pub(super) fn merge_resident(
        &mut self,
        resident: &Resident,
        slots: &[u32],
    ) -> Result<(), FoldError> {
        let mut into = Vec::new();
        self.groups.table.intern_from(&resident.table, slots, &mut into);
        self.groups.grow();
        self.groups.merge(&into, &resident.states, slots)?;
        if let Some(lasts) = &resident.lasts {
            for (&slot, &number) in into.iter().zip(slots) {
                let last = &mut self.groups.lasts[slot as usize];
                *last = (*last).max(lasts[number as usize]);
            }
        }
        Ok(())
    }

    /// Adds a group in the stored encoding, without any distinct values that are stored apart.
    ///
    /// # Errors
    /// Fails if the bytes are not a group of this definition.
    pub fn add_stored(&mut self, key: &[u8], value: &[u8]) -> Result<(), FoldError> {
        if self.groups.table.len().is_multiple_of(CHECKED_GROUPS) {
            self.make_room()?;
        }
        let mut states = value;
        let header = GroupHeader::take(self.layout.session_gap().is_some(), &mut states)?;
        let slot = self.groups.slot(key);
        let last = &mut self.groups.lasts[slot as usize];
        *last = (*last).max(header.last);
        self.groups.merge_stored(slot, states)
    }

    /// Exports the groups for [`Merge::add_collected`]. Valid only after [`Merge::new`] without a
    /// selection; otherwise groups are incomplete or already converted to rows.
    #[must_use]
    pub fn collected(&self) -> Collected {
        let is_session = self.layout.session_gap().is_some();
        let groups = self.groups.slots().into_iter().map(|slot| {
            let last = self.groups.lasts[slot as usize];
            let header = GroupHeader { changed_at: 0, last, spilled: false };
            let mut value = Vec::new();
            header.put(is_session, &mut value);
            self.groups.states.iter().for_each(|states| states.encode(slot, &mut value));
            (self.groups.key(slot), value)
        });
        Collected { cutoff: self.cutoff, groups: groups.collect() }
    }

    /// Adds the groups that a remote node collected for the same keys.
    ///
    /// # Errors
    /// Fails if the bytes are not groups of this definition.
    pub fn add_collected(&mut self, keys: &Keys, collected: &Collected) -> Result<(), FoldError> {
        self.raise_cutoff(collected.cutoff);
        match keys {
            Keys::All => {}
            Keys::Range(range) => {
                self.restrict(range);
            }
            Keys::These(keys) => {
                self.restrict_to(keys);
            }
        }
        for (key, value) in &collected.groups {
            if self.passes(key)? {
                self.add_stored(key, value)?;
            }
        }
        Ok(())
    }

    /// Returns the table, with the columns of [`Definition::group_schema`]. Without grouping keys
    /// it has one row, even if there were no events.
    ///
    /// # Errors
    /// Fails if a result is out of range for its type.
    pub fn finish(mut self) -> Result<Vec<RecordBatch>, FoldError> {
        self.assemble_windows()?;
        let mut slots = self.groups.slots();
        if !self.disjoint && self.layout.session_gap().is_some() {
            slots = assemble::sessions(&self.layout, &mut self.groups)?;
        }
        if self.layout.order.is_empty() && slots.is_empty() && self.batches.is_empty() {
            slots.push(self.groups.slot(&[]));
        }
        if !self.disjoint {
            slots.retain(|&slot| !self.is_dropped(slot));
        }
        if !self.whole.is_empty() {
            let mut passed = Vec::with_capacity(slots.len());
            for slot in slots {
                let key = self.groups.key(slot);
                let passes = self.whole.passes(&self.layout.codec, &key);
                if passes.map_err(DefinitionError::from)? {
                    passed.push(slot);
                }
            }
            slots = passed;
        }
        for slots in slots.chunks(BATCH_ROWS) {
            let rows = self.batch(&self.groups.table, &self.groups.states, slots)?;
            self.batches.push(rows);
        }
        Ok(self.batches)
    }

    /// Replaces panes with the wanted hopping windows.
    pub(super) fn assemble_windows(&mut self) -> Result<(), FoldError> {
        if let Some(windows) = hopping::windows(&self.layout, &self.groups, &self.wanted)? {
            self.groups = windows;
        }
        Ok(())
    }

    /// Returns true if some partition has dropped its share of the window in a slot.
    pub(super) fn is_dropped(&self, slot: u32) -> bool {
        let Merge { layout, groups, cutoff, .. } = self;
        cutoff.is_some()
            && layout.is_dropped_window(&groups.key(slot), groups.lasts[slot as usize], *cutoff)
    }

    /// Returns the schema of the requested columns.
    fn schema(&self) -> SchemaRef {
        let all = self.layout.definition.group_schema();
        match &self.columns {
            Some(columns) => {
                let fields = columns.iter().map(|&column| all.fields()[column].clone());
                Arc::new(Schema::new(fields.collect::<Vec<_>>()))
            }
            None => all,
        }
    }

    /// Converts the groups in `slots` to rows.
    fn batch(
        &self,
        table: &GroupTable,
        states: &[Box<dyn States>],
        slots: &[u32],
    ) -> Result<RecordBatch, FoldError> {
        let layout = &self.layout;
        let groups = layout.order.len();
        let all: Vec<usize> = (0..groups + states.len()).collect();
        let wanted = self.columns.as_ref().unwrap_or(&all);
        let mut bytes = Vec::new();
        let mut ends = Vec::with_capacity(slots.len());
        let mut by_group: Vec<Option<ArrayRef>> = vec![None; groups];
        if wanted.iter().any(|column| *column < groups) {
            for &slot in slots {
                table.key(slot, &mut bytes);
                ends.push(bytes.len());
            }
            let starts = std::iter::once(0).chain(ends.iter().copied());
            let keys = starts.zip(&ends).map(|(start, &end)| &bytes[start..end]);
            let is_wanted = |place: usize| wanted.contains(&layout.order[place]);
            let by_key = layout.codec.decode_some(keys, is_wanted)?;
            for (&group, values) in layout.order.iter().zip(by_key) {
                by_group[group] = values;
            }
        }
        let columns = wanted.iter().map(|&column| match column.checked_sub(groups) {
            Some(aggregate) => states[aggregate].finish(slots).map_err(FoldError::from),
            None => Ok(by_group[column].clone().expect("it was decoded since it is wanted")),
        });
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(slots.len()));
        let schema = self.schema();
        let rows = RecordBatch::try_new_with_options(Arc::clone(&schema), columns, &options);
        rows.map_err(|error| {
            FoldError::Definition(DefinitionError::Expression {
                column: "groups".into(),
                expected: schema.to_string(),
                found: error.to_string(),
            })
        })
    }
}
