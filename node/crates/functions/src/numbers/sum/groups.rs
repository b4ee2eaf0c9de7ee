//! The totals of many groups.

use std::marker::PhantomData;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, AsArray, BooleanArray, PrimitiveArray, UInt64Array,
};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{ArrowPrimitiveType, UInt64Type};
use datafusion::common::Result;
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::NullState;

use super::finish::Finish;

/// Returns the values with nulls in the rows that fail the filter.
pub(crate) fn filtered<T: ArrowPrimitiveType>(
    values: &PrimitiveArray<T>,
    filter: Option<&BooleanArray>,
) -> PrimitiveArray<T> {
    let passes = filter.map(|filter| NullBuffer::new(filter.values().clone()));
    let passes = NullBuffer::union(passes.as_ref(), filter.and_then(Array::nulls));
    PrimitiveArray::new(values.values().clone(), NullBuffer::union(values.nulls(), passes.as_ref()))
}

/// Adds values of type `T` into totals of type `S`.
pub(super) struct Groups<T, S: ArrowPrimitiveType> {
    finish: Finish,
    totals: Vec<S::Native>,
    /// Empty unless the result is a mean.
    counts: Vec<u64>,
    seen: NullState,
    values: PhantomData<fn(T)>,
}

impl<T, S: ArrowPrimitiveType> Groups<T, S> {
    pub(super) fn new(finish: Finish) -> Groups<T, S> {
        let (totals, counts) = (Vec::new(), Vec::new());
        Groups { finish, totals, counts, seen: NullState::new(), values: PhantomData }
    }

    fn resize(&mut self, count: usize) {
        self.totals.resize(count, S::Native::ZERO);
        if self.finish.is_mean {
            self.counts.resize(count, 0);
        }
    }

    fn take(&mut self, emit_to: EmitTo) -> (PrimitiveArray<S>, Vec<u64>) {
        let totals = emit_to.take_needed(&mut self.totals);
        let counts = self.finish.is_mean.then(|| emit_to.take_needed(&mut self.counts));
        (PrimitiveArray::new(totals.into(), self.seen.build(emit_to)), counts.unwrap_or_default())
    }

    fn columns(
        &self,
        totals: PrimitiveArray<S>,
        counts: impl FnOnce() -> Vec<u64>,
    ) -> Vec<ArrayRef> {
        let mut columns: Vec<ArrayRef> = vec![Arc::new(totals)];
        if self.finish.is_mean {
            columns.push(Arc::new(UInt64Array::from(counts())));
        }
        columns
    }
}

impl<T, S> GroupsAccumulator for Groups<T, S>
where
    T: ArrowPrimitiveType + Send,
    S: ArrowPrimitiveType<Native: From<T::Native>> + Send,
{
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        self.resize(count);
        let (values, totals) = (values[0].as_primitive::<T>(), self.totals.as_mut_slice());
        let mut add = |group: usize, value| {
            totals[group] = totals[group].add_wrapping(S::Native::from(value))
        };
        if self.finish.is_mean {
            self.seen.accumulate(groups, values, filter, count, |group, value| {
                add(group, value);
                self.counts[group] += 1;
            });
        } else {
            self.seen.accumulate(groups, values, filter, count, add);
        }
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let (totals, counts) = self.take(emit_to);
        self.finish.results(&totals, &counts)
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        let (totals, counts) = self.take(emit_to);
        Ok(self.columns(totals, || counts))
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.resize(count);
        self.seen.accumulate(groups, states[0].as_primitive::<S>(), None, count, |group, total| {
            self.totals[group] = self.totals[group].add_wrapping(total);
        });
        if let Some(counts) = states.get(1) {
            for (group, count) in groups.iter().zip(counts.as_primitive::<UInt64Type>()) {
                self.counts[*group] += count.unwrap_or(0);
            }
        }
        Ok(())
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        let values = filtered(values[0].as_primitive::<T>(), filter);
        let counts = || values.iter().map(|value| value.is_some().into()).collect();
        Ok(self.columns(values.unary(S::Native::from), counts))
    }

    fn size(&self) -> usize {
        self.totals.capacity() * size_of::<S::Native>()
            + self.counts.capacity() * size_of::<u64>()
            + self.seen.size()
    }
}
