//! Follows the columns that an outer join has matched with a part of the key.
//!
//! In `orders o FULL JOIN refunds r ON o.tenant = r.tenant`, `r.tenant` is the *partner* of
//! `o.tenant`: in each row that has an order, it is null or equal. The `coalesce` of both therefore
//! gives the tenant of every order. A row without an order may show the same tenant, but it lacks
//! the parts on which the inputs are not joined, so no search finds it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::erasure_columns::{Trace, Value};
use super::graph::NodeId;
use crate::fold::Evaluate;

/// The columns of each node that are partners, with the value of the column that they match.
#[derive(Default)]
pub(super) struct Partners(BTreeMap<(NodeId, usize), Value>);

impl Partners {
    pub fn add(&mut self, node: NodeId, columns: &[(usize, Value)]) {
        self.0.extend(columns.iter().map(|(column, value)| ((node, *column), *value)));
    }

    /// Passes on the partners in the first `width` columns of `input`, which `node` shows from its
    /// column `start` on.
    pub fn pass(&mut self, (input, width): (NodeId, usize), (node, start): (NodeId, usize)) {
        let partners = self.0.range((input, 0)..(input, width));
        let moved = Vec::from_iter(partners.map(|((_, column), value)| (start + column, *value)));
        self.add(node, &moved);
    }

    /// Passes on the partners that a projection copies.
    pub fn project(&mut self, input: NodeId, node: NodeId, columns: &[Arc<dyn Evaluate>]) {
        let mut copies = Vec::new();
        for ((_, column), value) in self.0.range((input, 0)..(input + 1, 0)) {
            let is_copy = |it: &usize| columns[*it].is_trivial() && columns[*it].reads(*column);
            copies.extend((0..columns.len()).filter(is_copy).map(|output| (output, *value)));
        }
        self.add(node, &copies);
    }

    /// Returns the value of an expression over the rows of `input`, if it is the `coalesce` of a
    /// part of the key and its partners.
    pub fn coalesced(
        &self,
        (input, rows): (NodeId, &Trace),
        expression: &dyn Evaluate,
    ) -> Option<Value> {
        let choices = expression.choices().filter(|_| expression.is_coalesce())?;
        let partner = |column: &usize| self.0.get(&(input, *column)).copied();
        let key = choices.iter().find_map(partner)?;
        let is_key = |column: &usize| rows.columns[*column] == key;
        let has_no_other = choices.iter().all(|it| is_key(it) || partner(it) == Some(key));
        (has_no_other && choices.iter().any(is_key)).then_some(key)
    }
}
