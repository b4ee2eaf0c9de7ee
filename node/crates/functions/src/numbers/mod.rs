//! Arithmetic, casts and aggregates that give PostgreSQL's results and fail instead of wrapping.

pub mod arithmetic;
pub mod cast;
pub mod decimal;
pub mod domain;
pub mod extremes;
mod kernels;
pub mod nearest_integer;
pub mod nested_extremes;
pub mod ranks;
pub mod reproducible;
pub mod shifts;
pub mod sign;
pub mod sliding;
pub mod sum;
pub mod types;
pub mod unordered;

use datafusion::logical_expr::ScalarUDF;

/// Returns true for the functions of this module that reject some numbers.
pub fn can_fail(function: &ScalarUDF) -> bool {
    let function = function.inner();
    function.is::<arithmetic::Arithmetic>()
        || function.is::<cast::CastAs>()
        || function.is::<domain::Checked>()
}
