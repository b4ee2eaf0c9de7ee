//! Defines scalar functions, and evaluates them for DataFusion.
//!
//! A [`definition::Definition`] becomes a [`function::Function`], which collects the arguments of a
//! batch in a `Call`. The code behind it is a `Kernel`, whose parameters each accept a `Kind` of
//! values, or the `Overload` whose [`types::Type`]s are closest to those of the arguments.

pub(crate) mod call;
mod columns;
pub mod definition;
pub mod function;
pub(crate) mod kernel;
pub(crate) mod overload;
pub mod parameters;
pub mod types;
