//! Chooses the columns by which the rows of an erased key are found.

use std::collections::BTreeSet;

use super::erasure_columns::{ALL_PARTS, Trace, Value};
use super::erasure_forms::Forms;

/// The most combinations of masked columns that are searched.
const COPIES_MAX: usize = 256;

/// Columns that together have a whole key: one for each part, or one with all parts. A document is
/// listed for each of its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyCopy {
    pub columns: Vec<usize>,
    /// The [form](super::erasure_forms) of each.
    pub forms: Vec<usize>,
}

/// The columns by which erased rows are found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finder {
    /// A row is erased if any of these has an erased key.
    pub copies: Vec<KeyCopy>,
    /// True if that finds every row of the erased events.
    pub is_total: bool,
    /// The column and the number of a tag that the row must have too.
    pub tag: Option<(usize, usize)>,
}

/// A column that has a part of the key, and its form.
type Place = (usize, usize);

impl KeyCopy {
    pub fn of(places: impl IntoIterator<Item = Place>) -> KeyCopy {
        let (columns, forms) = places.into_iter().unzip();
        KeyCopy { columns, forms }
    }
}

impl Finder {
    /// Returns the forms of all its columns.
    pub fn forms(&self) -> impl Iterator<Item = usize> {
        self.copies.iter().flat_map(|copy| copy.forms.iter().copied())
    }

    /// Returns true if it compares several columns together.
    pub fn has_parts(&self) -> bool {
        1 < self.copies[0].columns.len()
    }
}

impl Trace {
    /// Returns the columns with the plainest complete key, unless they would miss a row that
    /// reveals it.
    pub fn finder(&self) -> Option<Finder> {
        let keys = self.columns.iter().filter_map(|value| value.part_and_form());
        let whole = keys.filter(|(part, _)| self.parts == 1 || *part == ALL_PARTS);
        let forms = BTreeSet::from_iter(whole.map(|(_, form)| form));
        let has_others = 1 < forms.len()
            || (1 < self.parts && self.present_parts().len() == self.parts)
            || self.own_values().any(|it| !matches!(it, Value::Key { .. }));

        // A document finds all rows, even if its field is shown only in some.
        let finders = forms.into_iter().map(|form| self.finder_by(form)).chain(self.total_finder());
        let rank = |it: &Finder| (!(it.is_total && self.finds_plainly(it)), it.forms().max());
        let best = finders.min_by_key(rank).filter(|it| it.is_total || !has_others);
        let finder = best.or_else(|| self.masked_finder())?;
        let tag = self.columns.iter().position(|value| *value == Value::Tag).zip(self.tag);
        (tag.is_some() == self.tag.is_some()).then_some(Finder { tag, ..finder })
    }

    /// Returns the columns with one form, each of which has the whole key.
    fn finder_by(&self, form: usize) -> Finder {
        let places = Vec::from_iter(self.places().filter(|place| place.1 == form));
        let is_total = places.iter().any(|place| self.is_total(place.0));
        let copies = places.into_iter().map(|place| KeyCopy::of([place])).collect();
        Finder { copies, is_total, tag: None }
    }

    /// Returns how to find a key of several parts, if all erased rows have each part.
    fn total_finder(&self) -> Option<Finder> {
        let parts = (0..self.parts).map(|part| self.total_places(part));
        let parts = parts.collect::<Option<Vec<_>>>().filter(|parts| 1 < parts.len())?;
        let count = parts.iter().map(Vec::len).min()?;
        let copy = |number: usize| KeyCopy::of(parts.iter().map(|places| places[number]));
        Some(Finder { copies: (0..count).map(copy).collect(), is_total: true, tag: None })
    }

    /// Returns how to find the rows in which no part is [masked](Value::Masked), if the other rows
    /// have nothing but single parts.
    fn masked_finder(&self) -> Option<Finder> {
        let is_part = |value: &Value| match *value {
            Value::Key { part, is_total, .. } => is_total && part != ALL_PARTS,
            other => matches!(other, Value::Masked { .. }),
        };
        if self.parts <= 1 || !self.own_values().all(is_part) {
            return None;
        }

        let mut copies = Vec::new();
        for event in self.whole_events() {
            copies.extend(event.masked_copies()?.into_iter().map(KeyCopy::of));
        }
        (!copies.is_empty()).then_some(Finder { copies, is_total: false, tag: None })
    }

    /// Returns the combinations of columns that can have the key of one event. Any masked column
    /// of a part may be the one that shows it.
    fn masked_copies(&self) -> Option<Vec<Vec<Place>>> {
        let mut copies: Vec<Vec<Place>> = vec![Vec::new()];
        for part in 0..self.parts {
            let places = self.total_places(part).unwrap_or_else(|| self.places_of(part));
            for start in std::mem::take(&mut copies) {
                copies.extend(places.iter().map(|place| [start.as_slice(), &[*place]].concat()));
            }
            if !(1..=COPIES_MAX).contains(&copies.len()) {
                return None;
            }
        }
        Some(copies)
    }

    /// Returns the columns with the first form in which all erased rows have a part. A form does
    /// not count if one of its columns may be of another event.
    fn total_places(&self, part: usize) -> Option<Vec<Place>> {
        let mut places = self.places_of(part);
        places.retain(|place| matches!(self.columns[place.0], Value::Key { .. }));
        places.sort_by_key(|place| place.1);
        let mut forms = places.chunk_by(|one, other| one.1 == other.1);
        forms.find(|own| own.iter().all(|place| self.is_total(place.0))).map(<[Place]>::to_vec)
    }

    fn places_of(&self, part: usize) -> Vec<Place> {
        self.places().filter(|it| self.parts_in(self.columns[it.0]).contains(&part)).collect()
    }

    fn places(&self) -> impl Iterator<Item = Place> {
        let columns = self.columns.iter().enumerate();
        columns.filter_map(|(column, value)| Some((column, value.part_and_form()?.1)))
    }

    fn is_total(&self, column: usize) -> bool {
        matches!(self.columns[column], Value::Key { is_total: true, .. })
    }

    /// Returns true if a finder compares the key just as the condition has it.
    pub fn finds_plainly(&self, finder: &Finder) -> bool {
        finder.forms().all(|form| self.is_plain(form))
    }

    /// Returns true if two finders find the same keys.
    pub fn find_alike(&self, one: &Finder, other: &Finder) -> bool {
        let are_alike = |one: &KeyCopy, other: &KeyCopy| {
            one.forms.iter().zip(&other.forms).all(|(one, other)| self.are_alike(*one, *other))
        };
        one.copies.iter().all(|own| other.copies.iter().all(|it| are_alike(own, it)))
    }

    /// Returns the trace after a finder has removed rows. Another form would select others.
    pub fn found_by(&self, finder: &Finder) -> Trace {
        let is_alike = |(part, form): (usize, usize)| {
            let place = if finder.has_parts() { part } else { 0 };
            let mut used = finder.copies.iter().map(|copy| copy.forms.get(place));
            // A plain part beside a composed key, such as its tenant, is still that part.
            (1 < self.parts && !finder.has_parts() && form == 0)
                || used.all(|used| used.is_some_and(|used| self.are_alike(form, *used)))
        };
        self.with(self.columns.iter().map(|value| {
            if value.part_and_form().is_none_or(is_alike) { *value } else { Value::Computed }
        }))
    }

    /// Returns the trace with the forms that it had `before` rows were found by the plain key, as
    /// far as no other key shares those.
    pub fn with_exact_forms(&self, before: &Trace, forms: &Forms) -> Trace {
        let is_plain = before.finder().is_some_and(|finder| self.finds_plainly(&finder));
        self.with(self.columns.iter().zip(&before.columns).map(|(own, former)| {
            let is_exact = former.part_and_form().is_some_and(|(_, form)| forms.is_exact(form));
            if is_plain && is_exact { *former } else { *own }
        }))
    }
}
