//! The SQL engine over a host in memory whose segments are real Parquet files.
#![forbid(unsafe_code)]

mod access;
mod aggregates;
mod apart;
mod audits;
mod cuts;
mod described;
mod direct;
mod early;
mod elsewhere;
mod errors;
mod files;
mod hidden;
mod insert;
mod introspection;
mod joins_elsewhere;
mod print;
mod pruning;
mod runtime_filters;
mod statements;
mod types;
mod view_properties;
mod view_statements;
mod views;
mod world;
