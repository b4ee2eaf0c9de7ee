//! Rewrites of syntax trees, expressions and logical plans that correct DataFusion's semantics.
//!
//! Unlike the rules in `optimizer`, these change results, mostly to match PostgreSQL.

pub(crate) mod conditional_arguments;
pub(crate) mod duplicate_aggregates;
pub(crate) mod duplicate_columns;
pub(crate) mod hidden_columns;
pub(crate) mod integer_cast;
pub(crate) mod interval_arithmetic;
pub(crate) mod literals;
pub(crate) mod scalar_subquery;
pub(crate) mod set_operations;
pub(crate) mod table_names;
