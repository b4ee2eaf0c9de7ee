//! The deterministic core of a node: Raft replicas, the partition and catalog state machines, and
//! routing.
//!
//! This crate is sans-IO. It uses no disk, network, clock, OS randomness, threads or hash-map
//! iteration order, so the simulator runs exactly the code that runs in production. The *shell*
//! (the node's actors, store and gRPC layer) feeds it inputs and carries out the effects it
//! returns.
//!
//! Suggested reading order:
//!
//! | module | subject |
//! |---|---|
//! | [`ids`], [`time`] | identifier, offset and time types |
//! | [`schema`], [`stream`], [`view`] | definitions of streams and views |
//! | [`change_log`] | the log of a view's changes |
//! | [`foreign`] | definitions of servers, foreign tables, sources and sinks |
//! | [`routing`] | hash partitioning of events |
//! | [`partition`] | the state machine of a partition: offsets and idempotent producers |
//! | [`transaction`], [`cluster_clock`] | atomic commits to several partitions, and their time |
//! | [`meta`] | the state machine of the catalog: DDL, membership and replica placement |
//! | [`consumer_group`] | the coordinator of Kafka's consumer groups |
//! | [`replica`] | Raft replication of either state machine |
//! | [`syncs`] | detection of nodes that lost synced data |
//! | [`invariant`] | named invariants, checked at runtime |
//! | [`codec`] | the binary encoding of commands and checkpoints |
#![forbid(unsafe_code)]

pub mod arena;
pub mod change_log;
pub mod cluster_clock;
pub mod codec;
pub mod comment;
pub mod consumer_group;
pub mod foreign;
#[cfg(test)]
mod fuzz;
pub mod growth;
pub mod ids;
pub mod index;
pub mod invariant;
pub mod lineage;
pub mod merging;
pub mod meta;
pub mod names;
pub mod partition;
mod producer_sequence;
pub mod replica;
pub mod routing;
pub mod schema;
pub mod slice;
pub mod stream;
pub mod syncs;
pub mod time;
pub mod timeline;
pub mod topic_settings;
pub mod transaction;
mod transaction_id;
pub mod transactional_producer;
pub mod view;

pub use schema::sequence;
