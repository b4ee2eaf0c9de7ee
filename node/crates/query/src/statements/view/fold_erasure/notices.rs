//! The notices that say what a fold loses to a `DELETE`, and what it keeps.

use std::collections::BTreeSet;

use alluvium_views::aggregate::Aggregate;
use alluvium_views::fold::{AggregateColumn, Derivation, Evaluate, is_measurement};
use arrow::datatypes::DataType;

use super::{Holding, Planner, keeps_arguments, shows_key};
use crate::statements::view::erasure::columns_read;
use crate::statements::view::named_keys::{KeyPart, has_fields_of};

impl Planner<'_> {
    /// Returns the notice for a fold that reads only some parts of the key.
    pub(super) fn unread_notice(&self, read: &[&KeyPart], unread: &[&KeyPart]) -> String {
        format!(
            "view \"{}\" does not read {}, so it keeps its values of {}; a condition on those \
             alone erases them, but deletes the events of everyone who shares them",
            self.name,
            list(unread.iter().map(ToString::to_string)),
            list(read.iter().map(ToString::to_string))
        )
    }

    /// Returns the notice for groups that stay.
    pub(super) fn counting_notice(&self) -> String {
        let Planner { name, fold, .. } = *self;
        let mut notice = format!(
            "view \"{name}\" does not group by each column of the condition, so it keeps its \
             history and goes on counting the events that satisfy it; REBUILD VIEW {name} WITH \
             (accept_history_loss = true) gives up both"
        );

        // A condition finds groups only by the columns that their keys identify.
        let keys = list(fold.groups.iter().flat_map(|key| columns_read(fold, &*key.expression)));
        let groups = fold.groups.iter().enumerate();
        let groups = groups.filter(|(index, _)| fold.window.is_none_or(|it| it.group != *index));
        let found =
            list(groups.filter_map(
                |(_, key)| match self.holding(&*key.expression, &key.data_type) {
                    Holding::Key(own) => Some(own.part.to_string()),
                    _ => self.identified(&*key.expression),
                },
            ));
        if !keys.is_empty() {
            notice += &format!(". Its keys ({keys}) stay; {}", remedy(&found));
        }

        let kept = fold.aggregates.iter().filter(|it| may_keep_names(it) && !shows_key(it));
        let kept = Vec::from_iter(kept.flat_map(|it| it.arguments.iter().zip(&it.call.arguments)));
        let values = list(kept.iter().flat_map(|it| self.other_values(&**it.0, it.1)));
        let found = list(kept.iter().filter_map(|it| self.identified(&**it.0)));
        if !values.is_empty() {
            notice +=
                &format!(". The values in its aggregates ({values}) stay; {}", remedy(&found));
        }
        notice
    }

    /// Returns the columns of which an argument may have something else than the key.
    fn other_values(&self, argument: &dyn Evaluate, data_type: &DataType) -> BTreeSet<String> {
        let is_only_key = match self.holding(argument, data_type) {
            Holding::Key(key) => key.is_total || key.spelling.is_none_or(|it| it.is_injective()),
            _ => false,
        };
        let has_other_fields = |column: &str| {
            !is_only_key && self.keys.is_some_and(|keys| has_fields_of(keys, column))
        };
        let mut columns = columns_read(self.fold, argument);
        columns.retain(|column| has_other_fields(column) || !self.may_read(column));
        columns
    }

    /// Returns the column that an expression identifies, unless the condition reads it.
    fn identified(&self, expression: &dyn Evaluate) -> Option<String> {
        let mut fields = self.fold.input.fields().iter().enumerate();
        let is_identity =
            |index| matches!(expression.derivation(index), Derivation::Identity { .. });
        let (_, field) = fields.find(|(index, _)| is_identity(*index))?;
        (!self.may_read(field.name())).then(|| field.name().clone())
    }
}

/// Returns the notice for a fold that loses groups.
pub(crate) fn groups_notice(name: &str) -> String {
    format!(
        "view \"{name}\" loses the groups that satisfy the condition, with their history; its \
         other groups keep theirs"
    )
}

/// Returns the notice for a fold whose grouping key has the erased key for only some events.
pub(super) fn keyless_notice(name: &str) -> String {
    format!(
        "view \"{name}\" goes on counting such an event only if its group does not have the key, \
         as a NULL in an operand or a CASE can cause"
    )
}

/// Returns the notice for a view that has a key only in another spelling.
pub(crate) fn spelling_notice(name: &str) -> String {
    format!(
        "view \"{name}\" has the erased keys in another spelling, such as lower case or within a \
         longer text; a key that it spells alike keeps only its retained events"
    )
}

fn remedy(columns: &str) -> String {
    if columns.is_empty() {
        return "if they identify a person, only such a rebuild erases them, unless they are a \
                field of JSON that a DELETE can name"
            .to_owned();
    }
    let columns = columns.replace(", ", " or ");
    format!(
        "if they identify a person, erase them by a DELETE whose condition names only {columns}, \
         which deletes all events with that value"
    )
}

fn list(columns: impl Iterator<Item = String>) -> String {
    Vec::from_iter(BTreeSet::from_iter(columns)).join(", ")
}

/// Returns true if an aggregate keeps more than amounts and times. An integer that is kept for its
/// identity, as by `top_k` or `DISTINCT`, may be the number of a customer.
fn may_keep_names(column: &AggregateColumn) -> bool {
    let call = &column.call;
    let takes_amounts = matches!(
        call.aggregate,
        Aggregate::Min
            | Aggregate::Max
            | Aggregate::Model(_)
            | Aggregate::Collected { name: "median" | "percentile_cont", .. }
    );
    let is_name = |it: &DataType| !is_measurement(it) || (it.is_integer() && !takes_amounts);
    keeps_arguments(column) && call.arguments.iter().any(is_name)
}
