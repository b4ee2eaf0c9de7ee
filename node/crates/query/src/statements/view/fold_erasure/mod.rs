//! Plans a `DELETE` for a fold that does not group by the plain columns of its condition.
//!
//! The events may be gone, so this goes by the definition and by the keys that the condition names:
//!
//! - If the fold groups by spellings of those columns, the groups with the keys' spellings go.
//!   One grouping key may instead have some or all of them among its components.
//! - Otherwise the groups stay, and the keys leave the aggregates that have them among their
//!   values.

mod notices;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::lineage::{ErasedKeys, KeyHash};
use alluvium_sql::error::SqlError;
use alluvium_views::aggregate::{Aggregate, AggregateMode};
use alluvium_views::fold::{
    AggregateColumn, Definition, Derivation, Embedding, Evaluate, KeyHasher, PartSource,
    is_decided_by_one_row, is_measurement, spell, value_hashes,
};
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;

use self::notices::keyless_notice;
pub(super) use self::notices::{groups_notice, spelling_notice};
use super::erasure::{Condition, broken};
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

/// The arguments of aggregates whose state has something of the keys.
#[derive(Default)]
struct Arguments<'a> {
    spelled: BTreeMap<(u16, u16), Spelled<'a>>,
    embedded: BTreeMap<(u16, u16), Embedded<'a>>,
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
    /// Some or all of them, among its components.
    Embedded(Embedded<'a>),
    /// It may reveal them, but cannot be searched.
    Unknown,
}

/// One part of the key, as an expression has it.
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
struct Embedded<'a> {
    parts: Vec<&'a KeyPart>,
    embedding: Embedding,
}

/// The grouping keys that spell a part of the key, by their indexes.
type SpelledGroups<'a> = BTreeMap<u16, Spelled<'a>>;

/// What the grouping keys have of the key.
#[derive(Default)]
struct Grouping<'a> {
    spelled: SpelledGroups<'a>,
    embedded: Vec<(u16, Embedded<'a>)>,
    /// True if one may reveal the key, but cannot be searched.
    has_unknown: bool,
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
        let Grouping { spelled: mut groups, embedded, mut has_unknown } = self.grouping();
        let is_missing = |part: &&KeyPart| groups.values().all(|key| key.part != *part);
        let missing = Vec::from_iter(self.parts().filter(is_missing));
        let loses_groups = !groups.is_empty() && missing.is_empty();
        let is_total = groups.values().all(|key| key.is_total);

        // One composed grouping key may have all parts that the others lack.
        let is_alone = embedded.len() == 1 && !has_unknown;
        let completing = embedded.iter().find(|(_, own)| {
            let has_every_event = own.embedding.is_total()
                && groups.values().all(|key| key.is_total || own.parts.contains(&key.part));
            missing.iter().all(|part| own.parts.contains(part)) && (is_alone || has_every_event)
        });
        if let Some((index, own)) = completing.filter(|_| !loses_groups) {
            return self.without_embedding_groups(*index, own, groups);
        }
        let composed = Vec::from_iter(embedded.iter().flat_map(|it| it.1.parts.iter().copied()));
        has_unknown |= !composed.is_empty() && missing.iter().all(|part| composed.contains(part));

        // Unless all their events go with those groups, look among the values of the aggregates.
        let counts = !(loses_groups && is_total);
        let Arguments { spelled: arguments, embedded, mut kept } =
            if counts { self.arguments(&missing, &composed)? } else { Arguments::default() };
        if !loses_groups {
            kept.extend(composed.into_iter().cloned());
            if arguments.is_empty() && embedded.values().all(|own| self.is_whole(own)) {
                kept.extend(std::mem::take(&mut groups).values().map(|key| key.part.clone()));
            }
        }
        if counts && has_unknown {
            return Err(Failure::Unsearchable("its keys".into()));
        }
        kept.extend(self.stranded_parts(&groups)?);

        let scopes = self.group_hashes(&groups).map_err(Failure::Broken)?;
        let mut erased = self.erased_values(&scopes, &arguments).map_err(Failure::Broken)?;
        erased.columns.extend(groups.keys());
        if loses_groups {
            erased.hashes.extend(scopes.iter().flatten());
        }
        for (place, own) in &embedded {
            erased.arguments.insert(*place);
            erased.hashes.extend(self.embedded_hashes(own, &scopes, *place)?);
        }
        let mut effect = Effect { erased, counts, kept, ..Effect::default() };
        let name = self.name;
        if loses_groups {
            effect.notices.push(groups_notice(name));
        }
        let is_spelled = groups.values().chain(arguments.values()).any(Spelled::may_be_shared);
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

    fn grouping(&self) -> Grouping<'a> {
        let mut found = Grouping::default();
        for (group, index) in self.fold.groups.iter().zip(0..=u16::MAX) {
            let is_window = self.fold.window.is_some_and(|it| it.group == usize::from(index));
            match self.holding(&*group.expression, &group.data_type) {
                Holding::Nothing => {}
                Holding::Key(key) if !is_window => drop(found.spelled.insert(index, key)),
                Holding::Embedded(own) => found.embedded.push((index, own)),
                Holding::Key(_) | Holding::Unknown => found.has_unknown = true,
            }
        }

        // A grouping key that always shows a part finds all groups in which another shows it.
        let total =
            Vec::from_iter(found.spelled.values().filter(|it| it.is_total).map(|it| it.part));
        found.spelled.retain(|_, key| key.is_total || !total.contains(&key.part));
        found
    }

    /// Returns the parts that stay in the groups that show a constant for another part.
    fn stranded_parts(&self, groups: &SpelledGroups<'a>) -> Result<BTreeSet<KeyPart>, Failure> {
        let mut stranded = BTreeSet::new();
        for key in groups.values().filter(|key| !key.is_total) {
            // One hash covers all grouping keys, so it misses a group with the part in only one.
            if 1 < groups.values().filter(|other| other.part == key.part).count() {
                return Err(Failure::Unsearchable("its keys".into()));
            }
            stranded.extend(self.parts().filter(|part| *part != key.part).cloned());
        }
        Ok(stranded)
    }

    /// Plans the loss of the groups whose key with this index contains parts of an erased key,
    /// while `groups` have the others.
    fn without_embedding_groups(
        &self,
        index: u16,
        own: &Embedded<'a>,
        mut groups: SpelledGroups<'a>,
    ) -> Result<Effect, Failure> {
        let mut kept = BTreeSet::new();
        if !own.embedding.is_total() {
            kept.extend(groups.values().map(|key| key.part.clone()));
        }
        groups.retain(|_, key| !own.parts.contains(&key.part));
        kept.extend(self.stranded_parts(&groups)?);

        // The group whose key is null stays, so its aggregates must not have the keys.
        let counts = !own.embedding.is_total() || groups.values().any(|key| !key.is_total);
        if counts {
            self.arguments(&[], &[])?;
        }

        // The place of the composed key is its rank among the hashed columns.
        let place = (0, groups.range(..index).count() as u16);
        let scopes = self.group_hashes(&groups).map_err(Failure::Broken)?;
        let hashes = BTreeSet::from_iter(self.embedded_hashes(own, &scopes, place)?);
        let columns = groups.keys().copied().chain([index]).collect();
        let erased = ErasedKeys { columns, hashes, ..ErasedKeys::default() };

        let is_shared = !own.embedding.is_exact() || groups.values().any(Spelled::may_be_shared);
        let mut notices = vec![groups_notice(self.name)];
        notices.extend(is_shared.then(|| spelling_notice(self.name)));
        notices.extend(parts_notice(self.name, &kept));
        notices.extend(counts.then(|| keyless_notice(self.name)));
        Ok(Effect { erased, rereads: true, counts, notices, kept })
    }

    /// Hashes each named key as a composed value has it. `scopes` stand for the parts it lacks.
    fn embedded_hashes(
        &self,
        own: &Embedded<'a>,
        scopes: &[Option<KeyHash>],
        place: (u16, u16),
    ) -> Result<Vec<KeyHash>, Failure> {
        let keys = Vec::from_iter(self.keys.into_iter().flat_map(NamedKeys::values).cloned());
        let hashes = if self.is_whole(own) {
            own.embedding.hashes(&keys, place, sha256)
        } else {
            own.embedding.scoped_hashes(&keys, scopes, place, sha256)
        };
        hashes.ok_or_else(|| Failure::Unsearchable("a text of more than 512 bytes".into()))
    }

    fn is_whole(&self, own: &Embedded<'a>) -> bool {
        own.parts.len() == self.parts().count()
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

    /// Returns the arguments whose values the state has, given the columns of the condition that
    /// are `missing` from the spelled grouping keys, and those that `composed` ones have.
    fn arguments(
        &self,
        missing: &[&'a KeyPart],
        composed: &[&'a KeyPart],
    ) -> Result<Arguments<'a>, Failure> {
        let completes = |parts: &[&'a KeyPart]| {
            !missing.is_empty() && missing.iter().all(|it| parts.contains(it))
        };
        let lacks_others = |parts: &[&'a KeyPart]| {
            missing.iter().any(|it| !parts.contains(it) && !composed.contains(it))
        };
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
                    Holding::Key(key) if lists_values && completes(&[key.part]) => {
                        found.spelled.insert((aggregate, argument), key);
                    }
                    Holding::Key(key) if lacks_others(&[key.part]) => {
                        found.kept.insert(key.part.clone());
                    }
                    Holding::Embedded(own) if lists_values && completes(&own.parts) => {
                        found.embedded.insert((aggregate, argument), own);
                    }
                    Holding::Embedded(own) if lacks_others(&own.parts) => {
                        found.kept.extend(own.parts.into_iter().cloned());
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

    /// Hashes each named key as the grouping keys spell it, unless one of them cannot.
    fn group_hashes(&self, groups: &SpelledGroups<'a>) -> Result<Vec<Option<KeyHash>>, SqlError> {
        let hashed =
            ErasedKeys { columns: groups.keys().copied().collect(), ..ErasedKeys::default() };
        let hasher = KeyHasher::new(Arc::clone(self.fold), &hashed, sha256).map_err(broken)?;
        let count = self.keys.and_then(NamedKeys::first_key_value).map_or(0, |it| it.1.len());
        let each = (0..count).map(|row| {
            let values: Option<Vec<_>> = groups.values().map(|key| key.value(row)).collect();
            values.map(|values| hasher.of_row(&values, 0)).transpose().map_err(broken)
        });
        each.collect()
    }

    /// Hashes each named key as the arguments spell it, given its [`Planner::group_hashes`].
    fn erased_values(
        &self,
        groups: &[Option<KeyHash>],
        arguments: &BTreeMap<(u16, u16), Spelled<'_>>,
    ) -> Result<ErasedKeys, SqlError> {
        let mut erased =
            ErasedKeys { arguments: arguments.keys().copied().collect(), ..ErasedKeys::default() };
        for (row, group) in groups.iter().enumerate() {
            let Some(group) = *group else { continue };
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
