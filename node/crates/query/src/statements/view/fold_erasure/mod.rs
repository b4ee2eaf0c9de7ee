//! Plans a `DELETE` for a fold that does not group by the plain columns of its condition.
//!
//! The events may be gone, so this goes by the definition and by the keys that the condition names:
//!
//! - If the grouping keys have all those columns, as spellings or among their components, the
//!   groups that show an erased key go.
//! - In the groups that stay, the keys leave the aggregates that have them among their values.

mod grouping;
mod hashes;
mod notices;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::lineage::ErasedKeys;
use alluvium_sql::error::SqlError;
use alluvium_sql::error::type_names::in_sql;
use alluvium_views::aggregate::{Aggregate, AggregateMode};
use alluvium_views::fold::{
    AggregateColumn, Definition, Derivation, Embedding, Evaluate, PartSource,
    is_decided_by_one_row, is_measurement, spell,
};
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;

use self::grouping::{Cover, Grouping, finds_all};
use self::notices::keyless_notice;
pub(super) use self::notices::{groups_notice, spelling_notice};
use super::erasure::Condition;
use super::named_keys::{KeyPart, NamedKeys};
use super::unsearchable::{narrowed, parts_notice, skip};
use crate::context::Context;

/// What a `DELETE` does to one fold.
#[derive(Default)]
pub(super) struct Effect {
    pub erased: ErasedKeys,
    /// True if all retained events must be folded again, into what has gone.
    pub rereads: bool,
    /// True if some groups go on counting the deleted events.
    pub counts: bool,
    pub notices: Vec<String>,
    /// The columns of the condition that stay in some state, because that lacks the others.
    kept: BTreeSet<KeyPart>,
}

/// The reason for which there is no [`Effect`].
enum Failure {
    /// This part of the state may reveal a key, but cannot be searched.
    Unsearchable(String),
    Broken(SqlError),
}

/// An argument of an aggregate that loses values.
struct Argument<'a> {
    holding: Holding<'a>,
    /// The grouping keys that have the parts of the key that it lacks.
    scopes: Vec<Cover<'a>>,
}

/// The arguments that lose values, by the indexes of the aggregate and the argument.
type Arguments<'a> = BTreeMap<(u16, u16), Argument<'a>>;

/// One fold, and the statement that it must follow.
pub(super) struct Planner<'a> {
    pub name: &'a str,
    pub fold: &'a Arc<Definition>,
    /// A condition that could not be compiled may read any column.
    pub condition: Option<&'a Condition>,
    pub keys: Option<&'a NamedKeys>,
}

/// What a grouping key or an argument has of the columns of the condition.
#[derive(Clone)]
enum Holding<'a> {
    Nothing,
    Key(Spelled<'a>),
    /// Some or all of them, among its components.
    Embedded(Embedded<'a>),
    /// It may reveal them, but cannot be searched.
    Unknown,
}

/// One part of the key, as an expression has it.
#[derive(Clone)]
struct Spelled<'a> {
    part: &'a KeyPart,
    values: &'a ArrayRef,
    spelling: Option<Arc<dyn Evaluate>>,
    /// True if the expression shows the part for every event of an erased key.
    is_total: bool,
    /// The texts of the constants that it shows for other events.
    constants: Vec<String>,
}

/// The parts of the key that a composed value has.
#[derive(Clone)]
struct Embedded<'a> {
    parts: Vec<&'a KeyPart>,
    embedding: Embedding,
}

impl<'a> Holding<'a> {
    /// Returns the parts of the key that can be found in it.
    fn parts(&self) -> &[&'a KeyPart] {
        match self {
            Holding::Key(key) => std::slice::from_ref(&key.part),
            Holding::Embedded(own) => &own.parts,
            Holding::Nothing | Holding::Unknown => &[],
        }
    }

    /// Returns true if it shows those parts for every event of an erased key.
    fn is_total(&self) -> bool {
        match self {
            Holding::Key(key) => key.is_total,
            Holding::Embedded(own) => own.embedding.is_total(),
            Holding::Nothing | Holding::Unknown => false,
        }
    }

    /// Returns true if the events of other keys may have the value of an erased one.
    fn may_be_shared(&self) -> bool {
        match self {
            Holding::Key(key) => key.may_be_shared(),
            Holding::Embedded(own) => !own.embedding.is_exact(),
            Holding::Nothing | Holding::Unknown => false,
        }
    }

    fn is_composed(&self) -> bool {
        matches!(self, Holding::Embedded(_))
    }
}

impl Spelled<'_> {
    /// Returns true if the events of other keys may have the value of an erased one.
    fn may_be_shared(&self) -> bool {
        let is_constant = |text: &str| self.constants.iter().any(|constant| constant == text);
        let has_constant =
            |texts: ArrayRef| texts.as_string::<i32>().iter().flatten().any(is_constant);
        self.spelling.is_some() || cast(self.values, &DataType::Utf8).is_ok_and(has_constant)
    }

    fn value(&self, row: usize) -> Option<ArrayRef> {
        let value = self.values.slice(row, 1);
        match &self.spelling {
            Some(spelling) => spell(&**spelling, &value),
            None => Some(value),
        }
    }
}

impl<'a> Planner<'a> {
    /// Plans the statement, or refuses it.
    pub fn plan(&self, context: &Context) -> Result<Effect, SqlError> {
        let effect = match self.effect() {
            Ok(effect) => effect,
            Err(Failure::Broken(error)) => return Err(error),
            Err(Failure::Unsearchable(place)) => {
                let need = match self.keys {
                    Some(_) => "it does not store them in a recognizable form",
                    None => "that needs a condition with = or IN, on columns or on fields (->>)",
                };
                let obstacle = format!(
                    "may have deleted values in {place}, but cannot search for them: {need}"
                );
                let notices = vec![skip(context, self.name, &obstacle)?];
                return Ok(Effect { counts: true, notices, ..Effect::default() });
            }
        };

        // The filter may supply the parts of the key that the state lacks.
        let fixed = |column: &str| self.fold.filter.as_ref()?.required_values(column);
        let keys = self.keys.and_then(|keys| narrowed(keys, &effect.kept, fixed));
        let narrow = keys.and_then(|keys| Planner { keys: Some(&keys), ..*self }.effect().ok());
        Ok(narrow.unwrap_or(effect))
    }

    /// Returns true if the fold would refuse the statement.
    pub fn is_unsearchable(&self) -> bool {
        matches!(self.effect(), Err(Failure::Unsearchable(_)))
    }

    fn effect(&self) -> Result<Effect, Failure> {
        // A part of a key, such as the tenant of a customer, belongs to others too.
        let (read, unread): (Vec<&KeyPart>, Vec<&KeyPart>) =
            self.parts().partition(|part| self.fold.input.index_of(part.column()).is_ok());
        if !read.is_empty() && !unread.is_empty() {
            let notices = vec![self.unread_notice(&read, &unread), self.counting_notice()];
            return Ok(Effect { counts: true, notices, ..Effect::default() });
        }

        // Find the columns of the condition among the grouping keys.
        let grouping = Grouping::new(self);
        let mut groups = grouping.covers(&[])?;
        groups.retain(|cover| !cover.is_empty());
        let loses_groups = !groups.is_empty();
        let mut kept = grouping.stranded_parts(&groups);

        // Unless all their events go with those groups, look among the values of the aggregates.
        let counts = !finds_all(&groups);
        let arguments =
            if counts { self.arguments(&grouping, &mut kept)? } else { Arguments::new() };
        if counts && grouping.has_unknown() {
            return Err(Failure::Unsearchable("its keys".into()));
        }
        let scopes =
            Vec::from_iter(arguments.values().flat_map(|it| &it.scopes).flat_map(Cover::values));
        if !loses_groups {
            kept.extend(grouping.parts_outside(&scopes));
        }

        let erased = self.erased_keys(&groups, &arguments)?;
        let mut searched = scopes;
        searched.extend(groups.iter().flat_map(Cover::values));
        searched.extend(arguments.values().map(|it| &it.holding));
        let is_shared = searched.iter().any(|it| it.may_be_shared())
            || arguments.values().any(|it| it.holding.is_composed());
        let rereads = is_shared || searched.iter().any(|it| it.is_composed());
        let mut effect = Effect { erased, rereads, counts, notices: Vec::new(), kept };

        let name = self.name;
        effect.notices.extend(loses_groups.then(|| groups_notice(name)));
        effect.notices.extend(is_shared.then(|| spelling_notice(name)));
        let aggregates = effect.erased.arguments.iter().map(|place| usize::from(place.0));
        for aggregate in BTreeSet::from_iter(aggregates) {
            let column = &self.fold.aggregates[aggregate];
            effect.rereads |= !column.call.keeps_values();
            let place =
                if shows_key(column) { "its keys".to_owned() } else { in_sql(&column.name) };
            let mut notice = format!("view \"{name}\" loses the erased values in {place}");
            if is_decided_by_one_row(&column.call) {
                notice += "; the best retained event, if there is one, takes the place of each";
            }
            effect.notices.push(notice);
        }
        effect.notices.extend(parts_notice(name, &effect.kept));
        if counts {
            effect.notices.push(if loses_groups {
                keyless_notice(name)
            } else {
                self.counting_notice()
            });
        }
        Ok(effect)
    }

    /// Returns the parts that an expression reveals, if all are among its components.
    fn embedding(&self, expression: &dyn Evaluate) -> Option<Embedded<'a>> {
        let mut parts = Vec::new();
        let mut sources = Vec::new();
        for (number, part) in self.parts().enumerate() {
            let column = self.fold.input.index_of(part.column()).ok()?;
            let source = PartSource { part: number, column, path: part.path() };
            if !matches!(source.derivation(expression), Derivation::Part) {
                parts.push(part);
                sources.push(source);
            }
        }
        Some(Embedded { parts, embedding: Embedding::new(expression, &self.fold.input, &sources)? })
    }

    fn holding(&self, expression: &dyn Evaluate, data_type: &DataType) -> Holding<'a> {
        let mut holding = Holding::Nothing;
        for (index, field) in self.fold.input.fields().iter().enumerate() {
            if !expression.reads(index) || !self.may_read(field.name()) {
                continue;
            }
            let Some(keys) = self.keys else { return Holding::Unknown };
            for (part, values) in keys.iter().filter(|it| it.0.column() == field.name().as_str()) {
                let derivation = match part.path() {
                    Some(path) => expression.field_derivation(index, path),
                    None => Some(expression.derivation(index)),
                };
                let Some(derivation) = derivation else { return Holding::Unknown };
                match derivation {
                    // A choice between two parts does not say which of them it shows.
                    Derivation::Identity { .. } if matches!(holding, Holding::Key(_)) => {
                        return Holding::Unknown;
                    }
                    Derivation::Identity { spelling, is_total } => {
                        let fallbacks = expression.fallbacks();
                        let is_total =
                            is_total || fallbacks.as_ref().is_some_and(|it| it.replace_only_nulls);
                        let constants = fallbacks.map(|it| it.constants).unwrap_or_default();
                        holding =
                            Holding::Key(Spelled { part, values, spelling, is_total, constants });
                    }
                    other if other.is_anonymous(is_measurement(data_type)) => {}
                    _ => {
                        let embedding = self.embedding(expression);
                        return embedding.map_or(Holding::Unknown, Holding::Embedded);
                    }
                }
            }
        }
        holding
    }

    fn parts(&self) -> impl Iterator<Item = &'a KeyPart> {
        self.keys.into_iter().flat_map(NamedKeys::keys)
    }

    fn may_read(&self, column: &str) -> bool {
        self.condition.is_none_or(|condition| condition.columns.contains(column))
            && self.keys.is_none_or(|keys| keys.keys().any(|part| part.column() == column))
    }

    /// Returns the arguments that lose values. Adds the parts that stay in aggregates to `kept`.
    fn arguments(
        &self,
        grouping: &Grouping<'a>,
        kept: &mut BTreeSet<KeyPart>,
    ) -> Result<Arguments<'a>, Failure> {
        let mut found = Arguments::new();
        let aggregates = self.fold.aggregates.iter().zip(0..=u16::MAX);
        for (column, aggregate) in aggregates.filter(|(column, _)| keeps_arguments(column)) {
            let call = &column.call;
            let lists_values = call.input == AggregateMode::Values
                && (call.sums_by_label() || !matches!(call.aggregate, Aggregate::Model(_)));
            let arguments = column.arguments.iter().zip(&call.arguments).zip(0..=u16::MAX);
            for ((expression, data_type), argument) in arguments {
                // A model has only sums of its features.
                if call.sums_features() && !(call.sums_by_label() && argument == 0) {
                    continue;
                }
                let holding = match self.holding(&**expression, data_type) {
                    Holding::Nothing => continue,
                    Holding::Unknown => return Err(unsearchable_state(column)),
                    holding => holding,
                };
                let scopes = grouping.covers(holding.parts())?;
                if !finds_all(&scopes) {
                    kept.extend(holding.parts().iter().copied().cloned());
                }
                if scopes.is_empty() {
                    continue;
                }
                if !lists_values {
                    return Err(unsearchable_state(column));
                }
                kept.extend(grouping.stranded_parts(&scopes));
                found.insert((aggregate, argument), Argument { holding, scopes });
            }
        }
        Ok(found)
    }
}

fn unsearchable_state(column: &AggregateColumn) -> Failure {
    if shows_key(column) {
        return Failure::Unsearchable("its keys".into());
    }
    Failure::Unsearchable(format!("the state of {}", in_sql(&column.name)))
}

/// Returns true for the aggregate that the dialect adds to show a `JSONB` grouping key.
fn shows_key(column: &AggregateColumn) -> bool {
    column.name.starts_with("member#")
}

/// Returns true if the state of an aggregate has some of its arguments as they are.
fn keeps_arguments(column: &AggregateColumn) -> bool {
    column.call.keeps_values()
        || column.collector.is_some()
        || is_decided_by_one_row(&column.call)
        || matches!(column.call.aggregate, Aggregate::FrequentItems { .. } | Aggregate::Model(_))
}
