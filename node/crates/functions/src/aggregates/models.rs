//! The names and arguments of the aggregates that train a model.

use alluvium_views::aggregate::{FEATURES_MAX, Learner};
use arrow::datatypes::DataType;
use datafusion::common::{ScalarValue, plan_err};
use datafusion::error::Result;

use super::resolve::number;
use crate::predict::{is_feature, is_label};

/// The registered function names.
pub(super) const NAMES: [&str; 4] =
    ["linear_regression", "ridge_regression", "naive_bayes", "gaussian_model"];

/// Resolves a call with `count` arguments, and returns how many of them are row values.
pub(super) fn learner(
    name: &str,
    constants: &dyn Fn(usize) -> Option<ScalarValue>,
    count: usize,
) -> Result<Option<(Learner, usize)>> {
    Ok(Some(match name {
        "linear_regression" => (Learner::Linear, count),
        "naive_bayes" => (Learner::NaiveBayes, count),
        "gaussian_model" => (Learner::Gaussian, count),
        "ridge_regression" => {
            let values = count.saturating_sub(1);
            match number(constants(values)).filter(|it| it.is_finite() && 0.0 <= *it) {
                Some(alpha) => (Learner::Ridge { alpha }, values),
                None => {
                    return plan_err!(
                        "{name}(y, x1, …, alpha) takes a constant alpha of 0 or more"
                    );
                }
            }
        }
        _ => return Ok(None),
    }))
}

/// Returns the types that the arguments are cast to.
pub(super) fn coerce(name: &str, types: &[DataType]) -> Result<Vec<DataType>> {
    let (usage, others) = match name {
        "linear_regression" => ("y, x1, …", 1),
        "ridge_regression" => ("y, x1, …, alpha", 2),
        "naive_bayes" => ("label, x1, …", 1),
        _ => ("x1, …", 0),
    };
    let (labels, numbers) = types.split_at(usize::from(name == "naive_bayes").min(types.len()));
    if !labels.iter().all(is_label) {
        return plan_err!("{name} takes text, an integer or a boolean as its label; cast it");
    }
    let has_features = (1..=FEATURES_MAX).contains(&types.len().saturating_sub(others));
    if !has_features || !numbers.iter().all(is_feature) {
        return plan_err!(
            "{name} takes ({usage}), with 1 to {FEATURES_MAX} features that are numbers or \
             booleans; correct the arguments"
        );
    }
    Ok([vec![DataType::Utf8View; labels.len()], vec![DataType::Float64; numbers.len()]].concat())
}
