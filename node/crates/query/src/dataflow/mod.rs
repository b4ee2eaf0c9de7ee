//! Views that are maintained as dataflows ([`alluvium_views::dataflow`]).
//!
//! Every node has its own copy of each dataflow. The copy reads events as a query does, from local
//! or remote replicas. It advances when it is asked to: the node asks continuously, and a statement
//! asks for whatever it still lacks. A statement can therefore bring several dataflows to exactly
//! the frontier at which it reads everything else.
//!
//! - [`crate::views::dataflow`] turns a view's query into a graph of operators.
//! - [`crate::host::copies`] holds this node's copies, and `advance` steps one to a frontier.
//! - `table` reads the result, and `key_range` decides which part of it.
//!
//! Invariants:
//!
//! - The state of a copy can be recomputed from its streams, which have no retention. A copy that
//!   is lost, damaged or of another plan is therefore discarded and built again.
//! - A copy is read only at a frontier at which its streams were pinned, never in between.

pub(crate) mod advance;
mod key_range;
pub(crate) mod table;
