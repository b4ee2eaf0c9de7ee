//! The declarations of the aggregates and sketch functions that DataFusion lacks.

use crate::declaration::{Declaration, Subject};

/// The functions that [`super::register`] adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[
    Declaration::public(
        Subject::AGGREGATES,
        "arg_min",
        "(x, by)",
        "The `x` of the row with the extreme `by`.",
    ),
    Declaration::public(
        Subject::AGGREGATES,
        "arg_max",
        "(x, by)",
        "The `x` of the row with the extreme `by`.",
    ),
    Declaration::public(
        Subject::AGGREGATES,
        "top_k",
        "(x, k)",
        "The `k` most frequent values with their counts; an estimate among many values.",
    ),
    Declaration::public(
        Subject::AGGREGATES,
        "histogram",
        "(x, bound, …)",
        "The counts below, between and above the bounds.",
    ),
    Declaration::public(
        Subject::MODELS,
        "linear_regression",
        "(y, x, …)",
        "An aggregate that fits least squares with an intercept.",
    ),
    Declaration::public(
        Subject::MODELS,
        "ridge_regression",
        "(y, x, …, alpha)",
        "Like `linear_regression`, with a penalty on large coefficients.",
    ),
    Declaration::public(
        Subject::MODELS,
        "naive_bayes",
        "(label, x, …)",
        "An aggregate that fits a classifier.",
    ),
    Declaration::public(
        Subject::MODELS,
        "gaussian_model",
        "(x, …)",
        "An aggregate that fits a mean and covariance, for anomaly scores.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "approx_distinct_state",
        "(x) → bytea",
        "An aggregate that returns its sketch, to be merged later.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "approx_percentile_state",
        "(x) → bytea",
        "An aggregate that returns its sketch, to be merged later.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "top_k_state",
        "(x, k) → bytea",
        "An aggregate that returns its sketch, to be merged later.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "approx_distinct_merge",
        "(sketch)",
        "An aggregate that merges sketches and returns their estimate.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "approx_percentile_merge",
        "(sketch, fraction)",
        "An aggregate that merges sketches and returns their estimate.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "top_k_merge",
        "(sketch, k)",
        "An aggregate that merges sketches and returns their estimate.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "approx_distinct_value",
        "(sketch)",
        "The estimate of one sketch.",
    ),
    Declaration::public(
        Subject::SKETCHES,
        "approx_percentile_value",
        "(sketch, fraction)",
        "The estimate of one sketch.",
    ),
];
