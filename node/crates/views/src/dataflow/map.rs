//! The operators that treat each row by itself: filter, projection and union.
//!
//! They are linear: Q(A + ΔA) = Q(A) + Q(ΔA). So ΔQ = Q(ΔA), and they need no state.
//!
//! A row on which an expression fails is quarantined, and the others go on.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::SchemaRef;

use super::changes::Changes;
use super::computed::{estimated_bytes, value_bytes};
use super::context::{Context, StepError, bisect};
use crate::fold::{Evaluate, EvaluateError};

/// Returns the changes for whose rows a condition is true.
pub(super) fn filter(
    condition: &Arc<dyn Evaluate>,
    input: &Changes,
    context: &mut Context<'_>,
) -> Result<Changes, StepError> {
    context.check(estimated_bytes([&**condition].into_iter(), &input.rows))?;
    let kept = passing(condition.as_ref(), input, context);
    Ok(if kept.len() == input.len() { input.clone() } else { input.take(&kept)? })
}

/// Returns the indexes of the rows for which a condition is true.
pub(super) fn passing(
    condition: &dyn Evaluate,
    input: &Changes,
    context: &mut Context<'_>,
) -> Vec<u32> {
    let mut kept = Vec::new();
    for (rows, outcome) in bisect(0..input.len(), |rows| condition.evaluate(&slice(input, &rows))) {
        match outcome {
            // A condition that is the constant NULL has no boolean type.
            Ok(mask) => kept.extend(mask.as_boolean_opt().into_iter().flat_map(|mask| {
                let marked = rows.clone().zip(mask);
                marked.filter(|(_, value)| *value == Some(true)).map(|(row, _)| row as u32)
            })),
            Err(error) => context.quarantine(&error.reason, input.weights[rows.start]),
        }
    }
    kept
}

/// Evaluates one expression for each output column. The rows keep their weights.
pub(super) fn project(
    columns: &[Arc<dyn Evaluate>],
    schema: &SchemaRef,
    input: &Changes,
    context: &mut Context<'_>,
) -> Result<Changes, StepError> {
    context.check(estimated_bytes(columns.iter().map(|column| &**column), &input.rows))?;

    // Try all rows at once. If that fails, quarantine only those that fail by themselves.
    let outcomes = bisect(0..input.len(), |rows| {
        let batch = slice(input, &rows);
        let values = columns.iter().map(|column| column.evaluate(&batch));
        let values = values.collect::<Result<Vec<ArrayRef>, _>>()?;
        Changes::of(schema, values, input.weights[rows].to_vec())
            .map_err(|error| EvaluateError::new(error.to_string()))
    });
    let mut parts = Vec::new();
    for (rows, outcome) in outcomes {
        match outcome {
            Ok(part) => parts.push(part),
            Err(error) => context.quarantine(&error.reason, input.weights[rows.start]),
        }
    }
    let output = Changes::concat(schema, parts)?;

    // Account for the memory of the columns that were computed.
    let computed =
        columns.iter().zip(output.rows.columns()).filter(|(column, _)| !column.is_trivial());
    for (_, values) in computed {
        context.spend(value_bytes(values))?;
    }
    Ok(output)
}

/// Returns the changes of all inputs, as `UNION ALL` does.
pub(super) fn union(schema: &SchemaRef, inputs: &[&Changes]) -> Result<Changes, StepError> {
    let renamed =
        |input: &&Changes| Changes::of(schema, input.rows.columns().into(), input.weights.clone());
    Ok(Changes::concat(schema, inputs.iter().map(renamed).collect::<Result<_, _>>()?)?)
}

fn slice(input: &Changes, rows: &std::ops::Range<usize>) -> RecordBatch {
    input.rows.slice(rows.start, rows.len())
}
