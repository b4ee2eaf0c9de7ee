//! Gives the state back what a removal has taken from events that are not deleted.
//!
//! The events come again, and a [`Guard`] at the first place that stores them admits what is
//! missing.
//!
//! A top N has all copies of a row, or has forgotten it. Equal rows may come in different steps, so
//! it keeps a *tally* of the copies that have come again, and takes those beyond the stored ones.
//! The tally is in the map of subtotals, which a top N does not use, until the erasure ends.

use std::collections::BTreeMap;

use arrow::error::ArrowError;

use super::calls::Edit;
use super::changes::Changes;
use super::context::{Context, StepError};
use super::deferred::Deferred;
use super::erasure::Eraser;
use super::erasure_finders::Finder;
use super::erasure_plan::{Guard, Port};
use super::graph::{Graph, NodeId, Operator};
use super::group::Group;
use super::state::{Copies, Space};
use super::window::Window;

/// The map of a window that has the tally.
pub(super) const TALLY_PART: u16 = 1;

impl Eraser {
    /// Returns the rows that pass a port when they come again.
    pub(super) fn admit(
        &self,
        graph: &Graph,
        port: Port,
        rows: Changes,
    ) -> Result<Changes, ArrowError> {
        match self.plan.guards.get(&port) {
            Some(Guard::Nothing) => Ok(Changes::none(rows.rows.schema_ref())),
            Some(Guard::Erased(finder)) => self.keys.select(finder, &rows, true),
            Some(Guard::Unstored { join, side }) => {
                let Operator::Join(join) = &graph.nodes[*join].operator else {
                    unreachable!("only a join has this guard")
                };
                join.unstored(*side, &rows)
            }
            Some(Guard::Values { .. } | Guard::Missing) | None => Ok(rows),
        }
    }

    /// Returns true if an operator takes rows that come again through [`Eraser::refill`].
    pub(super) fn refills(&self, node: NodeId) -> bool {
        let guard = self.plan.guards.get(&Port::Input(node, 0));
        matches!(guard, Some(Guard::Values { .. } | Guard::Missing))
    }

    /// Applies what an operator lacks of some rows, and returns the changes of its output.
    pub(super) fn refill(
        &self,
        (node, operator): (NodeId, &Operator),
        input: &Changes,
        spaces: &mut [Space<'_>],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        match (operator, &self.plan.guards[&Port::Input(node, 0)]) {
            (Operator::Window(window), _) => top_up(window, input, spaces, deferred, context),
            (Operator::Group(group), Guard::Values { calls, groups: None }) => {
                self.add_values(group, calls, input, spaces, context)
            }
            (Operator::Group(group), Guard::Values { calls, groups: Some(finder) }) => {
                let gone = self.keys.select(finder, input, true)?;
                if gone.is_empty() {
                    return self.add_values(group, calls, input, spaces, context);
                }
                let renewed = group.apply(&gone, spaces, context)?;
                let others = self.keys.select(finder, input, false)?;
                if others.is_empty() {
                    return Ok(renewed);
                }
                let edited = self.add_values(group, calls, &others, spaces, context)?;
                let schema = edited.rows.schema();
                Ok(Changes::concat(&schema, vec![renewed, edited])?)
            }
            _ => unreachable!("no other operator is refilled"),
        }
    }

    /// Gives some aggregates the values that they lack, in groups that still count these rows.
    fn add_values(
        &self,
        group: &Group,
        calls: &BTreeMap<usize, Finder>,
        input: &Changes,
        spaces: &mut [Space<'_>],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let mut edits = vec![Edit::Keep; group.calls.len()];
        for (call, finder) in calls {
            // One value decides an aggregate that forgets, however often it comes.
            let forgets = group.calls[*call].forgets();
            let found = self.keys.find(finder, input.rows.columns())?;
            edits[*call] = Edit::Add(found.into_iter().map(|it| it || forgets).collect());
        }
        group.edit(input, Some(&edits), spaces, context)
    }
}

fn top_up(
    window: &Window,
    input: &Changes,
    spaces: &mut [Space<'_>],
    deferred: &mut Deferred<'_>,
    context: &mut Context<'_>,
) -> Result<Changes, StepError> {
    let sorted = window.rows.consolidate(input)?;
    let keys = Vec::from_iter((0..sorted.changes.len()).map(|row| sorted.bytes(row)));
    let count = |value: &Option<Vec<u8>>| value.as_deref().map_or(0, |it| Copies::decode(it).count);

    // Insert the copies beyond the stored ones.
    let stored = spaces[0].get(&keys)?;
    let tally = spaces[usize::from(TALLY_PART)].get(&keys)?;
    let mut missing = sorted.changes.clone();
    for (row, weight) in missing.weights.iter_mut().enumerate() {
        *weight = (count(&tally[row]) + *weight - count(&stored[row])).clamp(0, *weight);
    }
    let output = window.apply(&missing, spaces, deferred, context)?;

    // A row beyond the bound never returns, so it needs no tally. A spill has yet to find those.
    let has_spilled = deferred.remains()? == Some(true);
    let stored = spaces[0].get(&keys)?;
    let kept = (0..keys.len()).filter(|row| has_spilled || stored[*row].is_some());
    let seen = kept.map(|row| (keys[row].to_vec(), Copies::of(sorted.changes.weights[row])));
    spaces[usize::from(TALLY_PART)].add(seen.collect())?;
    Ok(output)
}
