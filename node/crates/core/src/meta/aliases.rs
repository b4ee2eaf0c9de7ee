//! Lets a dataflow keep its state when a `DELETE` renews a view that it contains (ADR 0023), or
//! when that view gains columns.
//!
//! The plan of the dataflow names the generation of that view. The new generation computes the same
//! rows, so it goes on under that name, its *alias*.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! state: list of (view id u64 | alias u64)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Meta;
use super::holds::Inputs;
use super::views::Views;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::ViewId;
use crate::lineage::check_ascending;

impl Meta {
    /// Returns the views below some dataflows, each with the id by which plans name it.
    pub(super) fn contained_in(&self, readers: &BTreeSet<ViewId>) -> BTreeMap<String, ViewId> {
        let readers = self.views.generations().filter(|view| readers.contains(&view.id));
        let inputs =
            readers.map(|it| Inputs::of_state(&it.definition, self.streams(), self.views()));
        let below = inputs.flat_map(|inputs| inputs.views).map(|entry| &entry.current);
        below.map(|view| (view.definition.name.clone(), view.id_in_plans())).collect()
    }

    /// Gives those of the `contained` views that were renewed their aliases, and makes the
    /// histories of `readers` accept them.
    pub(super) fn keep_readers(
        &mut self,
        readers: &BTreeSet<ViewId>,
        contained: BTreeMap<String, ViewId>,
    ) {
        for (name, alias) in contained {
            let id = self.view(&name).map(|entry| entry.current.id).filter(|id| *id != alias);
            self.views.change_each(|view| Some(view.id) == id, |view| view.alias = Some(alias));
        }
        for view in self.views.generations().filter(|view| readers.contains(&view.id)) {
            let inputs = Inputs::of_state(&view.definition, &self.streams, self.views.entries());
            if let Some(history) = Arc::make_mut(&mut self.holds).views.get_mut(&view.id) {
                Arc::make_mut(history).version.newest_view = inputs.version().newest_view;
            }
        }
    }
}

impl Views {
    /// Returns the aliases of the generations that have one.
    pub(super) fn aliases(&self) -> BTreeMap<ViewId, ViewId> {
        self.generations().filter_map(|view| Some((view.id, view.alias?))).collect()
    }

    pub(super) fn encode_aliases(&self, writer: &mut Writer) {
        let aliases = self.aliases();
        writer.count(aliases.len());
        for (id, alias) in aliases {
            writer.u64(id.0);
            writer.u64(alias.0);
        }
    }

    pub(super) fn decode_aliases(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        let mut ids = Vec::new();
        for _ in 0..reader.count(16)? {
            let id = ViewId(reader.u64()?);
            let alias = ViewId(reader.u64()?);
            if self.generations().all(|view| view.id != id) {
                return Err(Malformed::inconsistent("the alias of an unknown generation"));
            }
            self.change_each(|view| view.id == id, |view| view.alias = Some(alias));
            ids.push(id);
        }
        check_ascending(ids.into_iter())
    }
}
