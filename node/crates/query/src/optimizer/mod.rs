//! Optimizer rules that make plans faster or easier to cancel without changing their results.
//!
//! The `session` module registers them and explains their order.

pub(crate) mod cooperative_join;
pub(crate) mod count_distinct;
pub(crate) mod dictionary_like;
pub(crate) mod direct_aggregate;
pub(crate) mod eager_aggregation;
pub(crate) mod fast_expressions;
pub(crate) mod filter_pushdown;
pub(crate) mod guarded_conditions;
pub(crate) mod runtime_filter;
pub(crate) mod topk_pushdown;
