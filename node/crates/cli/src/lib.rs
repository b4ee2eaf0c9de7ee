//! The `alluvium` command line: argument parsing and the client commands.
//!
//! Commands reach a node only through its public API. Results go to standard output; progress and
//! errors go to standard error. Command names, flags, JSON output and exit codes are stable. Doc
//! comments on the clap types are the `--help` text and the man pages.
//!
//! Start with [`command`], which lists the commands, each implemented by the module of its name.
//! [`connect`], [`output`] and [`error`] are shared by all of them.
#![forbid(unsafe_code)]

pub mod backup;
pub mod cert;
pub mod check;
pub mod command;
pub mod connect;
pub mod credentials;
pub mod debug;
pub mod demo;
pub mod error;
pub mod freshness;
pub mod generate;
pub mod greeting;
pub mod ingest;
pub mod node;
pub mod output;
pub mod recover;
pub mod sql;
pub mod start;
pub mod status;
pub mod tier;
pub mod top;
