//! Reads one group of a fold as plain values.

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use futures::FutureExt;

use super::ValueRows;
use crate::context::plan_cache::CachedPlan;
use crate::context::result::are_plain_rows;
use crate::context::{Context, QueryResult};
use crate::host::{Freshness, quarantine_notice};

impl CachedPlan {
    /// Runs a lookup. Returns `None` unless it is current, and its result is one plain group.
    pub(crate) async fn run_group(
        &self,
        context: &Context,
        parameters: &[Parameter],
        freshness: &Freshness,
    ) -> Result<Option<QueryResult>, SqlError> {
        let bound = self.lookup.as_ref().and_then(|lookup| {
            let plan = lookup.group.as_ref().filter(|plan| are_plain_rows(&[], &plan.schema))?;
            Some((plan, plan.bind(&lookup.values(parameters)?)?))
        });
        let Some((plan, (key, encoded))) = bound else { return Ok(None) };
        let catalog = context.host.catalog();
        let read = context.host.read_group(&self.view, freshness, &plan.read, &encoded).await;
        if context.outdated(&catalog, self.view.definition.folds.as_slice()).await?.is_some() {
            return Ok(None);
        }
        let Some(read) = read? else { return Ok(None) };
        let rows = Vec::from_iter(read.aggregates.map(|aggregates| plan.row(&key, &aggregates)));
        if !are_plain_rows(&rows, &plan.schema) {
            return Ok(None);
        }
        Ok(Some(self.result_of_values(
            context,
            &plan.schema,
            rows,
            read.frontier,
            read.quarantined,
        )))
    }

    /// Runs a linearizable lookup outside a transaction. Returns `None` if it would have to wait,
    /// and after an error.
    pub(crate) fn try_values(
        &self,
        context: &Context,
        parameters: &[Parameter],
    ) -> Option<ValueRows> {
        let lookup = self.lookup.as_ref()?;
        let plan = lookup.group.as_ref()?;
        let (key, encoded) = plan.bind(&lookup.values(parameters)?)?;
        let catalog = context.host.catalog();
        let read = context.host.try_read_group(&self.view, &plan.read, &encoded)?;

        // The group may include a transaction whose deletion has ended the view's generation.
        let definition = &self.view.definition;
        let outdated = context.outdated(&catalog, definition.folds.as_slice()).now_or_never();
        if !matches!(outdated, Some(Ok(None))) {
            return None;
        }
        let mut notices = Vec::from_iter(quarantine_notice(&definition.name, read.quarantined));
        notices.extend(context.host.source_notices(&[&self.stream]));
        let row = read.aggregates.map(|aggregates| plan.row(&key, &aggregates));
        Some(ValueRows { rows: Vec::from_iter(row), notices })
    }
}
