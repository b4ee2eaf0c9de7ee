//! The plans with which the query engine computes what a dataflow must hold, for `AUDIT VIEW`.
//!
//! The first reference is the view's query itself. A correct dataflow can differ from it in three
//! ways, which the second reference removes:
//!
//! - SQL leaves the order of rows that tie open, and a dataflow fixes it ([`choices`]).
//! - A query rounds a sum of doubles at each addition, and a dataflow once ([`exact_sum`]).
//! - A query fails on a row that a dataflow leaves out ([`failures`]).
//!
//! [`certainty`] says what the second reference still leaves open. Both run on DataFusion's
//! operators, and on none of a dataflow's.

mod certainty;
mod choices;
pub(crate) mod exact_sum;
mod failures;

use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{View, ViewCatalog};
use alluvium_dialect::original::{scalar_subquery, set_operations};
use alluvium_sql::error::SqlError;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;

use super::clock::{self, SharedTime};
use super::inline::{Inlined, inline};
use super::prepare::prepare;
use super::windows::divide;
use crate::views::{ViewCompiler, window_rewrite};

pub(crate) use self::certainty::{Certainty, has_floats};

/// The query of a dataflow, over placeholders of streams.
pub(crate) struct Reference {
    query: LogicalPlan,
    /// The value of `now()` in the query. It must be set before a plan runs.
    pub time: SharedTime,
}

/// A plan that makes the same choices as the dataflow. It is optimized, and must run as it is.
pub(crate) struct SettledPlan {
    pub plan: LogicalPlan,
    /// The certainty of each column, or `None` if it is open which rows the result has.
    pub columns: Option<Vec<Certainty>>,
    /// False if the query has only one right result, unless it fails.
    pub has_choices: bool,
}

impl Reference {
    /// Returns the query of a view, with the views that it reads replaced by their queries.
    pub(crate) fn of(
        view: &View,
        compiler: &ViewCompiler,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<Reference, SqlError> {
        let compiled = compiler.compiled(view, streams, views)?;
        let (query, _) = inline(compiled.plan.query(), &|name| {
            let unknown = || SqlError::unknown_stream(name, std::iter::empty());
            let view = views.get(name).ok_or_else(unknown)?.current.clone();
            let below = compiler.compiled(&view, streams, views)?;
            let query = below.plan.query().clone();
            Ok(Inlined { view, query, is_outdated: below.is_outdated, mirrored: None })
        })?;
        Reference::new(query)
    }

    /// Takes a query that reads only streams and the inputs of a dataflow.
    pub(crate) fn new(query: LogicalPlan) -> Result<Reference, SqlError> {
        let time = SharedTime::default();
        Ok(Reference { query: clock::bind(query, &time)?, time })
    }

    pub(crate) fn column_names(&self) -> impl Iterator<Item = String> {
        self.query.schema().fields().iter().map(|field| field.name().clone())
    }

    /// Returns the plan of a statement that has the text of the query.
    pub(crate) fn as_written(&self) -> Result<LogicalPlan, SqlError> {
        as_statement(&self.query)
    }

    /// Returns the second reference.
    pub(crate) fn settled(
        &self,
        state: &SessionState,
        view: &View,
    ) -> Result<SettledPlan, SqlError> {
        // Ties are ordered by the columns that the optimizer keeps, so start from the same plan.
        let mut plan = prepare(state, self.query.clone())?;
        if view.definition.options.divides_windows {
            plan = divide(plan, state)?;
        }
        let settled = choices::settle(plan)?;
        let columns = certainty::of_columns(&settled.data);
        let is_certain = |columns: &Vec<Certainty>| columns.iter().all(Certainty::is_exact);
        let has_choices = settled.transformed || !columns.as_ref().is_some_and(is_certain);
        Ok(SettledPlan { plan: failures::leave_out(settled.data, state)?, columns, has_choices })
    }
}

/// Gives the query of a view the rewrites that a statement gets.
pub(crate) fn as_statement(query: &LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let plan = window_rewrite::rewrite(query.clone())?;
    scalar_subquery::rewrite(set_operations::rewrite(plan)?)
}
