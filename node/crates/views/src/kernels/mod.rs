//! Specialized kernels that the query engine uses in place of general Arrow and DataFusion code,
//! for joins, grouping, distinct counts, decimal arithmetic, string predicates and routing.

pub mod decimal;
mod dictionary;
pub mod direct_map;
pub mod distinct;
pub mod group_map;
pub mod key_set;
pub mod like_pattern;
pub mod short_texts;
pub mod shortest_path;
pub mod text_cache;
pub mod text_map;
