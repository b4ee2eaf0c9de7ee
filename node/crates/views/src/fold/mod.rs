//! Incremental view maintenance: folds events into groups and reads the groups.
//!
//! A [`Definition`] describes the maintained part of a view. A [`ViewState`] holds one view in one
//! partition: it folds events in offset order, caches recently used groups in memory, emits changes
//! as a [`Checkpoint`], and reads from both memory and storage. A [`Merge`] combines the groups of
//! all partitions into one table, optionally restricted by a [`Selection`].
//!
//! The module does no IO and starts no tasks. The caller reads the events, stores the checkpoints
//! and exposes the stored state through [`StoredGroups`].
//!
//! Invariants:
//!
//! - The stored state is a function of the events before its offset, regardless of batch and
//!   checkpoint boundaries.
//! - Every event is counted exactly once, as folded, filtered, expired or quarantined.

mod affected;
mod ahead;
mod apply;
mod assemble;
mod checkpoint;
mod component;
mod definition;
mod derivation;
mod embedding;
mod erased_groups;
mod erased_values;
mod error;
mod evaluate;
mod fingerprint;
mod hopping;
mod inherit;
mod layout;
mod lookup;
mod merge;
mod overflow;
mod read;
mod resident;
mod row;
mod selection;
mod session;
mod spill;
mod state;
mod stored;
mod text_pattern;
mod tombstones;
pub(crate) mod watermark;

#[cfg(test)]
mod tests;

pub(crate) use assemble::Panes;
pub use assemble::pane_length;
pub(crate) use component::text_of;
pub use component::{Component, Location, PathStep};
pub use definition::{
    AggregateColumn, Definition, Evaluate, EvaluateError, GroupBy, OverFields, Window, WindowKind,
};
pub use derivation::{Derivation, Fallbacks, is_measurement, spell};
pub use embedding::{Embedding, PartSource};
pub use erased_groups::{CoverId, ErasureTarget, KeyHasher, grouping_place};
pub use erased_values::{is_decided_by_one_row, value_hashes};
pub use error::{CorruptState, DefinitionError, FoldError, StoredError};
pub use inherit::{Conversion, HashKey, Replay};
pub use lookup::GroupLookup;
pub use merge::{Collected, Merge};
pub use overflow::{Groups, Overflow};
pub use read::{Changes, Keys};
pub use row::{Counts, StoredProgress};
pub use selection::{Comparison, Condition, Selection};
pub use state::{Folded, Limits, Progress, QUARANTINED_MAX, ViewState};
pub use stored::{Checkpoint, KeyRange, Quarantined, StoredGroups, Visit, group_hash};
pub use text_pattern::{Ignored, TextPattern, Token};
