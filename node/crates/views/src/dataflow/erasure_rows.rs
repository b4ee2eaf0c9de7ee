//! Erases the rows of deleted events from a view that shows them without their key.
//!
//! While the events exist, the statement can compute the rows that were first stored of them. It
//! hashes each *copy* of such a row, because other events may have given equal rows. A copy of the
//! view retracts that many, and marks the row until the erasure ends, so that a restart takes no
//! more.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::lineage::KeyHash;
use alluvium_core::meta::erasures::KeyColumns;
use arrow::array::RecordBatch;

use super::changes::Changes;
use super::context::{Context, Limits, StepError};
use super::erasure_keys::{HashKey, Keys, key_hashes};
use super::erasure_plan::{ErasurePlan, Port, Task};
use super::graph::{Graph, NodeId, Operator};
use super::map;
use super::state::{Copies, Space};

/// The map of the result's node that has the marks.
pub(super) const MARKS_PART: u16 = 0xfff0;

impl Graph {
    /// Returns true if each event is stored as it comes, and all operators can retract it.
    #[must_use]
    pub fn can_erase_rows(&self) -> bool {
        use Operator::{Constant, Filter, Input, Join, Mirror, Project, Source, Union, Upsert};
        self.nodes.iter().all(|node| match &node.operator {
            Source(_) | Constant(_) | Upsert(_) | Filter(_) | Project(_) | Union | Input
            | Mirror(_) => true,
            Join(join) => join.bands.is_none() || join.inputs[0].has_plain_key(),
            _ => false,
        })
    }

    /// Returns true if some join shows rows that it does not store, and so cannot retract.
    #[must_use]
    pub fn shows_unstored_rows(&self) -> bool {
        self.nodes.iter().any(|node| match &node.operator {
            Operator::Join(join) => (0..2).any(|side| join.shows_unstored(side)),
            _ => false,
        })
    }

    /// Returns the hashes of the rows that some events have given, by the number of their source.
    ///
    /// # Errors
    /// Fails if the events do not fit their sources.
    pub fn row_hashes(
        &self,
        events: &BTreeMap<usize, RecordBatch>,
        hash: HashKey,
    ) -> Result<BTreeSet<KeyHash>, StepError> {
        // Run the operators without state.
        let limits = Limits::none();
        let context = &mut Context::new(&limits);
        let mut outputs: Vec<Changes> = Vec::with_capacity(self.nodes.len());
        for node in &self.nodes {
            let inputs = Vec::from_iter(node.inputs.iter().map(|input| &outputs[*input]));
            outputs.push(match &node.operator {
                Operator::Source(source) if events.contains_key(source) => {
                    Changes::inserting(&node.schema, &events[source])?
                }
                Operator::Filter(condition) => map::filter(condition, inputs[0], context)?,
                Operator::Project(all) => map::project(all, &node.schema, inputs[0], context)?,
                Operator::Union => map::union(&node.schema, &inputs)?,
                _ => Changes::none(&node.schema),
            });
        }

        // Number the copies of each row that reaches a join or the result.
        let joins = self.nodes.iter().enumerate().filter(|(_, node)| node.has_state());
        let result = (self.nodes.len(), vec![self.nodes.len() - 1]);
        let mut hashes = BTreeSet::new();
        for (node, inputs) in joins.map(|(id, node)| (id, node.inputs.clone())).chain([result]) {
            for (input, from) in inputs.into_iter().enumerate() {
                let mut counts = BTreeMap::new();
                for row in key_hashes(outputs[from].rows.columns(), hash)? {
                    let count = counts.entry(row).or_insert(0);
                    hashes.insert(copy_hash(&row, (node, input), *count, hash));
                    *count += 1;
                }
            }
        }
        Ok(hashes)
    }
}

impl ErasurePlan {
    /// Adds the tasks of an erasure of rows. Its sources have no columns.
    pub(super) fn add_row_tasks(&mut self, sources: &KeyColumns) {
        if sources.values().all(Vec::is_empty) {
            self.tasks.extend(self.guards.keys().filter_map(|port| match *port {
                Port::Input(node, input) => Some(Task::Rows { node, input }),
                Port::Output(_) => None,
            }));
        }
    }
}

impl Keys {
    /// Returns the retractions of the erased copies of stored rows, and marks those rows.
    pub(super) fn subtract(
        &self,
        place: (NodeId, usize),
        stored: &Changes,
        marks: &mut Space<'_>,
    ) -> Result<Changes, StepError> {
        let mut rows = Vec::new();
        let mut weights = Vec::new();
        for (index, row) in key_hashes(stored.rows.columns(), self.hash)?.iter().enumerate() {
            let of_copy = |copy: i64| copy_hash(row, place, copy, self.hash);
            let copies = stored.weights[index];
            let erased =
                (0..copies).find(|it| !self.hashes.contains(&of_copy(*it))).unwrap_or(copies);
            if 0 < erased && marks.get(&[&of_copy(0)])?[0].is_none() {
                marks.insert(&of_copy(0), Copies::of(1));
                rows.push(index as u32);
                weights.push(-erased);
            }
        }
        Ok(Changes { weights, ..stored.take(&rows)? })
    }
}

fn copy_hash(row: &KeyHash, (node, input): (NodeId, usize), copy: i64, hash: HashKey) -> KeyHash {
    hash(&[&row[..], &(node as u16).to_le_bytes(), &[input as u8], &copy.to_le_bytes()].concat())
}
