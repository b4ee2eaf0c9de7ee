//! Rewrites a query that has the rows and columns of its predecessor, and further columns that
//! follow from those. They are computed from the former result, and so cover its whole history.

use std::sync::Arc;

use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use datafusion::logical_expr::utils::find_window_exprs;
use datafusion::logical_expr::{LogicalPlan, Window, ident};

use super::result::select;
use super::selection::{Selection, Substitutes, sorted, substitute_all};
use super::{Replacement, Rewritten, columns_of};
use crate::views::dataflow::parts::{Part, Parts, Reading};
use crate::views::dataflow::windows::same_window;

impl Replacement<'_> {
    /// Returns the query over the former result, if it has that form.
    pub fn over_rows(&self, mut parts: Parts) -> Result<Option<Rewritten>, SqlError> {
        let both = Selection::of_rows(self.former_query)?.zip(Selection::of_rows(self.query)?);
        let Some(((shown, former_rows), (mut wanted, rows))) = both else { return Ok(None) };

        // The rows of an outlet at the result move to the view's own, so it must have one.
        let has_outlet =
            self.options.retention.is_some() || self.options.emit_final_after.is_some();
        let graph = &self.former_plan.graph;
        let keeps_outlet =
            if has_outlet { graph.ends_with_outlet() } else { graph.path_from_outlet().is_none() };
        if former_rows != rows
            || !wanted.has_names_of(&shown)
            || shown.columns.iter().any(|column| !wanted.columns.contains(column))
            || matches!(parts.reading, Reading::Sessions(_))
            || !keeps_outlet
        {
            return Ok(None);
        }

        // Keep the former plan, and express the query by its columns.
        let result = parts.push(Part { plan: self.former_stored.query.clone(), origin: None });
        parts.kept = parts.all.len();
        parts.reading = Reading::Result;
        let mut rows = parts.scan(result)?;
        let mut stored =
            Substitutes::from_iter(shown.columns.into_iter().zip(columns_of(rows.schema())));
        stored.retain(|(expr, _)| expr.any_column_refs() || has_subquery(expr));
        let kept = wanted.order.iter().take_while(|key| wanted.columns.contains(&key.expr)).count();
        wanted.order = sorted(&wanted.order[..kept], &stored)?;
        wanted.columns = substitute_all(&wanted.columns, &stored)?;

        // A new window function needs all rows. Under a retention, each copy has dropped others.
        let calls = find_window_exprs(&wanted.columns);
        let mut read = calls.iter().flat_map(|call| call.column_refs());
        if !read.all(|column| rows.schema().has_column(column))
            || (!calls.is_empty() && self.options.retention.is_some())
        {
            return Ok(None);
        }
        let mut computed = Substitutes::new();
        for run in calls.chunk_by(same_window) {
            let named = run.iter().map(|call| {
                let name = format!("function {}", computed.len() + 1);
                computed.push((call.clone(), ident(&name)));
                call.clone().alias(name)
            });
            rows = LogicalPlan::Window(Window::try_new(named.collect(), Arc::new(rows))?);
        }
        let query = select(&wanted, self.query.schema(), rows, &computed)?;
        Ok(query.map(|query| Rewritten { query, parts, extended: Vec::new() }))
    }
}
