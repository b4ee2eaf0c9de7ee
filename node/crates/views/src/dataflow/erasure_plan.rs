//! What an erasure does to the state of one graph. [`super::erasure_trace`] decides that.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::lineage::KeyHash;
use arrow::array::ArrayRef;

use super::erasure_finders::{Finder, KeyCopy};
use super::erasure_forms::{DOCUMENT_FORM, Forms, Widening};
use super::erasure_groups::Regrouping;
use super::erasure_keys::{HashKey, Keys};
use super::erasure_listings::Listing;
use super::erasure_masks::Mask;
use super::erasure_mentions::Mention;
use super::erasure_replay::Route;
use super::graph::NodeId;
use super::purge::Purge;
use super::schedule::SchedulePart;

/// The tasks of an erasure, and their effects.
#[derive(Debug, Default)]
pub struct ErasurePlan {
    /// What the user must know.
    pub effects: BTreeSet<ErasureEffect>,
    /// True if all retained events are read again, and not only those with an erased key.
    pub rereads: bool,
    /// The parts of the key that stay in some state, because that lacks the others.
    pub kept_parts: BTreeSet<usize>,
    /// What the state keeps of the erased events, if it has the effect [`ErasureEffect::Stays`].
    pub remainder: Remainder,
    /// The further sources whose events must be read again, for an outer join before a union.
    pub reread_sources: BTreeSet<usize>,
    pub(super) widening: Option<Widening>,
    /// True if the result depends on the position of the copy.
    pub(super) is_positional: bool,
    pub(super) tasks: Vec<Task>,
    /// What the first place that stores events takes of those that come again.
    pub(super) guards: BTreeMap<Port, Guard>,
    pub(super) forms: Forms,
    /// The values of the [tags](super::erasure_tags).
    pub(super) tags: Vec<ArrayRef>,
    pub(super) listings: Vec<Listing>,
    /// The conditions that hide parts of the key.
    pub(super) masks: Vec<Mask>,
    /// The constants that functions show in the place of a key, each after its part and form.
    pub(super) defaults: Vec<(usize, usize, ArrayRef)>,
    /// The outer joins that retract rows whose matches may be freed.
    pub(super) outer_joins: BTreeSet<NodeId>,
    /// The full joins of which both inputs lose rows, and that are not on the whole key.
    pub(super) crossed_joins: BTreeSet<NodeId>,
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
    /// Final rows of a full join stay with nulls, because they do not show if they had a match.
    Unmatched,
    /// Other rows have read the erased ones, and the rows before those are freed.
    Neighbours,
    /// Rows with the key go from all inputs of a union.
    United,
    /// Some state is not searched for all rows of the erased events.
    Stays,
}

/// The rows and totals of the erased events that a view keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remainder {
    /// None.
    #[default]
    Nothing,
    /// Those of any events in whose rows a null or a condition has hidden the key.
    Exceptions,
    /// Those in some state that lacks the key.
    Events,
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
    Site {
        node: NodeId,
        input: usize,
        action: Action,
        /// The index of a lifetime from whose schedule no earlier operator takes the rows.
        counted_by: Option<usize>,
    },
    /// [Seals](super::erasure_totals) the partitions of running totals in which an action would
    /// change a final row. Without an action, it seals all that have a final subtotal.
    Seal { node: NodeId, action: Option<Action>, mentions: Vec<Mention> },
    /// Retracts [single rows](super::erasure_rows) that an input has stored.
    Rows { node: NodeId, input: usize },
    /// Changes the rows in a schedule of the outlet with this index.
    Outlet { outlet: usize, part: SchedulePart, action: Action },
    /// Changes the values that one aggregate has stored, in all groups.
    Values { node: NodeId, call: usize, action: Action },
    /// Takes an erased key out of the keys of groups that only mention it.
    Regroup(Regrouping),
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
    /// Those that mention an erased key get nulls in its place.
    Blank(Vec<Mention>),
    /// All are retracted.
    Clear,
}

/// What a place takes of the rows that it has had before.
#[derive(Clone, Debug)]
pub(super) enum Guard {
    Nothing,
    /// Those with an erased key.
    Erased(Finder),
    /// What a grouping may lack.
    Values {
        /// The values of the aggregates with these indexes.
        calls: BTreeMap<usize, Finder>,
        /// The whole rows of the groups that have gone.
        groups: Option<Finder>,
    },
    /// Those that an input of a join shows, but does not store.
    Unstored {
        join: NodeId,
        side: usize,
    },
    /// The copies that a top N lacks.
    Missing,
}

impl ErasurePlan {
    /// Returns true if the erasure looks for keys.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        !self.tasks.is_empty()
    }

    /// Returns the key as a source has it in these columns.
    pub(super) fn source_copy(&self, columns: &[u16]) -> KeyCopy {
        let form = |part: usize| if part < self.forms.paths().len() { DOCUMENT_FORM } else { 0 };
        KeyCopy::of(columns.iter().enumerate().map(|(part, it)| (usize::from(*it), form(part))))
    }

    /// Records that some state is not searched for all rows of the erased events.
    pub(super) fn leave(&mut self, remainder: Remainder) {
        self.effects.insert(ErasureEffect::Stays);
        self.remainder = self.remainder.max(remainder);
    }

    pub(super) fn keys(&self, hashes: BTreeSet<KeyHash>, hash: HashKey) -> Keys {
        Keys {
            hashes,
            hash,
            forms: self.forms.clone(),
            widening: self.widening,
            tags: self.tags.clone(),
            listings: self.listings.clone(),
        }
    }
}
