//! The cache of compiled views.
//!
//! A view's plan depends on the columns of the views that it reads. An entry is therefore valid
//! only for the generations of those views that it was compiled against.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use alluvium_core::ids::ViewId;
use alluvium_core::view::{View, ViewCatalog};

/// Compiled views of type `T`, by generation.
#[derive(Debug)]
pub(super) struct Cache<T> {
    entries: Mutex<BTreeMap<ViewId, Entry<T>>>,
}

#[derive(Debug)]
struct Entry<T> {
    /// The query changes within a generation if a view that it reads is renamed.
    query: String,
    inputs: BTreeSet<ViewId>,
    compiled: Arc<T>,
}

impl<T> Cache<T> {
    pub(super) fn new() -> Cache<T> {
        Cache { entries: Mutex::default() }
    }

    pub(super) fn get(&self, view: &View, views: &ViewCatalog) -> Option<Arc<T>> {
        let inputs = inputs(view, views);
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let entry = entries.get(&view.id)?;
        let is_valid = entry.inputs == inputs && entry.query == view.definition.query;
        is_valid.then(|| Arc::clone(&entry.compiled))
    }

    /// Adds an entry, and removes those of generations that `views` no longer has.
    pub(super) fn insert(&self, view: &View, views: &ViewCatalog, compiled: Arc<T>) {
        let generations =
            views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
        let known: BTreeSet<ViewId> = generations.map(|view| view.id).collect();
        let entry =
            Entry { query: view.definition.query.clone(), inputs: inputs(view, views), compiled };
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|id, _| known.contains(id));
        entries.insert(view.id, entry);
    }
}

/// Returns the current generations of the views that `view` reads, directly or through others.
fn inputs(view: &View, views: &ViewCatalog) -> BTreeSet<ViewId> {
    let mut inputs = BTreeSet::new();
    let mut left: Vec<&String> = view.definition.reads.iter().collect();
    while let Some(name) = left.pop() {
        if let Some(entry) = views.get(name)
            && inputs.insert(entry.current.id)
        {
            left.extend(&entry.current.definition.reads);
        }
    }
    inputs
}
