//! Plans the aggregate of a view as a fold, and reads its groups.
//!
//! - `flatten`, `aggregate_calls` and `maintained_part` build the fold's definition.
//! - `groups` and `scan` read the groups, restricted by `key_conditions`.
//! - `lookup` lets the plan cache share one plan among parameter values.
//! - `row_wise` evaluates simple views without an execution plan.

pub(crate) mod aggregate_calls;
mod flatten;
pub(crate) mod groups;
mod key_conditions;
pub(crate) mod lookup;
pub(crate) mod lookup_filter;
pub(crate) mod lookup_group;
pub(crate) mod maintained_part;
pub(crate) mod row_wise;
pub(crate) mod scan;
pub(crate) mod ties;
