//! Decides whether a new dataflow reads the changes of the views below it, or contains them.
//!
//! It contains them only if it needs something that their changes do not have: the rows that a
//! retention has dropped, or the watermarks of their events.

use std::sync::Arc;

use alluvium_core::meta::holds::Inputs;
use alluvium_core::meta::version::SHARED_STATE;
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{ViewCatalog, ViewDefinition};
use alluvium_dataflow::bound::StateBound;
use alluvium_sql::error::SqlError;

use crate::context::Context;
use crate::views::CompiledView;

/// What the decision for one statement depends on.
pub(super) struct Layers<'a> {
    pub context: &'a Context,
    pub streams: &'a StreamCatalog,
    pub views: &'a ViewCatalog,
    /// True if the statement itself has `dataflow = true`.
    pub asks_for_dataflow: bool,
}

impl Layers<'_> {
    /// Compiles a definition in the way that suits it.
    pub fn compile(&self, definition: &ViewDefinition) -> Result<Arc<CompiledView>, SqlError> {
        let compile = |layered| {
            let mut definition = definition.clone();
            definition.options.layered = layered;
            self.context.compiler.compile(&definition, self.streams, self.views)
        };
        let former = self.former_choice(&definition.name);
        if self.context.host.cluster_version() < SHARED_STATE || former == Some(false) {
            return compile(false);
        }
        let Ok(layered) = compile(true) else { return compile(false) };
        if former.is_some() || layered.dataflow.iter().all(|plan| !plan.is_layered()) {
            return Ok(layered);
        }

        let has_horizon = definition.options.horizon_delay().is_some();
        let outlasts_rows = (has_horizon || self.asks_for_dataflow) && self.drops_rows(&layered);
        if (outlasts_rows || has_horizon)
            && let Ok(contained) = compile(false)
            && (outlasts_rows || unbounded(&contained) < unbounded(&layered))
        {
            return Ok(contained);
        }
        Ok(layered)
    }

    /// Returns whether the replaced view is layered, if it has a history that an heir may keep.
    fn former_choice(&self, name: &str) -> Option<bool> {
        let view = &self.views.get(name)?.current;
        self.context.host.view_holds()?.lost(view.id).map(|_| view.definition.options.layered)
    }

    /// Returns true if a dataflow below a view has a retention.
    fn drops_rows(&self, view: &CompiledView) -> bool {
        let below = Inputs::of(&view.reads, self.streams, self.views).views;
        let mut options = below.iter().map(|entry| &entry.current.definition.options);
        options.any(|options| options.dataflow && options.retention.is_some())
    }
}

/// Counts the operators of a dataflow whose state nothing bounds.
fn unbounded(view: &CompiledView) -> usize {
    let bounds = view.dataflow.iter().flat_map(|plan| &plan.bounds[..plan.graph.nodes.len()]);
    bounds.filter(|bound| **bound == Some(StateBound::Nothing)).count()
}
