//! SQL planning and execution over streams and views, built on DataFusion.
//!
//! The crate reaches storage only through [`host::Host`], which the node implements. The caller
//! provides the runtime, admission control and deadlines: a statement runs on the runtime that
//! calls [`Engine::run`] and stops when its [`QueryResult`] is dropped.
//!
//! Below it, [`alluvium_sql`] parses, [`alluvium_functions`] computes values, [`alluvium_dialect`]
//! gives PostgreSQL's results, and [`alluvium_dataflow`] maintains tables and dataflows.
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
//! 2. `statements`: the execution of each statement. `engine` is the public entry to it.
//! 3. `context`: what statements share, such as authorization ([`rights`]), pinning and planning.
//!    `transaction` holds their uncommitted writes.
//! 4. `scan`: reading segments and tails. `catalog` holds the system tables and `pg_catalog`.
//! 5. `session`: the DataFusion setup, which registers `optimizer`, the functions and the dialect.
//!    `barrier` protects the rows that a policy hides.
//! 6. [`distributed`]: statements that run on several nodes.
//! 7. [`views`]: compiling and reading views, as folds or as dataflows.
//! 8. `foreign`: scans of files and of PostgreSQL.
#![forbid(unsafe_code)]

mod alter;
mod barrier;
pub mod catalog;
pub mod change_records;
mod computed;
mod context;
pub mod distributed;
mod engine;
mod events;
mod foreign;
pub mod host;
mod integers;
mod lineage;
mod optimizer;
mod output;
mod parameter_types;
pub mod read_memory;
pub mod rights;
mod scan;
mod sequences;
mod session;
mod statements;
pub mod tasks;
pub mod testing;
mod transaction;
pub mod views;

pub use crate::context::companions::COMPANION_ROWS_MIN;
pub use alluvium_sql::settings;

pub use self::context::QueryResult;
pub use self::context::partitioned::PartitionedQuery;
pub use self::context::past::change_log::PinnedLog;
pub use self::context::point::ValueRows;
pub use self::context::point::{Execution, PreparedPlan};
pub use self::context::result::ROW_COUNT;
pub use self::context::result::{ResultShape, StatementDescription};
pub use self::context::row_policy::filter::RowFilter;
pub use self::context::row_policy::subscription::SubscriptionFilter;
pub use self::context::stored::{Followed, Found, StoredRows};
pub use self::engine::Engine;
pub use self::statements::load::Load;
pub use self::statements::table::guard::CheckedEvents;
pub use self::transaction::{Kept, KeptCause, Savepoint, Transaction, WriteProgress, WriteState};
pub use alluvium_sql::copy::{CopyBatch, CopyIn, CopyOut, CopyRows};
pub use alluvium_sql::error::{ErrorKind, Location, SqlError, SqlState, Violation};
pub use alluvium_sql::parser::foreign::is_copy_to_file;
pub use alluvium_sql::parser::literal::Literal;
pub use alluvium_sql::parser::parameters::{PARAMETERS_MAX, Parameter};
pub use alluvium_sql::parser::starts_query;
pub use alluvium_sql::parser::tag::CommandTag;
pub use output::BatchStream;
pub use session::{EngineError, EngineOptions};
