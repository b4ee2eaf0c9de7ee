//! What the columns of a node have of an erased key.

use std::collections::BTreeSet;
use std::ops::Range;

use super::erasure_forms::{DOCUMENT_FORM, Widening};
use super::erasure_mentions::{Origin, Share};
use super::erasure_roles::Role;

/// Stands for the part in a composed value that has all of them.
pub(super) const ALL_PARTS: usize = usize::MAX;

/// What one column has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// Nothing that identifies the key.
    Other,
    /// The [tag](super::erasure_tags) of a union.
    Tag,
    /// One part of the key. A document has the first of its fields here.
    Key {
        part: usize,
        /// See [`super::erasure_forms`].
        form: usize,
        /// False if some rows of the erased events have another value here.
        is_total: bool,
    },
    /// One part of a key of several that some rows hide, as a key of `ROLLUP` does with a null.
    /// It can be compared together with the row's other parts of the same role.
    Masked { part: usize, form: usize, role: Role },
    /// A value of other events than the row's own, which may [mention](super::erasure_mentions)
    /// the key.
    Shared(Origin, Share),
    /// A value that may reveal the key, but by which no row can be found.
    Computed,
}

/// What has become of the erased rows up to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// No operator has stored them. Events can be read again up to here.
    Events,
    /// The node retracts some or none of them, so later state must find them by itself.
    Stored,
    /// The node retracts them all.
    Retracted,
}

/// What an erasure does to the output of a node.
#[derive(Clone, Debug)]
pub(super) struct Trace {
    pub columns: Vec<Value>,
    /// The number of columns of the key.
    pub parts: usize,
    pub flow: Flow,
    /// The number of a tag, if only the rows with that are of the erased stream.
    pub tag: Option<usize>,
    /// With a widening, all forms find the same keys.
    pub widening: Option<Widening>,
    /// The number of parts that are fields of JSON documents. They come first.
    pub fields: usize,
    /// A bit for each of those parts that is the first of its document.
    pub first_fields: u64,
}

impl Value {
    /// Returns true if the column may reveal the key.
    pub fn reveals(self) -> bool {
        !matches!(
            self,
            Value::Other
                | Value::Tag
                | Value::Shared(_, Share::Beside | Share::Witness | Share::Joined { .. })
        )
    }

    /// Returns the part and the form that the column has of its own event's key, in any rows.
    pub fn part_and_form(self) -> Option<(usize, usize)> {
        let Value::Key { part, form, .. } = self.in_some_rows() else { return None };
        Some((part, form))
    }

    /// Returns the value of a column that has the same part in the same rows, in another form.
    pub fn in_form(self, form: usize) -> Value {
        self.owned().part_and_form().map_or(self, |(part, _)| self.with_key(part, form))
    }

    /// Returns the value of a column that has some part of the same event in the same rows.
    pub fn with_key(self, part: usize, form: usize) -> Value {
        match self.owned() {
            Value::Key { is_total, .. } => Value::Key { part, form, is_total }.beside(self),
            Value::Masked { role, .. } => Value::Masked { part, form, role }.beside(self),
            _ => self,
        }
    }

    /// Returns the value with the origin of another, if that has one.
    pub fn beside(self, other: Value) -> Value {
        other.origin().map_or(self, |origin| self.shared_by(origin))
    }

    /// Returns the value of a column that has this one only in some of the erased rows.
    pub fn in_some_rows(self) -> Value {
        match self {
            Value::Key { part, form, .. } | Value::Masked { part, form, .. } => {
                Value::Key { part, form, is_total: false }
            }
            Value::Shared(
                origin,
                Share::Key { part, form, .. } | Share::Masked { part, form, .. },
            ) => Value::Shared(origin, Share::Key { part, form, is_total: false }),
            other => other,
        }
    }

    /// Returns the value of a column that is computed from this one in an unknown way.
    pub fn obscured(self) -> Value {
        match self {
            Value::Other | Value::Tag => Value::Other,
            Value::Key { .. } | Value::Masked { .. } | Value::Computed => Value::Computed,
            Value::Shared(origin, _) if !self.reveals() => Value::Shared(origin, Share::Beside),
            Value::Shared(origin, _) => Value::Shared(origin, Share::Computed),
        }
    }

    pub fn origin(self) -> Option<Origin> {
        if let Value::Shared(origin, _) = self { Some(origin) } else { None }
    }

    /// Returns the value in a row that belongs to the events of its origin.
    pub fn owned(self) -> Value {
        let Value::Shared(_, share) = self else { return self };
        match share {
            Share::Beside | Share::Witness | Share::Joined { .. } => Value::Other,
            Share::Key { part, form, is_total } => Value::Key { part, form, is_total },
            Share::Masked { part, form, role } => Value::Masked { part, form, role },
            Share::Listed(_) | Share::Computed => Value::Computed,
        }
    }

    /// Like [`Value::owned`], for a row in which both sides of a full join match.
    pub fn matched(self) -> Value {
        let Value::Shared(_, Share::Joined { part, form }) = self else { return self.owned() };
        Value::Key { part, form, is_total: true }
    }

    /// Returns the value after an origin has brought it into the row of another event.
    pub fn shared_by(self, origin: Origin) -> Value {
        let share = match self {
            Value::Shared(..) => return self,
            Value::Other | Value::Tag => Share::Beside,
            Value::Key { part, form, is_total } => Share::Key { part, form, is_total },
            Value::Masked { part, form, role } => Share::Masked { part, form, role },
            Value::Computed => Share::Computed,
        };
        Value::Shared(origin, share)
    }

    /// Like [`Value::shared_by`], for a function. It brings nothing else, so it misses no key.
    pub fn as_result_of(self, origin: Origin) -> Value {
        match self.owned().in_some_rows() {
            Value::Key { part, form, .. } => {
                Value::Shared(origin, Share::Key { part, form, is_total: true })
            }
            Value::Computed => Value::Shared(origin, Share::Computed),
            _ => Value::Other,
        }
    }

    /// Returns the value of a column that is computed from several with these values.
    pub fn combined(values: &[Value]) -> Value {
        let revealing = Vec::from_iter(values.iter().copied().filter(|it| it.reveals()));
        let mut origins = values.iter().filter_map(|it| it.origin());
        match revealing[..] {
            [value] => value,
            [first, ..] if revealing.iter().all(|it| it.origin() == first.origin()) => {
                first.obscured()
            }
            [_, ..] => Value::Shared(Origin::MIXED, Share::Computed),
            // The `coalesce` of both sides of a full join belongs to the side that stays too.
            [] => match origins.next() {
                Some(first) if !origins.any(|it| it.faces(first)) => {
                    Value::Shared(first, Share::Beside)
                }
                _ => Value::Other,
            },
        }
    }
}

impl Trace {
    /// Returns the same trace with other columns.
    pub fn with(&self, columns: impl IntoIterator<Item = Value>) -> Trace {
        Trace { columns: columns.into_iter().collect(), ..*self }
    }

    /// Returns the trace of some of the columns.
    pub fn of(&self, columns: impl IntoIterator<Item = usize>) -> Trace {
        self.with(columns.into_iter().map(|column| self.columns[column]))
    }

    /// Returns true if some column may reveal the key.
    pub fn reveals(&self) -> bool {
        self.columns.iter().any(|value| value.reveals())
    }

    /// Returns true if some column may reveal the key of the row's own event.
    pub fn reveals_own(&self) -> bool {
        self.own_values().next().is_some()
    }

    /// Returns true if some column may reveal the key of another event.
    pub fn has_mentions(&self) -> bool {
        self.columns.iter().any(|value| value.reveals() && value.origin().is_some())
    }

    /// Returns the values that may reveal the key of the row's own event.
    pub fn own_values(&self) -> impl Iterator<Item = &Value> {
        self.columns.iter().filter(|value| {
            matches!(value, Value::Key { .. } | Value::Masked { .. } | Value::Computed)
        })
    }

    /// Returns the trace for an operator that takes every key in a row for the row's own.
    pub fn owned(&self) -> Trace {
        let revealing = self.columns.iter().filter(|value| value.reveals());
        let origins = Vec::from_iter(BTreeSet::from_iter(revealing.filter_map(|it| it.origin())));

        // The row may have the tenant of a joined event, but no customer of its own.
        let is_only_key = |origin: Origin| {
            let scope = origin.unjoined().zip(self.partial_key());
            !self.reveals_own() || scope.is_some_and(|(unjoined, parts)| !parts.contains(&unjoined))
        };
        let is_mixed = match origins[..] {
            [] => false,
            [origin] => !is_only_key(origin),
            [one, other] => !(one.shares_scope(other) && is_only_key(one)),
            _ => true,
        };
        self.with(self.columns.iter().map(|value| match value.origin() {
            _ if is_mixed => value.owned().in_some_rows(),
            // A side of a full join is null in some rows that the other side has the key in.
            Some(own) if origins.iter().any(|it| it.shares_scope(own)) => {
                self.mask(value.matched()).unwrap_or(value.owned().in_some_rows())
            }
            _ => value.owned(),
        }))
    }

    /// Like [`Trace::owned`], but the columns `sketches` go on listing the keys of other events.
    pub fn owned_apart_from(&self, sketches: &[usize]) -> Trace {
        let mut rest = self.clone();
        for column in sketches {
            rest.columns[*column] = Value::Other;
        }

        // A part of the key beside a sketch, such as its tenant, is that of all keys in it.
        let is_scope = rest.partial_key().is_some() && !rest.has_mentions();
        let mut owned = if is_scope { rest.owned() } else { self.owned() };
        for column in sketches {
            owned.columns[*column] = self.columns[*column];
        }
        owned
    }

    /// Returns the part of the key that a value has by itself, in any spelling.
    pub fn part_in(&self, value: Value) -> Option<usize> {
        let (part, form) = value.part_and_form()?;
        (part != ALL_PARTS && !self.is_document(form)).then_some(part)
    }

    /// Returns the parts of the key that the rows have by themselves or in a document.
    pub fn present_parts(&self) -> BTreeSet<usize> {
        self.columns.iter().flat_map(|value| self.parts_in(*value)).collect()
    }

    /// Like [`Trace::present_parts`], for one value.
    pub fn parts_in(&self, value: Value) -> Range<usize> {
        match value.part_and_form() {
            None | Some((ALL_PARTS, _)) => 0..0,
            Some((first, form)) if self.is_document(form) => {
                let next = (first + 1..self.fields).find(|it| self.first_fields & (1 << *it) != 0);
                first..next.unwrap_or(self.fields)
            }
            Some((part, _)) => Range { start: part, end: part + 1 },
        }
    }

    /// Returns the present parts, if each event lacks some and nothing else reveals the key. Such
    /// a part, as the tenant of a customer, belongs to other keys too.
    pub fn partial_key(&self) -> Option<BTreeSet<usize>> {
        let has_more = self
            .own_values()
            .any(|value| matches!(value, Value::Key { part: ALL_PARTS, .. } | Value::Computed));
        let is_partial = !has_more && self.whole_events().is_empty();
        Some(self.present_parts()).filter(|parts| is_partial && !parts.is_empty())
    }

    /// Returns true if two forms find the same keys.
    pub fn are_alike(&self, one: usize, other: usize) -> bool {
        one == other || self.widening.is_some() || (self.is_plain(one) && self.is_plain(other))
    }

    /// Returns true if a form has the key just as the condition has it.
    pub fn is_plain(&self, form: usize) -> bool {
        form == 0 || self.is_document(form)
    }

    pub fn is_document(&self, form: usize) -> bool {
        self.fields != 0 && form == DOCUMENT_FORM
    }
}
