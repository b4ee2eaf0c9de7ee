//! Separates what the subqueries of a condition read from the rows that the condition tests.
//!
//! An *input* is a largest part of the condition's plan that reads other tables and does not depend
//! on the tested row. It is all of an uncorrelated subquery. Of a correlated one, it is the rows
//! that pass the uncorrelated terms, such as the memberships of the current user.

use std::sync::Arc;

use alluvium_dialect::SessionFunctions;
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::array::RecordBatch;
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result, TableReference};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, LogicalPlanBuilder, TableScan};

use crate::context::partitioned::is_function_of_rows;
use crate::context::{in_memory, is_target};

/// The plan of a condition, in parts.
pub(crate) struct SplitPlan {
    /// The plan with an empty table in place of each input. [`bind`] fills them.
    pub remainder: LogicalPlan,
    pub inputs: Vec<LogicalPlan>,
}

/// Takes the inputs out of the plan of a condition.
pub(crate) fn split(plan: LogicalPlan) -> Result<SplitPlan> {
    let mut inputs = Vec::new();
    let remainder = plan.rewrite_all_down(|node| {
        if is_input(&node)? {
            let table = placeholder(&node, inputs.len())?;
            inputs.push(node);
            return Ok(Transformed::new(table, true, TreeNodeRecursion::Jump));
        }
        if let LogicalPlan::Filter(filter) = &node
            && is_input(&filter.input)?
        {
            return Ok(Transformed::yes(uncorrelated_terms_first(filter)?));
        }
        Ok(Transformed::no(node))
    })?;
    Ok(SplitPlan { remainder: remainder.data, inputs })
}

/// Gives a [`SplitPlan::remainder`] the rows to test, and those of each input.
pub(crate) fn bind(
    remainder: LogicalPlan,
    tested: &RecordBatch,
    inputs: &[RecordBatch],
) -> Result<LogicalPlan> {
    let bound = remainder.rewrite_all_up(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let rows = match (0..inputs.len()).find(|index| scan.table_name == input_name(*index)) {
            Some(index) => &inputs[index],
            None if is_target(&scan.table_name) => tested,
            None => return Ok(Transformed::no(node)),
        };
        let source = provider_as_source(in_memory(rows.clone())?);
        Ok(Transformed::yes(LogicalPlan::TableScan(TableScan { source, ..scan.clone() })))
    })?;
    Ok(bound.data)
}

/// Returns the schema in which [`bind`] takes the rows of an input. The columns are numbered,
/// because those of a join may share a name.
pub(crate) fn input_schema(input: &LogicalPlan) -> SchemaRef {
    let fields = input.schema().fields().iter().enumerate();
    let fields = fields.map(|(index, field)| Field::clone(field).with_name(format!("#{index}")));
    Arc::new(Schema::new(Vec::from_iter(fields)))
}

/// Returns true if a plan calls a function such as `now()`, so that its rows change by themselves.
pub(crate) fn is_volatile(plan: &LogicalPlan) -> Result<bool> {
    let varies = |part: &Expr| {
        let is_call = matches!(part, Expr::ScalarFunction(_));
        Ok(is_call && !is_function_of_rows(part) && !SessionFunctions::is_call(part))
    };
    let mut is_found = false;
    plan.visit_all(|node| {
        node.visit_expressions(|expr| {
            is_found |= expr.exists(varies)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(is_found)
}

fn input_name(index: usize) -> TableReference {
    TableReference::bare(format!("policy input {index}"))
}

/// Returns the scan of an empty table with the columns of an input.
fn placeholder(input: &LogicalPlan, index: usize) -> Result<LogicalPlan> {
    let table = in_memory(RecordBatch::new_empty(input_schema(input)))?;
    let scan = LogicalPlanBuilder::scan(input_name(index), provider_as_source(table), None)?;
    let columns = scan.schema().columns().into_iter().zip(input.schema().columns());
    let renamed = columns.map(|(numbered, original)| {
        Expr::Column(numbered).alias_qualified(original.relation, original.name)
    });
    scan.project(renamed)?.build()
}

fn is_input(plan: &LogicalPlan) -> Result<bool> {
    // This node only wraps the plan of a subquery, and the traversal needs it back.
    if matches!(plan, LogicalPlan::Subquery(_)) {
        return Ok(false);
    }
    let mut has_scan = false;
    let mut scans_tested_rows = false;
    plan.visit_all(|node| {
        if let LogicalPlan::TableScan(scan) = node {
            has_scan = true;
            scans_tested_rows |= is_target(&scan.table_name);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(has_scan && !scans_tested_rows && outer_columns(plan)?.is_empty())
}

/// Returns the columns that a plan takes from the queries around it.
fn outer_columns(plan: &LogicalPlan) -> Result<Vec<Column>> {
    // A subquery of this node may refer to the node's own rows, or further out.
    let mut columns: Vec<Column> = Vec::new();
    plan.apply_subqueries(|subquery| {
        columns.extend(outer_columns(subquery)?);
        Ok(TreeNodeRecursion::Continue)
    })?;
    columns.retain(|column| !plan.inputs().iter().any(|input| input.schema().has_column(column)));

    // Add the references of the node itself and of those below it.
    plan.visit_expressions(|expr| {
        expr.apply(|part| {
            if let Expr::OuterReferenceColumn(_, column) = part {
                columns.push(column.clone());
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    for input in plan.inputs() {
        columns.extend(outer_columns(input)?);
    }
    Ok(columns)
}

/// Divides a correlated filter, so that its uncorrelated terms become part of the input below it.
fn uncorrelated_terms_first(filter: &Filter) -> Result<LogicalPlan> {
    let mut input = Arc::clone(&filter.input);
    let mut correlated = Vec::new();
    for term in split_conjunction(&filter.predicate) {
        let narrowed = LogicalPlan::Filter(Filter::try_new(term.clone(), Arc::clone(&input))?);
        if is_input(&narrowed)? {
            input = Arc::new(narrowed);
        } else {
            correlated.push(term.clone());
        }
    }
    let predicate = conjunction(correlated).unwrap_or_else(|| filter.predicate.clone());
    Ok(LogicalPlan::Filter(Filter::try_new(predicate, input)?))
}
