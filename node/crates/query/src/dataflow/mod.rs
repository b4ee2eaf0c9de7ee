//! Views that are maintained as dataflows ([`alluvium_views::dataflow`]).
//!
//! Every node has its own copy of each dataflow. The copy reads events as a query does, from local
//! or remote replicas. It advances when it is asked to: the node asks continuously, and a statement
//! asks for whatever it still lacks. A statement can therefore bring several dataflows to exactly
//! the frontier at which it reads everything else.
//!
//! - [`crate::views::dataflow`] turns a view's query into a graph of operators.
//! - [`crate::host::copies`] holds this node's copies. `advance` steps one to a frontier, over the
//!   events that `ranges` chooses and `log` reads, and `state` writes the steps.
//! - `table` reads the result, and `access` decides which part of it.
//! - `shortcuts` (with `chain` and `ranks`) answers parts of a query from indexes.
//!
//! The current rows of a table are the result of such a dataflow too. A view with shards has a
//! copy for each shard on a few nodes instead, which `shards` reads with the calls of `request`.
//! `relay` merges their changes for subscribers.
//!
//! Invariants:
//!
//! - The state of a copy can be recomputed from its streams, which have no retention or, as
//!   tables, start at a snapshot. A copy that is lost, damaged, overtaken by compaction or of
//!   another plan is therefore discarded and built again.
//! - A copy is read only at a frontier at which its streams were pinned, never in between.

mod access;
pub(crate) mod advance;
mod chain;
pub(crate) mod log;
pub(crate) mod ranges;
mod ranks;
pub(crate) mod relay;
pub(crate) mod request;
pub(crate) mod shards;
pub(crate) mod shortcuts;
mod state;
pub(crate) mod table;
