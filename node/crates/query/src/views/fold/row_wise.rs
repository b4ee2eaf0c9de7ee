//! Evaluates the read-time part of a view directly on batches of groups, without an execution plan.
//! Lookups and subscriptions use this path.

use std::collections::HashMap;

use alluvium_sql::error::SqlError;
use alluvium_views::fold::Evaluate;
use arrow::array::{AsArray, RecordBatch, RecordBatchOptions};
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use datafusion::common::DFSchema;
use datafusion::execution::SessionState;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::flatten::flatten;
use super::maintained_part::{Physical, unqualified};
use crate::output;
use crate::views::evaluate_error;
use crate::views::placeholder::{PlaceholderKind, stands_for};
use crate::views::validation;

/// Projections and filters that apply to one group at a time.
#[derive(Debug)]
pub(crate) struct RowWise {
    filter: Option<Physical>,
    columns: Vec<Physical>,
    /// The output schema with internal types. `plain` is the same with output types.
    schema: SchemaRef,
    plain: SchemaRef,
    /// For each output column, the group column that it passes through unchanged, if any.
    pub(crate) shows: Vec<Option<usize>>,
}

impl RowWise {
    /// Returns `None` if the plan needs more than one group at a time.
    pub(crate) fn of(
        state: &SessionState,
        plan: &LogicalPlan,
        groups: &SchemaRef,
    ) -> Result<Option<RowWise>, SqlError> {
        if !is_row_wise(plan) {
            return Ok(None);
        }
        let columns = plan.schema().columns().into_iter().map(Expr::Column).collect();
        let flat = flatten(plan, columns)?;
        let schema = DFSchema::try_from(SchemaRef::clone(groups))?;
        let indexes: HashMap<&str, usize> = (0..)
            .zip(groups.fields())
            .map(|(index, field)| (field.name().as_str(), index))
            .collect();
        let mut columns = Vec::new();
        let mut shows = Vec::new();
        for expr in flat.exprs {
            let expr = unqualified(expr)?.unalias();
            shows.push(match &expr {
                Expr::Column(column) => indexes.get(column.name.as_str()).copied(),
                _ => None,
            });
            columns.push(Physical::new(state, expr, &schema)?);
        }
        let filters = flat.filters.into_iter().map(unqualified).collect::<Result<Vec<_>, _>>()?;
        let filter = conjunction(filters).map(|filter| Physical::new(state, filter, &schema));
        let schema = SchemaRef::new(plan.schema().as_arrow().clone());
        let plain = output::plain_schema(&schema);
        Ok(Some(RowWise { filter: filter.transpose()?, columns, schema, plain, shows }))
    }

    /// Computes the view's rows for these groups. Groups that fail the filter produce no row.
    pub(crate) fn run(&self, groups: &RecordBatch) -> Result<RecordBatch, SqlError> {
        let mut kept = groups.clone();
        if let Some(filter) = &self.filter {
            let mask = filter.evaluate(groups).map_err(evaluate_error::to_sql)?;
            kept = filter_record_batch(groups, mask.as_boolean())
                .map_err(|error| SqlError::internal(error.to_string()))?;
        }
        let columns = self.columns.iter().map(|column| column.evaluate(&kept));
        let columns = columns.collect::<Result<Vec<_>, _>>().map_err(evaluate_error::to_sql)?;
        let options = RecordBatchOptions::new().with_row_count(Some(kept.num_rows()));
        let rows = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)
            .map_err(|error| SqlError::internal(format!("finish rows of a view: {error}")))?;
        output::plain_batch(&self.plain, rows)
    }
}

fn is_row_wise(mut plan: &LogicalPlan) -> bool {
    loop {
        if validation::no_subqueries(&plan.expressions()).is_err() {
            return false;
        }
        plan = match plan {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::TableScan(scan) => {
                return matches!(stands_for(scan), Some((PlaceholderKind::Groups, _)));
            }
            _ => return false,
        };
    }
}
