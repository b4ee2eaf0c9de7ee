//! Facilities that every other crate of the node uses: configuration, clocks, logs, metrics and
//! traces. The crate depends on neither DataFusion nor RocksDB.
//!
//! # Invariants
//!
//! - A [`config::Config`] is complete and validated; its users do not check it again.
//! - Time and randomness are read through [`clock`].
//! - Configuration keys, metric names, labels and span names are public interfaces.
//!
//! # Reading order
//!
//! Start with [`config`], then [`metrics`], [`trace`] and [`logging`]. The modules [`clock`],
//! [`coalesce`], [`crypto`], [`panic`](mod@panic), [`process`] and [`watchdog`] are small,
//! independent utilities.
#![forbid(unsafe_code)]

pub mod clock;
pub mod coalesce;
pub mod config;
pub mod crypto;
pub mod logging;
pub mod metrics;
pub mod panic;
pub mod process;
pub mod trace;
pub mod watchdog;
