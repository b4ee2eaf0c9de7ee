//! Rewrites of syntax trees, expressions and logical plans that correct DataFusion's semantics.
//!
//! Unlike the rules in `optimizer`, these change results, mostly to match PostgreSQL.

pub mod conditional_arguments;
pub mod duplicate_aggregates;
pub mod duplicate_columns;
pub mod hidden_columns;
pub mod integer_cast;
pub mod interval_arithmetic;
pub mod literals;
pub mod scalar_subquery;
pub mod set_operations;
