//! Incremental view maintenance and compute kernels over Arrow.
//!
//! The crate is deterministic and does no IO: it uses no files, sockets, clocks or threads. Callers
//! supply the events and store the checkpoints.
//!
//! Suggested reading order:
//!
//! 1. [`group`] encodes grouping keys and assigns each group a slot.
//! 2. [`aggregate`] maintains the aggregate states of those slots.
//! 3. [`fold`] applies events to a view's groups, checkpoints them and reads them.
//! 4. [`dataflow`] maintains any other query as a graph of operators that can retract rows.
//! 5. [`fingerprint`] writes the texts by which stored state is recognized.
//! 6. [`plan`] is the interface to the SQL planner.
//! 7. [`kernels`] has fast paths for joins, grouping, arithmetic and patterns in queries.
//! 8. [`row_hashes`] finds the rows of a view of which its change log has only hashes.
#![forbid(unsafe_code)]

pub mod aggregate;
mod bytes_column;
pub mod dataflow;
pub mod fingerprint;
mod floats;
pub mod fold;
pub mod group;
pub mod kernels;
pub mod plan;
pub mod row_hashes;
