//! Removes the entries with erased keys from state that a horizon acts on.
//!
//! A retraction would need rows that are freed, and each copy has freed others. A *purge* therefore
//! only deletes entries, and emits nothing. [`super::erasure_sites`] ensures that no other entry
//! of the operator depends on them, and that all later state is searched for the keys too.

use arrow::array::ArrayRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::context::StepError;
use super::erasure::{Entry, decode, remove_groups};
use super::erasure_finders::Finder;
use super::graph::{Graph, NodeId, Operator};
use super::progress::Progress;
use super::schedule::{SchedulePart, item_of};
use super::state::{Copies, Space, Stored, Writes};

/// The map of a window that has the subtotals of its running totals.
pub(super) const SUBTOTALS_PART: u16 = 1;

/// A map from which entries are purged.
#[derive(Clone, Debug)]
pub(super) struct Purge {
    pub node: NodeId,
    pub map: Map,
    /// The columns of its entries that have the key.
    pub finder: Finder,
}

/// What the entries of a map are.
#[derive(Clone, Copy, Debug)]
pub(super) enum Map {
    /// The rows of one input of the operator, or its groups.
    Rows {
        input: usize,
        /// The index of a lifetime that has scheduled the rows under prefixes without the key.
        counted_by: Option<usize>,
    },
    /// The subtotals of a window.
    Subtotals,
    /// The prefixes that the lifetime with this index has scheduled.
    Prefixes(usize),
    /// The rows that the outlet with this index has scheduled.
    Outlet(usize, SchedulePart),
}

impl Purge {
    /// Opens the map.
    pub fn space<'a>(&self, graph: &Graph, stored: &'a dyn Stored) -> Space<'a> {
        let part = match self.map {
            Map::Rows { input, .. } => input as u16,
            Map::Subtotals => SUBTOTALS_PART,
            Map::Prefixes(lifetime) => graph.expiry.lifetimes[lifetime].schedule_part() as u16,
            Map::Outlet(_, part) => part as u16,
        };
        Space::new(stored, self.node as u16, part)
    }

    /// Returns the columns of some entries, of which there must be at least one.
    pub fn columns(&self, graph: &Graph, entries: &[Entry]) -> Result<Vec<ArrayRef>, ArrowError> {
        let keys = entries.iter().map(|(key, _)| key.as_slice());
        Ok(match self.map {
            Map::Rows { input, .. } => decode(graph, self.node, input, entries)?.columns().to_vec(),
            Map::Subtotals => {
                let Operator::Window(window) = &graph.nodes[self.node].operator else {
                    unreachable!("only a window has subtotals")
                };
                window.peers.decode(keys)?
            }
            Map::Prefixes(lifetime) => {
                graph.expiry.lifetimes[lifetime].decode(keys.map(item_of))?
            }
            Map::Outlet(outlet, _) => {
                graph.expiry.outlets[outlet].rows.decode(keys.map(item_of))?.columns().to_vec()
            }
        })
    }

    /// Removes some entries, as far as `bytes_max` allows. Returns the writes, and the number of
    /// leading entries that are gone.
    pub fn remove(
        &self,
        graph: &Graph,
        entries: &[Entry],
        stored: &dyn Stored,
        progress: &mut Progress,
        bytes_max: usize,
    ) -> Result<(Writes, usize), StepError> {
        let mut writes = Writes::default();
        if entries.is_empty() {
            return Ok((writes, 0));
        }

        // A group also has the values of its aggregates.
        let operator = &graph.nodes[self.node].operator;
        if let (Map::Rows { .. }, Operator::Group(group)) = (self.map, operator) {
            let (spaces, count) = remove_groups(group, self.node, entries, stored, bytes_max)?;
            for space in spaces {
                space.finish(&mut writes, &mut progress.usage[self.node]);
            }
            let (_, quarantined) = group.retractions(&entries[..count])?;
            progress.quarantined -= quarantined;
            return Ok((writes, count));
        }

        let mut space = self.space(graph, stored);
        for (key, value) in entries {
            space.set(key, Some(value.len()), None);
        }
        space.finish(&mut writes, &mut progress.usage[self.node]);

        // Take the rows out of a schedule that counts them together with those of other keys.
        if let Map::Rows { input, counted_by: Some(lifetime) } = self.map {
            let lifetime = &graph.expiry.lifetimes[lifetime];
            let rows = decode(graph, self.node, input, entries)?;
            let weights = entries.iter().map(|(_, value)| -Copies::decode(value).count).collect();
            lifetime.unschedule(
                graph,
                &Changes { rows, weights },
                stored,
                progress,
                &mut writes,
            )?;
        }
        Ok((writes, entries.len()))
    }
}
