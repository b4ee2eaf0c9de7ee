//! Finds and reads the rows of a view that some changed groups affect.
//!
//! | a stored group is | it affects | named by |
//! |---|---|---|
//! | a pane | the hopping windows that contain it | their keys |
//! | a session | any session with its other keys, which may merge | the prefix of their keys |
//! | anything else | its own row | its key |

use std::collections::BTreeSet;

use super::assemble::{Panes, panes};
use super::error::FoldError;
use super::merge::Merge;
use super::read::{Keys, Source};
use super::state::ViewState;
use super::stored::{KeyRange, StoredGroups};

impl ViewState {
    /// Returns the panes, if the windows hop.
    pub(crate) fn panes(&self) -> Option<Panes<'_>> {
        panes(&self.layout)
    }

    /// Returns true if retention has dropped this partition's share of a hopping window.
    pub(crate) fn has_dropped_hop(&self, window: &[u8]) -> bool {
        self.panes().is_some() && self.layout.is_dropped_window(window, 0, self.cutoff())
    }

    /// Returns true if the state of some aggregate is a set or a list of values.
    pub(crate) fn keeps_values(&self) -> bool {
        self.layout.value_sets().next().is_some()
    }

    /// Returns the names of the rows that the stored groups with these keys affect.
    pub(crate) fn affected_by(
        &self,
        keys: BTreeSet<Vec<u8>>,
    ) -> Result<BTreeSet<Vec<u8>>, FoldError> {
        if let Some(panes) = panes(&self.layout) {
            return Ok(panes.windows_with(&keys));
        }
        if self.layout.session_gap().is_none() {
            return Ok(keys);
        }
        keys.iter().map(|key| Ok(self.layout.session_in(key)?.0.to_vec())).collect()
    }

    /// Adds the groups that make up the rows with these names, and reads no others.
    pub(crate) fn read_affected(
        &self,
        names: &[Vec<u8>],
        stored: &dyn StoredGroups,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        if self.layout.session_gap().is_some() {
            let mut ranges = names.iter().map(|prefix| Keys::Range(KeyRange::prefix(prefix)));
            return ranges.try_for_each(|range| self.read(&range, stored, into));
        }
        let Some(panes) = panes(&self.layout) else {
            return self.read(&Keys::These(names.to_vec()), stored, into);
        };
        self.check()?;
        into.raise_cutoff(self.cutoff());
        into.restrict_to(names);
        let keys = panes.within(names.iter().filter(|name| !self.has_dropped_hop(name)));
        let keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
        self.read_keys(&keys, Source { stored, superseded: None }, into)
    }
}
