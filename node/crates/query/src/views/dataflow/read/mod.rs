//! Reads the results and the inputs of dataflows with DataFusion.
//!
//! - `table` reads the result, and `access` decides which part of it.
//! - `shortcuts` (with `chain` and `ranks`) answers parts of a query from indexes.
//! - `log` reads the events of a step.

mod access;
mod chain;
pub(crate) mod log;
mod ranks;
pub(crate) mod shortcuts;
pub(crate) mod table;
