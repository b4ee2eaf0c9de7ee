//! Evaluates window functions row by row, on partitions that do not fit into memory.
//!
//! DataFusion needs a whole partition, or at least a whole frame, in one batch. Here each function
//! reads through a few [`ColumnReader`]s instead, such as one for each end of its frame. The values
//! are those of DataFusion, bit for bit.

mod aggregates;
mod bounds;
mod distinct;
mod extremes;
mod frame_rows;
mod frame_size;
mod picks;
mod ranks;
mod sessions;

use std::sync::Arc;

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError, ValueStream};
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::ArrayRef;
use datafusion::common::{DataFusionError, Result, ScalarValue, internal_err};
use datafusion::logical_expr::WindowFunctionDefinition;
use datafusion::physical_expr::window::StandardWindowExpr;

use self::aggregates::Aggregate;
use self::extremes::Extreme;
use self::picks::{Nth, Shift};
use self::ranks::{Formula, Ranking};
use super::OverPartition;
use super::reach::integer_of;
use crate::views::dataflow::sessions::gap_of;
use crate::views::evaluate_error;
use crate::views::fold::maintained_part::Physical;

pub(super) use self::frame_size::FrameLimit;

/// The state of one function.
trait RowFunction: Send {
    /// Returns the value of a row. It is called once for each, in order.
    fn value(&mut self, rows: &mut PartitionRows<'_>, row: u64)
    -> Result<ScalarValue, StreamError>;

    /// See [`ValueStream::state`].
    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("only a running total has a subtotal")
    }
}

struct RowByRow {
    function: Box<dyn RowFunction>,
    /// An argument that fails on any row fails the function, even if no value depends on it.
    arguments: ColumnReader,
    row: u64,
    /// The failure on that row, which follows the values before it.
    failure: Option<EvaluateError>,
}

impl OverPartition {
    /// Begins an evaluation. A running total goes on from `state`.
    pub(super) fn stream_from(
        &self,
        state: Option<&[ArrayRef]>,
    ) -> Result<Box<dyn ValueStream>, EvaluateError> {
        let function = self.row_function(state).map_err(failed)?;
        Ok(Box::new(RowByRow { function, arguments: self.read_arguments(), row: 0, failure: None }))
    }

    fn row_function(&self, state: Option<&[ArrayRef]>) -> Result<Box<dyn RowFunction>> {
        let name = self.call.fun.name();
        let WindowFunctionDefinition::WindowUDF(function) = &self.call.fun else {
            let slides = !self.function.get_window_frame().is_ever_expanding();
            if slides && !self.keeps_values && matches!(name, "min" | "max") {
                return Ok(Box::new(Extreme::new(self)?));
            }
            return Ok(Box::new(Aggregate::new(self, state)?));
        };
        if let Some(gap) = gap_of(function) {
            return sessions::function(self, gap);
        }

        // DataFusion checks the constant arguments.
        if let Some(standard) = self.function.as_any().downcast_ref::<StandardWindowExpr>() {
            standard.get_standard_func_expr().create_evaluator()?;
        }
        let number = |index: usize| self.constant(index).as_ref().map_or(Some(1), integer_of);
        let ranking = |formula| Box::new(Ranking::new(self, formula));
        Ok(match name {
            "row_number" => ranking(Formula::RowNumber),
            "rank" => ranking(Formula::Rank),
            "dense_rank" => ranking(Formula::DenseRank),
            "percent_rank" => ranking(Formula::PercentRank),
            "cume_dist" => ranking(Formula::CumulativeShare),
            "ntile" => ranking(Formula::Tile(number(0).map_or(u64::MAX, i64::unsigned_abs))),
            "lag" => Box::new(Shift::new(self, number(1).unwrap_or(0).saturating_neg())?),
            "lead" => Box::new(Shift::new(self, number(1).unwrap_or(0))?),
            "first_value" => Box::new(Nth::new(self, 1)?),
            "last_value" => Box::new(Nth::new(self, -1)?),
            "nth_value" => Box::new(Nth::new(self, number(1).unwrap_or(0))?),
            _ => return internal_err!("{name} cannot be evaluated row by row"),
        })
    }

    fn constant(&self, index: usize) -> Option<ScalarValue> {
        self.call.params.args.get(index)?.clone().unalias_nested().data.as_literal().cloned()
    }

    /// Returns a null of the type of the result.
    fn null(&self) -> Result<ScalarValue> {
        ScalarValue::try_from(self.function.field()?.data_type())
    }

    /// Returns a reader of the arguments, which the `FILTER` follows if there is one.
    fn read_arguments(&self) -> ColumnReader {
        reader_of(self.arguments.iter().chain(&self.filter).map(|it| Physical(Arc::clone(&it.0))))
    }

    fn read_sort_keys(&self) -> ColumnReader {
        reader_of(self.function.order_by().iter().map(|key| Physical(Arc::clone(&key.expr))))
    }
}

impl ValueStream for RowByRow {
    fn next(
        &mut self,
        rows: &mut PartitionRows<'_>,
        count: usize,
    ) -> Result<ArrayRef, StreamError> {
        let mut values = Vec::with_capacity(count);
        let mut bytes = 0;
        while self.failure.is_none() && values.len() < count && bytes < rows.page_bytes() {
            let checked = self.arguments.at(rows, self.row);
            match checked.and_then(|_| self.function.value(rows, self.row)) {
                Ok(value) => {
                    bytes += value.size();
                    rows.note_state(bytes);
                    values.push(value);
                    self.row += 1;
                }
                Err(StreamError::Function(error)) => self.failure = Some(error),
                Err(error) => return Err(error),
            }
        }
        if let Some(error) = self.failure.take_if(|_| values.is_empty()) {
            self.row += 1;
            return Err(error.into());
        }
        Ok(ScalarValue::iter_to_array(values).map_err(failed)?)
    }

    fn state(&mut self) -> Result<Vec<ArrayRef>, EvaluateError> {
        let state = self.function.state().map_err(failed)?;
        state.iter().map(ScalarValue::to_array).collect::<Result<_>>().map_err(failed)
    }
}

fn reader_of(expressions: impl Iterator<Item = Physical>) -> ColumnReader {
    ColumnReader::new(expressions.map(|it| Arc::new(it) as Arc<dyn Evaluate>).collect())
}

/// Returns the values of a reader's expressions for one row, or `None` after the last.
fn scalars(
    reader: &mut ColumnReader,
    rows: &mut PartitionRows<'_>,
    row: u64,
) -> Result<Option<Vec<ScalarValue>>, StreamError> {
    let Some((columns, index)) = reader.at(rows, row)? else { return Ok(None) };
    let values = columns.iter().map(|column| ScalarValue::try_from_array(column, index));
    Ok(Some(values.collect::<Result<_>>().map_err(failed)?))
}

fn failed(error: impl Into<DataFusionError>) -> EvaluateError {
    evaluate_error::from_sql(error.into().into())
}
