//! Writes aggregate calls.

use super::list;
use super::types::long_type_text;
use crate::aggregate::{Aggregate, AggregateCall, AggregateMode, Learner, Order, Regression};

/// Returns the function, the options and the types of a call.
#[must_use]
pub fn call_text(call: &AggregateCall) -> String {
    let AggregateCall { aggregate, distinct, arguments, input, output, output_type } = call;
    format!(
        "AggregateCall {{ aggregate: {}, distinct: {distinct}, arguments: {}, input: {}, \
         output: {}, output_type: {} }}",
        aggregate_text(aggregate),
        list(arguments.iter().map(long_type_text)),
        mode_name(*input),
        mode_name(*output),
        long_type_text(output_type),
    )
}

fn aggregate_text(aggregate: &Aggregate) -> String {
    match aggregate {
        Aggregate::Count => "Count".into(),
        Aggregate::Sum => "Sum".into(),
        Aggregate::Avg => "Avg".into(),
        Aggregate::RoundedAvg => "RoundedAvg".into(),
        Aggregate::Min => "Min".into(),
        Aggregate::Max => "Max".into(),
        Aggregate::Variance { sample } => format!("Variance {{ sample: {sample} }}"),
        Aggregate::Deviation { sample } => format!("Deviation {{ sample: {sample} }}"),
        Aggregate::Covariance { sample } => format!("Covariance {{ sample: {sample} }}"),
        Aggregate::Correlation => "Correlation".into(),
        Aggregate::Regression(statistic) => format!("Regression({})", statistic_name(*statistic)),
        Aggregate::BoolAnd => "BoolAnd".into(),
        Aggregate::BoolOr => "BoolOr".into(),
        Aggregate::BitAnd => "BitAnd".into(),
        Aggregate::BitOr => "BitOr".into(),
        Aggregate::BitXor => "BitXor".into(),
        Aggregate::First { orders, ignore_nulls } => ordered_text("First", orders, *ignore_nulls),
        Aggregate::Last { orders, ignore_nulls } => ordered_text("Last", orders, *ignore_nulls),
        Aggregate::ArgMin => "ArgMin".into(),
        Aggregate::ArgMax => "ArgMax".into(),
        Aggregate::ApproxDistinct => "ApproxDistinct".into(),
        Aggregate::ApproxQuantile { quantile } => {
            format!("ApproxQuantile {{ quantile: {} }}", double_text(*quantile))
        }
        Aggregate::FrequentItems { k } => format!("FrequentItems {{ k: {k} }}"),
        Aggregate::Histogram { bounds } => {
            format!("Histogram {{ bounds: {} }}", list(bounds.iter().copied().map(double_text)))
        }
        Aggregate::Model(Learner::Linear) => "Model(Linear)".into(),
        Aggregate::Model(Learner::Ridge { alpha }) => {
            format!("Model(Ridge {{ alpha: {} }})", double_text(*alpha))
        }
        Aggregate::Model(Learner::NaiveBayes) => "Model(NaiveBayes)".into(),
        Aggregate::Model(Learner::Gaussian) => "Model(Gaussian)".into(),
        Aggregate::Collected { name, orders } => ordered_text(name, orders, false),
    }
}

fn ordered_text(name: &str, orders: &[Order], ignore_nulls: bool) -> String {
    let orders = orders.iter().map(|Order { descending, nulls_first }| {
        format!("Order {{ descending: {descending}, nulls_first: {nulls_first} }}")
    });
    format!("{name} {{ orders: {}, ignore_nulls: {ignore_nulls} }}", list(orders))
}

fn statistic_name(statistic: Regression) -> &'static str {
    match statistic {
        Regression::Slope => "Slope",
        Regression::Intercept => "Intercept",
        Regression::R2 => "R2",
        Regression::Count => "Count",
        Regression::AvgX => "AvgX",
        Regression::AvgY => "AvgY",
        Regression::Sxx => "Sxx",
        Regression::Syy => "Syy",
        Regression::Sxy => "Sxy",
    }
}

fn mode_name(mode: AggregateMode) -> &'static str {
    match mode {
        AggregateMode::Values => "Values",
        AggregateMode::State => "State",
    }
}

/// Returns the shortest digits that identify a double, with an exponent if it is very large or
/// very small, and otherwise with a fraction.
pub(super) fn double_text(value: f64) -> String {
    let is_extreme = value != 0.0 && !(1e-4..1e16).contains(&value.abs());
    if is_extreme {
        format!("{value:e}")
    } else if value.fract() == 0.0 {
        format!("{value}.0")
    } else {
        value.to_string()
    }
}
