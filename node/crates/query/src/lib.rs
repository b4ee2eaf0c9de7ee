//! SQL planning and execution over streams and views, built on DataFusion.
//!
//! This is the only crate that uses DataFusion. It stores nothing and reaches storage only through
//! [`host::Host`], which the node implements. The caller provides the runtime, admission control
//! and deadlines: a statement runs on the runtime that calls [`Engine::run`] and stops when its
//! [`QueryResult`] is dropped.
//!
//! # Invariants
//!
//! - A statement reads each stream at one snapshot, and the result reports its frontier.
//! - A scan yields each event of the snapshot exactly once.
//! - A statement can open no file other than a pinned segment, except through the connectors.
//!
//! # Reading order
//!
//! 1. [`host`]: the interface to the node.
//! 2. `parser`: the accepted statements. `limits` bounds the cost of planning them.
//! 3. `engine`: the path of a statement from text to result, including authorization ([`rights`]),
//!    `INSERT` and the plan cache.
//! 4. `scan`: reading segments and tails. `catalog` holds the system tables and `pg_catalog`.
//! 5. `session`: the DataFusion setup, which registers `rewrite`, `optimizer` and `functions`.
//!    `dialect` adds the rules that give PostgreSQL's results, and `barrier` protects the rows that
//!    a policy hides.
//! 6. [`distributed`]: statements that run on several nodes.
//! 7. [`views`]: compiling view definitions and reading views.
//! 8. `dataflow`: tables, indexes, and views that join, retract and rank.
//! 9. `foreign`: scans of files and of PostgreSQL.
#![forbid(unsafe_code)]

mod alter;
mod barrier;
pub mod catalog;
mod computed;
mod dataflow;
pub mod distributed;
mod engine;
mod foreign;
#[cfg(test)]
mod fuzz;
pub mod host;
mod integers;
mod lineage;
mod optimizer;
mod output;
mod parameter_types;
pub mod read_memory;
pub mod rights;
mod scan;
mod session;
pub mod tasks;
pub mod testing;
pub mod views;

pub use alluvium_sql::settings;

pub use self::engine::changes::guard::CheckedEvents;
pub use self::engine::describe::{ResultShape, StatementDescription};
pub use self::engine::partitioned::PartitionedQuery;
pub use self::engine::result::ROW_COUNT;
pub use self::engine::row_policy::filter::RowFilter;
pub use self::engine::row_policy::subscription::SubscriptionFilter;
pub use self::engine::stored::{Followed, Found, StoredRows};
pub use alluvium_sql::copy::{CopyBatch, CopyIn, CopyOut, CopyRows};
pub use alluvium_sql::error::{ErrorKind, Location, SqlError, SqlState};
pub use alluvium_sql::parser::foreign::is_copy_to_file;
pub use alluvium_sql::parser::parameters::{PARAMETERS_MAX, Parameter};
pub use alluvium_sql::parser::starts_query;
pub use alluvium_sql::parser::tag::CommandTag;
pub use engine::{Engine, QueryResult};
pub use output::BatchStream;
pub use session::{EngineError, EngineOptions};
