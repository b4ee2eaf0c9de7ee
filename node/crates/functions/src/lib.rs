//! The SQL functions that Alluvium adds to DataFusion or replaces.
//!
//! This code runs for each row, so it is fully optimised, unlike the crates that plan. The rewrites
//! of `alluvium-dialect` put these functions into plans.
#![forbid(unsafe_code)]

pub mod aggregates;
pub mod any_or_null;
pub mod count_distinct;
pub mod date_bin;
pub mod null_safe_key;
pub mod numbers;
pub mod predict;
pub mod shortest_path;
pub mod size_limit;
pub mod text;
pub mod time;
pub mod uuid;
pub mod window;
