//! Finds the parts of a key that stay because some grouping set has them without the others.
//!
//! Grouping sets repeat each row for each item of a constant list, and a condition on that item
//! [masks](Value::Masked) each key. Evaluating it over the list gives the sets that have the key.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};

use super::changes::conform;
use super::erasure_columns::{Trace, Value};
use super::erasure_values::null_columns;
use super::graph::{Graph, NodeId, Operator};
use crate::fold::Evaluate;

/// One condition that hides a part of the key.
#[derive(Debug)]
pub(super) struct Mask {
    part: usize,
    /// The node that repeats the rows and the sets that show the part, if nothing else decides.
    sets: Option<(NodeId, BTreeSet<usize>)>,
}

impl Mask {
    /// Returns true if another mask is known to show its part wherever this one does.
    fn implies(&self, other: &Mask) -> bool {
        let both = self.sets.as_ref().zip(other.sets.as_ref());
        both.is_some_and(|(own, other)| own.0 == other.0 && own.1.is_subset(&other.1))
    }
}

impl Trace {
    /// Returns the parts that a row may have without the others, given all masks so far.
    pub fn lone_parts(&self, masks: &[Mask]) -> Vec<usize> {
        self.events().iter().flat_map(|event| event.lone_parts_of_event(masks)).collect()
    }

    fn lone_parts_of_event(&self, masks: &[Mask]) -> Vec<usize> {
        if let Some(parts) = self.partial_key() {
            return Vec::from_iter(parts);
        }
        let masks_of = |part: usize| Vec::from_iter(masks.iter().filter(|it| it.part == part));
        let is_masked = |part: usize| {
            self.columns
                .iter()
                .any(|it| matches!(*it, Value::Masked { part: own, .. } if own == part))
        };
        let unmasked =
            self.columns.iter().copied().filter(|it| !matches!(it, Value::Masked { .. }));
        let unmasked = self.with(unmasked).present_parts();
        let implies = |part: usize, other: usize| {
            !unmasked.contains(&part)
                && masks_of(part).iter().all(|own| masks_of(other).iter().all(|it| own.implies(it)))
        };
        let is_lone = |part: &usize| {
            (0..self.parts).any(|it| it != *part && is_masked(it) && !implies(*part, it))
        };
        (0..self.parts).filter(is_lone).collect()
    }
}

impl Graph {
    /// Returns the masks that a projection of the node `input` adds.
    pub(super) fn masks(
        &self,
        (input, rows): (NodeId, &Trace),
        columns: &[Arc<dyn Evaluate>],
        output: &Trace,
    ) -> Vec<Mask> {
        let masks = columns.iter().zip(&output.columns).filter_map(|(expression, value)| {
            let Value::Masked { part, .. } = value.owned() else { return None };
            let Some(shown) = expression.unmasked() else {
                // A copy, a spelling or a `coalesce` of a masked part hides it in no further rows.
                let mut read = rows.columns.iter().enumerate().filter(|it| expression.reads(it.0));
                let was_masked = read.any(|it| matches!(it.1.owned(), Value::Masked { .. }));
                let hides = expression.fallbacks().is_some_and(|it| !it.replace_only_nulls);
                return (hides || !was_masked).then_some(Mask { part, sets: None });
            };
            let is_nested = shown.fallbacks().is_some_and(|it| !it.replace_only_nulls);
            let condition = expression.mask().filter(|_| !is_nested);
            Some(Mask { part, sets: condition.and_then(|it| self.sets_where(input, &*it)) })
        });
        masks.collect()
    }

    fn sets_where(
        &self,
        id: NodeId,
        condition: &dyn Evaluate,
    ) -> Option<(NodeId, BTreeSet<usize>)> {
        let (unnest, verdicts) = self.value_by_set(id, condition)?;
        let sets = verdicts.as_boolean_opt()?.iter().enumerate().filter(|it| it.1 == Some(true));
        Some((unnest, sets.map(|(set, _)| set).collect()))
    }

    /// Returns the node that repeats the rows, and the value in each set of an expression over the
    /// output of `id`, if that depends on the set alone.
    fn value_by_set(&self, id: NodeId, expression: &dyn Evaluate) -> Option<(NodeId, ArrayRef)> {
        let schema = &self.nodes[id].schema;
        let mut read: Vec<(usize, NodeId, ArrayRef)> = Vec::new();
        for column in (0..schema.fields().len()).filter(|it| expression.reads(*it)) {
            let (unnest, values) = self.column_by_set(id, column)?;
            read.push((column, unnest, values));
        }
        let (unnest, count) = read.first().map(|(_, unnest, values)| (*unnest, values.len()))?;
        let mut columns = null_columns(schema, count);
        for (column, own, values) in read {
            columns[column] = (own == unnest).then_some(values)?;
        }
        Some((unnest, expression.evaluate(&conform(schema, columns, count).ok()?).ok()?))
    }

    /// Like [`Graph::value_by_set`], for a column.
    fn column_by_set(&self, id: NodeId, column: usize) -> Option<(NodeId, ArrayRef)> {
        let input = *self.nodes[id].inputs.first()?;
        match &self.nodes[id].operator {
            Operator::Filter(_) => self.column_by_set(input, column),
            Operator::Project(columns) => self.value_by_set(input, &*columns[column]),
            Operator::Unnest(unnest) if unnest.columns[column].1 => {
                let list = self.constant(input, unnest.columns[column].0)?;
                Some((id, list.as_list_opt::<i32>()?.value(0)))
            }
            _ => None,
        }
    }
}
