//! The cache of compiled views.
//!
//! A view's plan depends on the columns of the tables that it reads. An entry is therefore valid
//! only for the generations of views and the versions of streams that it was compiled against.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use parking_lot::Mutex;

/// Compiled views of type `T`, by generation.
#[derive(Debug)]
pub(super) struct Cache<T> {
    entries: Mutex<BTreeMap<ViewId, Entry<T>>>,
}

#[derive(Debug)]
struct Entry<T> {
    /// It changes within a generation with its indexes, or if a table that it reads is altered.
    definition: ViewDefinition,
    /// It changes when a plan is stored.
    next_plan_number: u32,
    inputs: Inputs,
    compiled: Arc<T>,
}

/// The tables that a view reads, directly or through other views.
#[derive(Debug, Default, PartialEq, Eq)]
struct Inputs {
    /// The current generation of each view. A dataflow that reads its changes has its plan.
    views: BTreeMap<ViewId, Arc<View>>,
    /// The schema version of each stream.
    streams: BTreeMap<StreamId, u32>,
}

impl<T> Cache<T> {
    pub(super) fn new() -> Cache<T> {
        Cache { entries: Mutex::default() }
    }

    pub(super) fn get(
        &self,
        view: &View,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Option<Arc<T>> {
        let inputs = inputs(view, streams, views);
        let entries = self.entries.lock();
        let entry = entries.get(&view.id)?;
        let is_valid = entry.inputs == inputs
            && entry.definition == view.definition
            && entry.next_plan_number == view.next_plan_number();
        is_valid.then(|| Arc::clone(&entry.compiled))
    }

    /// Adds an entry, and removes those of generations that `views` no longer has.
    pub(super) fn insert(
        &self,
        view: &View,
        streams: &StreamCatalog,
        views: &ViewCatalog,
        compiled: Arc<T>,
    ) {
        let generations =
            views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
        let known: BTreeSet<ViewId> = generations.map(|view| view.id).collect();
        let entry = Entry {
            definition: view.definition.clone(),
            next_plan_number: view.next_plan_number(),
            inputs: inputs(view, streams, views),
            compiled,
        };
        let mut entries = self.entries.lock();
        entries.retain(|id, _| known.contains(id));
        entries.insert(view.id, entry);
    }
}

fn inputs(view: &View, streams: &StreamCatalog, views: &ViewCatalog) -> Inputs {
    let mut inputs = Inputs::default();
    let mut left: Vec<&String> = view.definition.reads.iter().collect();
    while let Some(name) = left.pop() {
        if let Some(stream) = streams.get(name) {
            inputs.streams.insert(stream.id, stream.definition.schema.version());
        } else if let Some(entry) = views.get(name)
            && inputs.views.insert(entry.current.id, Arc::clone(&entry.current)).is_none()
        {
            left.extend(&entry.current.definition.reads);
        }
    }
    inputs
}
