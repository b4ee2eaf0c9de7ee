//! The background loops that keep a node's stored data and views in order.
//!
//! The node spawns each module's `run` at start-up. It returns when shutdown begins, if not before.

pub mod compaction;
pub mod erasure;
pub mod log_reclaim;
pub mod view_healing;
pub mod view_upgrade;
