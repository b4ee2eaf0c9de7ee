//! One real node, used through its own command line.

mod access;
mod bundle;
mod discovery;
mod durability;
mod ingest;
mod login;
mod node;
mod sql;
mod start;
mod tls;
