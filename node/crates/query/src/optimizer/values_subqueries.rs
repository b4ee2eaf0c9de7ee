//! Lets `VALUES` lists have scalar subqueries.
//!
//! DataFusion evaluates a list while it plans, before any subquery has run. A cell with a subquery
//! therefore moves to a projection above the list. Unlike a union, that keeps the order of rows.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Case, Expr, LogicalPlan, Projection, Values, lit};
use datafusion::optimizer::optimizer::ApplyOrder;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};

/// The column that numbers the rows of a list.
const ROW: &str = "row#";

/// Rewrites those lists. It runs first, so that the other rules plan the moved subqueries.
#[derive(Debug)]
pub(crate) struct ValuesSubqueries;

impl OptimizerRule for ValuesSubqueries {
    fn name(&self) -> &str {
        "values_subqueries"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        match plan {
            LogicalPlan::Values(list) if list.values.iter().flatten().any(has_subquery) => {
                lift(list).map(Transformed::yes)
            }
            other => Ok(Transformed::no(other)),
        }
    }
}

fn has_subquery(cell: &Expr) -> bool {
    matches!(cell.exists(|part| Ok(matches!(part, Expr::ScalarSubquery(_)))), Ok(true))
}

fn lift(list: Values) -> Result<LogicalPlan> {
    let mut rows = list.values;
    let mut fields = Vec::new();
    let mut exprs = Vec::new();

    // Leave a null in the place of each such cell, and select the cell by the number of its row.
    for (index, field) in list.schema.fields().iter().enumerate() {
        let mut branches = Vec::new();
        for (number, row) in (0_i64..).zip(rows.iter_mut()) {
            if has_subquery(&row[index]) {
                let null = Expr::Literal(ScalarValue::try_from(field.data_type())?, None);
                let cell = std::mem::replace(&mut row[index], null);
                branches.push((Box::new(lit(number)), Box::new(cell)));
            }
        }
        let listed = Expr::Column(Column::from_name(field.name()));
        if branches.is_empty() {
            exprs.push(listed);
        } else {
            let number = Box::new(Expr::Column(Column::from_name(ROW)));
            let case = Case::new(Some(number), branches, Some(Box::new(listed)));
            exprs.push(Expr::Case(case).alias(field.name()));
        }
        fields.push(Field::clone(field).with_nullable(true));
    }

    // Number the rows.
    for (number, row) in (0_i64..).zip(rows.iter_mut()) {
        row.push(lit(number));
    }
    fields.push(Field::new(ROW, DataType::Int64, true));
    let schema = Arc::new(DFSchema::try_from(Schema::new(fields))?);
    let numbered = LogicalPlan::Values(Values { schema, values: rows });
    Projection::try_new(exprs, Arc::new(numbered)).map(LogicalPlan::Projection)
}
