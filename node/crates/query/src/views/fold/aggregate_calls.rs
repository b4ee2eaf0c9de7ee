//! Maps the aggregate functions of a plan to incrementally maintained aggregates.

use std::sync::Arc;

use alluvium_dialect::numbers;
use alluvium_functions::aggregates;
use alluvium_sql::error::SqlError;
use alluvium_views::aggregate::{Aggregate, AggregateCall, AggregateMode, Collector, Order};
use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::{AggregateFunction, AggregateFunctionParams, NullTreatment};
use datafusion::logical_expr::{Expr, ExprSchemable, cast, lit, when};

use crate::views::dataflow::collected::{COLLECTED, collected_call};

/// An aggregate call and its argument expressions.
pub(crate) struct Call {
    pub(crate) call: AggregateCall,
    pub(crate) arguments: Vec<Expr>,
    /// The function of an aggregate that is one of [`COLLECTED`].
    pub(crate) collector: Option<Arc<dyn Collector>>,
}

/// Returns the maintained form of an aggregate function. `type_of` returns the type of an argument.
pub(crate) fn call_of(
    function: &AggregateFunction,
    output_type: &DataType,
    type_of: &dyn Fn(&Expr) -> Result<DataType, SqlError>,
) -> Result<Call, SqlError> {
    unchecked_call_of(function, output_type, type_of)?.checked()
}

/// Like [`call_of`], for a dataflow, which keeps totals of more types than a fold.
pub(crate) fn dataflow_call_of(
    function: &AggregateFunction,
    output_type: &DataType,
    type_of: &dyn Fn(&Expr) -> Result<DataType, SqlError>,
) -> Result<Call, SqlError> {
    let planned = unchecked_call_of(function, output_type, type_of)?;
    if planned.call.needs_no_states() { Ok(planned) } else { planned.checked() }
}

/// Like [`call_of`], for a view that must stay a fold. It accepts the calls of a dataflow too.
pub(crate) fn added_call_of(
    state: &SessionState,
    function: &AggregateFunction,
    output_type: &DataType,
    input: &DFSchema,
) -> Result<Call, SqlError> {
    let mut planned = match COLLECTED.iter().find(|it| **it == function.func.name()) {
        Some(name) => collected_call(state, name, function, output_type, input)?,
        None => unchecked_call_of(function, output_type, &|it| Ok(it.get_type(input)?))?,
    };
    let Call { call, arguments, collector } = &mut planned;
    if let (Aggregate::Sum | Aggregate::Avg, DataType::Duration(_)) = (&call.aggregate, output_type)
    {
        arguments[0] = cast(arguments[0].clone(), DataType::Int64);
    }
    if call.aggregate == Aggregate::Count && call.distinct && 1 < arguments.len() {
        // A set has one value for each row, and only rows without nulls count.
        let counts = arguments.iter().fold(lit(true), |all, it| all.and(it.clone().is_not_null()));
        let row = state.udf("struct")?.call(std::mem::take(arguments));
        arguments.push(when(counts, row).end()?);
    }
    call.arguments = arguments.iter().map(|it| it.get_type(input)).collect::<Result<_, _>>()?;
    call.fold_states(collector.as_ref())
        .map_err(|error| SqlError::unsupported(error.to_string()))?;
    Ok(planned)
}

impl Call {
    fn checked(self) -> Result<Call, SqlError> {
        self.call.states().map_err(|error| SqlError::unsupported(error.to_string()))?;
        Ok(self)
    }
}

fn unchecked_call_of(
    function: &AggregateFunction,
    output_type: &DataType,
    type_of: &dyn Fn(&Expr) -> Result<DataType, SqlError>,
) -> Result<Call, SqlError> {
    let params = &function.params;
    let name = function.func.name();
    let mut arguments = params.args.clone();
    let (mut input, mut output) = (AggregateMode::Values, AggregateMode::Values);
    let meaning = aggregates::meaning(name, &|index| constant(params, index), arguments.len())?;
    let aggregate = match name {
        "count" => {
            let is_constant = |it: &Expr| matches!(it, Expr::Literal(value, _) if !value.is_null());
            if arguments.iter().all(is_constant) {
                arguments.clear();
            }
            Aggregate::Count
        }
        "avg" if output_type.is_decimal() && numbers::rounds_mean(&function.func) => {
            Aggregate::RoundedAvg
        }
        "first_value" | "last_value" => {
            if params.order_by.is_empty() {
                return Err(SqlError::unsupported(format!(
                    "{name} without ORDER BY depends on the arrival order of events: write \
                     {name}(x ORDER BY …), with columns that uniquely order the events"
                )));
            }
            arguments.extend(params.order_by.iter().map(|sort| sort.expr.clone()));
            let orders = params.order_by.iter();
            let orders = orders
                .map(|sort| Order { descending: !sort.asc, nulls_first: sort.nulls_first })
                .collect();
            let ignore_nulls = params.null_treatment == Some(NullTreatment::IgnoreNulls);
            match name {
                "first_value" => Aggregate::First { orders, ignore_nulls },
                _ => Aggregate::Last { orders, ignore_nulls },
            }
        }
        _ => match meaning {
            Some(meaning) => {
                arguments.truncate(meaning.values);
                (input, output) = (meaning.input, meaning.output);
                meaning.aggregate
            }
            None => plain(name).ok_or_else(|| refusal(name))?,
        },
    };
    let is_ordered = matches!(
        aggregate,
        Aggregate::First { .. } | Aggregate::Last { .. } | Aggregate::ApproxQuantile { .. }
    );
    if !is_ordered && !params.order_by.is_empty() {
        return Err(SqlError::unsupported(format!(
            "{name} does not support ORDER BY in a view: remove it"
        )));
    }
    let types = arguments.iter().map(type_of).collect::<Result<Vec<_>, _>>()?;
    let call = AggregateCall {
        aggregate,
        distinct: params.distinct,
        arguments: types,
        input,
        output,
        output_type: output_type.clone(),
    };
    Ok(Call { call, arguments, collector: None })
}

/// Returns the argument at an index if it is a constant.
fn constant(params: &AggregateFunctionParams, index: usize) -> Option<ScalarValue> {
    let value = match params.args.get(index)? {
        Expr::Literal(value, _) => value.clone(),
        Expr::Cast(cast) => match cast.expr.as_ref() {
            Expr::Literal(value, _) => value.cast_to(cast.field.data_type()).ok()?,
            _ => return None,
        },
        _ => return None,
    };
    // With a descending order, the quantile counts from the other end.
    match (value, params.order_by.first()) {
        (ScalarValue::Float64(Some(share)), Some(sort)) if !sort.asc => {
            Some(ScalarValue::Float64(Some(1.0 - share)))
        }
        (value, _) => Some(value),
    }
}

/// Maps DataFusion's built-in aggregates.
fn plain(name: &str) -> Option<Aggregate> {
    Some(match name {
        "sum" => Aggregate::Sum,
        "avg" | "mean" => Aggregate::Avg,
        "min" => Aggregate::Min,
        "max" => Aggregate::Max,
        "bool_and" => Aggregate::BoolAnd,
        "bool_or" => Aggregate::BoolOr,
        "bit_and" => Aggregate::BitAnd,
        "bit_or" => Aggregate::BitOr,
        "bit_xor" => Aggregate::BitXor,
        _ => return None,
    })
}

pub(crate) fn grouping_sets_refusal() -> SqlError {
    needs_dataflow("grouping sets")
}

/// Returns the error that a user sees only if a dataflow cannot maintain the view either.
fn needs_dataflow(what: &str) -> SqlError {
    SqlError::unsupported(format!(
        "only a dataflow maintains {what}, and this view cannot be one: add WITH (dataflow = true) \
         to see why"
    ))
}

/// Returns the error for an aggregate that cannot be maintained, suggesting an alternative.
fn refusal(name: &str) -> SqlError {
    SqlError::unsupported(match name {
        _ if COLLECTED.contains(&name) => return needs_dataflow(name),
        "shortest_path" => {
            "shortest_path is not maintained: keep the edges in a materialized view, \
                            and call it in a query or a plain view"
                .into()
        }
        "nth_value" => "nth_value keeps all values up to the nth in order: use first_value or \
                        last_value"
            .into(),
        _ => format!(
            "{name} is not maintained; aggregates of materialized views are count, sum, avg, min, \
             max, var, stddev, covar_samp, corr, regr_…, bool_and, bool_or, bit_and, bit_or, \
             bit_xor, arg_min, arg_max, first_value and last_value with an order, \
             approx_distinct, approx_percentile_cont, top_k, histogram, linear_regression, \
             ridge_regression, naive_bayes, gaussian_model, array_agg, string_agg, json_agg, \
             median, percentile_cont, percentile_disc"
        ),
    })
}
