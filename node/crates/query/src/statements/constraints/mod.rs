//! Declares and enforces constraints (ADR 0036). [`crate::computed`] evaluates their conditions.
//!
//! | module | job |
//! |---|---|
//! | `declaration` | completes a new or changed definition: names, references and indexes |
//! | `unique` | locks and looks up the values of unique keys |
//! | `conflicts` | `ON CONFLICT` on unique keys |
//! | `validation` | checks the stored rows of a table that gains a constraint |
//! | `rewrite` | copies a table that gets another key or other values |

pub(crate) mod conflicts;
pub(crate) mod declaration;
pub(crate) mod rewrite;
pub(crate) mod unique;
pub(crate) mod validation;
