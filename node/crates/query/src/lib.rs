//! SQL over streams: statements, tables and answers, on DataFusion.
//!
//! This crate is the only one that names DataFusion. It plans and computes; it stores nothing and
//! reads storage only through [`host::Host`], which the node implements. Runtime, admission and
//! deadlines are the caller's: a statement runs on the runtime that calls [`Engine::run`] and stops
//! when its [`Answer`] is dropped.
//!
//! Invariants: every stream of a statement is read at one cut, and the answer says which; an answer
//! holds each event of its cut exactly once; no statement reaches a file that is not a pinned
//! segment.
//!
//! Reading order: [`host`] (what a node gives), `statement` and `create` (what may be said),
//! `engine` (the way of a statement), `cut` and `table` (what is read), `segments` (how),
//! [`errand`] (what another node reads), `functions`, `distinct`, `early`, `runtime_filter`,
//! `shortcuts`, `sets` and `scalar` (what we compute or plan in another way than DataFusion),
//! `insert`, `copy`, `parameters` and
//! `describe` (prepared statements), `apart` (answers in several parts), [`pg_catalog`] (what
//! clients of PostgreSQL look for), [`views`] (what is maintained and how it is read), [`print`]
//! and [`wire`] (the forms of an answer), [`files`] (rows from files), [`access`] (who asks, and
//! what they may touch).
#![forbid(unsafe_code)]

pub mod access;
mod aggregates;
mod answer;
mod apart;
mod bounded;
mod breath;
mod catalog;
mod copy;
mod create;
mod cut;
mod describe;
mod dialect;
mod direct;
mod distinct;
mod early;
mod engine;
pub mod errand;
mod error;
pub mod files;
mod functions;
#[cfg(test)]
mod fuzz;
mod hidden;
pub mod host;
mod insert;
mod intervals;
#[cfg(test)]
mod kinds;
mod like;
mod listing;
mod literals;
mod namesakes;
mod nearest;
mod order;
mod output;
mod parameters;
pub mod pg_catalog;
pub mod print;
mod repeated;
mod runtime_filter;
mod scalar;
mod segments;
mod session;
mod sets;
mod shortcuts;
mod statement;
mod system;
mod table;
pub mod tasks;
pub mod testing;
mod types;
mod verdicts;
pub mod views;
mod whole;
pub mod wire;
pub mod written;

pub use apart::Apart;
pub use copy::{CopyIn, CopyRows};
pub use describe::{Described, DescribedRows};
pub use engine::{Answer, Engine};
pub use error::{ErrorKind, SqlError};
pub use output::BatchStream;
pub use parameters::{PARAMETERS_MAX, Parameter};
pub use session::{EngineError, EngineOptions};
pub use statement::{is_unfinished, split_statements};
