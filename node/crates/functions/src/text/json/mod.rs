//! PostgreSQL's JSON functions and operators.
//!
//! A JSON value is text whose field is marked as JSON. All functions take `json` and `jsonb`:
//! stored documents and the parts that are extracted from them keep their spelling, while
//! comparisons and the `jsonb` functions that make a new document follow `jsonb`.

pub mod build;
pub mod document;
pub mod extract;
pub mod order;
pub mod value;
