//! One real node, used through its own command line.
#![forbid(unsafe_code)]

mod access;
mod bundle;
mod discovery;
mod durability;
mod escapes;
mod ingest;
mod login;
mod node;
mod sql;
mod start;
mod tls;
