//! Reads the shards of cluster version 10, which exchange no rows and have no common rounds.
//!
//! A node of that version asks the holders of such a view for these leases, so all nodes must serve
//! them until the last one is upgraded. The view then gets [stages](crate::staged).
//!
//! 1. `leases` stops a shard of this node, and [`holding`] stops all shards at one frontier.
//! 2. [`relay`] merges their changes for subscribers.

pub mod holding;
mod leases;
pub mod relay;
