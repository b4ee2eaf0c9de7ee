//! A client for Alluvium: append events exactly once, run SQL queries, look up keys in views, and
//! subscribe to view changes.
//!
//! ```no_run
#![doc = include_str!("../examples/rides.rs")]
//! ```
//!
//! Start with [`client`] to connect, [`producer`] to batch and append events, [`query`] for SQL,
//! and [`view`] for lookups and subscriptions. [`appender`] is for applications that form their own
//! batches, and [`cluster`] and [`backup`] are for administration. The `alluvium` binary uses all
//! of them.
//!
//! A [`Client`] talks to any one node of a cluster. It is cheap to clone and reconnects
//! automatically. Appends are idempotent, so the client retries them. It retries no other calls;
//! [`ClientError::retry`] reports whether a retry may succeed.
#![forbid(unsafe_code)]

pub mod appender;
mod authorization;
pub mod backup;
pub mod client;
pub mod cluster;
mod error;
pub mod events;
mod frontier;
pub mod producer;
pub mod query;
mod rows;
#[cfg(test)]
mod tests;
mod tls;
pub mod transaction;
pub mod view;

pub use authorization::Authorization;
pub use client::{Client, stays_here};
pub use error::{ClientError, Retry};
pub use events::{Event, Events, Position, StreamSubscription};
pub use frontier::{BadFrontier, Freshness, Frontier};
pub use producer::Producer;
pub use query::{Answer, Part, Summary};
pub use rows::Rows;
pub use tls::Tls;
pub use transaction::{Transaction, TransactionError};
pub use view::{Begin, Change, Changes, Found, Lookup};
