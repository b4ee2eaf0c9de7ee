//! Rewrites a query so that it reads the result of its predecessor, which has the rows whose groups
//! a horizon has freed. The new calls of one aggregate are joined to that result.

use std::sync::Arc;

use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, Filter, LogicalPlan, Projection, Sort, ident};

use super::selection::{Selection, Substitutes, sorted, substitute_all};
use super::sessions::{FinalSessions, with_last_time};
use super::{Extension, Replacement, Rewritten, columns_of, left_join, named_like};
use crate::views::dataflow::grouping_sets::has_sets;
use crate::views::dataflow::optimize;
use crate::views::dataflow::parts::{Part, Parts, Reading};

impl Replacement<'_> {
    /// Returns the query over the former result, unless that lacks rows or values which it needs.
    /// Only the aggregate with this number may have new calls. `parts` has the predecessor's.
    pub fn over_result(
        &self,
        mut parts: Parts,
        number: usize,
    ) -> Result<Option<Rewritten>, SqlError> {
        // Find out what the former result shows, and keep it.
        let extension = &self.pairing.extensions[number];
        let Some(shown) = self.shown(extension)? else { return Ok(None) };
        let columns = columns_of(&extension.aggregate.schema);
        let (keys, calls) = columns.split_at(extension.key_count());
        let identity = self.identity(&extension.aggregate, keys, &shown)?;
        let keys: Option<Vec<usize>> = identity.iter().map(|key| shown.column_with(key)).collect();
        let Some(result) = self.keep_result(extension, &shown, keys.as_deref(), &mut parts)? else {
            return Ok(None);
        };
        let mut rows = parts.scan(result)?;
        let stored = columns_of(rows.schema());
        let mut substitutes =
            Substitutes::from_iter(shown.columns.iter().cloned().zip(stored.clone()));
        substitutes.retain(|(expr, _)| expr.any_column_refs() || has_subquery(expr));

        // The new calls can be joined only if it shows all keys.
        if extension.sources.contains(&None) {
            let Some(mut keys) = keys else { return Ok(None) };
            let plan = if let Reading::Sessions(_) = parts.reading {
                keys.push(stored.len() - 1);
                let shows_all = shown.conditions.is_empty() && parts.cut.quarantined == 0;
                let finals = match self.options.retention {
                    Some(_) => FinalSessions::WithLastTimes,
                    None if shows_all => FinalSessions::Complete,
                    None => FinalSessions::Incomplete,
                };
                extension.part_in_kept_sessions(&parts, &keys, finals)?
            } else if has_sets(&extension.aggregate) {
                extension.part_with_sets(identity)?
            } else if extension.session().is_none() {
                extension.new_part()?
            } else {
                self.part_with_stored_events(extension, &parts)?
            };
            let plan = optimize(self.state, plan, self.options)?;
            let new = parts.push(Part { plan, origin: None });
            let scan = parts.scan(new)?;
            for (index, value) in extension.added().zip(&columns_of(scan.schema())[keys.len()..]) {
                substitutes.push((calls[index].clone(), extension.or_empty(index, value)?));
            }
            let keys = Vec::from_iter(keys.iter().map(|key| stored[*key].clone()));
            rows = left_join(rows, &keys, scan)?;
        }
        let query = self.over(extension, &shown, rows, &substitutes)?;
        Ok(query.map(|query| Rewritten { query, parts, extended: vec![number] }))
    }

    /// Describes the former result by the columns of the new aggregate.
    fn shown(&self, extension: &Extension) -> Result<Option<Selection>, SqlError> {
        let Some(former) = extension.former else { return Ok(None) };
        let former = &self.pairing.formers[former];
        let mut columns = columns_of(&extension.aggregate.schema);
        let calls = columns.split_off(extension.key_count());
        for source in 0..former.aggr_expr.len() {
            let index = extension.sources.iter().position(|it| *it == Some(source));
            let Some(index) = index else { return Ok(None) };
            columns.push(calls[index].clone());
        }
        Selection::of(self.former_query, former, &columns)
    }

    /// Adds the former query as the last kept part, if it can be one, and returns its number.
    fn keep_result(
        &self,
        extension: &Extension,
        shown: &Selection,
        keys: Option<&[usize]>,
        parts: &mut Parts,
    ) -> Result<Option<usize>, SqlError> {
        // The last times of sessions can be added only where no later operator stores them.
        let has_retention = self.options.retention.is_some();
        let knows_sessions = extension.session().is_some() && shown.stages.is_empty();
        let query = &self.former_stored.query;
        let sessions = if knows_sessions { with_last_time(query)?.zip(keys) } else { None };

        // Otherwise only the rows of an outlet at the result can move to another.
        let has_outlet = has_retention || self.options.emit_final_after.is_some();
        let (plan, reading) = match sessions {
            Some((plan, keys)) => (plan, Reading::Sessions(keys.to_vec())),
            None if matches!(parts.reading, Reading::Sessions(_)) => return Ok(None),
            None if has_outlet && !self.former_plan.graph.ends_with_outlet() => return Ok(None),
            None => (query.clone(), Reading::Result),
        };

        let number = parts.push(Part { plan, origin: None });
        parts.kept = parts.all.len();
        parts.reading = reading;
        Ok(Some(number))
    }

    /// Returns the query over `rows`, which have passed the stages and conditions of `shown`.
    fn over(
        &self,
        extension: &Extension,
        shown: &Selection,
        rows: LogicalPlan,
        substitutes: &[(Expr, Expr)],
    ) -> Result<Option<LogicalPlan>, SqlError> {
        // Find the last node that has just those stages.
        let columns = columns_of(&extension.aggregate.schema);
        let mut above = Vec::new();
        let mut node = self.query;
        let mut wanted = loop {
            let found = Selection::of(node, &extension.aggregate, &columns)?;
            if let Some(found) = found.filter(|found| found.stages == shown.stages) {
                break found;
            }
            let [input] = node.inputs()[..] else { return Ok(None) };
            above.push(node);
            node = input;
        };
        if above.iter().any(|node| node.expressions().iter().any(has_subquery))
            || shown.conditions.iter().any(|condition| !wanted.conditions.contains(condition))
            || !wanted.has_names_of(shown)
        {
            return Ok(None);
        }
        wanted.conditions.retain(|condition| !shown.conditions.contains(condition));

        // A result keeps only the leading sort keys that are among its columns.
        if above.is_empty() {
            let kept = wanted.order.iter().take_while(|key| wanted.columns.contains(&key.expr));
            wanted.order.truncate(kept.count());
        }

        // Compute the same from the rows, and put the other nodes back on top.
        let Some(mut plan) = select(&wanted, node.schema(), rows, substitutes)? else {
            return Ok(None);
        };
        for node in above.into_iter().rev() {
            plan = node.clone().map_children(|_| Ok(Transformed::yes(plan.clone())))?.data;
        }
        Ok(Some(plan))
    }
}

/// Applies the conditions, columns and order of a selection to rows, if those have all its values.
pub(super) fn select(
    wanted: &Selection,
    schema: &DFSchema,
    mut rows: LogicalPlan,
    substitutes: &[(Expr, Expr)],
) -> Result<Option<LogicalPlan>, SqlError> {
    let columns = substitute_all(&wanted.columns, substitutes)?;
    let conditions = substitute_all(&wanted.conditions, substitutes)?;
    let mut order = sorted(&wanted.order, substitutes)?;
    let is_known = |expr: &Expr| {
        !has_subquery(expr) && expr.column_refs().into_iter().all(|it| rows.schema().has_column(it))
    };
    if !columns.iter().chain(&conditions).chain(order.iter().map(|key| &key.expr)).all(is_known) {
        return Ok(None);
    }
    if let Some(condition) = conjunction(conditions) {
        rows = LogicalPlan::Filter(Filter::try_new(condition, Arc::new(rows))?);
    }

    // Sort by columns, because only those give the result its stored order.
    let names = columns_of(schema);
    let mut computed = named_like(columns.clone(), schema);
    for key in &mut order {
        if let Some(column) = columns.iter().position(|it| *it == key.expr) {
            key.expr = names[column].clone();
        } else {
            let name = format!("sort key {}", computed.len());
            computed.push(std::mem::replace(&mut key.expr, ident(&name)).alias(name));
        }
    }
    rows = LogicalPlan::Projection(Projection::try_new(computed, Arc::new(rows))?);
    if !order.is_empty() {
        rows = LogicalPlan::Sort(Sort { expr: order, input: Arc::new(rows), fetch: None });
    }
    Ok(Some(LogicalPlan::Projection(Projection::try_new(names, Arc::new(rows))?)))
}
