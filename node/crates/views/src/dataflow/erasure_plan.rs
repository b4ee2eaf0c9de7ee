//! What an erasure does to the state of one graph. [`super::erasure_trace`] decides that.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::lineage::KeyHash;
use arrow::array::ArrayRef;
use arrow::error::ArrowError;

use super::erasure_columns::{Finder, Forms, Value};
use super::erasure_keys::{HashKey, key_hashes};
use super::erasure_replay::Route;
use super::graph::NodeId;
use super::purge::Purge;
use super::schedule::SchedulePart;
use crate::fold::spell;

/// The tasks of an erasure, and their effects.
#[derive(Debug, Default)]
pub struct ErasurePlan {
    /// What the user must know.
    pub effects: BTreeSet<ErasureEffect>,
    /// True if all retained events are read again, and not only those with an erased key.
    pub rereads: bool,
    /// True if the result depends on the position of the copy.
    pub(super) is_positional: bool,
    pub(super) tasks: Vec<Task>,
    /// What the first place that stores events takes of those that come again.
    pub(super) guards: BTreeMap<Port, Guard>,
    pub(super) forms: Forms,
}

/// A way in which an erasure changes a view, or leaves it as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ErasureEffect {
    /// Rows or groups with the key go.
    Rows,
    /// The key leaves the state of aggregates.
    Values,
    /// The key is found by a spelling, which other keys may share.
    Spelled,
    /// The best rows or values go, and the next best may be forgotten.
    Replaced,
    /// Rows of others that are final keep what they have computed, with a null for the key.
    Final,
    /// Rows with the key go from all inputs of a union.
    United,
    /// Some rows or totals of the erased events stay.
    Stays,
}

/// A place through which changes pass. The result is input 0 of the node after the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    Input(NodeId, usize),
    Output(NodeId),
}

/// One pass over one map of the state.
#[derive(Clone, Debug)]
pub(super) enum Task {
    /// Deletes entries, and emits nothing.
    Purge(Purge),
    /// Changes what an operator, or the result, has stored of an input.
    Site { node: NodeId, input: usize, action: Action },
    /// Retracts [single rows](super::erasure_rows) that an input has stored.
    Rows { node: NodeId, input: usize },
    /// Changes the rows in a schedule of the outlet with this index.
    Outlet { outlet: usize, part: SchedulePart, action: Action },
    /// Removes values from one aggregate of all groups.
    Values { node: NodeId, call: usize, finder: Finder },
    /// Fills an operator that was cleared.
    Rebuild(Route),
    /// Gives a union the rows of an input again, as far as the guards admit them.
    Restore(Route),
    /// Deletes the tally of a [top N](super::erasure_restore).
    ClearTally(NodeId),
}

/// What happens to stored rows.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// Those with an erased key are retracted.
    Retract(Finder),
    /// Those with an erased key get nulls in its place.
    Blank(Vec<Value>),
    /// All are retracted.
    Clear,
}

/// What a place takes of the rows that it has had before.
#[derive(Clone, Debug)]
pub(super) enum Guard {
    Nothing,
    /// Those with an erased key.
    Erased(Finder),
    /// The values that the aggregates with these indexes may lack.
    Values(BTreeMap<usize, Finder>),
    /// The copies that a top N lacks.
    Missing,
}

impl ErasurePlan {
    /// Returns true if the erasure looks for keys.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Returns the hashes of all forms of some keys, given one array for each of their columns.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn hashes(
        &self,
        keys: &[ArrayRef],
        hash: HashKey,
    ) -> Result<BTreeSet<KeyHash>, ArrowError> {
        let mut hashes = BTreeSet::from_iter(key_hashes(keys, 0, hash)?);
        let mut forms = vec![Vec::from_iter((0..keys[0].len()).map(|row| keys[0].slice(row, 1)))];
        for (earlier, spelling) in &self.forms {
            let values = forms[*earlier].iter().filter_map(|value| spell(&**spelling, value));
            let values = Vec::from_iter(values);
            for value in &values {
                hashes.extend(key_hashes(std::slice::from_ref(value), forms.len(), hash)?);
            }
            forms.push(values);
        }
        Ok(hashes)
    }
}
