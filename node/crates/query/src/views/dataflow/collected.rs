//! Plans the aggregates that need all values of their group.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::aggregate::{Aggregate, AggregateCall, AggregateMode, Order};
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::DFSchema;
use datafusion::logical_expr::ExprSchemable;
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};

use super::builder::{Builder, field_of};
use super::lower::options_of;
use crate::views::evaluate_error;
use crate::views::fold::aggregate_calls::Call;

/// Their names. The dialect computes `json_agg` and `percentile_disc` from `array_agg`.
pub(crate) const COLLECTED: [&str; 4] = ["array_agg", "median", "percentile_cont", "string_agg"];

/// The accumulator of a query, over values that are sorted already, and distinct if they must be.
#[derive(Debug)]
struct Collector(AggregateFunctionExpr);

impl Builder<'_> {
    /// Returns the call and the function of the aggregate `name`, which is one of [`COLLECTED`].
    pub fn collected(
        &mut self,
        name: &'static str,
        function: &AggregateFunction,
        output_type: &DataType,
        input: &DFSchema,
    ) -> Result<(Call, Arc<dyn Evaluate>), SqlError> {
        let params = &function.params;
        let Some((value, constants)) = params.args.split_first() else {
            return Err(SqlError::internal(format!("{name} has no argument")));
        };

        // The accumulator reads the value from column 0.
        let column: Arc<dyn PhysicalExpr> = Arc::new(Column::new("value", 0));
        let mut args = vec![Arc::clone(&column)];
        for constant in constants {
            if constant.any_column_refs() {
                let reason = format!("the delimiter or fraction of {name} must be a constant");
                return Err(SqlError::invalid(reason));
            }
            self.describe(constant, input)?;
            args.push(self.state.create_physical_expr(constant.clone(), input)?);
        }
        let ignores_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
        let mut accumulator = AggregateExprBuilder::new(Arc::clone(&function.func), args)
            .schema(Arc::new(Schema::new([field_of(value, input)?])))
            .with_ignore_nulls(ignores_nulls)
            .alias(name);
        self.description += if ignores_nulls { "ignore nulls;" } else { "" };

        // A percentile sorts by its own value, and needs only the direction.
        let mut keys = &params.order_by[..];
        if let ("percentile_cont", [key]) = (name, keys) {
            accumulator =
                accumulator.order_by(vec![PhysicalSortExpr::new(column, options_of(key))]);
            self.description += if key.asc { "" } else { "descending;" };
            keys = &[];
        }
        if params.distinct && keys.iter().any(|key| key.expr != *value) {
            let reason = format!("{name} with DISTINCT can be ordered only by its argument");
            return Err(SqlError::invalid(reason));
        }

        let orders =
            keys.iter().map(|key| Order { descending: !key.asc, nulls_first: key.nulls_first });
        let arguments = [value].into_iter().chain(keys.iter().map(|key| &key.expr));
        let arguments = Vec::from_iter(arguments.cloned());
        let call = AggregateCall {
            aggregate: Aggregate::Collected { name, orders: orders.collect() },
            distinct: params.distinct,
            arguments: arguments.iter().map(|it| it.get_type(input)).collect::<Result<_, _>>()?,
            input: AggregateMode::Values,
            output: AggregateMode::Values,
            output_type: output_type.clone(),
        };

        // A bad constant must fail the statement, and not each group.
        let accumulator = accumulator.build()?;
        accumulator.create_accumulator()?;
        Ok((Call { call, arguments }, Arc::new(Collector(accumulator))))
    }
}

impl Evaluate for Collector {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        let result = self.0.create_accumulator().and_then(|mut accumulator| {
            accumulator.update_batch(&rows.columns()[..1])?;
            accumulator.evaluate()?.to_array()
        });
        result.map_err(|error| evaluate_error::from_sql(error.into()))
    }
}
