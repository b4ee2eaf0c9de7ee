//! Chooses the build sides of joins, with estimates for the operators that generate rows.
//!
//! DataFusion has none for a series, an `unnest` or a recursive query, and would build on a stream
//! instead. The estimates last only for this choice, because later rules look for those operators.
//! `worst_case` then corrects the choices that could exhaust the memory.

mod worst_case;

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::functions_table::generate_series::GenericSeriesState;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::join_selection::JoinSelection;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::memory::LazyMemoryExec;
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::statistics::{StatisticsArgs, StatisticsContext};
use datafusion::physical_plan::unnest::UnnestExec;

use crate::scan::estimated::{with_row_estimate, without_row_estimate};

type Plan = Arc<dyn ExecutionPlan>;

/// The assumed length of a list, as in PostgreSQL.
const LIST_ITEMS: usize = 10;

/// The assumed rows of a recursive query for each row of its first term.
const RECURSIVE_ROWS: usize = 100;

/// Takes the place of DataFusion's [`JoinSelection`].
#[derive(Debug)]
pub(crate) struct JoinSides {
    /// The memory that one statement may take.
    pub memory_bytes: usize,
}

impl PhysicalOptimizerRule for JoinSides {
    fn name(&self) -> &str {
        "join_selection"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        // A plan without a join needs no estimates.
        if !plan.exists(|plan| Ok(plan.children().len() == 2))? {
            return JoinSelection::new().optimize(plan, config);
        }
        let estimated = plan.transform_up(|plan| {
            Ok(match generated_rows(&plan) {
                Some(row_count) => Transformed::yes(with_row_estimate(plan, row_count)),
                None => Transformed::no(plan),
            })
        });
        let chosen = JoinSelection::new().optimize(estimated.data()?, config)?;
        let chosen = worst_case::build_on_what_fits(chosen, self.memory_bytes, config)?;
        let unwrapped = chosen.transform_up(|plan| {
            let inner = without_row_estimate(&plan).filter(|inner| generates_rows(inner)).cloned();
            Ok(inner.map_or(Transformed::no(plan), Transformed::yes))
        });
        unwrapped.data()
    }
}

fn generates_rows(plan: &Plan) -> bool {
    plan.is::<LazyMemoryExec>() || plan.is::<UnnestExec>() || plan.is::<RecursiveQueryExec>()
}

/// Estimates the rows of an operator that [`generates_rows`].
fn generated_rows(plan: &Plan) -> Option<usize> {
    if let Some(series) = plan.downcast_ref::<LazyMemoryExec>() {
        let generator = series.generators().first()?.read();
        let series = generator.as_any().downcast_ref::<GenericSeriesState<i64>>()?;
        let steps =
            series.end().abs_diff(*series.start()).checked_div(series.step().unsigned_abs());
        return Some(usize::try_from(steps?).ok()?.saturating_add(1));
    }
    let (input, factor) = match plan.downcast_ref::<RecursiveQueryExec>() {
        Some(recursive) => (recursive.static_term(), RECURSIVE_ROWS),
        None => (plan.downcast_ref::<UnnestExec>()?.input(), LIST_ITEMS),
    };
    Some(expected_rows(input)?.saturating_mul(factor))
}

fn expected_rows(plan: &Plan) -> Option<usize> {
    let known = StatisticsContext::new().compute(plan.as_ref(), &StatisticsArgs::new()).ok()?;
    known.num_rows.get_value().copied()
}
