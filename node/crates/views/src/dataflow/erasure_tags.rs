//! Finds the constants in a graph that tell an erasure whose rows it is looking at.
//!
//! - A *tag* is a column of a union that has one constant for the erased stream, and other
//!   constants for the other inputs, as `kind` in `SELECT 'order' AS kind, …`.
//! - A filter such as `tenant = 7` *fixes* a part of the key, which the state then need not have.

use arrow::array::ArrayRef;
use arrow::compute::cast;

use super::changes::conform;
use super::erasure_values::null_columns;
use super::graph::{Graph, NodeId, Operator};

impl Graph {
    /// Returns the only value that a column of a source has in the events that reach any state.
    #[must_use]
    pub fn fixed_value(&self, source: usize, mut column: usize) -> Option<ArrayRef> {
        let is_source = |it: &Operator| matches!(it, Operator::Source(own) if *own == source);
        let mut id = self.nodes.iter().position(|node| is_source(&node.operator))?;
        loop {
            let mut readers = self.nodes.iter().enumerate().filter(|it| it.1.inputs.contains(&id));
            let (Some((next, reader)), None) = (readers.next(), readers.next()) else {
                return None;
            };
            match &reader.operator {
                Operator::Gate(_) => {}
                Operator::Project(all) => {
                    column = all.iter().position(|it| it.is_trivial() && it.reads(column))?;
                }
                Operator::Filter(condition) => {
                    let values = condition.required_values(reader.schema.field(column).name());
                    if let Some(value) = values.filter(|values| values.len() == 1) {
                        return Some(value);
                    }
                }
                _ => return None,
            }
            id = next;
        }
    }

    /// Returns the column and the value of a tag for some inputs of a union, but not for all.
    pub(super) fn tag(&self, union: NodeId, is_tagged: &[bool]) -> Option<(usize, ArrayRef)> {
        let node = &self.nodes[union];
        let first = is_tagged.iter().position(|it| *it).filter(|_| is_tagged.contains(&false))?;
        node.schema.fields().iter().enumerate().find_map(|(column, field)| {
            let constant = |it: &NodeId| cast(&self.constant(*it, column)?, field.data_type()).ok();
            let mut values = node.inputs.iter().map(constant).collect::<Option<Vec<_>>>()?;
            let are_equal = Vec::from_iter(values.iter().map(|value| **value == *values[first]));
            let is_plain = !field.data_type().is_nested() && values[first].null_count() == 0;
            (are_equal == is_tagged && is_plain).then(|| (column, values.swap_remove(first)))
        })
    }

    /// Returns the value of a column that a projection has set to a constant.
    pub(super) fn constant(&self, id: NodeId, column: usize) -> Option<ArrayRef> {
        let Operator::Project(columns) = &self.nodes[id].operator else { return None };
        let expression = Some(&columns[column]).filter(|it| it.is_trivial())?;
        let input = self.nodes[id].inputs[0];
        let schema = &self.nodes[input].schema;
        match (0..schema.fields().len()).find(|it| expression.reads(*it)) {
            Some(copied) => self.constant(input, copied),
            None => expression.evaluate(&conform(schema, null_columns(schema, 1), 1).ok()?).ok(),
        }
    }
}
