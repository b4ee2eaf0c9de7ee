//! Compilation and reading of views.
//!
//! [`ViewCompiler`] turns a definition into a [`CompiledView`]:
//!
//! - `analysis` finds the aggregate that can be folded, and `validation` rejects
//!   nondeterministic queries.
//! - `fold` turns that aggregate into a fold definition over the stream's columns.
//! - Any other query over events becomes a `dataflow`.
//! - The operators above the aggregate remain a logical plan over `placeholder` tables.
//! - `binding` tells whether two queries read the same columns, when `ALTER` changes their names.
//!
//! At read time:
//!
//! - `expand` binds the placeholders to the tables of one statement.
//! - `fold` and `dataflow::read` read the stored state.
//!
//! Invariant: the rows of a view equal the result of its query over the events before the view's
//! frontier.

mod analysis;
pub(crate) mod binding;
mod cache;
pub(crate) mod compile;
mod components;
mod condition;
pub(crate) mod dataflow;
mod derivation;
pub(crate) mod evaluate_error;
pub(crate) mod expand;
pub(crate) mod explain;
mod expression_text;
pub(super) mod fold;
mod json_fields;
mod placeholder;
pub(crate) mod query_text;
pub(crate) mod validation;
pub(crate) mod window_rewrite;

pub(crate) use compile::arrow_schema;
pub use compile::{CompiledView, ViewCompiler};
pub use explain::{Evaluation, ExplainRow};
