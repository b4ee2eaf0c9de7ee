//! Decides whether a dataflow reads the changes of the views below it (ADR 0026).
//!
//! Such a dataflow can be built again from their rows at any time, so it needs no
//! [history](super::holds). It must therefore read no stream itself, and keep nothing that the
//! horizon of a view has dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::stream::Stream;
use crate::view::{ViewDefinition, ViewEntry};

/// Returns true if a dataflow reads the changes of the views with state below it.
#[must_use]
pub fn is_layered(
    definition: &ViewDefinition,
    streams: &BTreeMap<String, Arc<Stream>>,
    views: &BTreeMap<String, ViewEntry>,
) -> bool {
    let is_whole = |view: &ViewDefinition| {
        let options = &view.options;
        options.sharding.is_none() && (view.folds.is_some() || options.horizon_delay().is_none())
    };
    if !definition.options.layered || !is_whole(definition) {
        return false;
    }
    let mut has_input = false;
    let mut seen = BTreeSet::new();
    let mut left = Vec::from_iter(&definition.reads);
    while let Some(name) = left.pop() {
        match views.get(name).map(|entry| &entry.current.definition) {
            _ if !seen.insert(name) => {}
            Some(view) if !view.has_state() => left.extend(&view.reads),
            Some(view) if is_whole(view) => has_input = true,
            None if streams.get(name).is_some_and(|it| it.definition.schema.is_table()) => {}
            Some(_) | None => return false,
        }
    }
    has_input
}
