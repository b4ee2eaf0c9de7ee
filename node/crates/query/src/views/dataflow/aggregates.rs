//! Translates aggregates: a projection computes the keys and arguments, and an operator groups
//! them.

use alluvium_dataflow::plan::Note;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Call, Group, Operator, nullable};
use arrow::datatypes::DataType;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, LogicalPlan, when};

use super::builder::{Builder, Edge, field_of, listed, operator_text, unstorable};
use super::collected::COLLECTED;
use crate::views::fold::aggregate_calls::dataflow_call_of;

impl Builder<'_> {
    pub fn aggregate(&mut self, plan: &LogicalPlan, node: &Aggregate) -> Result<Edge, SqlError> {
        if node.group_expr.iter().any(|expr| matches!(expr, Expr::GroupingSet(_))) {
            return Err(SqlError::internal("the grouping sets were not expanded"));
        }
        let (columns, output) = (node.input.schema(), nullable(node.schema.fields()));
        let mut exprs: Vec<Expr> =
            grouping_set_to_exprlist(&node.group_expr)?.into_iter().cloned().collect();
        let keys = exprs.len();
        let mut compared = Vec::from_iter(0..keys);
        let mut planned = Vec::with_capacity(node.aggr_expr.len());
        for (expr, field) in node.aggr_expr.iter().zip(&output.fields()[keys..]) {
            let function = function_of(expr)?;
            let result = field.data_type();
            let call = match COLLECTED.iter().find(|it| **it == function.func.name()) {
                Some(name) => self.collected(name, &function, result, columns)?,
                None => dataflow_call_of(&function, result, &|it| Ok(it.get_type(columns)?))?,
            };
            let collector = call.collector;
            let first = exprs.len();
            for argument in call.arguments {
                // An argument must not fail for a row that the filter excludes.
                exprs.push(match &function.params.filter {
                    Some(filter) => when(Expr::clone(filter), argument).end()?,
                    None => argument,
                });
            }
            let (arguments, filter) = (first..exprs.len(), function.params.filter);
            // The value of first_value and its like is only carried along.
            let is_carried = !call.call.distinct && (1 < arguments.len() || collector.is_some());
            compared.extend(arguments.clone().skip(usize::from(is_carried)));
            planned.push((
                call.call,
                arguments,
                filter.is_some().then_some(exprs.len()),
                collector,
            ));
            exprs.extend(filter.map(|it| it.cast_to(&DataType::Boolean, columns)).transpose()?);
        }
        let mut fields = output.fields()[..keys].to_vec();
        for argument in &exprs[keys..] {
            fields.push(field_of(argument, columns)?);
        }
        let input = self.lower(&node.input)?;
        let operator = format!("Keys and arguments: {}", listed(&exprs));
        let input = self.project((&input, columns), &exprs, (&fields, &compared), operator)?;
        let calls = planned.into_iter().map(|(call, arguments, filter, collector)| {
            Call::new(call, &input.schema, input.is_append_only, arguments, filter)
                .map(|call| call.with_collector(collector))
        });
        let calls = calls.collect::<Result<Vec<_>, _>>().map_err(unstorable)?;
        let note = if calls.iter().any(Call::is_recomputed) {
            let why = "an aggregate stores the values of each group, and a change reads them all";
            Note::costly(operator_text(plan), why)
        } else {
            Note::new(operator_text(plan), "each changed row updates one group")
        };
        let keeps_values = calls.iter().any(Call::grows_with_values);
        let group = Group::new(&input.schema, keys, calls, &output).map_err(unstorable)?;
        let edge = self.add(Operator::Group(Box::new(group)), &[&input], output, note)?;
        self.bounds.group(&edge, &input, keys, keeps_values)?;
        Ok(edge)
    }
}

fn function_of(expr: &Expr) -> Result<AggregateFunction, SqlError> {
    let Expr::AggregateFunction(mut function) = expr.clone().unalias_nested().data else {
        return Err(SqlError::internal(format!("{expr} is not an aggregate function")));
    };
    // Scalar subqueries are planned with this function. Any row may be first, so the smallest is.
    let params = &mut function.params;
    if function.func.name() == "first_value" && params.order_by.is_empty() {
        params.order_by = params.args.iter().map(|it| it.clone().sort(true, false)).collect();
    }
    Ok(function)
}
