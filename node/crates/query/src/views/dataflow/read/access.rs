//! Finds the ranges of a stored result in which the conditions of a query can be true.

use std::ops::Bound;

use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{KeyRange, canonical};
use arrow::array::ArrayRef;
use arrow::datatypes::Field;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

use super::table::RowsTable;

/// The part of one stored order that has all rows which pass some conditions.
#[derive(Clone, Debug)]
pub(super) struct Access {
    /// The number of the order in [`DataflowPlan::orders`].
    pub order: usize,
    /// Disjoint ranges, in order.
    pub ranges: Vec<KeyRange>,
    /// The number of leading columns that have the same value in all of these rows.
    pub fixed: usize,
    /// The number of leading columns that the conditions restrict.
    pub restricted: usize,
    /// True if every row of the ranges passes all conditions.
    pub is_exact: bool,
}

impl Access {
    /// Returns the narrowest access. `terms` must all be true, and name the result's columns.
    pub fn best(table: &RowsTable, terms: &[Expr]) -> Result<Access, SqlError> {
        let plan = &table.plan;
        let mut best = Access::by(plan, 0, terms)?;
        for (order, _) in table.indexes() {
            let access = Access::by(plan, order, terms)?;
            if best.narrowness() < access.narrowness() {
                best = access;
            }
        }
        Ok(best)
    }

    /// Uses equalities on leading columns of an order, and a list or bounds on the next one.
    pub fn by(plan: &DataflowPlan, order: usize, terms: &[Expr]) -> Result<Access, SqlError> {
        let (output, mut equal) = (plan.order(order), Vec::new());
        let (mut ranges, mut used) = (None, 0);
        for (place, (column, _)) in output.order().iter().enumerate() {
            let field = output.schema().field(*column);
            // Floats can be equal and differ in their encoding, as 0 and -0 do.
            let is_canonical = plan.index(order).is_some_and(|index| place < index.width);
            if field.data_type().is_nested() || field.data_type().is_floating() && !is_canonical {
                break;
            }
            // Another node may store added columns elsewhere. The primary key precedes them.
            if !is_canonical && plan.first_added_column().is_some_and(|first| first <= *column) {
                break;
            }
            if let Some(values) = terms.iter().find_map(|term| listed(term, field)) {
                used += 1;
                let values = canonical(&ScalarValue::iter_to_array(values)?);
                if values.len() == 1 {
                    equal.push(values);
                    continue;
                }
                let repeated = equal.iter().map(|value: &ArrayRef| {
                    ScalarValue::try_from_array(value, 0)?.to_array_of_size(values.len())
                });
                let mut keys = repeated.collect::<Result<Vec<_>, _>>()?;
                keys.push(values);
                ranges = Some(output.ranges_of(&keys)?);
                break;
            }
            let lower = bound(terms, field, [Operator::GtEq, Operator::Gt])?;
            let upper = bound(terms, field, [Operator::LtEq, Operator::Lt])?;
            let count =
                [&lower, &upper].iter().filter(|it| !matches!(it, Bound::Unbounded)).count();
            if count != 0 {
                used += count;
                ranges = Some(vec![output.between(&equal, lower, upper)?]);
            }
            break;
        }
        let (fixed, restricted) = (equal.len(), equal.len() + usize::from(ranges.is_some()));
        let ranges = ranges.map_or_else(|| output.ranges_of(&equal), Ok)?;
        Ok(Access { order, ranges, fixed, restricted, is_exact: used == terms.len() })
    }

    /// Returns a value that grows as fewer rows are likely to be read. A list counts like a value.
    pub fn narrowness(&self) -> (usize, usize) {
        (self.fixed + usize::from(1 < self.ranges.len()), self.restricted)
    }
}

/// Returns the primary keys to which terms limit the rows of a table, as an array for each column.
pub(super) fn listed_keys(plan: &DataflowPlan, terms: &[&Expr]) -> Option<Vec<ArrayRef>> {
    let mut lists = Vec::new();
    for (column, _) in &plan.order {
        let field = plan.graph.output.schema().field(*column);
        lists.push(terms.iter().find_map(|term| listed(term, field))?);
    }
    if 1 < lists.iter().filter(|list| list.len() != 1).count() {
        return None;
    }
    let count = lists.iter().map(Vec::len).max()?;
    lists
        .into_iter()
        .map(|list| ScalarValue::iter_to_array(list.into_iter().cycle().take(count)).ok())
        .collect()
}

/// Returns the values to which a term limits a column.
fn listed(term: &Expr, field: &Field) -> Option<Vec<ScalarValue>> {
    match term {
        Expr::InList(list) if !list.negated && !list.list.is_empty() => {
            list.list.iter().map(|item| constant(&list.expr, item, field)).collect()
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            Some([listed(left, field)?, listed(right, field)?].concat())
        }
        _ => Some(vec![operand(term, field, Operator::Eq)?]),
    }
}

/// Returns the first bound on a column by one of these operators.
fn bound(
    terms: &[Expr],
    field: &Field,
    [including, excluding]: [Operator; 2],
) -> Result<Bound<ArrayRef>, SqlError> {
    let find = |operator| terms.iter().find_map(|term| operand(term, field, operator));
    Ok(match (find(including), find(excluding)) {
        (_, Some(value)) => Bound::Excluded(canonical(&value.to_array()?)),
        (Some(value), None) => Bound::Included(canonical(&value.to_array()?)),
        (None, None) => Bound::Unbounded,
    })
}

/// Returns the constant with which a term compares a column by an operator.
fn operand(term: &Expr, field: &Field, wanted: Operator) -> Option<ScalarValue> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = term else { return None };
    constant(left, right, field).filter(|_| *op == wanted)
}

/// Returns the value of `right`, if it has the type of a column and `left` names that column.
fn constant(left: &Expr, right: &Expr, field: &Field) -> Option<ScalarValue> {
    let (column, value) = (left.try_as_col()?, right.as_literal()?);
    let is_comparable = !value.is_null() && value.data_type() == *field.data_type();
    (is_comparable && column.name == *field.name()).then(|| value.clone())
}
