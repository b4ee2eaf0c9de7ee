//! Unit tests of the SQL engine's crates. Beside the code, they would compile each crate twice.

mod dataflow;
mod dialect;
mod evaluate_error;
mod patterns;
mod query;
mod sql;
mod time;
