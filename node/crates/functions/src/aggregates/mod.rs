//! Aggregate functions that queries share with views.
//!
//! A view and a query agree because the same code computes both: [`alluvium_views::aggregate`].
//! DataFusion's functions remain where they are exact and independent of row order (`count`, `sum`,
//! `min`, …). This module replaces or adds the following:
//!
//! | Function | Implementation |
//! |---|---|
//! | `approx_distinct` | HyperLogLog, standard error 0.81 % |
//! | `approx_percentile_cont`, `approx_median` | relative error at most 1 %, in any order |
//! | `var_*`, `stddev_*`, `covar_*`, `corr`, `regr_*` | states that can be stored exactly |
//! | `arg_min`, `arg_max` (`min_by`, `max_by`) | added: a value at the extreme of another |
//! | `top_k` (`approx_top_k`, `frequent_items`) | added: the most frequent values |
//! | `histogram` | added: counts of values between bounds |
//! | `linear_regression`, `ridge_regression`, `naive_bayes`, `gaussian_model` | added: models |
//! | `approx_distinct_state`, `…_merge`, `…_value` and so on | added: sketches as values |
//!
//! Queries and views both resolve these names with [`meaning`].

mod accumulate;
mod declarations;
mod function;
mod models;
pub mod ordered;
mod percentile;
pub(crate) mod resolve;
mod sorted_list;
mod values;

use std::sync::Arc;

use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{AggregateUDF, ScalarUDF};

pub(crate) use self::declarations::DECLARATIONS;
pub use self::resolve::meaning;

/// Registers these functions, replacing built-in ones of the same name.
pub fn register(state: &mut SessionState) -> Result<()> {
    for name in resolve::NAMES.into_iter().chain(models::NAMES) {
        let plain = state.udaf(name).ok();
        let function = function::SharedAggregate::new(name, plain);
        state.register_udaf(Arc::new(AggregateUDF::new_from_impl(function)))?;
    }
    for name in values::NAMES {
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(values::StateValue::new(name))))?;
    }
    Ok(())
}
