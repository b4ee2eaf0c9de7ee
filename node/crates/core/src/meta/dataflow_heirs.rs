//! The command that replaces a dataflow with a generation which inherits its state (ADR 0024).
//!
//! Until the switch, any node can derive that state from its copy of the predecessor. The catalog
//! therefore releases none of the view's events, and lets no `DELETE` change the predecessor. It
//! switches only once every holder has flushed its copy, because the former ones then go.
//!
//! Layout, in the notation of [`crate::codec`], [`crate::lineage`] and [`super::holds_codec`]:
//!
//! ```text
//! lineage | created_at i64 | view definition | starts: positions | command of `stored_plans`
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use super::erasures::Erasure;
use super::holds::{History, Inputs, Positions};
use super::holds_codec::{decode_positions, encode_positions};
use super::view_codec::{decode_view_definition, encode_view_definition};
use super::views::CreateView;
use super::{Meta, MetaOutcome, StorePlan};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::ViewId;
use crate::lineage::Lineage;
use crate::time::Time;
use crate::view::{ViewDefinition, ViewEntry};

/// The replacement of a dataflow that keeps its history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataflowHeir {
    /// The lineage of the new generation.
    pub lineage: Lineage,
    /// Its definition.
    pub definition: ViewDefinition,
    /// Its creation time.
    pub created_at: Time,
    /// The first events that its new aggregates read.
    pub starts: Positions,
    /// Its first plan. The heir has no id yet, so this names the predecessor.
    pub plan: StorePlan,
}

impl DataflowHeir {
    pub(super) fn encode(&self, writer: &mut Writer) {
        self.lineage.encode(writer);
        writer.i64(self.created_at.0);
        encode_view_definition(writer, &self.definition);
        encode_positions(writer, &self.starts);
        self.plan.encode(writer);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<DataflowHeir, Malformed> {
        let lineage = Lineage::decode(reader)?;
        let created_at = Time(reader.i64()?);
        let definition = decode_view_definition(reader)?;
        let starts = decode_positions(reader)?;
        let plan = StorePlan::decode(reader)?;
        Ok(DataflowHeir { lineage, definition, created_at, starts, plan })
    }
}

impl Meta {
    pub(super) fn replace_dataflow(&mut self, heir: DataflowHeir) -> MetaOutcome {
        let DataflowHeir { lineage, definition, created_at, starts, plan } = heir;

        // The statement runs again if anything has changed for which it has made the plan.
        let is_predecessor = |entry: &ViewEntry| {
            entry.current.id == lineage.predecessor && entry.current.definition.options.dataflow
        };
        let inputs = Inputs::of_state(&definition, &self.streams, self.views.entries()).version();
        if !self.views.entries().get(&definition.name).is_some_and(is_predecessor)
            || !definition.options.dataflow
            || inputs != plan.inputs
            || self.holds.has_overtaken(&starts)
        {
            return MetaOutcome::GuardOutdated;
        }

        let create = CreateView { definition, if_not_exists: false, or_replace: true, created_at };
        let outcome = self.views.create(create, &self.streams);
        if let MetaOutcome::ViewBuilding { next, .. } = &outcome {
            self.views.set_lineage(next.id, lineage);
            self.views.set_plan(next.id, &plan.plan);
        }
        outcome
    }

    /// Returns the history of the predecessor, if generation `id` is an heir that is being built.
    pub(super) fn history_to_inherit(&self, id: ViewId) -> Option<&Arc<History>> {
        let mut entries = self.views.entries().values();
        let entry = entries.find(|entry| heir_of(entry) == Some(id))?;
        self.holds.history(entry.current.id)
    }

    /// Returns true if generation `id` is an heir of which some holder has not flushed a copy.
    pub(super) fn awaits_copies(&self, id: ViewId) -> bool {
        let Some(history) = self.holds.history(id) else { return false };
        self.history_to_inherit(id).is_some()
            && history.holders.iter().any(|copy| !history.flushed.contains_key(copy))
    }

    /// Returns the refusal of erasures, if one is for a dataflow whose heir is being built.
    pub(super) fn refuse_erasure_of_predecessor(
        &self,
        erasures: &BTreeMap<ViewId, Erasure>,
    ) -> Option<MetaOutcome> {
        let mut entries = self.views.entries().iter();
        let (name, _) = entries.find(|(_, entry)| {
            heir_of(entry).is_some() && erasures.contains_key(&entry.current.id)
        })?;
        let reason = format!(
            "view \"{name}\" is passing its history to its replacement; try again when that is \
             built, or run CANCEL VIEW {name}"
        );
        Some(MetaOutcome::Invalid { reason })
    }
}

/// Returns the next generation of a dataflow, if that inherits from the current one.
fn heir_of(entry: &ViewEntry) -> Option<ViewId> {
    let next = entry.next.as_ref().filter(|next| next.definition.options.dataflow)?;
    (next.lineage.as_ref()?.predecessor == entry.current.id).then_some(next.id)
}
