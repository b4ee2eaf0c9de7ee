//! Plans a `DELETE` for a fold that does not group by the plain columns of its condition.
//!
//! The events may be gone, so this goes by the definition and by the keys that the condition names:
//!
//! - If the fold groups by spellings of those columns, the groups with the keys' spellings go.
//!   So do those whose key has one among its components.
//! - Otherwise the groups stay, and the keys leave the aggregates that have them among their
//!   values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::lineage::{ErasedKeys, KeyHash};
use alluvium_sql::error::SqlError;
use alluvium_views::aggregate::{Aggregate, AggregateMode};
use alluvium_views::fold::{
    AggregateColumn, Definition, Derivation, Embedding, Evaluate, KeyHasher, is_decided_by_one_row,
    is_measurement, spell, value_hashes,
};
use arrow::array::ArrayRef;
use arrow::compute::cast;
use arrow::datatypes::DataType;

use super::erasure::{Condition, broken, columns_read};
use super::named_keys::{KeyPart, NamedKeys, document_of};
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

/// The arguments of aggregates whose state has something of the keys.
#[derive(Default)]
struct Arguments<'a> {
    spelled: BTreeMap<(u16, u16), Spelled<'a>>,
    embedded: BTreeMap<(u16, u16), Embedding>,
    /// See [`Effect::kept`].
    kept: BTreeSet<KeyPart>,
}

/// One fold, and the statement that it must follow.
pub(super) struct Planner<'a> {
    pub name: &'a str,
    pub fold: &'a Arc<Definition>,
    /// A condition that could not be compiled may read any column.
    pub condition: Option<&'a Condition>,
    pub keys: Option<&'a NamedKeys>,
}

/// What a grouping key or an argument has of the columns of the condition.
enum Holding<'a> {
    Nothing,
    Key(Spelled<'a>),
    /// All of them, among its components.
    Embedded(Embedding),
    /// It may reveal them, but cannot be searched.
    Unknown,
}

/// One part of the key, as an expression has it.
struct Spelled<'a> {
    part: &'a KeyPart,
    values: &'a ArrayRef,
    spelling: Option<Arc<dyn Evaluate>>,
    is_total: bool,
}

impl Spelled<'_> {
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
                    None => {
                        "that needs a condition with = or IN, on columns or on fields (->>) of \
                         one JSON column"
                    }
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
            let part = format!(
                "view \"{}\" does not read {}, so it keeps its values of {}; a condition on those \
                 alone erases them",
                self.name,
                list(unread.iter().map(ToString::to_string)),
                list(read.iter().map(ToString::to_string))
            );
            let notices = vec![part, self.counting_notice()];
            return Ok(Effect { counts: true, notices, ..Effect::default() });
        }

        // Find the columns of the condition among the grouping keys.
        let mut groups = BTreeMap::new();
        let mut embedded = Vec::new();
        let mut has_unknown = false;
        for (group, index) in self.fold.groups.iter().zip(0..=u16::MAX) {
            let is_window = self.fold.window.is_some_and(|it| it.group == usize::from(index));
            match self.holding(&*group.expression, &group.data_type) {
                Holding::Nothing => {}
                Holding::Key(key) if !is_window => drop(groups.insert(index, key)),
                Holding::Embedded(embedding) => embedded.push((index, embedding)),
                Holding::Key(_) | Holding::Unknown => has_unknown = true,
            }
        }
        let is_missing = |part: &&KeyPart| groups.values().all(|key| key.part != *part);
        let missing = Vec::from_iter(self.parts().filter(is_missing));
        let loses_groups = !groups.is_empty() && missing.is_empty();
        let is_total = groups.values().all(|key| key.is_total);

        let is_alone = embedded.len() == 1 && !has_unknown;
        if let Some((index, embedding)) =
            embedded.iter().find(|(_, own)| is_alone || own.is_total())
            && !loses_groups
        {
            return self.without_embedding_groups(*index, embedding);
        }
        has_unknown |= !embedded.is_empty();

        // Unless all their events go with those groups, look among the values of the aggregates.
        let counts = !(loses_groups && is_total);
        let Arguments { spelled: arguments, embedded, mut kept } =
            if counts { self.arguments(&missing)? } else { Arguments::default() };
        if !loses_groups && arguments.is_empty() {
            kept.extend(std::mem::take(&mut groups).values().map(|key| key.part.clone()));
        }
        let is_uncertain = !is_total && usize::from(loses_groups) < groups.len();
        if counts && (has_unknown || is_uncertain) {
            return Err(Failure::Unsearchable("its keys".into()));
        }

        let erased = self.erased_keys(&groups, &arguments).map_err(Failure::Broken)?;
        let mut effect = Effect { erased, counts, kept, ..Effect::default() };
        for (place, embedding) in &embedded {
            effect.erased.arguments.insert(*place);
            effect.erased.hashes.extend(self.embedded_hashes(embedding, *place)?);
        }
        let name = self.name;
        if loses_groups {
            effect.notices.push(groups_notice(name));
        }
        let is_spelled = groups.values().chain(arguments.values()).any(|it| it.spelling.is_some());
        if is_spelled || !embedded.is_empty() {
            effect.rereads = true;
            effect.notices.push(spelling_notice(name));
        }
        let aggregates = effect.erased.arguments.iter().map(|place| usize::from(place.0));
        for aggregate in BTreeSet::from_iter(aggregates) {
            let column = &self.fold.aggregates[aggregate];
            effect.rereads |= !column.call.keeps_values();
            let place = if shows_key(column) { "its keys" } else { column.name.as_str() };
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

    /// Plans the loss of the groups whose key with this index contains an erased key.
    fn without_embedding_groups(
        &self,
        index: u16,
        embedding: &Embedding,
    ) -> Result<Effect, Failure> {
        // The group whose key is null stays, so its aggregates must not have the keys.
        let counts = !embedding.is_total();
        if counts {
            self.arguments(&[])?;
        }
        let hashes = BTreeSet::from_iter(self.embedded_hashes(embedding, (0, 0))?);
        let erased = ErasedKeys { columns: [index].into(), hashes, ..ErasedKeys::default() };
        let mut notices = vec![groups_notice(self.name)];
        notices.extend((!embedding.is_exact()).then(|| spelling_notice(self.name)));
        notices.extend(counts.then(|| keyless_notice(self.name)));
        Ok(Effect { erased, rereads: true, counts, notices, ..Effect::default() })
    }

    fn embedded_hashes(
        &self,
        embedding: &Embedding,
        place: (u16, u16),
    ) -> Result<Vec<KeyHash>, Failure> {
        let keys = Vec::from_iter(self.keys.into_iter().flat_map(NamedKeys::values).cloned());
        let too_long = || Failure::Unsearchable("a text of more than 512 bytes".into());
        embedding.hashes(&keys, place, sha256).ok_or_else(too_long)
    }

    fn embedding(&self, expression: &dyn Evaluate) -> Option<Embedding> {
        let keys = self.keys.filter(|keys| document_of(keys).is_none())?;
        let columns = keys.keys().map(|part| self.fold.input.index_of(part.column()).ok());
        Embedding::new(expression, &self.fold.input, &columns.collect::<Option<Vec<usize>>>()?)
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
                    Derivation::Identity { spelling, is_total } => {
                        holding = Holding::Key(Spelled { part, values, spelling, is_total });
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

    /// Returns the arguments whose values the state has, given the columns of the condition that
    /// are `missing` from the grouping keys.
    fn arguments(&self, missing: &[&KeyPart]) -> Result<Arguments<'a>, Failure> {
        let mut found = Arguments::default();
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
                match self.holding(&**expression, data_type) {
                    Holding::Nothing => {}
                    Holding::Key(key) if lists_values && missing == [key.part] => {
                        found.spelled.insert((aggregate, argument), key);
                    }
                    Holding::Key(key) if missing.iter().any(|it| *it != key.part) => {
                        found.kept.insert(key.part.clone());
                    }
                    Holding::Embedded(embedding) if lists_values && !missing.is_empty() => {
                        found.embedded.insert((aggregate, argument), embedding);
                    }
                    _ if shows_key(column) => return Err(Failure::Unsearchable("its keys".into())),
                    _ => {
                        return Err(Failure::Unsearchable(format!("the state of {}", column.name)));
                    }
                }
            }
        }
        Ok(found)
    }

    /// Hashes each named key as the grouping keys, and any arguments, spell it.
    fn erased_keys(
        &self,
        groups: &BTreeMap<u16, Spelled<'_>>,
        arguments: &BTreeMap<(u16, u16), Spelled<'_>>,
    ) -> Result<ErasedKeys, SqlError> {
        let mut erased = ErasedKeys {
            columns: groups.keys().copied().collect(),
            hashes: BTreeSet::new(),
            arguments: arguments.keys().copied().collect(),
        };
        let hasher = KeyHasher::new(Arc::clone(self.fold), &erased, sha256).map_err(broken)?;
        let first = groups.values().chain(arguments.values()).next();
        for row in 0..first.map_or(0, |key| key.values.len()) {
            let values: Option<Vec<_>> = groups.values().map(|key| key.value(row)).collect();
            let Some(values) = values else { continue };
            let group = hasher.of_row(&values, 0).map_err(broken)?;
            if arguments.is_empty() {
                erased.hashes.insert(group);
            }
            for (place, key) in arguments {
                let Some(value) = key.value(row) else { continue };
                let call = &self.fold.aggregates[usize::from(place.0)].call;
                let value = cast(&value, &call.arguments[usize::from(place.1)])?;
                erased
                    .hashes
                    .extend(value_hashes(&[group], *place, &value, sha256).map_err(broken)?);
            }
        }
        Ok(erased)
    }

    /// Returns the notice for groups that stay.
    fn counting_notice(&self) -> String {
        let Planner { name, fold, .. } = *self;
        let mut notice = format!(
            "view \"{name}\" does not group by the columns of the condition, so it keeps its \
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
        let document = self.keys.and_then(document_of).filter(|_| !is_only_key);
        let mut columns = columns_read(self.fold, argument);
        columns.retain(|column| document == Some(column.as_str()) || !self.may_read(column));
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
pub(super) fn groups_notice(name: &str) -> String {
    format!(
        "view \"{name}\" loses the groups that satisfy the condition, with their history; its \
         other groups keep theirs"
    )
}

/// Returns the notice for a fold whose grouping key has the erased key for only some events.
fn keyless_notice(name: &str) -> String {
    format!(
        "view \"{name}\" goes on counting such an event only if its group does not have the key, \
         as a NULL in an operand or a CASE can cause"
    )
}

/// Returns the notice for a view that has a key only in another spelling.
pub(super) fn spelling_notice(name: &str) -> String {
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
        "if they identify a person, erase them by a DELETE whose condition names only {columns}"
    )
}

fn list(columns: impl Iterator<Item = String>) -> String {
    Vec::from_iter(BTreeSet::from_iter(columns)).join(", ")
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
