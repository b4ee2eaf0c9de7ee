//! Finds an erased key within a value that has other [components](super::component) too, such as
//! `customer || ':' || item` or a JSON object.
//!
//! The others are unknown, so the statement cannot hash the whole value. It hashes the numbers of
//! the components that have the key, and a chain over their texts:
//!
//! ```text
//! h₀ = hash(place)        hₙ = hash(hₙ₋₁ | text of the nth of those components)
//! ```
//!
//! If grouping keys have the other parts of the key, their hash is the *scope* of the chain, which
//! then starts from `hash(scope | h₀)`.
//!
//! A replica takes each stored value apart in every possible way, and follows the chains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::lineage::KeyHash;
use arrow::array::{Array, ArrayRef};
use arrow::datatypes::Schema;

use super::component::{Component, Location, text_of};
use super::definition::Evaluate;
use super::derivation::{Derivation, spell};
use super::inherit::HashKey;
use super::text_pattern::KEY_BYTES_MAX;

/// The column, or the field of a JSON column, from which an expression reads one part of a key.
#[derive(Clone, Copy, Debug)]
pub struct PartSource<'a> {
    /// The number of the part.
    pub part: usize,
    /// The index of the column in the input.
    pub column: usize,
    /// The path of the field.
    pub path: Option<&'a [String]>,
}

/// The place of some parts of a key in a composed value: one component for each, by its number.
#[derive(Clone, Debug)]
pub struct Embedding(BTreeMap<usize, KeyComponent>);

#[derive(Clone, Debug)]
struct KeyComponent {
    part: usize,
    spelling: Option<Arc<dyn Evaluate>>,
    /// True if the value of every event has it.
    is_total: bool,
    location: Location,
}

/// The search for erased keys in the values of one expression.
#[derive(Debug)]
pub(crate) struct Search {
    locations: Vec<Location>,
    start: KeyHash,
    hash: HashKey,
}

impl PartSource<'_> {
    /// Returns what an expression keeps of the part.
    pub fn derivation(&self, expression: &dyn Evaluate) -> Derivation {
        match self.path.filter(|_| expression.reads(self.column)) {
            Some(path) => {
                expression.field_derivation(self.column, path).unwrap_or(Derivation::Unknown)
            }
            None => expression.derivation(self.column),
        }
    }
}

impl Embedding {
    /// Returns the place of these parts of a key, if each can be told from its neighbours.
    pub fn new(
        expression: &dyn Evaluate,
        input: &Schema,
        parts: &[PartSource<'_>],
    ) -> Option<Embedding> {
        let components = expression.components(input);
        let found = parts.iter().map(|source| KeyComponent::find(&components, source));
        let found: BTreeMap<usize, KeyComponent> = found.collect::<Option<_>>()?;
        (!parts.is_empty() && found.len() == parts.len()).then_some(Embedding(found))
    }

    /// Returns false if a null or a condition can leave an event's value without its key.
    #[must_use]
    pub fn is_total(&self) -> bool {
        self.0.values().all(|component| component.is_total)
    }

    /// Returns true if no value of another key is taken for one of an erased key.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.0.values().all(|component| {
            component.location.pattern.is_unambiguous()
                && component.spelling.as_ref().is_none_or(|spelling| spelling.is_injective())
        })
    }

    /// Returns true if the value is an array, a struct or JSON.
    pub(crate) fn is_nested(&self) -> bool {
        self.0.values().any(|component| !component.location.path.is_empty())
    }

    /// Returns the hashes of some keys, given one array for each of their parts, unless one could
    /// not be found. `place` tells the expressions of one view apart.
    pub fn hashes(
        &self,
        keys: &[ArrayRef],
        place: (u16, u16),
        hash: HashKey,
    ) -> Option<Vec<KeyHash>> {
        let start = chain_start(place, hash);
        let mut hashes = Vec::from_iter(self.0.keys().map(|number| marker(start, *number, hash)));
        for row in 0..keys[0].len() {
            hashes.extend(self.chain(keys, row, start, hash)?);
        }
        Some(hashes)
    }

    /// Like [`Embedding::hashes`], with a scope for each key. A key without one is in no group.
    pub fn scoped_hashes(
        &self,
        keys: &[ArrayRef],
        scopes: &[Option<KeyHash>],
        place: (u16, u16),
        hash: HashKey,
    ) -> Option<Vec<KeyHash>> {
        let start = chain_start(place, hash);
        let mut hashes = Vec::from_iter(self.0.keys().map(|number| marker(start, *number, hash)));
        for (row, scope) in scopes.iter().enumerate() {
            let Some(scope) = scope else { continue };
            hashes.extend(self.chain(keys, row, scoped_start(start, *scope, hash), hash)?);
        }
        Some(hashes)
    }

    /// Returns the links that follow `start` for the key in one row of `keys`, unless that key
    /// could not be found.
    pub fn chain(
        &self,
        keys: &[ArrayRef],
        row: usize,
        start: KeyHash,
        hash: HashKey,
    ) -> Option<Vec<KeyHash>> {
        let mut link = start;
        let links = self.0.values().map(|component| {
            link = next_link(link, &component.text(&keys[component.part].slice(row, 1))?, hash);
            Some(link)
        });
        links.collect()
    }

    /// Continues the chains that have reached `links` through one value, and returns their ends.
    pub(crate) fn follow(
        &self,
        value: (&ArrayRef, usize),
        links: BTreeSet<KeyHash>,
        hashes: &BTreeSet<KeyHash>,
        hash: HashKey,
    ) -> BTreeSet<KeyHash> {
        follow(self.0.values().map(|component| &component.location), value, links, hashes, hash)
    }
}

impl KeyComponent {
    /// Returns a component, and its number, that has a part whenever any other reveals it.
    fn find(components: &[Component], source: &PartSource<'_>) -> Option<(usize, KeyComponent)> {
        let part = source.part;
        let derivations = components.iter().map(|component| source.derivation(&*component.value));
        let mut revealing = Vec::from_iter(derivations.enumerate());
        revealing.retain(|(_, derivation)| !matches!(derivation, Derivation::Part));
        let is_alone = revealing.len() == 1;
        revealing.into_iter().find_map(|(number, derivation)| {
            let Derivation::Identity { spelling, is_total } = derivation else { return None };
            let location = components[number].location.clone();
            let is_total = is_total && !location.may_vanish;
            let can_be_found = location.pattern.is_delimited() && (is_total || is_alone);
            can_be_found.then_some((number, KeyComponent { part, spelling, is_total, location }))
        })
    }

    /// Returns the text for one key, if it is certain how the expression prints it.
    fn text(&self, key: &ArrayRef) -> Option<String> {
        let value = match &self.spelling {
            Some(spelling) => spell(&**spelling, key)?,
            None => Arc::clone(key),
        };
        let is_plain = value.data_type().is_string() || value.data_type().is_integer();
        let fits = |text: &String| self.location.pattern.is_empty() || text.len() <= KEY_BYTES_MAX;
        let text = text_of(&value).filter(|text| is_plain && fits(text))?;
        Some(self.location.pattern.ignores.key(&text)).filter(fits)
    }
}

impl Search {
    /// Returns the search for which [`Embedding::hashes`] has given `hashes`, if it has.
    pub fn of(
        components: Vec<Component>,
        place: (u16, u16),
        hashes: &BTreeSet<KeyHash>,
        hash: HashKey,
    ) -> Option<Search> {
        let start = chain_start(place, hash);
        let numbered = components.into_iter().enumerate();
        let marked = numbered.filter(|(number, _)| hashes.contains(&marker(start, *number, hash)));
        let locations = Vec::from_iter(marked.map(|(_, component)| component.location));
        (!locations.is_empty()).then_some(Search { locations, start, hash })
    }

    /// Returns the ends of the chains that lead from any of `scopes` through one value. There are
    /// some if the value may have been made from an erased key.
    pub fn ends(
        &self,
        value: (&ArrayRef, usize),
        scopes: &BTreeSet<KeyHash>,
        hashes: &BTreeSet<KeyHash>,
    ) -> BTreeSet<KeyHash> {
        // Only the start that the statement has used leads to any of the hashes.
        let scoped = scopes.iter().map(|scope| scoped_start(self.start, *scope, self.hash));
        let starts = scoped.chain([self.start]).collect();
        follow(self.locations.iter(), value, starts, hashes, self.hash)
    }
}

/// Extends the chains by the text at each location of one value, as far as `hashes` has the links.
fn follow<'a>(
    locations: impl Iterator<Item = &'a Location>,
    (values, row): (&ArrayRef, usize),
    mut links: BTreeSet<KeyHash>,
    hashes: &BTreeSet<KeyHash>,
    hash: HashKey,
) -> BTreeSet<KeyHash> {
    for location in locations {
        let earlier = std::mem::take(&mut links);
        let Some(text) = location.text(values, row) else { break };
        location.pattern.split(&text, |part| {
            let next = earlier.iter().map(|link| next_link(*link, part, hash));
            links.extend(next.filter(|link| hashes.contains(link)));
        });
    }
    links
}

fn chain_start(place: (u16, u16), hash: HashKey) -> KeyHash {
    hash(&[&b"components"[..], &place.0.to_le_bytes(), &place.1.to_le_bytes()].concat())
}

fn scoped_start(start: KeyHash, scope: KeyHash, hash: HashKey) -> KeyHash {
    hash(&[scope, start].concat())
}

fn next_link(link: KeyHash, text: &str, hash: HashKey) -> KeyHash {
    hash(&[&link[..], text.as_bytes()].concat())
}

/// Returns the hash which says that the component with this number has a part of the key.
fn marker(start: KeyHash, number: usize, hash: HashKey) -> KeyHash {
    hash(&[&(number as u64).to_le_bytes()[..], &start].concat())
}
