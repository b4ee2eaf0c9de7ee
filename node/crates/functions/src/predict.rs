//! `predict`, `predict_class` and `predict_probability`, which apply a model to features.

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;

use alluvium_views::aggregate::{Model, ModelError};
use arrow::array::{Array, ArrayRef, AsArray, Float64Array, StringViewArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::plan_err;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::declaration::{Declaration, Subject};

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[
    Declaration::public(
        Subject::MODELS,
        "predict",
        "(model, x, …)",
        "The value, label or anomaly score that a [model](MODELS.md) gives.",
    ),
    Declaration::public(
        Subject::MODELS,
        "predict_class",
        "(model, x, …) → text",
        "The likeliest label.",
    ),
    Declaration::public(
        Subject::MODELS,
        "predict_probability",
        "(model, label, x, …)",
        "The probability of the label.",
    ),
];

/// Registers the functions.
pub fn register(state: &mut SessionState) -> Result<()> {
    for output in [Output::Value, Output::Class, Output::Probability] {
        let signature = Signature::user_defined(Volatility::Immutable);
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(Predict { output, signature })))?;
    }
    Ok(())
}

/// Returns true for the types that a model takes as numbers.
pub(crate) fn is_feature(data_type: &DataType) -> bool {
    data_type.is_numeric() || data_type.is_null() || *data_type == DataType::Boolean
}

/// Returns true for the types that a model takes as labels.
pub(crate) fn is_label(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_label(values),
        DataType::Boolean | DataType::Null => true,
        other => other.is_string() || other.is_integer(),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Output {
    Value,
    Class,
    Probability,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Predict {
    output: Output,
    signature: Signature,
}

impl Predict {
    /// Returns the number of arguments before the features.
    fn texts(&self) -> usize {
        1 + usize::from(self.output == Output::Probability)
    }

    /// Applies each row's model. A row with a null argument has a null result.
    fn each<T>(
        &self,
        columns: &[ArrayRef],
        apply: impl Fn(&Model, usize, &[f64]) -> Result<Option<T>, ModelError>,
    ) -> Result<Vec<Option<T>>> {
        let failed = |error| DataFusionError::Execution(format!("{}: {error}", self.name()));
        let models = columns[0].as_string_view();
        let numbers: Vec<_> =
            columns[self.texts()..].iter().map(AsArray::as_primitive::<Float64Type>).collect();
        let mut known = HashMap::<u128, Model>::new();
        let (mut results, mut features) = (Vec::with_capacity(models.len()), Vec::new());
        for row in 0..models.len() {
            if columns.iter().any(|column| column.is_null(row)) {
                results.push(None);
                continue;
            }
            // A join repeats a model by repeating its view, so each is parsed once.
            let view = models.views()[row];
            let model = match known.entry(view) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry
                    .insert(Model::from_json(models.value(row), numbers.len()).map_err(failed)?),
            };
            features.clear();
            features.extend(numbers.iter().map(|column| column.value(row)));
            results.push(apply(model, row, &features).map_err(failed)?);
        }
        Ok(results)
    }
}

impl ScalarUDFImpl for Predict {
    fn name(&self) -> &str {
        match self.output {
            Output::Value => "predict",
            Output::Class => "predict_class",
            Output::Probability => "predict_probability",
        }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        let (texts, features) = types.split_at(self.texts().min(types.len()));
        if features.is_empty() || !texts.iter().all(is_label) || !features.iter().all(is_feature) {
            let label = if self.output == Output::Probability { ", a label" } else { "" };
            return plan_err!(
                "{} takes a model{label} and its features as numbers; cast them",
                self.name()
            );
        }
        Ok([vec![DataType::Utf8View; texts.len()], vec![DataType::Float64; features.len()]]
            .concat())
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(if self.output == Output::Class { DataType::Utf8View } else { DataType::Float64 })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let columns = args.args.iter().map(|argument| argument.to_array(args.number_rows));
        let columns = columns.collect::<Result<Vec<_>>>()?;
        Ok(ColumnarValue::Array(match self.output {
            Output::Value => {
                Arc::new(Float64Array::from(self.each(&columns, |model, _, x| model.predict(x))?))
            }
            Output::Class => {
                let class = |model: &Model, _, x: &[f64]| Ok(model.class(x)?.map(str::to_owned));
                Arc::new(StringViewArray::from_iter(self.each(&columns, class)?))
            }
            Output::Probability => {
                let labels = columns[1].as_string_view();
                let share = |model: &Model, row, x: &[f64]| {
                    model.probability(labels.value(row), x).map(Some)
                };
                Arc::new(Float64Array::from(self.each(&columns, share)?))
            }
        }))
    }
}
