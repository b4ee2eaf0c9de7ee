//! Lowers the plan of a generation that has inherited state (ADR 0024).
//!
//! Such a plan has *parts*, which its query and later parts scan like tables. They are lowered
//! first, in order, and share no operator. A part that is kept therefore has the same nodes in the
//! graph of the next generation, and a new part has nodes that can be built from events.

use std::sync::Arc;

use alluvium_core::meta::holds::Positions;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::plan::Heritage;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Kept, Operator, Progress};
use arrow::datatypes::{Field, FieldRef, Schema};
use datafusion::common::{DFSchemaRef, TableReference};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};

use super::builder::{Builder, Edge};
use crate::views::placeholder::{Placeholder, PlaceholderKind};

/// The parts of a plan, and what the predecessor had of them.
#[derive(Clone)]
pub(super) struct Parts {
    /// Their optimized plans.
    pub plans: Vec<LogicalPlan>,
    /// The number of leading parts that have the predecessor's state.
    pub kept: usize,
    /// The part and the column of each aggregate of the view's query, if every part is an aggregate
    /// by its keys. `None` if the last kept part is the predecessor's result.
    pub places: Option<Vec<(usize, usize)>>,
    /// The first events that the other parts read.
    pub starts: Positions,
    /// The frontiers and watermarks that the predecessor had at some time before it was replaced.
    pub cut: Progress,
}

/// The rows of a part that has been lowered.
pub(super) type LoweredPart = (Edge, DFSchemaRef);

/// Returns the name of a part. No view can have it.
fn name_of(part: usize) -> String {
    format!("part {}", part + 1)
}

impl Parts {
    /// Returns a scan of a part. Its columns have distinct names, and may be null.
    pub fn scan(&self, part: usize) -> Result<LogicalPlan, SqlError> {
        let mut fields = Vec::new();
        for (index, field) in self.plans[part].schema().fields().iter().enumerate() {
            let name = format!("{} ({})", field.name(), index + 1);
            fields.push(Field::clone(field).with_name(name).with_nullable(true));
        }
        let schema = Arc::new(Schema::new(fields));
        let table = Placeholder::new(PlaceholderKind::View(name_of(part)), schema);
        let source = provider_as_source(Arc::new(table));
        Ok(LogicalPlanBuilder::scan(TableReference::bare(name_of(part)), source, None)?.build()?)
    }

    /// Completes a plan that was lowered with these parts.
    pub fn complete(&self, plan: &mut DataflowPlan, heritage: Heritage) {
        let streams = Vec::from_iter(plan.scans.iter().map(|scan| plan.streams[scan.stream].id));
        plan.graph.hand_over(heritage.kept.nodes, &streams, &self.cut);
        plan.heritage = Some(heritage);
    }
}

impl Builder<'_> {
    /// Adds the operators of all parts to an empty graph, and returns what is kept of them.
    pub fn lower_parts(&mut self, parts: &Parts) -> Result<Heritage, SqlError> {
        let mut kept = Kept { nodes: 0, groups: Vec::new() };
        let mut scans = 0;
        for (number, plan) in parts.plans.iter().enumerate() {
            let rows = self.lower(plan)?;
            self.lowered.clear();

            // The filters and projections after an aggregate need not be the predecessor's.
            let group = parts.places.as_ref().map(|_| self.behind_maps(rows.node));
            if group.is_some_and(|it| !matches!(self.nodes[it].operator, Operator::Group(_))) {
                return Err(SqlError::internal("a part of the plan is no aggregate"));
            }
            if number < parts.kept {
                kept.nodes = group.unwrap_or(rows.node) + 1;
                kept.groups.extend(group);
                scans = self.scans.len();
            }
            self.parts.insert(name_of(number), (rows, Arc::clone(plan.schema())));
        }
        Ok(Heritage { kept, scans, starts: parts.starts.clone() })
    }

    /// Takes some columns of the part with this name, if there is one.
    pub fn part_rows(
        &mut self,
        name: &str,
        columns: &[usize],
        fields: &[FieldRef],
    ) -> Result<Option<Edge>, SqlError> {
        let Some((rows, schema)) = self.parts.get(name).cloned() else { return Ok(None) };
        let names = schema.columns();
        let exprs = columns.iter().map(|it| names.get(*it).cloned().map(Expr::Column));
        let Some(exprs) = exprs.collect::<Option<Vec<Expr>>>() else {
            return Err(SqlError::internal("a scan has other columns than its part of the plan"));
        };
        let operator = format!("Rows of {name}");
        self.project((&rows, schema.as_ref()), &exprs, (fields, &[]), operator).map(Some)
    }
}
