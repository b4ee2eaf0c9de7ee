//! Follows the key through the `coalesce` of columns that a join has matched.
//!
//! In `orders o LEFT JOIN refunds r ON o.tenant = r.tenant`, `r.tenant` is a *partner* of
//! `o.tenant`: in each row, it is null or equal to that. The `coalesce` of a column and its
//! partners is therefore the column itself. A full join gives no partners.

use super::erasure_columns::{Trace, Value};
use super::graph::{Graph, NodeId, Operator};
use super::join::{Join, UnpairedRows};
use crate::fold::Evaluate;

impl Graph {
    /// Returns the value of an expression over the `rows` of a node, if it is the `coalesce` of a
    /// column and its partners.
    pub(super) fn coalesced(
        &self,
        (node, rows): (NodeId, &Trace),
        expression: &dyn Evaluate,
    ) -> Option<Value> {
        let choices = expression.choices().filter(|_| expression.is_coalesce())?;
        let decides = |own: &&usize| choices.iter().all(|it| self.is_partner(node, *it, **own));
        let deciding = choices.iter().filter(decides).map(|column| rows.columns[*column]);

        // After an inner join, each of the columns decides. The trace may know only some of them.
        let (revealing, others): (Vec<Value>, Vec<Value>) = deciding.partition(|it| it.reveals());
        let values = if revealing.is_empty() { others } else { revealing };
        values.first().copied().filter(|first| values.iter().all(|it| it == first))
    }

    /// Returns true if `column` is null or equal to `other` in each row of a node.
    fn is_partner(&self, id: NodeId, column: usize, other: usize) -> bool {
        let node = &self.nodes[id];
        match &node.operator {
            _ if column == other => true,
            Operator::Filter(_) => self.is_partner(node.inputs[0], column, other),
            Operator::Project(values) => {
                let width = self.nodes[node.inputs[0]].schema.fields().len();
                let copied = |output: usize| {
                    (0..width).find(|it| values[output].is_trivial() && values[output].reads(*it))
                };
                let copies = copied(column).zip(copied(other));
                copies.is_some_and(|(own, other)| self.is_partner(node.inputs[0], own, other))
            }
            Operator::Join(join) if join.shows_pairs => {
                self.is_joined_partner((join, &node.inputs), column, other)
            }
            _ => false,
        }
    }

    fn is_joined_partner(
        &self,
        (join, inputs): (&Join, &[NodeId]),
        column: usize,
        other: usize,
    ) -> bool {
        let place = |column: usize| match column.checked_sub(join.inputs[0].width) {
            Some(right) => (1, right),
            None => (0, column),
        };
        let ((side, column), (other_side, other)) = (place(column), place(other));
        if side == other_side {
            return self.is_partner(inputs[side], column, other);
        }

        // An input that is shown only in pairs has the join key of the other.
        let keys = join.inputs[side].key_columns();
        join.inputs[side].unpaired == UnpairedRows::Never
            && keys.into_iter().zip(join.inputs[other_side].key_columns()).any(|(key, equal)| {
                self.is_partner(inputs[side], column, key)
                    && self.is_partner(inputs[other_side], equal, other)
            })
    }
}
