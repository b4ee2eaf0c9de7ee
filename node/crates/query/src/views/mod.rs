//! Compilation and reading of views.
//!
//! [`ViewCompiler`] turns a definition into a [`CompiledView`]:
//!
//! - `analysis` finds the aggregate that can be folded, and `validation` rejects
//!   nondeterministic queries.
//! - `flatten`, `aggregate_calls` and `maintained_part` turn that aggregate into a fold definition
//!   over the stream's columns.
//! - Any other query over events becomes a `dataflow`, after `inline` has replaced
//!   the views in it.
//! - The operators above the aggregate remain a logical plan over `placeholder` tables.
//! - `binding` tells whether two queries read the same columns, when `ALTER` changes their names.
//!
//! At read time:
//!
//! - `expand` binds the placeholders to the tables of one statement.
//! - `groups` and `scan` read the groups, restricted by `key_conditions`.
//! - `lookup` lets the plan cache share one plan among parameter values.
//! - `row_wise` evaluates simple views without an execution plan.
//!
//! Invariant: the rows of a view equal the result of its query over the events before the view's
//! frontier.

mod aggregate_calls;
mod analysis;
pub(crate) mod binding;
mod cache;
pub(crate) mod compile;
mod condition;
pub(crate) mod dataflow;
pub(crate) mod expand;
mod explain;
mod expression_text;
mod flatten;
pub(crate) mod groups;
mod inline;
mod key_conditions;
pub(crate) mod lookup;
pub(crate) mod lookup_filter;
mod maintained_part;
mod placeholder;
pub(crate) mod query_text;
mod row_wise;
pub(crate) mod scan;
pub(crate) mod validation;
pub(crate) mod window_rewrite;

pub(crate) use compile::arrow_schema;
pub use compile::{CompiledView, ViewCompiler};
pub use explain::{Evaluation, ExplainRow};
