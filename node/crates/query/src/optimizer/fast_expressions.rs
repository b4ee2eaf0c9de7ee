//! Faster evaluation of filters over segments.
//!
//! For `a AND b`, DataFusion copies all columns of the rows that pass `a` before it evaluates `b`.
//! That costs more than comparing numbers or [short texts](ListedTexts). Such comparisons therefore
//! move into their own filter, which evaluates each of them on every row. The remaining predicates
//! see only the rows that pass it. A date that is compared with a timestamp, as in
//! `day < DATE '…' + INTERVAL '…'`, is compared with a date instead of being converted.
//!
//! Invariant: results equal DataFusion's. Only expressions that cannot fail are evaluated on
//! additional rows.

use std::fmt;
use std::sync::Arc;

use alluvium_formats::calendar::MICROS_PER_DAY;
use alluvium_sql::tree::Tree;
use arrow::array::{AsArray, RecordBatch};
use arrow::compute::and_kleene;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, Operator};
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal, lit};
use datafusion::physical_expr::{PhysicalExpr, conjunction, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};

use super::as_planned::AsPlannedExec;
use super::listed_texts::ListedTexts;
use crate::scan::table::reads_segments;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Substitutes [`FastExpr`] in filters.
#[derive(Debug)]
pub(crate) struct FastExpressions;

impl PhysicalOptimizerRule for FastExpressions {
    fn name(&self) -> &str {
        "FastExpressions"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        if !reads_segments(&plan)? {
            return Ok(plan);
        }
        plan.transform_up(|plan| {
            let changed = plan.downcast_ref().map(comparisons_first).transpose()?.flatten();
            let Some(changed) = changed else { return Ok(Transformed::no(plan)) };

            // A window may rely on a column being constant, which the new filter does not show.
            let has_equalities = !plan.properties().equivalence_properties().eq_group().is_empty();
            let kept = has_equalities.then(|| AsPlannedExec::in_place_of(&plan, changed.clone()));
            Ok(Transformed::yes(kept.unwrap_or(changed)))
        })
        .data()
    }
}

fn comparisons_first(filter: &FilterExec) -> Result<Option<Plan>> {
    let schema = filter.input().schema();
    let terms = split_conjunction(filter.predicate());
    let faster = |term: &Expr| as_dates(term, &schema).or_else(|| ListedTexts::of(term, &schema));
    let has_faster = terms.iter().any(|it| faster(it).is_some());
    let all = terms.into_iter().map(|it| faster(it).unwrap_or_else(|| Arc::clone(it)));
    let (cheap, others): (Vec<_>, Vec<_>) =
        all.partition(|it| it.is::<ListedTexts>() || compares_numbers(it, &schema));
    if cheap.len() < 2 && !has_faster {
        return Ok(None);
    }
    let both = |left, right| -> Expr {
        Arc::new(FastExpr { plain: BinaryExpr::new(left, Operator::And, right) })
    };
    let cheap = cheap.into_iter().reduce(both).expect("there is a comparison");
    let last = FilterExecBuilder::from(filter);
    let last = if others.is_empty() {
        last.with_predicate(cheap)
    } else {
        let first = FilterExec::try_new(cheap, Arc::clone(filter.input()))?;
        last.with_input(Arc::new(first)).with_predicate(conjunction(others))
    };
    Ok(Some(Arc::new(last.build()?)))
}

/// Rewrites an inequality between a date column and a timestamp without a time zone.
fn as_dates(expr: &Expr, schema: &Schema) -> Option<Expr> {
    let comparison = expr.downcast_ref::<BinaryExpr>()?;
    let date = comparison.left().downcast_ref::<CastExpr>()?.expr();
    let time = comparison.right().downcast_ref::<Literal>()?.value();
    let ScalarValue::TimestampMicrosecond(Some(micros), None) = *time else { return None };
    let day = micros.div_euclid(MICROS_PER_DAY);
    let day = match comparison.op() {
        Operator::LtEq | Operator::Gt => day,
        Operator::Lt | Operator::GtEq => day + i64::from(micros % MICROS_PER_DAY != 0),
        _ => return None,
    };
    let day = lit(ScalarValue::Date32(Some(day.try_into().ok()?)));
    (date.is::<Column>() && date.data_type(schema).ok()? == DataType::Date32)
        .then(|| Arc::new(BinaryExpr::new(Arc::clone(date), *comparison.op(), day)) as Expr)
}

/// Returns true for a comparison of numeric columns or literals, including times and dates.
fn compares_numbers(expr: &Expr, schema: &Schema) -> bool {
    use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    let is_number = |side: &Expr| {
        (side.is::<Column>() || side.is::<Literal>())
            && side.data_type(schema).is_ok_and(|data_type| data_type.is_primitive())
    };
    expr.downcast_ref::<BinaryExpr>().is_some_and(|it| {
        matches!(it.op(), Eq | NotEq | Lt | LtEq | Gt | GtEq)
            && is_number(it.left())
            && is_number(it.right())
    })
}

/// An `AND` that evaluates both operands on every row.
#[derive(Debug, PartialEq, Eq, Hash)]
struct FastExpr {
    plain: BinaryExpr,
}

impl PhysicalExpr for FastExpr {
    fn data_type(&self, input_schema: &Schema) -> Result<DataType> {
        self.plain.data_type(input_schema)
    }

    fn nullable(&self, input_schema: &Schema) -> Result<bool> {
        self.plain.nullable(input_schema)
    }

    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        let (left, right) =
            (self.plain.left().evaluate(batch)?, self.plain.right().evaluate(batch)?);
        let rows = batch.num_rows();
        let (left, right) = (left.into_array(rows)?, right.into_array(rows)?);
        Ok(ColumnarValue::Array(Arc::new(and_kleene(left.as_boolean(), right.as_boolean())?)))
    }

    fn children(&self) -> Vec<&Expr> {
        self.plain.children()
    }

    /// Drops the wrapper, because the new children may have different types.
    fn with_new_children(self: Arc<Self>, children: Vec<Expr>) -> Result<Expr> {
        Arc::new(self.plain.clone()).with_new_children(children)
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.plain.fmt_sql(f)
    }
}

impl fmt::Display for FastExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.plain.fmt(f)
    }
}
