//! The rewrites of the original dialect, on which the PostgreSQL dialect builds.
//!
//! Stored views of the original dialect are planned with these rewrites alone, so their results
//! must not change. `alluvium-query` applies them; they are not among the crate's `Rules`.

pub mod conditional_arguments;
pub mod duplicate_aggregates;
pub mod duplicate_columns;
pub mod hidden_columns;
pub mod integer_cast;
pub mod interval_arithmetic;
pub mod literals;
pub mod scalar_subquery;
pub mod set_operations;
