//! Integration tests that run the real binary and use it through its CLI and network protocols.
#![forbid(unsafe_code)]

mod access;
mod bundle;
mod demo;
mod discovery;
mod durability;
mod escapes;
mod ingest;
mod login;
mod node;
mod sql;
mod start;
mod terminal;
mod tls;
