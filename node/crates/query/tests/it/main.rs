//! Tests of the SQL engine over an in-memory host with real Parquet segments.
#![forbid(unsafe_code)]

mod access;
mod aggregates;
mod alter_stream;
mod conditional_arguments;
mod create_stream;
mod describe;
mod direct_aggregation;
mod distributed_joins;
mod dropped_streams;
mod eager_aggregation;
mod errors;
mod files;
mod hidden_columns;
mod insert;
mod introspection;
mod partitioned_queries;
mod planning_limits;
mod print;
mod pruning;
mod remote_fragments;
mod runtime_filters;
mod schemas;
mod session_zone;
mod snapshots;
mod statements;
mod time_numbers;
mod types;
mod uuid;
mod value_forms;
mod view_audit;
mod view_properties;
mod view_renames;
mod view_statements;
mod views;
mod world;
