//! Finds the parts of a plan's result that still depend on the order of its rows, after
//! [`super::choices`] has settled what it can.

use std::collections::BTreeMap;

use alluvium_views::aggregate::{Aggregate, AggregateMode};
use arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};

use super::choices::{RANKS, counts_rows};
use crate::views::dataflow::collected::COLLECTED;
use crate::views::dataflow::function_of;
use crate::views::fold::aggregate_calls::dataflow_call_of;

/// How far two correct computations of a column agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Certainty {
    /// They are equal.
    Exact,
    /// Their floats differ by the rounding errors of a formula such as that of the variance.
    Rounded,
    /// They may have any values.
    Open,
}

/// The aggregates that give the same value in any order as window functions, apart from rounding.
const COMMUTATIVE: [&str; 10] =
    ["count", "sum", "avg", "min", "max", "bool_and", "bool_or", "bit_and", "bit_or", "bit_xor"];

/// The certainty of each column that the inputs of a node have.
struct Inputs(BTreeMap<Column, Certainty>);

impl Certainty {
    pub(crate) fn is_exact(&self) -> bool {
        *self == Certainty::Exact
    }
}

/// Returns the certainty of each column, or `None` if it is open which rows the result has.
pub(super) fn of_columns(plan: &LogicalPlan) -> Option<Vec<Certainty>> {
    let each: Vec<Vec<Certainty>> =
        plan.inputs().into_iter().map(of_columns).collect::<Option<_>>()?;
    let columns = plan.inputs().into_iter().flat_map(|input| input.schema().columns());
    let inputs = Inputs(columns.zip(each.concat()).collect());
    let mut columns: Vec<Certainty> = match plan {
        LogicalPlan::Projection(node) => node.expr.iter().map(|expr| inputs.of(expr)).collect(),
        // A sort matters only below a LIMIT.
        LogicalPlan::SubqueryAlias(_) | LogicalPlan::Sort(_) => each.concat(),
        LogicalPlan::Limit(limit) => {
            // The sort, if there is one, has all columns as keys.
            let is_sorted = matches!(*limit.input, LogicalPlan::Sort(_));
            (is_sorted && each[0].iter().all(Certainty::is_exact)).then(|| each.concat())?
        }
        LogicalPlan::Union(_) => {
            let of_column = |index: usize| each.iter().map(|input| input[index]).max();
            (0..plan.schema().fields().len()).map(of_column).collect::<Option<_>>()?
        }
        LogicalPlan::Aggregate(node) => {
            inputs.require_exact(&node.group_expr)?;
            let results = node.aggr_expr.iter();
            let results = results.map(|call| inputs.of_aggregate(call, node.input.schema()));
            node.group_expr.iter().map(|_| Certainty::Exact).chain(results).collect()
        }
        LogicalPlan::Window(node) => {
            let results = node.window_expr.iter();
            let results = results.map(|call| inputs.of_window(call, node.input.schema()));
            each.concat().into_iter().chain(results).collect()
        }
        // The expressions of any other node decide its rows, whose columns are those of its inputs.
        _ => {
            inputs.require_exact(&plan.expressions())?;
            let columns = plan.schema().columns().into_iter();
            columns.map(|column| inputs.of(&Expr::Column(column))).collect()
        }
    };
    // A rounding error has no bound in a value of another type, such as text.
    for (certainty, field) in columns.iter_mut().zip(plan.schema().fields()) {
        if *certainty == Certainty::Rounded && !has_floats(field.data_type()) {
            *certainty = Certainty::Open;
        }
    }
    Some(columns)
}

/// Returns true if the values of a type are floats, or lists or structs with some.
pub(crate) fn has_floats(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => has_floats(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_floats(field.data_type())),
        other => other.is_floating(),
    }
}

impl Inputs {
    /// Returns the certainty of the least certain column that an expression reads.
    fn of(&self, expr: &Expr) -> Certainty {
        let columns = expr.column_refs().into_iter();
        columns.filter_map(|column| self.0.get(column).copied()).max().unwrap_or(Certainty::Exact)
    }

    fn require_exact(&self, exprs: &[Expr]) -> Option<()> {
        exprs.iter().all(|expr| self.of(expr).is_exact()).then_some(())
    }

    fn of_aggregate(&self, expr: &Expr, input: &DFSchema) -> Certainty {
        let call = expr.clone().unalias_nested().data;
        let (Expr::AggregateFunction(function), Ok(result)) = (&call, call.get_type(input)) else {
            return Certainty::Open;
        };
        if !self.of(expr).is_exact() {
            return Certainty::Open;
        }
        if matches!(function.func.name(), "exact_sum" | "exact_avg")
            || COLLECTED.contains(&function.func.name())
        {
            return Certainty::Exact;
        }
        let planned =
            dataflow_call_of(function, &result, &|argument| Ok(argument.get_type(input)?));
        let Some(call) = planned.ok().map(|planned| planned.call) else { return Certainty::Open };
        match call.aggregate {
            _ if call.output == AggregateMode::State => Certainty::Open,
            Aggregate::ArgMin | Aggregate::ArgMax | Aggregate::FrequentItems { .. } => {
                Certainty::Open
            }
            Aggregate::Sum | Aggregate::Avg if result.is_floating() => Certainty::Rounded,
            Aggregate::Variance { .. }
            | Aggregate::Deviation { .. }
            | Aggregate::Covariance { .. }
            | Aggregate::Correlation
            | Aggregate::Regression(_)
            | Aggregate::Model(_) => Certainty::Rounded,
            Aggregate::Count
            | Aggregate::Sum
            | Aggregate::Avg
            | Aggregate::RoundedAvg
            | Aggregate::Min
            | Aggregate::Max
            | Aggregate::BoolAnd
            | Aggregate::BoolOr
            | Aggregate::BitAnd
            | Aggregate::BitOr
            | Aggregate::BitXor
            | Aggregate::First { .. }
            | Aggregate::Last { .. }
            | Aggregate::ApproxDistinct
            | Aggregate::ApproxQuantile { .. }
            | Aggregate::Collected { .. }
            | Aggregate::Histogram { .. } => Certainty::Exact,
        }
    }

    fn of_window(&self, expr: &Expr, input: &DFSchema) -> Certainty {
        let Some(call) = function_of(expr).filter(|_| self.of(expr).is_exact()) else {
            return Certainty::Open;
        };
        let name = call.fun.name();
        if RANKS.contains(&name) {
            Certainty::Exact
        } else if !counts_rows(call) && !COMMUTATIVE.contains(&name) {
            Certainty::Open
        } else if matches!(name, "lag" | "lead" | "min" | "max") {
            Certainty::Exact
        } else if expr.get_type(input).is_ok_and(|result| has_floats(&result)) {
            Certainty::Rounded
        } else {
            Certainty::Exact
        }
    }
}
