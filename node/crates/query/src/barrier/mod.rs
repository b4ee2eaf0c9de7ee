//! Security barriers, which keep a user's expressions away from the rows that a policy hides.
//!
//! The optimizer merges filters, and moves filters, projections and sorts towards the scans. An
//! expression that fails there would show a hidden value in its error. A barrier stands above the
//! filter of a policy, and only `leakproof` conditions pass it, so that scans still use keys and
//! statistics. `exec` continues the barrier through physical optimization.
//!
//! Invariant: an expression from above a barrier that can fail is evaluated only on rows that have
//! come through the barrier.

mod exec;
mod leakproof;

use std::fmt;
use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchemaRef, Result};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{Expr, Extension, Filter, LogicalPlan, UserDefinedLogicalNodeCore};
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

pub(crate) use self::exec::{BarrierPlanner, RemoveBarriers};

/// A node that returns the rows of its input.
#[derive(Debug, PartialEq, Eq, PartialOrd, Hash)]
struct Barrier {
    input: LogicalPlan,
}

/// DataFusion's [`PushDownFilter`], except that only leakproof conditions pass a barrier.
#[derive(Debug)]
pub(crate) struct FilterPushdown(pub(crate) PushDownFilter);

/// Puts a barrier above a plan.
pub(crate) fn above(input: LogicalPlan) -> LogicalPlan {
    LogicalPlan::Extension(Extension { node: Arc::new(Barrier { input }) })
}

/// Returns the input of a node if the node is a barrier.
pub(crate) fn input_of(plan: &LogicalPlan) -> Option<&LogicalPlan> {
    let LogicalPlan::Extension(extension) = plan else { return None };
    extension.node.as_any().downcast_ref::<Barrier>().map(|barrier| &barrier.input)
}

impl UserDefinedLogicalNodeCore for Barrier {
    fn name(&self) -> &str {
        "SecurityBarrier"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Result<Barrier> {
        Ok(Barrier { input: inputs.swap_remove(0) })
    }

    fn necessary_children_exprs(&self, columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![columns.to_vec()])
    }

    fn supports_limit_pushdown(&self) -> bool {
        true
    }
}

impl OptimizerRule for FilterPushdown {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.0.apply_order()
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        // DataFusion's rule would merge adjacent filters and then move every term without columns.
        let mut predicates = Vec::new();
        let mut below = &plan;
        while let LogicalPlan::Filter(filter) = below {
            predicates.push(&filter.predicate);
            below = &filter.input;
        }
        let Some(input) = input_of(below) else { return self.0.rewrite(plan, config) };

        // The inner filters come first, because they may guard the outer ones.
        let terms = predicates.into_iter().rev().flat_map(split_conjunction).cloned();
        let leaking = leakproof::leaking_columns(input);
        let (moved, kept): (Vec<Expr>, Vec<Expr>) =
            terms.partition(|term| !leakproof::leaks(term, input.schema(), &leaking));
        if moved.is_empty() {
            return Ok(Transformed::no(plan));
        }
        let barrier = above(filtered(input.clone(), moved)?);
        Ok(Transformed::yes(filtered(barrier, kept)?))
    }
}

fn filtered(input: LogicalPlan, terms: Vec<Expr>) -> Result<LogicalPlan> {
    let Some(predicate) = conjunction(terms) else { return Ok(input) };
    Ok(LogicalPlan::Filter(Filter::try_new(predicate, Arc::new(input))?))
}
