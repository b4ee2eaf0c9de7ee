//! The SQL functions that Alluvium adds to DataFusion or replaces.
//!
//! This code runs for each row, so it is fully optimised, unlike the crates that plan. The rewrites
//! of `alluvium-dialect` put these functions into plans.
//!
//! # Adding a function
//!
//! Every function has a [`Declaration`]: public, with a signature and a description, or internal.
//! The code behind it takes one of two forms:
//!
//! - A [`scalar::definition::Definition`] has the parameters and the code of a scalar function.
//! - A function that needs DataFusion's planning hooks implements its trait, and is listed in the
//!   `DECLARATIONS` of its module. A wrapper that keeps DataFusion's name needs no declaration.
//!
//! The test `function_reference` of `alluvium-query` compares the declarations with the registered
//! functions. With `UPDATE_GOLDENFILES=1`, it writes `docs/FUNCTIONS.md`.
#![forbid(unsafe_code)]

pub mod aggregates;
pub mod any_or_null;
pub mod array_extremes;
pub mod count_distinct;
pub mod date_bin;
pub mod declaration;
pub mod hop_starts;
pub mod null_safe_key;
pub mod numbers;
pub mod predict;
pub mod scalar;
pub mod shortest_path;
pub mod size_limit;
pub mod text;
pub mod time;
pub mod uuid;
pub mod window;

use self::declaration::Declaration;

/// Returns the declarations of all functions of this crate.
pub fn declarations() -> Vec<Declaration> {
    let mut declarations = [
        aggregates::DECLARATIONS,
        any_or_null::DECLARATIONS,
        null_safe_key::DECLARATIONS,
        numbers::arithmetic::DECLARATIONS,
        numbers::cast::DECLARATIONS,
        numbers::domain::DECLARATIONS,
        numbers::nearest_integer::DECLARATIONS,
        numbers::sign::DECLARATIONS,
        predict::DECLARATIONS,
        shortest_path::DECLARATIONS,
        time::clock::DECLARATIONS,
        time::interval_times::DECLARATIONS,
        uuid::DECLARATIONS,
        window::DECLARATIONS,
    ]
    .concat();
    declarations.extend(text::declarations());
    declarations.extend(time::functions::declarations());
    declarations
}
