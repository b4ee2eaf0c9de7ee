//! Resolution of aggregate function names and coercion of their arguments.

use alluvium_views::aggregate::{Aggregate, AggregateMode, BOUNDS_MAX, K_MAX, Regression};
use arrow::datatypes::DataType;
use datafusion::common::{ScalarValue, plan_err};
use datafusion::error::Result;

use super::models;

/// The registered function names.
pub(super) const NAMES: [&str; 29] = [
    "approx_distinct",
    "approx_distinct_state",
    "approx_distinct_merge",
    "approx_median",
    "approx_percentile_cont",
    "approx_percentile_state",
    "approx_percentile_merge",
    "var",
    "var_pop",
    "stddev",
    "stddev_pop",
    "covar_samp",
    "covar_pop",
    "corr",
    "regr_slope",
    "regr_intercept",
    "regr_r2",
    "regr_count",
    "regr_avgx",
    "regr_avgy",
    "regr_sxx",
    "regr_syy",
    "regr_sxy",
    "arg_min",
    "arg_max",
    "top_k",
    "top_k_state",
    "top_k_merge",
    "histogram",
];

/// The aggregate that a call resolves to.
#[derive(Clone, Debug, PartialEq)]
pub struct ResolvedAggregate {
    pub aggregate: Aggregate,
    /// Number of leading arguments that are row values. The rest are constants.
    pub values: usize,
    pub input: AggregateMode,
    pub output: AggregateMode,
}

impl ResolvedAggregate {
    /// Returns the result type for the given argument types.
    pub(crate) fn output_type(&self, arguments: &[DataType]) -> Option<DataType> {
        match (self.output, self.input, &self.aggregate) {
            (AggregateMode::State, _, _) => Some(DataType::Binary),
            // The plan does not know the item type of a frequent-items state.
            (AggregateMode::Values, AggregateMode::State, Aggregate::FrequentItems { .. }) => {
                self.aggregate.output_type(&[DataType::Utf8View])
            }
            (AggregateMode::Values, AggregateMode::Values | AggregateMode::State, _) => {
                self.aggregate.output_type(arguments)
            }
        }
    }
}

/// Resolves a call with `count` arguments. `constants` returns the constant argument at an index.
/// Returns `None` for functions that this module does not implement.
pub fn meaning(
    name: &str,
    constants: &dyn Fn(usize) -> Option<ScalarValue>,
    count: usize,
) -> Result<Option<ResolvedAggregate>> {
    if let Some((aggregate, values)) = moments(name) {
        return Ok(Some(ResolvedAggregate { values, ..of_values(aggregate) }));
    }
    if let Some((learner, values)) = models::learner(name, constants, count)? {
        return Ok(Some(ResolvedAggregate { values, ..of_values(Aggregate::Model(learner)) }));
    }
    let to_state =
        |aggregate| ResolvedAggregate { output: AggregateMode::State, ..of_values(aggregate) };
    let from_state =
        |aggregate| ResolvedAggregate { input: AggregateMode::State, ..of_values(aggregate) };
    let chosen = |aggregate| ResolvedAggregate { values: 2, ..of_values(aggregate) };
    let quantile = || quantile(name, constants(1));
    let items = || frequent_items(name, constants(1));
    let middle = Aggregate::ApproxQuantile { quantile: 0.5 };
    Ok(Some(match name {
        "approx_distinct" => of_values(Aggregate::ApproxDistinct),
        "approx_distinct_state" => to_state(Aggregate::ApproxDistinct),
        "approx_distinct_merge" => from_state(Aggregate::ApproxDistinct),
        "approx_median" => of_values(middle),
        "approx_percentile_cont" => of_values(quantile()?),
        "approx_percentile_state" => to_state(middle),
        "approx_percentile_merge" => from_state(quantile()?),
        "arg_min" => chosen(Aggregate::ArgMin),
        "arg_max" => chosen(Aggregate::ArgMax),
        "top_k" => of_values(items()?),
        "top_k_state" => to_state(items()?),
        "top_k_merge" => from_state(items()?),
        "histogram" => of_values(histogram((1..count).map(constants))?),
        _ => return Ok(None),
    }))
}

fn of_values(aggregate: Aggregate) -> ResolvedAggregate {
    ResolvedAggregate {
        aggregate,
        values: 1,
        input: AggregateMode::Values,
        output: AggregateMode::Values,
    }
}

/// Resolves the statistical aggregates over numbers, and returns their argument count.
fn moments(name: &str) -> Option<(Aggregate, usize)> {
    let line = |regression| (Aggregate::Regression(regression), 2);
    Some(match name {
        "var" | "var_samp" => (Aggregate::Variance { sample: true }, 1),
        "var_pop" => (Aggregate::Variance { sample: false }, 1),
        "stddev" | "stddev_samp" => (Aggregate::Deviation { sample: true }, 1),
        "stddev_pop" => (Aggregate::Deviation { sample: false }, 1),
        "covar_samp" => (Aggregate::Covariance { sample: true }, 2),
        "covar_pop" => (Aggregate::Covariance { sample: false }, 2),
        "corr" => (Aggregate::Correlation, 2),
        "regr_slope" => line(Regression::Slope),
        "regr_intercept" => line(Regression::Intercept),
        "regr_r2" => line(Regression::R2),
        "regr_count" => line(Regression::Count),
        "regr_avgx" => line(Regression::AvgX),
        "regr_avgy" => line(Regression::AvgY),
        "regr_sxx" => line(Regression::Sxx),
        "regr_syy" => line(Regression::Syy),
        "regr_sxy" => line(Regression::Sxy),
        _ => return None,
    })
}

fn histogram(constants: impl Iterator<Item = Option<ScalarValue>>) -> Result<Aggregate> {
    let bounds: Vec<f64> = constants.map(|bound| number(bound).unwrap_or(f64::NAN)).collect();
    let is_unknown = bounds.iter().any(|bound| bound.is_nan());
    if is_unknown || bounds.windows(2).any(|two| two[1] <= two[0]) {
        return plan_err!("histogram(x, b1, b2, …) takes ascending constants as its bounds");
    }
    Ok(Aggregate::Histogram { bounds })
}

/// Resolves a function with placeholder constants, for properties that do not depend on them.
pub(super) fn resolve_without_constants(name: &str, count: usize) -> Result<ResolvedAggregate> {
    let any = |index: usize| match name {
        "approx_percentile_cont" | "approx_percentile_merge" => {
            Some(ScalarValue::Float64(Some(0.5)))
        }
        _ => Some(ScalarValue::Int64(Some(index as i64))),
    };
    match meaning(name, &any, count)? {
        Some(meaning) => Ok(meaning),
        None => plan_err!("{name} is not a known aggregate"),
    }
}

pub(super) fn number(constant: Option<ScalarValue>) -> Option<f64> {
    match constant?.cast_to(&DataType::Float64).ok()? {
        ScalarValue::Float64(number) => number,
        _ => None,
    }
}

fn quantile(name: &str, constant: Option<ScalarValue>) -> Result<Aggregate> {
    match number(constant) {
        Some(quantile) if (0.0..=1.0).contains(&quantile) => {
            Ok(Aggregate::ApproxQuantile { quantile })
        }
        Some(other) => plan_err!("{name} takes a fraction from 0 to 1, found {other}"),
        None => plan_err!("{name} takes a constant from 0 to 1 as its fraction"),
    }
}

fn frequent_items(name: &str, constant: Option<ScalarValue>) -> Result<Aggregate> {
    let number = match constant.map(|constant| constant.cast_to(&DataType::Int64)) {
        Some(Ok(ScalarValue::Int64(Some(number)))) => number,
        _ => return plan_err!("{name} takes a constant from 1 to {K_MAX} as its k"),
    };
    match usize::try_from(number) {
        Ok(k) if (1..=K_MAX).contains(&k) => Ok(Aggregate::FrequentItems { k }),
        Ok(_) | Err(_) => plan_err!("{name} takes a k from 1 to {K_MAX}, found {number}"),
    }
}

/// Returns the types that the arguments are cast to.
pub(super) fn coerce(name: &str, types: &[DataType]) -> Result<Vec<DataType>> {
    if models::NAMES.contains(&name) {
        return models::coerce(name, types);
    }
    let found = || {
        let types: Vec<_> = types.iter().map(DataType::to_string).collect();
        types.join(", ")
    };
    let wrong = |takes: &str| plan_err!("{name} takes {takes}; found {name}({})", found());
    let is_number = |data_type: &DataType| data_type.is_numeric() || data_type.is_null();
    let doubles = || Ok(vec![DataType::Float64; types.len()]);
    let are_numbers = types.iter().all(is_number);
    let first = types.first().map(plain_type);
    match (name, types.len()) {
        ("approx_distinct" | "approx_distinct_state", 1) => Ok(first.into_iter().collect()),
        ("approx_distinct" | "approx_distinct_state", _) => wrong("one value"),
        ("approx_distinct_merge", 1) if is_state(types) => Ok(types.to_vec()),
        ("approx_distinct_merge", _) => wrong("one state of approx_distinct_state"),
        ("approx_percentile_merge" | "top_k_merge", 2) if is_state(types) => {
            Ok(vec![types[0].clone(), constant_type(name)])
        }
        ("approx_percentile_merge", _) => {
            wrong("a state of approx_percentile_state and a fraction")
        }
        ("top_k_merge", _) => wrong("a state of top_k_state over text, and k"),
        ("top_k" | "top_k_state", 2) => {
            Ok(first.into_iter().chain([constant_type(name)]).collect())
        }
        ("top_k" | "top_k_state", _) => wrong("a value and k"),
        ("arg_min" | "arg_max", 2) => Ok(types.iter().map(plain_type).collect()),
        ("arg_min" | "arg_max", _) => wrong("a value and an ordering key"),
        ("histogram", 2..) if are_numbers && types.len() <= BOUNDS_MAX => doubles(),
        ("histogram", _) => wrong("a number and ascending bounds"),
        ("approx_percentile_cont", 2 | 3) if are_numbers => doubles(),
        ("approx_percentile_cont", _) => wrong("a number and a fraction from 0 to 1"),
        ("approx_median" | "approx_percentile_state", 1) if are_numbers => doubles(),
        ("var" | "var_pop" | "stddev" | "stddev_pop", 1) if are_numbers => doubles(),
        ("approx_median" | "approx_percentile_state", _) => wrong("one number"),
        ("var" | "var_pop" | "stddev" | "stddev_pop", _) => wrong("one number"),
        (_, 2) if are_numbers => doubles(),
        _ => wrong("two numbers"),
    }
}

fn is_state(types: &[DataType]) -> bool {
    matches!(
        types.first(),
        Some(DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::Null)
    )
}

fn constant_type(name: &str) -> DataType {
    if name.starts_with("top_k") { DataType::Int64 } else { DataType::Float64 }
}

/// Returns the value type, without dictionary encoding.
fn plain_type(data_type: &DataType) -> DataType {
    match data_type {
        DataType::Dictionary(_, values) => plain_type(values),
        DataType::Null => DataType::Utf8View,
        DataType::Float16 => DataType::Float32,
        other => other.clone(),
    }
}
