//! Reads one group by its whole key, without the filters and the batch of a [`Selection`].
//!
//! [`Selection`]: super::Selection

use std::sync::Arc;

use arrow::array::ArrayRef;

use super::assemble;
use super::definition::Definition;
use super::error::{DefinitionError, FoldError};
use super::layout::Layout;
use super::merge::Merge;
use super::read::Keys;

/// What all lookups of the same aggregates have in common.
#[derive(Debug)]
pub struct GroupLookup {
    layout: Arc<Layout>,
    /// The index of each requested aggregate.
    aggregates: Vec<usize>,
    /// True for each aggregate of the definition that is requested.
    kept: Vec<bool>,
}

impl GroupLookup {
    /// Returns `None` if a row needs a scan, as a session or a window of very many panes does.
    #[must_use]
    pub fn new(definition: &Arc<Definition>, aggregates: Vec<usize>) -> Option<GroupLookup> {
        let layout = Layout::new(Arc::clone(definition)).ok()?;
        let has_many_panes = assemble::panes(&layout).is_some_and(|it| !it.are_looked_up(1));
        if has_many_panes || layout.session_gap().is_some() {
            return None;
        }
        let kept = (0..definition.aggregates.len()).map(|index| aggregates.contains(&index));
        Some(GroupLookup { layout: Arc::new(layout), kept: kept.collect(), aggregates })
    }

    /// Encodes a key, which has one value for each of [`Definition::groups`].
    ///
    /// # Errors
    /// Fails if a value does not have its column's type.
    pub fn key(&self, values: &[ArrayRef]) -> Result<Keys, DefinitionError> {
        let in_order = self.layout.order.iter().map(|group| Arc::clone(&values[*group]));
        Ok(Keys::These(vec![self.layout.codec.key(&Vec::from_iter(in_order))?]))
    }

    /// Returns an empty merge, into which each partition reads the key.
    ///
    /// # Errors
    /// Fails if the definition is invalid.
    pub fn merge(&self) -> Result<Merge, DefinitionError> {
        Merge::with_layout(Arc::clone(&self.layout), &self.kept)
    }

    /// Returns the result of each requested aggregate, if the key has a group. `is_disjoint` says
    /// whether the view could use [`Merge::disjoint`].
    ///
    /// # Errors
    /// Fails if a result is out of range for its type.
    pub fn finish(
        &self,
        mut merge: Merge,
        is_disjoint: bool,
    ) -> Result<Option<Vec<ArrayRef>>, FoldError> {
        merge.assemble_windows()?;
        let is_whole = is_disjoint && !merge.has_panes();
        if merge.groups.table.len() == 0 || !is_whole && merge.is_dropped(0) {
            return Ok(None);
        }
        let results = self.aggregates.iter().map(|index| merge.groups.states[*index].finish(&[0]));
        Ok(Some(results.collect::<Result<_, _>>()?))
    }
}
