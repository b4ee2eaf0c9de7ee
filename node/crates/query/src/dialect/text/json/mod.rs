//! PostgreSQL's JSON functions and operators.
//!
//! A JSON value is text whose field is marked as JSON. There is one type for `json` and `jsonb`:
//! stored documents and the parts that are extracted from them keep their spelling, while
//! comparisons and the `jsonb` functions that make a new document follow `jsonb`.

pub(super) mod build;
pub(super) mod document;
pub(super) mod extract;
pub(super) mod order;
pub(super) mod planning;
mod value;
