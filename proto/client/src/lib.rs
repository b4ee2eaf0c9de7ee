//! A client for Alluvium: append events exactly once, ask SQL, look groups of views up and follow
//! them as they change.
//!
//! ```no_run
#![doc = include_str!("../examples/rides.rs")]
//! ```
//!
//! In reading order: [`client`] connects, [`producer`] gathers events into batches and appends
//! these, [`query`] asks, [`view`] looks up and follows. [`appender`] is for programs that cut
//! batches themselves, [`cluster`] and [`backup`] are for looking after a cluster; the program
//! `alluvium` uses them all.
//!
//! A [`Client`] speaks to one node, any of its cluster; it is cheap to clone, and its connection is
//! made again when it breaks. Appends are tried again here, because the node can tell a batch from
//! its retry. Nothing else is: [`ClientError::retry`] says whether that may help.
#![forbid(unsafe_code)]

pub mod appender;
mod authorization;
pub mod backup;
pub mod client;
pub mod cluster;
mod error;
mod frontier;
pub mod producer;
pub mod query;
mod rows;
#[cfg(test)]
mod tests;
mod tls;
pub mod view;

pub use authorization::Authorization;
pub use client::{Client, stays_here};
pub use error::{ClientError, Retry};
pub use frontier::{BadFrontier, Freshness, Frontier};
pub use producer::Producer;
pub use query::{Answer, Part, Summary};
pub use rows::Rows;
pub use tls::Tls;
pub use view::{Begin, Change, Changes, Found, Lookup};
