//! The aggregates that are functions of all values of a group, such as `array_agg` and `median`.
//!
//! The values are stored in the order of the call, and ties in their own order. A change reads all
//! values of its group, and passes them to the function that a query uses. A group beyond
//! [`COLLECTED_MIB_MAX`] is quarantined, on every node alike, so that it cannot stop its view.

use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::compute::concat;
use arrow::error::ArrowError;

use super::calls::Call;
use super::changes::take_all;
use super::context::{Context, StepError};
use super::state::{Copies, Space};
use crate::aggregate::{COLLECTED_MIB_MAX, Collector, StateError, States, VALUE_BYTES_MIN};

/// The results of one call, by the slots of their groups.
pub(super) enum Results {
    States(Box<dyn States>),
    Values(ArrayRef),
    /// One value for each group, unless it has failed.
    Each(Vec<Result<ArrayRef, Failure>>),
}

/// The reason for which a group has no result.
pub(super) enum Failure {
    TooLarge(&'static str),
    Function(String),
}

impl Results {
    /// Returns the results of some groups, of which there must be at least one.
    pub fn finish(&self, slots: &[u32]) -> Result<ArrayRef, StepError> {
        match self {
            Results::States(states) => Ok(states.finish(slots)?),
            Results::Values(values) => Ok(take_all(&[Arc::clone(values)], slots)?.swap_remove(0)),
            Results::Each(results) => {
                let each = slots.iter().map(|slot| results[*slot as usize].as_deref());
                let values: Result<Vec<&dyn Array>, _> = each.collect();
                Ok(concat(&values.map_err(Failure::to_error)?)?)
            }
        }
    }
}

impl Failure {
    fn to_error(&self) -> StepError {
        match self {
            Failure::TooLarge(what) => StepError::Aggregate(StateError::TooLarge {
                what,
                max: COLLECTED_MIB_MAX,
                unit: "MiB of values",
                instead: "group by a further column, or use an approximate aggregate",
            }),
            Failure::Function(reason) => ArrowError::ComputeError(reason.clone()).into(),
        }
    }
}

impl Call {
    /// Sets the function of a collected aggregate.
    #[must_use]
    pub fn with_collector(self, collector: Option<Arc<dyn Collector>>) -> Call {
        Call { collector, ..self }
    }

    /// Computes the result of each group from its stored values.
    pub(super) fn collect(
        &self,
        collector: &dyn Collector,
        groups: &[&[u8]],
        space: &Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Results, StepError> {
        let mut results = Vec::with_capacity(groups.len());
        for group in groups {
            // Read the values into one buffer, each copy by itself.
            let mut bytes = Vec::new();
            let mut ends = vec![0];
            let mut counted: usize = 0;
            space.scan(group, &mut |key, entry| {
                let value = &key[group.len()..];
                for _ in 0..self.copies(Copies::decode(entry).count) {
                    counted += value.len().max(VALUE_BYTES_MIN);
                    if COLLECTED_MIB_MAX << 20 < counted {
                        return ControlFlow::Break(());
                    }
                    bytes.extend_from_slice(value);
                    ends.push(bytes.len());
                }
                ControlFlow::Continue(())
            })?;
            if COLLECTED_MIB_MAX << 20 < counted {
                results.push(Err(Failure::TooLarge(self.call.aggregate.name())));
                continue;
            }

            // Only the result outlives this turn of the loop.
            let rows = self.values.decode(ends.windows(2).map(|ends| &bytes[ends[0]..ends[1]]))?;
            let result = collector.result(rows.column(0)).map_err(Failure::Function);
            context.spend(result.as_ref().map_or(0, |value| value.get_buffer_memory_size()))?;
            results.push(result);
        }
        Ok(Results::Each(results))
    }
}
