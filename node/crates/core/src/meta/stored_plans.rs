//! The command that stores the plan of a dataflow (ADR 0019).
//!
//! Only the SQL engine can read a plan, and tell whether it still fits the view's inputs. Any node
//! may propose one for a generation that lacks a plan that fits. The first proposal wins.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! command: view id u64 | input version, as in `holds_codec` | plan
//! state:   list of (view id u64 | plan)
//! plan:    number u32 | bytes
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use super::holds::{InputVersion, Inputs};
use super::views::Views;
use super::{Meta, MetaOutcome};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::ViewId;
use crate::lineage::check_ascending;
use crate::view::{PLAN_BYTES_MAX, StoredPlan, View};

const ENTRY_BYTES_MIN: usize = 16;

/// Gives a dataflow its next plan, unless it has got another or its inputs have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorePlan {
    /// The generation.
    pub view: ViewId,
    /// The version of the inputs for which the proposer has planned it.
    pub inputs: InputVersion,
    /// The plan, with the number [`View::next_plan_number`].
    pub plan: StoredPlan,
}

impl StorePlan {
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.view.0);
        self.inputs.encode(writer);
        encode_plan(writer, &self.plan);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<StorePlan, Malformed> {
        let view = ViewId(reader.u64()?);
        let inputs = InputVersion::decode(reader)?;
        Ok(StorePlan { view, inputs, plan: decode_plan(reader)? })
    }
}

fn encode_plan(writer: &mut Writer, plan: &StoredPlan) {
    writer.u32(plan.number);
    writer.bytes(&plan.bytes);
}

fn decode_plan(reader: &mut Reader<'_>) -> Result<StoredPlan, Malformed> {
    let number = reader.u32()?;
    let bytes = reader.bytes()?;
    if PLAN_BYTES_MAX < bytes.len() {
        return Err(Malformed::inconsistent(format!("a plan has over {PLAN_BYTES_MAX} bytes")));
    }
    Ok(StoredPlan { number, bytes: Bytes::copy_from_slice(bytes) })
}

impl Meta {
    pub(super) fn store_plan(&mut self, command: &StorePlan) -> MetaOutcome {
        let is_awaited = |view: &View| {
            view.id == command.view
                && view.definition.options.dataflow
                && view.next_plan_number() == command.plan.number
                && Inputs::of_state(&view.definition, &self.streams, self.views.entries()).version()
                    == command.inputs
        };
        if !self.views.generations().any(is_awaited) {
            return MetaOutcome::NothingToDo;
        }
        self.views.set_plan(command.view, &command.plan);
        MetaOutcome::ViewPlanned
    }
}

impl Views {
    pub(super) fn set_plan(&mut self, id: ViewId, plan: &StoredPlan) {
        self.change_each(|view| view.id == id, |view| view.plan = Some(plan.clone()));
    }

    /// Returns the plans of the generations that have one.
    pub(super) fn plans(&self) -> BTreeMap<ViewId, &StoredPlan> {
        self.generations().filter_map(|view| Some((view.id, view.plan.as_ref()?))).collect()
    }

    pub(super) fn encode_plans(&self, writer: &mut Writer) {
        let plans = self.plans();
        writer.count(plans.len());
        for (id, plan) in plans {
            writer.u64(id.0);
            encode_plan(writer, plan);
        }
    }

    pub(super) fn decode_plans(&mut self, reader: &mut Reader<'_>) -> Result<(), Malformed> {
        let mut ids = Vec::new();
        for _ in 0..reader.count(ENTRY_BYTES_MIN)? {
            let id = ViewId(reader.u64()?);
            if self.generations().all(|view| view.id != id) {
                return Err(Malformed::inconsistent("the plan of an unknown generation"));
            }
            self.set_plan(id, &decode_plan(reader)?);
            ids.push(id);
        }
        check_ascending(ids.into_iter())
    }
}
