//! Answers a [lookup](super::lookup) that names the whole key of a group with plain values.

use std::sync::Arc;

use alluvium_formats::value::Value;
use alluvium_views::fold::{Definition, GroupLookup, Keys};
use arrow::array::ArrayRef;
use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;

use super::scan::GroupsExec;
use crate::output::plain_schema;

/// A lookup whose result only copies keys and aggregates of one group.
#[derive(Debug)]
pub(crate) struct GroupPlan {
    pub read: GroupLookup,
    /// The columns of the result, as a client gets them.
    pub schema: SchemaRef,
    /// For each grouping key, the index of its comparison.
    comparisons: Vec<usize>,
    returned: Vec<Source>,
}

/// The origin of a column of the result.
#[derive(Debug)]
enum Source {
    /// The index of a grouping key.
    Key(usize),
    /// The index among the aggregates that are read.
    Aggregate(usize),
}

impl GroupPlan {
    /// `compared` has the name of the column in each comparison of the plan's filter.
    pub fn of(
        definition: &Arc<Definition>,
        plan: &dyn ExecutionPlan,
        compared: &[&str],
    ) -> Option<GroupPlan> {
        let keys = &definition.groups;
        let comparisons = keys.iter().map(|key| compared.iter().position(|name| *name == key.name));
        let comparisons = comparisons.collect::<Option<Vec<_>>>()?;
        if comparisons.len() != compared.len() {
            return None;
        }

        let mut aggregates = Vec::new();
        let mut returned = Vec::new();
        for name in copied_columns(plan)? {
            if let Some(key) = keys.iter().position(|key| key.name == name) {
                returned.push(Source::Key(key));
                continue;
            }
            returned.push(Source::Aggregate(aggregates.len()));
            aggregates.push(definition.aggregates.iter().position(|column| column.name == name)?);
        }
        let read = GroupLookup::new(definition, aggregates)?;
        Some(GroupPlan { read, schema: plain_schema(&plan.schema()), comparisons, returned })
    }

    /// Returns the values of the key and their encoding, given the value of each comparison.
    pub fn bind(&self, compared: &[ScalarValue]) -> Option<(Vec<ArrayRef>, Keys)> {
        let values = self.comparisons.iter().map(|index| compared[*index].to_array().ok());
        let values = values.collect::<Option<Vec<_>>>()?;
        let encoded = self.read.key(&values).ok()?;
        Some((values, encoded))
    }

    /// Returns the row of the result.
    pub fn row(&self, key: &[ArrayRef], aggregates: &[ArrayRef]) -> Vec<Value> {
        let values = self.returned.iter().map(|source| match *source {
            Source::Key(index) => Value::at(&key[index], 0),
            Source::Aggregate(index) => Value::at(&aggregates[index], 0),
        });
        values.collect()
    }
}

/// Returns the name that each output column has among the groups, if the plan only filters those
/// and then selects columns.
fn copied_columns(plan: &dyn ExecutionPlan) -> Option<Vec<String>> {
    if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        let names = copied_columns(projection.input().as_ref())?;
        let columns = projection.expr().iter().map(|item| item.expr.downcast_ref::<Column>());
        return columns.map(|column| Some(names[column?.index()].clone())).collect();
    }
    let filter = plan.downcast_ref::<FilterExec>().filter(|it| it.input().is::<GroupsExec>())?;
    Some(filter.schema().fields().iter().map(|field| field.name().clone()).collect())
}
