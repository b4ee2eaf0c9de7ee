//! Joins new calls to a result with grouping sets, which does not show the id of a row's set.
//!
//! The keys alone are ambiguous: a null is either a value or stands for all. The sets must differ
//! in a key that has no nulls of its own, or in a column that `grouping` has computed from the id.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::conform;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{Aggregate, Expr, ExprSchemable, LogicalPlan, Projection, lit};

use super::selection::{Selection, substitute};
use super::{Extension, Replacement, columns_of};
use crate::views::dataflow::grouping_sets::{has_sets, sets_of};

impl Replacement<'_> {
    /// Returns values that identify a group: its `keys`, with columns of the result in the place of
    /// the id of its set if those suffice.
    pub(super) fn identity(
        &self,
        aggregate: &Aggregate,
        keys: &[Expr],
        shown: &Selection,
    ) -> Result<Vec<Expr>, SqlError> {
        let Some((id, others)) = keys.split_last().filter(|_| has_sets(aggregate)) else {
            return Ok(keys.to_vec());
        };
        let levels = shown.columns.iter().filter(|it| it.column_refs() == id.column_refs());
        let levels = Vec::from_iter(levels.cloned());

        let grouped = grouping_set_to_exprlist(&aggregate.group_expr)?;
        let mut signatures = Vec::new();
        for (value, set) in sets_of(aggregate, &grouped)? {
            let mut signature = Vec::new();
            for &key in &grouped {
                let may_be_null = key.nullable(aggregate.input.schema())? || !set.contains(key);
                signature.push(ScalarValue::from(may_be_null));
            }
            let substitutes = [(id.clone(), lit(value))];
            for level in &levels {
                signature.push(self.evaluate(substitute(level, &substitutes)?)?);
            }
            if signatures.contains(&signature) {
                return Ok(keys.to_vec());
            }
            signatures.push(signature);
        }
        Ok(others.iter().cloned().chain(levels).collect())
    }

    /// Returns the value of an expression without columns.
    fn evaluate(&self, constant: Expr) -> Result<ScalarValue, SqlError> {
        let nothing = DFSchema::empty();
        let one_row = conform(nothing.inner(), Vec::new(), 1)?;
        let value = self.state.create_physical_expr(constant, &nothing)?.evaluate(&one_row)?;
        Ok(ScalarValue::try_from_array(&value.into_array(1)?, 0)?)
    }
}

impl Extension {
    /// Returns the query for the [identity](Replacement::identity) of each group and the new calls.
    pub(super) fn part_with_sets(&self, identity: Vec<Expr>) -> Result<LogicalPlan, SqlError> {
        let groups = self.new_part()?;
        let calls = columns_of(groups.schema()).split_off(self.key_count());
        let named = identity.into_iter().enumerate().map(|(at, it)| it.alias(format!("key {at}")));
        let values = named.chain(calls).collect();
        Ok(LogicalPlan::Projection(Projection::try_new(values, Arc::new(groups))?))
    }
}
