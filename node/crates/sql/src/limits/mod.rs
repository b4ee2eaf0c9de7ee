//! Limits on the depth, size, memory and time of planning.
//!
//! DataFusion plans recursively, outside its memory pool and without yielding, so neither the
//! memory limit nor the deadline of a statement can stop it. Each stage is therefore bounded before
//! or while it runs:
//!
//! 1. [`tokens`] keeps the syntax tree shallow enough to be built and dropped.
//! 2. [`parsing`] stops a parser that backtracks excessively.
//! 3. [`syntax`] measures the syntax tree as if its CTEs were written out.
//! 4. [`plan`] measures the logical plan, which also contains the views.
//! 5. [`guard`] watches the optimizer, whose rules copy expressions, with the [`clock`].

pub mod clock;
pub mod guard;
pub(crate) mod parsing;
pub(crate) mod plan;
pub(crate) mod syntax;
pub(crate) mod tokens;

use crate::error::SqlError;

pub use self::clock::start;

pub use self::plan::check_plan;

/// Maximum number of queries that read one another, through subqueries and CTEs.
const QUERY_DEPTH_MAX: u64 = 256;

/// Maximum depth of an expression, including those in the queries below it, which the optimizer
/// may substitute for its columns. A thread's stack overflows at about 1,800.
const EXPRESSION_DEPTH_MAX: u64 = 1_100;

/// Maximum number of references to tables and CTEs, with all CTEs written out.
const RELATIONS_MAX: u64 = 10_000;

/// Maximum work that may result from copying expressions. A literal or a column counts as 1.
const WORK_MAX: u64 = 2_000_000;

/// The work of an operator or a function call, without its operands.
const OPERATOR_WORK: u64 = 16;

/// Maximum size of all copies of literals and names.
const BYTES_MAX: u64 = 256 << 20;

/// The limit that a statement exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exceeded {
    QueryDepth,
    ExpressionDepth,
    Size,
    Work,
    Fields,
    Bytes,
}

impl From<Exceeded> for SqlError {
    // The error is not retryable, because the same statement would exceed the limit again.
    fn from(exceeded: Exceeded) -> SqlError {
        SqlError::invalid(match exceeded {
            Exceeded::QueryDepth => format!(
                "the statement is too deep to plan: at most {QUERY_DEPTH_MAX} queries may read one \
                 another through CTEs, subqueries and views; merge steps, or store an intermediate \
                 result in a stream"
            ),
            Exceeded::ExpressionDepth => format!(
                "the statement is too deep to plan: operators, joins and unions are nested more \
                 than {EXPRESSION_DEPTH_MAX} deep; write IN (…) for many values, or split the \
                 statement"
            ),
            Exceeded::Size => "the statement is too large to plan: a CTE or view is planned once \
                for each reference; refer to them less often, or store an intermediate result in a \
                stream"
                .to_owned(),
            Exceeded::Work => "the statement is too complex to plan: expressions are copied at \
                each level of nested subqueries, BETWEEN, coalesce and CASE conditions, and for \
                each use of a CTE or a computed column; nest them less deeply, or split the \
                statement"
                .to_owned(),
            Exceeded::Fields => "the statement is too large to plan: its structs contain too many \
                fields; nest them less deeply"
                .to_owned(),
            Exceeded::Bytes => format!(
                "the statement is too large to plan: the copies of its literals and parameters \
                 take more than {} MiB; use long values less often, or store them in a stream",
                BYTES_MAX >> 20
            ),
        })
    }
}

fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}
