//! Plans the aggregates that need all values of their group.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::aggregate::{Aggregate, AggregateCall, AggregateMode, Collector, Order};
use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::DFSchema;
use datafusion::execution::SessionState;
use datafusion::logical_expr::ExprSchemable;
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};

use super::builder::{Builder, field_of};
use super::lower::options_of;
use crate::views::evaluate_error;
use crate::views::fold::aggregate_calls::Call;
use crate::views::fold::maintained_part::Physical;

/// Their names. The dialect computes `json_agg` and `percentile_disc` from `array_agg`.
pub(crate) const COLLECTED: [&str; 4] = ["array_agg", "median", "percentile_cont", "string_agg"];

/// The accumulator of a query, over values that are sorted already, and distinct if they must be.
#[derive(Debug)]
struct QueryAggregate(AggregateFunctionExpr);

impl Builder<'_> {
    /// Like [`collected_call`], and describes what the call itself does not show.
    pub fn collected(
        &mut self,
        name: &'static str,
        function: &AggregateFunction,
        output_type: &DataType,
        input: &DFSchema,
    ) -> Result<Call, SqlError> {
        let call = collected_call(self.state, name, function, output_type, input)?;
        let params = &function.params;
        for constant in &params.args[1..] {
            self.describe(constant, input)?;
        }
        if params.null_treatment == Some(NullTreatment::IgnoreNulls) {
            self.description += "ignore nulls;";
        }
        if matches!((name, &params.order_by[..]), ("percentile_cont", [key]) if !key.asc) {
            self.description += "descending;";
        }
        Ok(call)
    }
}

/// Returns the call of the aggregate `name`, which is one of [`COLLECTED`].
pub(crate) fn collected_call(
    state: &SessionState,
    name: &'static str,
    function: &AggregateFunction,
    output_type: &DataType,
    input: &DFSchema,
) -> Result<Call, SqlError> {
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
        args.push(Physical::new(state, constant.clone(), input)?.0);
    }
    let ignores_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
    let mut accumulator = AggregateExprBuilder::new(Arc::clone(&function.func), args)
        .schema(Arc::new(Schema::new([field_of(value, input)?])))
        .with_ignore_nulls(ignores_nulls)
        .alias(name);

    // A percentile sorts by its own value, and needs only the direction.
    let mut keys = &params.order_by[..];
    if let ("percentile_cont", [key]) = (name, keys) {
        accumulator = accumulator.order_by(vec![PhysicalSortExpr::new(column, options_of(key))]);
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
    Ok(Call { call, arguments, collector: Some(Arc::new(QueryAggregate(accumulator))) })
}

impl Collector for QueryAggregate {
    fn result(&self, values: &ArrayRef) -> Result<ArrayRef, String> {
        let result = self.0.create_accumulator().and_then(|mut accumulator| {
            accumulator.update_batch(std::slice::from_ref(values))?;
            accumulator.evaluate()?.to_array()
        });
        result.map_err(|error| evaluate_error::from_sql(error.into()).reason)
    }
}
