//! Maintains the result of a query as a graph of incremental operators.
//!
//! Operators exchange *changes*: rows with an integer weight, positive to insert and negative to
//! retract. These are the Z-sets of Budiu et al., "DBSP" (VLDB 2023). A [`step`] pushes new events
//! through the [`Graph`] once. It only reads the [`Stored`] state, and returns the writes that the
//! caller applies atomically.
//!
//! The formulas in these modules write A for the rows of an input so far, and ΔA for their changes
//! in a step. A sum adds the weights of equal rows. An operator that computes Q must emit
//!
//! ```text
//! ΔQ = Q(A + ΔA) − Q(A)
//! ```
//!
//! and its module shows how it does that without evaluating Q on all of A.
//!
//! Invariant: the state, and with it the result, is a function of the events so far and of the
//! time, once no work is deferred. Their order and their division into steps do not show. Ties are
//! therefore broken by the whole row, and doubles are added exactly.
//!
//! Reading order:
//!
//! 1. `graph` defines the operators, and `step` runs them.
//! 2. `changes`, `codec` and `state` are what all operators share. `deferred` holds the work that
//!    does not fit into one step, and `packs` store many entries as one.
//! 3. `upsert`, `map`, `unnest`, `join` (with `candidates` and `band`), `group` (with `calls`),
//!    `window` (with `pass`, `reach`, `neighbourhood`, `running` and `spill`) and `timer` are
//!    the operators. `temporal` (with `versions`) joins events with the earlier rows of a table.
//! 4. `output` stores and reads the result, and `index` (with `counts`) its further orders.
//!    `index_work` builds and removes those. `added_columns` lets a table gain columns.
//! 5. `progress` records the position, and `fingerprint` the graph to which the state belongs.
//! 6. `key_widths` finds state that older releases have falsified.
//! 7. `watermark` lets late events expire, and `expiry` (with `lifetime`, `trim`, `outlet` and
//!    `schedule`) acts on what no other event can change.
//! 8. `erasure_trace` (with `erasure_columns`, `erasure_sites`, `erasure_windows`,
//!    `erasure_groups`, `erasure_unions`, `erasure_masks`, `erasure_partners` and `erasure_tags`)
//!    makes an `erasure_plan` for deleted events. `erasure` runs it, with its other modules,
//!    `purge` and `encoded_length`.
//! 9. `succession` derives the state of a graph from one with which it shares its first nodes.
//! 10. `links` ties a copy to others: a view supplies its changes in a `journal`, and a table its
//!     `replaced` rows, or its `rescued` ones after a recovery. `fold` passes on the groups of a
//!     fold.
//! 11. `stages` divides a graph among shards. `exchange` passes their changes through a `mailbox`,
//!     and `traffic` counts those. `merged` reads their state as one, and `ownership` divides it.
//!     A `round_journal` has the changes of their results.

mod added_columns;
mod band;
mod calendar;
mod calls;
mod candidates;
mod changes;
mod codec;
mod collected;
mod computed;
mod context;
mod counts;
mod deferred;
mod encoded_length;
mod erasure;
mod erasure_columns;
mod erasure_documents;
mod erasure_expressions;
mod erasure_finders;
mod erasure_forms;
mod erasure_frames;
mod erasure_groups;
mod erasure_hashes;
mod erasure_joins;
mod erasure_keys;
mod erasure_listings;
mod erasure_masks;
mod erasure_mentions;
mod erasure_pairs;
mod erasure_partners;
mod erasure_plan;
mod erasure_replay;
mod erasure_restore;
mod erasure_roles;
mod erasure_rows;
mod erasure_sites;
mod erasure_tags;
mod erasure_totals;
mod erasure_trace;
mod erasure_unions;
mod erasure_values;
mod erasure_windows;
mod exchange;
mod expiry;
mod fingerprint;
mod fold;
mod fold_sweep;
mod footprint;
mod graph;
mod group;
mod index;
mod index_work;
mod join;
mod journal;
mod kept;
mod kept_sessions;
mod key_widths;
mod lifetime;
mod links;
mod mailbox;
mod map;
mod merged;
mod neighbourhood;
mod outlet;
mod output;
mod ownership;
mod packs;
mod pass;
mod pending;
mod progress;
mod purge;
mod reach;
mod replaced;
mod rescued;
mod result_log;
mod round_journal;
mod running;
mod schedule;
mod spill;
mod stages;
mod state;
pub mod step;
#[cfg(test)]
mod stored_forms;
mod succession;
mod temporal;
mod timer;
mod traffic;
mod trim;
mod unnest;
mod upsert;
mod versions;
mod watermark;
mod window;

pub use self::added_columns::AddedColumn;
pub use self::band::{Band, BandLimit};
pub use self::calendar::{DAY_MICROS, Period};
pub use self::calls::Call;
pub use self::changes::{Changes, conform, nullable};
pub use self::codec::SortKey;
pub use self::context::{Limits, Mutant, StepError, SweepMutant};
pub use self::erasure::{Eraser, ErasureCursor, finish_erasure};
pub use self::erasure_keys::HashKey;
pub use self::erasure_plan::{ErasureEffect, ErasurePlan, Remainder};
pub use self::erasure_trace::Obstacle;
pub use self::expiry::Expiry;
pub use self::fingerprint::StoredFingerprint;
pub use self::fold::{Fold, SeedChunk};
pub use self::graph::{Graph, Node, NodeId, Operator};
pub use self::group::Group;
pub use self::index::{Index, Ranking};
pub use self::index_work::{IndexWork, index_slice};
pub use self::join::{Join, JoinInput, UnpairedRows};
pub use self::journal::{Journal, JournalEntry, JournalRead, Place};
pub use self::kept::{Kept, KeptEvents, KeptRows, KeptSessions};
pub use self::lifetime::{End, Lifetime};
pub use self::links::{InputPosition, Links, Seed};
pub use self::mailbox::{Block, RoundPosition, delete_sent, outbox_range};
pub use self::merged::{EntryPage, Merged, scan_together};
pub use self::neighbourhood::Frames;
pub use self::outlet::{Outlet, OutletRule, RowTime};
pub use self::output::{KeyRange, Output, quarantine};
pub use self::packs::{Pack, Packs};
pub use self::progress::{Progress, Usage};
pub use self::reach::{Extent, Reach};
pub use self::replaced::{Replaced, delete_entries, trim_replaced};
pub use self::rescued::{Rescued, Slices};
pub use self::result_log::ResultLog;
pub use self::round_journal::RoundJournal;
pub use self::running::{RunningTotal, RunningTotals};
pub use self::spill::{
    Bookmark, ColumnReader, PartitionRows, Spills, StreamError, ValueStream, WindowFunction,
};
pub use self::stages::{Exchange, Payload, Route, Stages};
pub use self::state::{Scan, StorageError, Stored, Visit, Writes};
pub use self::step::{Stepped, Supplied, step, step_supplied};
pub use self::succession::{GraphState, Inherited, Succession};
pub use self::temporal::TemporalJoin;
pub use self::timer::{Comparison, Threshold, Timer};
pub use self::traffic::Traffic;
pub use self::unnest::{EmptyLists, Unnest};
pub use self::upsert::{EventColumns, Upsert};
pub use self::watermark::{Closed, Delays, Gate, Handover, Marks};
pub use self::window::{Bound, Functions, Rank, Window};
pub use crate::floats::canonical;
