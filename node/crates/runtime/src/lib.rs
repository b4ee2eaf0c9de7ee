//! The running node: actors that drive replicas and views, ingestion, and the peer client.
//!
//! `alluvium_core` makes the replication decisions without I/O, and `alluvium_store` persists them.
//! This crate connects the two to threads, timers and the network.
//!
//! # Actors
//!
//! | actor | instances | job |
//! |---|---|---|
//! | [`meta::MetaActor`] | one | replicates the catalog; as leader, plans placement |
//! | [`supervisor::Supervisor`] | one | starts and stops actors to match the catalog |
//! | [`partition::PartitionActor`] | one per replica | appends, reads, sealing, retention |
//! | [`view::actor::ViewActor`] | one per view and replica | folds events into view state |
//! | [`ticker::Ticker`] | one per arbiter | sends ticks to the actors |
//!
//! # Threads
//!
//! | threads | work |
//! |---|---|
//! | main | the meta group and the supervisor |
//! | partition arbiters, one per two cores and at least two | partitions |
//! | view arbiters, one per core | view actors only |
//! | `view-aside`, low priority | view checkpoints, costly views, backfill during ingest |
//! | `io` | links, forwarders and peer calls; decoding and splitting appends |
//! | `query` | statements, which are [lent](replication::lending) to idle sole voters |
//! | log writer (store) | the log writes of all groups, with one fsync for all that wait |
//! | `segment-cut`, `segment-merge` (store) | sealing and merging segments |
//!
//! # Invariants
//!
//! - An append is acknowledged only after every partition it touches has committed and applied it.
//! - An error invites a retry only if the retry cannot duplicate events.
//! - Nothing blocks on an arbiter, except on view arbiters, where it can only delay other views,
//!   and for the sync of a sole voter's lone write.
//! - A view consumes the event log from its own checkpoint. Appends do not depend on views.
//!
//! # Reading order
//!
//! Follow an event:
//!
//! 1. [`ingest`] admits a batch, decodes it and splits it into one *part* (sub-batch) per
//!    partition.
//! 2. [`partition`] forwards each part to the partition's *owner* (its Raft leader), which groups
//!    parts into log entries.
//! 3. [`replication`] writes the entries and sends them to the followers.
//! 4. [`partition`] applies committed entries, acknowledges the parts and later seals the tail.
//! 5. [`view`] folds the applied events.
//!
//! Then read [`meta`] and [`supervisor`] for the control plane, and [`cluster`] and [`peer`] for
//! the way nodes find and call each other. [`transaction`] locks rows and commits across
//! partitions.
#![forbid(unsafe_code)]

pub mod cluster;
pub mod error;
mod handoff;
pub mod ingest;
pub mod meta;
pub mod partition;
pub mod peer;
pub mod repair;
pub mod replication;
pub mod shortage;
pub mod supervisor;
pub mod ticker;
pub mod transaction;
pub mod view;
