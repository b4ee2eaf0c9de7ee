//! The functions on dates, times and intervals.

mod arithmetic;
mod construct;
mod convert;
mod extract;
mod format;
mod truncate;
mod unit;

use datafusion::common::Result;
use datafusion::execution::SessionState;

pub use self::arithmetic::{
    ADD, ADDEND, DATE_MINUS, DATE_PLUS, DIVIDE, FROM_RANK, FROM_TOTAL, JUSTIFY_INTERVAL, MULTIPLY,
    RANK,
};
pub use self::construct::SERIES;
pub use self::convert::{
    DIFFERENCE_INTERVAL, INSTANT_TEXT, INTERVAL_LENGTH, ROUND_SECONDS, TIMEZONE, parser_of,
};
use crate::declaration::Declaration;
use crate::scalar::definition::Definition;

const TABLES: &[&[&Definition]] = &[
    arithmetic::FUNCTIONS,
    construct::FUNCTIONS,
    convert::FUNCTIONS,
    extract::FUNCTIONS,
    format::FUNCTIONS,
    truncate::FUNCTIONS,
];

/// Returns the declarations of all functions of this module.
pub(crate) fn declarations() -> impl Iterator<Item = Declaration> {
    TABLES.iter().copied().flatten().flat_map(|function| function.declarations())
}

/// Registers all functions.
pub fn register(state: &mut SessionState) -> Result<()> {
    TABLES.iter().copied().flatten().try_for_each(|function| function.register(state))
}
