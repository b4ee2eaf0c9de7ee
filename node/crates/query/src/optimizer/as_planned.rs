//! The operator that gives a rewritten plan its planned types and properties again.

use std::fmt;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{Decimal64Type, Decimal128Type, FieldRef, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::StreamExt;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Widens narrow decimals, and keeps the orderings and the constants on which the operators above
/// it were planned. DataFusion cannot infer those from casts or from our own expressions.
#[derive(Debug)]
pub(super) struct AsPlannedExec {
    input: Plan,
    properties: Arc<PlanProperties>,
}

impl AsPlannedExec {
    /// Returns a plan with the properties of `planned` and the rows of its rewritten form.
    pub(super) fn in_place_of(planned: &Plan, rewritten: Plan) -> Plan {
        Arc::new(AsPlannedExec { input: rewritten, properties: Arc::clone(planned.properties()) })
    }
}

fn widen(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let column = |(values, field): (&ArrayRef, &FieldRef)| -> ArrayRef {
        if values.data_type() == field.data_type() {
            return Arc::clone(values);
        }
        let wide = values.as_primitive::<Decimal64Type>().unary::<_, Decimal128Type>(i128::from);
        Arc::new(wide.with_data_type(field.data_type().clone()))
    };
    let columns = batch.columns().iter().zip(schema.fields()).map(column).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    Ok(RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)?)
}

impl DisplayAs for AsPlannedExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widens = self.input.schema().fields() != self.schema().fields();
        f.write_str(if widens { "WidenExec" } else { "AsPlannedExec" })
    }
}

impl ExecutionPlan for AsPlannedExec {
    fn name(&self) -> &'static str {
        crate::distributed::ADDED_OPERATOR
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Expr) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        mut children: Vec<Plan>,
        _: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        let planned: Plan = self;
        Ok(AsPlannedExec::in_place_of(&planned, children.swap_remove(0)))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let schema = self.schema();
        let rows = self.input.execute(index, task)?.map(move |batch| widen(&batch?, &schema));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}
