//! The I/O around a Raft replica, shared by partitions and the meta group.
//!
//! [`effects::ReplicaShell`] steps a replica and executes its effects. Writes and outgoing messages
//! are coalesced in `cork` and sent over a [`link`]. Incoming messages arrive through the
//! [`inbox`]. A replica that is too far behind catches up through `snapshot_fetch`.

mod commit_updates;
mod cork;
pub mod effects;
pub mod inbox;
pub mod lending;
pub mod link;
pub(crate) mod snapshot_fetch;
