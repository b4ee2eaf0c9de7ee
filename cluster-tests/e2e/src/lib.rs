//! End-to-end test harness: starts, kills and restarts real `alluvium` processes, loads them over
//! gRPC and audits their results.
//!
//! The harness uses only the wire protocols, so its findings hold for the binary that users run.
//! The simulator (`cluster-tests/sim`) complements it with interleavings that are rare in real
//! time.
//!
//! - Basics: [`node`] controls a process, [`client`] talks to it, [`process_group`] runs other
//!   commands, and [`paths`] locates files.
//! - Durability: [`load`] sends the events defined in [`rows`], [`ledger`] records the acks, and
//!   [`audit`] compares them with the stream. [`chaos`] runs all this under SIGKILL.
//! - Views: [`views`] compares a view with its stream, [`chaos_views`] does so under SIGKILL, and
//!   [`late_events`] generates out-of-order events.
//! - Clusters: [`cluster`] runs several nodes and partitions their network, [`history`] checks
//!   linearizability, and [`chaos_cluster`] combines the two. [`rolling_restart`] restarts nodes
//!   under load, and [`clouds`] adds wide-area latency.
//! - Other faults: [`rot`], [`small_disk`], [`slow_disk`], [`fake_clock`] and [`hostile`].
//! - Benchmark support: [`events`] and [`measure`].

pub mod audit;
pub mod chaos;
pub mod chaos_cluster;
pub mod chaos_views;
pub mod client;
mod client_cork;
pub mod clouds;
pub mod cluster;
pub mod events;
pub mod fake_clock;
pub mod history;
pub mod hostile;
pub mod http2;
pub mod late_events;
pub mod ledger;
pub mod load;
pub mod measure;
pub mod node;
pub mod paths;
mod ports;
pub mod process_group;
pub mod rolling_restart;
pub mod rot;
pub mod rows;
pub mod slow_disk;
pub mod small_disk;
pub mod views;
