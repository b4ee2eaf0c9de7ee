//! The commands that give folds new generations which inherit their state (ADR 0022).
//!
//! A generation passes its state on only once it is built, so most replicas of every partition
//! have that state.
//!
//! Layout, in the notation of [`crate::codec`] and [`crate::lineage`]:
//!
//! ```text
//! command: 1 u8, delete  | list of lineage | 0 u8, or: 1 u8 | alter stream, as in kind 31,
//!                                                  or: 2 u8 | alter stream, as in kind 37
//!          2 u8, replace | lineage | created_at i64 | view definition
//!          3 u8, erase   | command, as in `super::erasures` | as after the kind of a delete
//!          4 u8, replace a dataflow | as in `super::dataflow_heirs`
//! state:   list of (view id u64 | lineage)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::erasures::{Erasure, decode_erasures, encode_erasures};
use super::view_codec::{decode_view_definition, encode_view_definition};
use super::views::{CreateView, Views};
use super::{AlterStream, DataflowHeir, Meta, MetaOutcome};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::ViewId;
use crate::lineage::{Lineage, check_ascending};
use crate::time::Time;
use crate::view::{View, ViewDefinition, ViewEntry};

const KIND_DELETE: u8 = 1;
const KIND_REPLACE: u8 = 2;
const KIND_ERASE: u8 = 3;
const KIND_REPLACE_DATAFLOW: u8 = 4;

const NO_ALTER: u8 = 0;
const ALTER: u8 = 1;
const ALTER_WITH_FORMER: u8 = 2;

const LINEAGE_BYTES_MIN: usize = 18;

/// A change after which some views keep their history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inheritance {
    /// Replaces folds at once, as part of a `DELETE`. The stream's other views start over.
    Delete {
        /// The lineage of each new generation.
        heirs: Vec<Lineage>,
        /// The change that records the deleted events, unless retention has left none of them.
        alter: Option<AlterStream>,
    },
    /// Begins to build the replacement of a fold.
    Replace {
        /// The lineage of the new generation.
        heir: Lineage,
        /// Its definition.
        definition: ViewDefinition,
        /// Its creation time.
        created_at: Time,
    },
    /// Like [`Inheritance::Delete`], except that some dataflows keep their generations.
    Erase {
        /// What each of those does to its state.
        erasures: BTreeMap<ViewId, Erasure>,
        /// The lineage of each new generation of a fold.
        heirs: Vec<Lineage>,
        /// The change that records the deleted events, even if there are none.
        alter: AlterStream,
    },
    /// Begins to build the replacement of a dataflow.
    ReplaceDataflow(DataflowHeir),
}

impl Inheritance {
    pub(super) fn encode(&self, writer: &mut Writer) {
        match self {
            Inheritance::Delete { heirs, alter } => {
                writer.u8(KIND_DELETE);
                encode_delete(writer, heirs, alter.as_ref());
            }
            Inheritance::Erase { erasures, heirs, alter } => {
                writer.u8(KIND_ERASE);
                encode_erasures(writer, erasures);
                encode_delete(writer, heirs, Some(alter));
            }
            Inheritance::Replace { heir, definition, created_at } => {
                writer.u8(KIND_REPLACE);
                heir.encode(writer);
                writer.i64(created_at.0);
                encode_view_definition(writer, definition);
            }
            Inheritance::ReplaceDataflow(heir) => {
                writer.u8(KIND_REPLACE_DATAFLOW);
                heir.encode(writer);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Inheritance, Malformed> {
        let at = reader.position();
        match reader.u8()? {
            KIND_DELETE => {
                let heirs = decode_heirs(reader)?;
                Ok(Inheritance::Delete { heirs, alter: decode_alter(reader)? })
            }
            KIND_ERASE => {
                let erasures = decode_erasures(reader)?;
                let heirs = decode_heirs(reader)?;
                let missing = || Malformed::inconsistent("an erasure changes no stream");
                let alter = decode_alter(reader)?.ok_or_else(missing)?;
                Ok(Inheritance::Erase { erasures, heirs, alter })
            }
            KIND_REPLACE => {
                let heir = Lineage::decode(reader)?;
                let created_at = Time(reader.i64()?);
                let definition = decode_view_definition(reader)?;
                Ok(Inheritance::Replace { heir, definition, created_at })
            }
            KIND_REPLACE_DATAFLOW => DataflowHeir::decode(reader).map(Inheritance::ReplaceDataflow),
            found => Err(Malformed::Unknown { what: "inheritance", found: found.into(), at }),
        }
    }
}

fn encode_delete(writer: &mut Writer, heirs: &[Lineage], alter: Option<&AlterStream>) {
    writer.count(heirs.len());
    heirs.iter().for_each(|heir| heir.encode(writer));
    writer.u8(match alter {
        None => NO_ALTER,
        Some(alter) if alter.former_queries.is_empty() => ALTER,
        Some(_) => ALTER_WITH_FORMER,
    });
    alter.iter().for_each(|alter| alter.encode(writer));
}

fn decode_heirs(reader: &mut Reader<'_>) -> Result<Vec<Lineage>, Malformed> {
    (0..reader.count(LINEAGE_BYTES_MIN)?).map(|_| Lineage::decode(reader)).collect()
}

fn decode_alter(reader: &mut Reader<'_>) -> Result<Option<AlterStream>, Malformed> {
    let at = reader.position();
    match reader.u8()? {
        NO_ALTER => Ok(None),
        ALTER => AlterStream::decode(reader).map(Some),
        ALTER_WITH_FORMER => AlterStream::decode_with_former(reader).map(Some),
        found => Err(Malformed::Unknown { what: "change of a stream", found: found.into(), at }),
    }
}

impl Meta {
    pub(super) fn inherit(&mut self, change: Inheritance) -> MetaOutcome {
        match change {
            Inheritance::Delete { heirs, alter } => self.delete_with_heirs(heirs, alter.as_ref()),
            Inheritance::Erase { erasures, heirs, alter } => {
                let refusal = self.refuse_erasure_of_predecessor(&erasures);
                refusal.unwrap_or_else(|| self.erase(erasures, heirs, &alter))
            }
            Inheritance::ReplaceDataflow(heir) => self.replace_dataflow(heir),
            Inheritance::Replace { heir, definition, created_at } => {
                self.replace_with_heir(heir, definition, created_at)
            }
        }
    }

    pub(super) fn delete_with_heirs(
        &mut self,
        heirs: Vec<Lineage>,
        alter: Option<&AlterStream>,
    ) -> MetaOutcome {
        if self.has_applied(&heirs, alter) {
            // The command is a retry.
            return MetaOutcome::NothingToDo;
        }

        // Find the views. A replacement in progress could not inherit from a generation that ends.
        let mut names = Vec::new();
        for heir in &heirs {
            let entry = self.built_fold(heir.predecessor).filter(|entry| entry.next.is_none());
            let Some(entry) = entry else { return self.refuse_heir(heir, alter) };
            let definition = &entry.current.definition;
            if let Some(refusal) = definition.folds.and_then(|id| self.refuse_deletion(id)) {
                return refusal;
            }
            names.push(definition.name.clone());
        }

        // Record the deleted events, which ends the generations of all views of the stream.
        let outcome = alter.map_or(MetaOutcome::StreamAltered, |alter| self.alter_stream(alter));
        if outcome != MetaOutcome::StreamAltered {
            return outcome;
        }

        // Without such events, only the predecessors end.
        self.views.renew(&BTreeSet::from_iter(heirs.iter().map(|heir| heir.predecessor)));
        for (name, heir) in names.iter().zip(heirs) {
            if let Some(id) = self.view(name).map(|entry| entry.current.id) {
                self.views.set_lineage(id, heir);
            }
        }
        outcome
    }

    /// Returns true if a `DELETE` has had its effect. Two statements can have the same heirs and
    /// yet delete different events.
    fn has_applied(&self, heirs: &[Lineage], alter: Option<&AlterStream>) -> bool {
        let exists = |heir: &Lineage| {
            self.views.generations().any(|view| view.lineage.as_deref() == Some(heir))
        };
        let is_recorded = |alter: &AlterStream| {
            self.streams.values().any(|stream| stream.definition == alter.definition)
        };
        heirs.iter().all(exists) && alter.is_none_or(is_recorded)
    }

    /// Refuses an heir whose predecessor cannot pass its state on. If another `DELETE` came first,
    /// the outcome makes the proposer plan again.
    fn refuse_heir(&self, heir: &Lineage, alter: Option<&AlterStream>) -> MetaOutcome {
        let has_ended = self.views.generations().all(|view| view.id != heir.predecessor);
        let is_heir = |entry: &ViewEntry| {
            entry.current.id == heir.predecessor && entry.is_inheriting() && entry.next.is_none()
        };
        if has_ended || self.views.entries().values().any(is_heir) {
            // A command without events does not name its stream.
            let name = alter.map(|alter| alter.definition.name.clone()).unwrap_or_default();
            return MetaOutcome::AlterOutdated { name };
        }
        changed()
    }

    fn replace_with_heir(
        &mut self,
        heir: Lineage,
        definition: ViewDefinition,
        created_at: Time,
    ) -> MetaOutcome {
        let former = self.built_fold(heir.predecessor).map(|entry| &entry.current.definition);
        if !former.is_some_and(|it| it.name == definition.name && it.folds == definition.folds) {
            return changed();
        }
        let create = CreateView { definition, if_not_exists: false, or_replace: true, created_at };
        let outcome = self.views.create(create, &self.streams);
        if let MetaOutcome::ViewBuilding { next, .. } = &outcome {
            self.views.set_lineage(next.id, heir);
        }
        outcome
    }

    fn built_fold(&self, id: ViewId) -> Option<&ViewEntry> {
        let entry = self.views.entries().values().find(|entry| entry.current.id == id)?;
        (entry.built && entry.current.definition.folds.is_some()).then_some(entry)
    }
}

fn changed() -> MetaOutcome {
    let reason = "a view that must keep its history is being built or has just changed; try again";
    MetaOutcome::Invalid { reason: reason.into() }
}

impl Views {
    pub(super) fn set_lineage(&mut self, id: ViewId, lineage: Lineage) {
        let lineage = Arc::new(lineage);
        self.change_each(|view| view.id == id, |view| view.lineage = Some(Arc::clone(&lineage)));
    }

    /// Makes the current generations without state fold their events, instead of waiting for a
    /// predecessor. A replacement can still inherit from the current generation.
    pub(super) fn forget_lineages_except(&mut self, with_state: &BTreeSet<ViewId>) {
        let current = self.entries().values().map(|entry| entry.current.id);
        let without_state = BTreeSet::from_iter(current.filter(|id| !with_state.contains(id)));
        self.change_each(|view| without_state.contains(&view.id), |view| view.lineage = None);
    }

    /// Returns the lineages of the generations that have one.
    pub(super) fn lineages(&self) -> BTreeMap<ViewId, &Lineage> {
        let all = self.generations();
        all.filter_map(|view: &View| Some((view.id, view.lineage.as_deref()?))).collect()
    }

    pub(super) fn encode_lineages(&self, writer: &mut Writer) {
        let lineages = self.lineages();
        writer.count(lineages.len());
        for (id, lineage) in lineages {
            writer.u64(id.0);
            lineage.encode(writer);
        }
    }

    pub(super) fn decode_lineages(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        let mut ids = Vec::new();
        for _ in 0..reader.count(LINEAGE_BYTES_MIN)? {
            let id = ViewId(reader.u64()?);
            if self.generations().all(|view| view.id != id) {
                return Err(Malformed::inconsistent("the lineage of an unknown generation"));
            }
            self.set_lineage(id, Lineage::decode(reader)?);
            ids.push(id);
        }
        check_ascending(ids.into_iter())
    }
}
