//! Translates joins.

use alluvium_dataflow::plan::Note;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Join, JoinInput, Operator, UnpairedRows, nullable};
use datafusion::common::{DFSchema, NullEquality};
use datafusion::logical_expr::{self as logical, Expr, ExprSchemable, JoinType, LogicalPlan};

use super::bounds::JoinSide;
use super::builder::{Builder, Edge, operator_text, unstorable};
use super::witnesses::witnesses;

impl Builder<'_> {
    pub fn join(&mut self, plan: &LogicalPlan, join: &logical::Join) -> Result<Edge, SqlError> {
        if join.null_aware {
            return Err(SqlError::unsupported("this NOT IN is not maintained: use NOT EXISTS"));
        }
        let (shows_pairs, [left_unpaired, right_unpaired]) = shape(join.join_type);
        let (left_columns, right_columns) = (join.left.schema(), join.right.schema());
        let (mut left_keys, mut right_keys) = (Vec::new(), Vec::new());
        for (left, right) in &join.on {
            left_keys.push(left.clone());
            // Equal values have equal encodings only if they have the same type.
            right_keys.push(right.clone().cast_to(&left.get_type(left_columns)?, right_columns)?);
        }
        let (left, left_input) = self.join_input(&join.left, &left_keys, left_unpaired)?;
        let (right, right_input) = self.join_input(&join.right, &right_keys, right_unpaired)?;
        let sides = [
            JoinSide {
                edge: &left,
                columns: left_columns,
                key_exprs: &left_keys,
                key_columns: left_input.key_columns(),
                unpaired: left_unpaired,
            },
            JoinSide {
                edge: &right,
                columns: right_columns,
                key_exprs: &right_keys,
                key_columns: right_input.key_columns(),
                unpaired: right_unpaired,
            },
        ];
        let both = left_columns.iter().chain(right_columns.iter());
        let both = both.map(|(qualifier, field)| {
            (qualifier.cloned(), field.as_ref().clone().with_nullable(true).into())
        });
        let both = DFSchema::new_with_metadata(both.collect(), Default::default());
        let condition = join.filter.as_ref().map(|filter| self.compile(filter, &both?));
        // A horizon would never free a row without a time.
        let stores_all = self.is_new_view
            && self.bounds.delays.is_none()
            && (left_unpaired.has_unmatched() || right_unpaired.has_unmatched());
        let operator = Join {
            inputs: [left_input, right_input],
            shows_pairs,
            nulls_match: join.null_equality == NullEquality::NullEqualsNull,
            condition: condition.transpose()?,
            bands: if self.has_shards { None } else { self.bands(join)? },
            stores_all,
            witnesses: [witnesses(join, &join.left), witnesses(join, &join.right)],
        };
        let has_bands = operator.bands.is_some();
        let note = if has_bands {
            let why =
                "both inputs are stored by key and range, and a change reads the rows near it";
            Note::new(operator_text(plan), why)
        } else if join.on.is_empty() {
            let why = "it has no equality, so each change reads all rows of the other input";
            Note::costly(operator_text(plan), why)
        } else {
            let why = "both inputs are stored by key, and a change reads the rows with its key";
            Note::new(operator_text(plan), why)
        };
        let schema = nullable(join.schema.fields());
        let edge = self.add(Operator::Join(Box::new(operator)), &[&left, &right], schema, note)?;
        let as_of = self.as_of(join, &right).filter(|_| has_bands);
        self.bounds.join(&edge, join, &sides, shows_pairs, has_bands, as_of.as_ref())?;
        if has_bands {
            self.bound_as_of_ahead(&edge, join, &sides)?;
        }
        match as_of {
            Some(as_of) => self.finish_as_of(edge, join, &sides, &as_of),
            None => Ok(edge),
        }
    }

    fn join_input(
        &mut self,
        plan: &LogicalPlan,
        keys: &[Expr],
        unpaired: UnpairedRows,
    ) -> Result<(Edge, JoinInput), SqlError> {
        let edge = self.lower(plan)?;
        let (edge, keys) = self.with_keys((edge, plan.schema()), keys)?;
        let input = JoinInput::new(&edge.schema, plan.schema().fields().len(), keys, unpaired);
        Ok((edge, input.map_err(unstorable)?))
    }
}

/// Returns whether a join shows pairs, and which rows of each input it shows unpaired.
fn shape(join_type: JoinType) -> (bool, [UnpairedRows; 2]) {
    use UnpairedRows::{Marked, Matched, Never, Unmatched};
    match join_type {
        JoinType::Inner => (true, [Never, Never]),
        JoinType::Left => (true, [Unmatched, Never]),
        JoinType::Right => (true, [Never, Unmatched]),
        JoinType::Full => (true, [Unmatched, Unmatched]),
        JoinType::LeftSemi => (false, [Matched, Never]),
        JoinType::RightSemi => (false, [Never, Matched]),
        JoinType::LeftAnti => (false, [Unmatched, Never]),
        JoinType::RightAnti => (false, [Never, Unmatched]),
        JoinType::LeftMark => (false, [Marked, Never]),
        JoinType::RightMark => (false, [Never, Marked]),
    }
}
