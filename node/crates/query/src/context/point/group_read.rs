//! Reads one group of a fold as plain values, on the statement's own thread.

use alluvium_sql::parser::parameters::Parameter;
use futures::FutureExt;

use super::ValueRows;
use crate::context::Context;
use crate::context::plan_cache::CachedPlan;
use crate::host::quarantine_notice;

impl CachedPlan {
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
