//! Builds and removes indexes in slices, between the steps of a dataflow.
//!
//! A build passes over the result in its stored order. With a cursor at the row c, it keeps
//!
//! ```text
//! index = { r ∈ result | r < c }
//! ```
//!
//! A slice adds the next rows and moves c, and a step applies only its changes before c. The
//! entries of an index depend on its rows alone, so it ends as if it had always been there.
//!
//! Cursors are not stored. The stored progress only marks the index as incomplete, and whoever
//! opens the state removes its entries and starts over.

use std::ops::ControlFlow;

use arrow::array::BooleanArray;
use arrow::compute::filter_record_batch;

use super::changes::Changes;
use super::context::StepError;
use super::graph::Graph;
use super::index::{Index, prefix};
use super::output::{OUTPUT_NODE, Output, ROWS_PART};
use super::progress::{Progress, Usage};
use super::state::{Copies, Space, StorageError, Stored, Writes};

/// The most entries in a slice. Reads wait for one slice, which takes some tens of milliseconds.
const SLICE_ENTRIES_MAX: usize = 1_024;

/// The memory that a slice needs for each byte that it reads. A row is decoded, encoded in the
/// order of the index, and may touch an entry in each level of the counts.
const MEMORY_PER_BYTE: usize = 16;

/// The work that remains on an incomplete index, with the key at which it goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexWork {
    /// The index is dropped, and its entries are being removed.
    Removal(Vec<u8>),
    /// The index is wanted, but outdated entries must be removed first.
    Clearing(Vec<u8>),
    /// The index has the rows of the result that sort before this one.
    Build(Vec<u8>),
}

/// Some consecutive entries of a space.
struct Slice {
    entries: Vec<(Vec<u8>, Vec<u8>)>,
    /// The key of the entry that follows, if there is one.
    next: Option<Vec<u8>>,
}

impl Progress {
    /// Returns true if exactly these indexes are complete or on their way.
    #[must_use]
    pub fn has_indexes(&self, wanted: &[Index]) -> bool {
        let is_kept = |id: &u64| !matches!(self.index_work.get(id), Some(IndexWork::Removal(_)));
        self.indexes.keys().copied().filter(is_kept).eq(wanted.iter().map(|index| index.id))
    }

    /// Returns true if reads may use an index.
    #[must_use]
    pub fn is_complete(&self, index: &Index) -> bool {
        self.indexes.get(&index.id) == Some(&true)
    }

    /// Notes the work after which the state has exactly these indexes.
    pub fn set_indexes(&mut self, wanted: &[Index]) {
        // A state without steps has no rows, so any index is complete.
        if self.usage.is_empty() {
            self.indexes = wanted.iter().map(|index| (index.id, true)).collect();
            self.index_work.clear();
            return;
        }

        // An index that may have entries stays only if it is wanted and steps have kept it current.
        for (id, is_complete) in &mut self.indexes {
            let is_wanted = wanted.iter().any(|index| index.id == *id);
            let is_building = matches!(self.index_work.get(id), Some(IndexWork::Build(_)));
            if is_wanted && (*is_complete || is_building) {
                continue;
            }
            let work = if is_wanted { IndexWork::Clearing } else { IndexWork::Removal };
            *is_complete = false;
            self.index_work.insert(*id, work(Vec::new()));
        }

        // A new index begins before the first row.
        for index in wanted {
            if self.indexes.contains_key(&index.id) {
                continue;
            }
            self.indexes.insert(index.id, false);
            self.index_work.insert(index.id, IndexWork::Build(Vec::new()));
        }
    }
}

/// Does one slice of the work on indexes, in about `bytes_max` of memory. Returns the writes, which
/// must be stored together with `progress`. That must [have](Progress::has_indexes) the indexes of
/// the graph.
///
/// # Errors
/// Fails if the state cannot be read. `progress` must then be discarded.
pub fn index_slice(
    graph: &Graph,
    stored: &dyn Stored,
    progress: &mut Progress,
    bytes_max: usize,
) -> Result<Writes, StepError> {
    let mut writes = Writes::default();
    let Some((id, work)) = progress.index_work.pop_first() else { return Ok(writes) };
    let usage = progress.usage.last_mut().expect("a state without steps has no work on indexes");
    let bytes_max = bytes_max / MEMORY_PER_BYTE;

    let remaining = match work {
        IndexWork::Removal(first) => {
            let next = remove(id, &first, stored, bytes_max, &mut writes, usage)?;
            if next.is_none() {
                progress.indexes.remove(&id);
            }
            next.map(IndexWork::Removal)
        }
        IndexWork::Clearing(first) => {
            let next = remove(id, &first, stored, bytes_max, &mut writes, usage)?;
            Some(next.map_or(IndexWork::Build(Vec::new()), IndexWork::Clearing))
        }
        IndexWork::Build(first) => {
            let index = graph.indexes.iter().find(|index| index.id == id);
            let index = index.expect("only indexes of the graph are built");
            let result = Space::new(stored, OUTPUT_NODE, ROWS_PART);
            let slice = Slice::read(&result, &first, bytes_max)?;
            if !slice.entries.is_empty() {
                index.apply(&slice.rows(&graph.output)?, stored, &mut writes, usage)?;
            }
            progress.indexes.insert(id, slice.next.is_none());
            slice.next.map(IndexWork::Build)
        }
    };
    progress.index_work.extend(remaining.map(|work| (id, work)));
    Ok(writes)
}

/// Removes a slice of the entries of an index. Returns the key of the first one that is left.
fn remove(
    id: u64,
    first: &[u8],
    stored: &dyn Stored,
    bytes_max: usize,
    writes: &mut Writes,
    usage: &mut Usage,
) -> Result<Option<Vec<u8>>, StorageError> {
    let mut space = Space::below(stored, prefix(id));
    let slice = Slice::read(&space, first, bytes_max)?;
    for (key, value) in slice.entries {
        space.set(&key, Some(value.len()), None);
    }
    space.finish(writes, usage);
    Ok(slice.next)
}

/// Returns the changes of a result whose rows sort before the cursor of a build.
pub(super) fn before_cursor(
    output: &Output,
    changes: &Changes,
    cursor: &[u8],
) -> Result<Changes, StepError> {
    let encoded = output.codec.all.encode(&changes.rows)?;
    let is_before = Vec::from_iter((0..changes.len()).map(|row| encoded.get(row) < cursor));
    let weights = changes.weights.iter().zip(&is_before);
    let weights = weights.filter_map(|(weight, is_kept)| is_kept.then_some(*weight)).collect();
    let rows = filter_record_batch(&changes.rows, &BooleanArray::from(is_before))?;
    Ok(Changes { rows, weights })
}

impl Slice {
    /// Reads the entries from `first` on. It takes at least one, however large that is.
    fn read(space: &Space<'_>, first: &[u8], bytes_max: usize) -> Result<Slice, StorageError> {
        let mut slice = Slice { entries: Vec::new(), next: None };
        let mut bytes = 0;
        space.scan_from(&[], first, &mut |key, value| {
            if slice.entries.len() == SLICE_ENTRIES_MAX || bytes_max < bytes {
                slice.next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            bytes += key.len() + value.len();
            slice.entries.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        Ok(slice)
    }

    /// Returns the changes that insert these entries of a result.
    fn rows(&self, output: &Output) -> Result<Changes, StepError> {
        let rows = output.codec.decode(self.entries.iter().map(|(row, _)| row.as_slice()))?;
        let weights = self.entries.iter().map(|(_, value)| Copies::decode(value).count).collect();
        Ok(Changes { rows, weights })
    }
}
