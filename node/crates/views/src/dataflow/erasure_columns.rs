//! What the columns of a node have of an erased key.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, Schema};

use super::erasure_mentions::{Origin, Share};
use crate::fold::{Derivation, Embedding, Evaluate};

/// The form by which a widened erasure compares keys.
pub(super) const WIDE_FORM: usize = 1;

/// The form of a JSON document whose fields are parts of the key. Such an erasure is not widened.
pub(super) const DOCUMENT_FORM: usize = 1;

/// Stands for the part in an [embedded](Form::Embedded) form, which has all of them.
const ALL_PARTS: usize = usize::MAX;

/// What one column has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// Nothing that identifies the key.
    Other,
    /// The [tag](super::erasure_tags) of a union.
    Tag,
    /// One column of the key. A document has all fields, and an embedded form has all parts.
    Key {
        part: usize,
        /// See [`super::erasure_keys`].
        form: usize,
        /// False if some rows of the erased events have another value here.
        is_total: bool,
    },
    /// This part of a key of several, in the first form, or else a null, as in a key of `ROLLUP`.
    /// It is never a constant or of another event, so it can be compared together with other parts.
    Masked(usize),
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
    /// True if the erasure is [widened](super::erasure_trace), so that all forms find the same
    /// keys.
    pub is_widened: bool,
    /// The number of parts that are fields of a JSON document. They come first.
    pub fields: usize,
}

/// The columns by which erased rows are found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finder {
    /// A row is erased if any of these lists of columns has an erased key.
    pub copies: Vec<Vec<usize>>,
    pub form: usize,
    /// True if that finds every row of the erased events.
    pub is_total: bool,
    /// The column and the number of a tag that the row must have too.
    pub tag: Option<(usize, usize)>,
}

/// A form of the key after the first.
#[derive(Clone, Debug)]
pub(super) enum Form {
    /// An earlier form, and the expression that converts it.
    Spelled(usize, Arc<dyn Evaluate>),
    /// A key of several parts, one of which is spelled. The others are in the first form.
    SpelledPart {
        part: usize,
        /// The form that `spelling` converts, and the type in which it reads that.
        earlier: usize,
        input: DataType,
        spelling: Arc<dyn Evaluate>,
    },
    /// A value that has the key among its components.
    Embedded(Embedding),
    /// A JSON document that has the first parts of the key at these paths.
    Document(Vec<Vec<String>>),
}

/// The forms after the first.
pub(super) type Forms = Vec<Form>;

impl Value {
    /// Returns true if the column may reveal the key.
    pub fn reveals(self) -> bool {
        !matches!(self, Value::Other | Value::Tag | Value::Shared(_, Share::Beside))
    }

    /// Returns the value of a column that has this one only in some of the erased rows.
    pub fn in_some_rows(self) -> Value {
        match self {
            Value::Key { part, form, .. } => Value::Key { part, form, is_total: false },
            Value::Masked(part) => Value::Key { part, form: 0, is_total: false },
            Value::Shared(origin, Share::Key { part, form, .. }) => {
                Value::Shared(origin, Share::Key { part, form, is_total: false })
            }
            other => other,
        }
    }

    /// Returns the value of a column that is computed from this one in an unknown way.
    pub fn obscured(self) -> Value {
        match self {
            Value::Other | Value::Tag => Value::Other,
            Value::Key { .. } | Value::Masked(_) | Value::Computed => Value::Computed,
            Value::Shared(_, Share::Beside) => self,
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
            Share::Beside => Value::Other,
            Share::Key { part, form, is_total } => Value::Key { part, form, is_total },
            Share::Listed(_) | Share::Computed => Value::Computed,
        }
    }

    /// Returns the value after an origin has brought it into the row of another event.
    pub fn shared_by(self, origin: Origin) -> Value {
        let share = match self {
            Value::Shared(..) => return self,
            Value::Other | Value::Tag => Share::Beside,
            Value::Key { part, form, is_total } => Share::Key { part, form, is_total },
            Value::Masked(part) => Share::Key { part, form: 0, is_total: false },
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
    fn combined(values: &[Value]) -> Value {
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

    fn own_values(&self) -> impl Iterator<Item = &Value> {
        self.columns
            .iter()
            .filter(|value| matches!(value, Value::Key { .. } | Value::Masked(_) | Value::Computed))
    }

    /// Returns the trace for an operator that takes every key in a row for the row's own.
    pub fn owned(&self) -> Trace {
        let revealing = self.columns.iter().filter(|value| value.reveals());
        let is_mixed = 1 < BTreeSet::from_iter(revealing.map(|value| value.origin())).len();
        let values = self.columns.iter().map(|value| value.owned());
        self.with(values.map(|value| if is_mixed { value.in_some_rows() } else { value }))
    }

    /// Returns the part of the key that a value has by itself, in any spelling.
    pub fn part_in(&self, value: Value) -> Option<usize> {
        let Value::Key { part, form, .. } = value.in_some_rows() else { return None };
        (part != ALL_PARTS && !self.is_document(form)).then_some(part)
    }

    /// Returns the parts of the key that the rows have by themselves or in a document.
    pub fn present_parts(&self) -> BTreeSet<usize> {
        let mut parts = BTreeSet::new();
        for value in &self.columns {
            match *value {
                Value::Key { form, .. } if self.is_document(form) => parts.extend(0..self.fields),
                other => parts.extend(self.part_in(other)),
            }
        }
        parts
    }

    /// Returns those parts, if some are missing and nothing else reveals the key. Such a part, as
    /// the tenant of a customer, belongs to other keys too.
    pub fn partial_key(&self) -> Option<BTreeSet<usize>> {
        let has_more = self
            .own_values()
            .any(|value| matches!(value, Value::Key { part: ALL_PARTS, .. } | Value::Computed));
        Some(self.present_parts()).filter(|it| !has_more && (1..self.parts).contains(&it.len()))
    }

    /// Returns the columns with the first complete form of the key, unless they would miss a row
    /// that reveals it.
    pub fn finder(&self) -> Option<Finder> {
        let forms = BTreeSet::from_iter(self.columns.iter().filter_map(|value| match value {
            Value::Key { form, .. } => Some(*form),
            _ => None,
        }));
        let finders = Vec::from_iter(forms.into_iter().filter_map(|form| self.finder_by(form)));
        let has_others =
            1 < finders.len() || self.own_values().any(|it| !matches!(it, Value::Key { .. }));

        // A document finds all rows, even if its field is shown only in some.
        let rank = |it: &Finder| (!(it.is_total && self.is_plain(it.form)), it.form);
        let is_enough = |it: &Finder| it.is_total || (it.copies[0].len() == 1 && !has_others);
        let best = finders.into_iter().min_by_key(rank).filter(is_enough);
        let finder = best.or_else(|| self.masked_finder())?;
        let tag = self.columns.iter().position(|value| *value == Value::Tag).zip(self.tag);
        (tag.is_some() == self.tag.is_some()).then_some(Finder { tag, ..finder })
    }

    /// Returns the columns with one form, if they have all parts. A document is listed for each
    /// of its fields, before the plain columns with the other parts.
    fn finder_by(&self, form: usize) -> Option<Finder> {
        let own = self.part_with(form)?;
        let width = if own == ALL_PARTS { 1 } else { self.parts };
        let parts = Vec::from_iter((0..width).map(|part| {
            let is_field = self.is_document(form) && part < self.fields;
            let has_form = width == 1 || part == own || is_field;
            if has_form { self.columns_with(own, form) } else { self.columns_with(part, 0) }
        }));
        let count = parts.iter().map(Vec::len).min().filter(|count| *count != 0)?;
        let copy = |number: usize| Vec::from_iter(parts.iter().map(|columns| columns[number]));
        let mut values = parts.iter().flatten().map(|column| self.columns[*column]);
        let is_total = |value: Value| matches!(value, Value::Key { is_total: true, .. });
        let is_total = if width == 1 { values.any(is_total) } else { values.all(is_total) };
        Some(Finder { copies: (0..count).map(copy).collect(), form, is_total, tag: None })
    }

    /// Returns how to find the rows in which no part is [masked](Value::Masked), if the other rows
    /// have nothing but plain parts.
    fn masked_finder(&self) -> Option<Finder> {
        let mut parts: Vec<Vec<usize>> = vec![Vec::new(); self.parts];
        for (column, value) in self.columns.iter().enumerate() {
            match *value {
                Value::Masked(part) | Value::Key { part, form: 0, is_total: true } => {
                    parts[part].push(column);
                }
                Value::Key { .. } | Value::Computed => return None,
                Value::Other | Value::Tag | Value::Shared(..) => {}
            }
        }

        // Any column of a part may be the one that is not null.
        let mut copies: Vec<Vec<usize>> = vec![Vec::new()];
        for columns in &parts {
            for start in std::mem::take(&mut copies) {
                copies.extend(columns.iter().map(|it| [start.as_slice(), &[*it]].concat()));
            }
        }
        let is_complete = 1 < self.parts && !copies.is_empty();
        is_complete.then_some(Finder { copies, form: 0, is_total: false, tag: None })
    }

    /// Returns the part in the first column with a form.
    fn part_with(&self, form: usize) -> Option<usize> {
        self.columns.iter().find_map(|value| match *value {
            Value::Key { part, form: own, .. } if own == form => Some(part),
            _ => None,
        })
    }

    fn columns_with(&self, part: usize, form: usize) -> Vec<usize> {
        let keys = [true, false].map(|is_total| Value::Key { part, form, is_total });
        (0..self.columns.len()).filter(|column| keys.contains(&self.columns[*column])).collect()
    }

    /// Returns true if two forms find the same keys.
    pub fn are_alike(&self, one: usize, other: usize) -> bool {
        one == other || self.is_widened || (self.is_plain(one) && self.is_plain(other))
    }

    /// Returns true if a form has the key just as the condition has it.
    fn is_plain(&self, form: usize) -> bool {
        form == 0 || self.is_document(form)
    }

    pub fn is_document(&self, form: usize) -> bool {
        self.fields != 0 && form == DOCUMENT_FORM
    }

    /// Returns the trace after rows were removed by one form. Another form would select others.
    pub fn found_by(&self, finder: &Finder) -> Trace {
        let spelled = self.part_with(finder.form).filter(|_| !self.is_plain(finder.form));
        self.with(self.columns.iter().map(|value| match value {
            Value::Masked(part) if Some(*part) == spelled => Value::Computed,
            Value::Key { form: 0, .. } if 1 < self.parts => *value,
            Value::Key { form, .. } if !self.are_alike(*form, finder.form) => Value::Computed,
            other => *other,
        }))
    }

    /// Returns the trace with the forms that it had `before` rows were found by the plain key, as
    /// far as no other key shares those.
    pub fn with_exact_forms(&self, before: &Trace, forms: &[Form]) -> Trace {
        let is_plain = before.finder().is_some_and(|finder| self.is_plain(finder.form));
        let is_exact = |form: usize| match &forms[form - 1] {
            Form::Spelled(of, spelling) | Form::SpelledPart { earlier: of, spelling, .. } => {
                *of == 0 && spelling.is_injective()
            }
            Form::Embedded(embedding) => embedding.is_exact(),
            Form::Document(_) => true,
        };
        self.with(self.columns.iter().zip(&before.columns).map(|(own, former)| match *former {
            Value::Key { form: form @ 1.., .. } if is_plain && is_exact(form) => *former,
            _ => *own,
        }))
    }

    /// Returns what an expression has of the key, and adds any new form.
    pub fn value_of(
        &self,
        expression: &dyn Evaluate,
        input: &Schema,
        is_measurement: bool,
        forms: &mut Forms,
    ) -> Value {
        let read = Vec::from_iter((0..self.columns.len()).filter(|it| expression.reads(*it)));
        let whole = self
            .masked(expression, input, is_measurement, forms)
            .or_else(|| self.chosen(expression))
            .or_else(|| self.embedded(expression, input, &read, forms));
        if let Some(value) = whole {
            return value;
        }

        let read = read.into_iter().filter(|it| self.columns[*it] != Value::Other);
        let operands =
            Vec::from_iter(read.flat_map(|it| self.operands(expression, input, it, forms)));
        let mut values = Vec::new();
        for (value, data_type, derivation) in operands {
            values.push(match (value, derivation) {
                _ if expression.is_trivial() => return value,
                (_, Derivation::Identity { spelling: None, is_total: true }) => value,
                (_, Derivation::Identity { spelling: None, .. }) => value.in_some_rows(),
                (_, Derivation::Identity { spelling: Some(spelling), is_total }) => self
                    .spelled(value, data_type, spelling, is_total, forms)
                    .unwrap_or(value.obscured()),
                (_, derivation) if !derivation.is_anonymous(is_measurement) => value.obscured(),
                // A part of a composed value may be the whole key.
                _ if embedding_of(value, forms)
                    .is_some_and(|own| !is_measurement || own.is_nested()) =>
                {
                    value.obscured()
                }
                (Value::Key { .. } | Value::Masked(_), _) => Value::Other,
                (Value::Shared(origin, Share::Key { .. }), _) => {
                    let beside = Value::Shared(origin, Share::Beside);
                    if origin.is_side() || !is_measurement { beside } else { Value::Other }
                }
                _ => value.obscured(),
            });
        }
        Value::combined(&values)
    }

    /// Returns what an expression reads of a column, its type, and what it keeps of that. Of a
    /// document that it does not copy, that is each field of the key.
    fn operands(
        &self,
        expression: &dyn Evaluate,
        input: &Schema,
        column: usize,
        forms: &[Form],
    ) -> Vec<(Value, DataType, Derivation)> {
        let (value, derivation) = (self.columns[column], expression.derivation(column));
        if let Value::Key { form: DOCUMENT_FORM, is_total, .. } = value.owned()
            && let Form::Document(paths) = &forms[DOCUMENT_FORM - 1]
            && !matches!(derivation, Derivation::Identity { spelling: None, .. })
        {
            let fields = paths.iter().enumerate().map(|(part, path)| {
                let key = Value::Key { part, form: 0, is_total };
                let key = value.origin().map_or(key, |origin| key.shared_by(origin));
                match expression.field_derivation(column, path) {
                    Some(own) => (key, DataType::Utf8, own),
                    None => (value.obscured(), DataType::Utf8, Derivation::Unknown),
                }
            });
            return fields.collect();
        }
        vec![(value, input.field(column).data_type().clone(), derivation)]
    }

    /// Returns the value of an expression that gives a part of the key or a null.
    fn masked(
        &self,
        expression: &dyn Evaluate,
        input: &Schema,
        is_measurement: bool,
        forms: &[Form],
    ) -> Option<Value> {
        let shown = expression.unmasked().filter(|_| 1 < self.parts)?;
        match self.value_of(&*shown, input, is_measurement, &mut forms.to_vec()) {
            Value::Masked(part) | Value::Key { part, form: 0, is_total: true } => {
                Some(Value::Masked(part))
            }
            _ => None,
        }
    }

    /// Returns a value in another spelling, if rows can be found by that.
    fn spelled(
        &self,
        value: Value,
        input: DataType,
        spelling: Arc<dyn Evaluate>,
        is_total: bool,
        forms: &mut Forms,
    ) -> Option<Value> {
        // A field has one hash in all types of text, so it can stand beside a spelled part.
        if let Value::Key { part, form: 0, .. } = value.owned().in_some_rows()
            && 1 < self.parts
            && part < self.fields
            && spelling.is_text_cast()
        {
            return Some(if is_total { value } else { value.in_some_rows() });
        }

        let Value::Key { part, form, is_total: was_total } = value.owned() else { return None };
        let is_injective = spelling.is_injective();
        let spelled = match self.parts {
            1 => Form::Spelled(form, spelling),
            _ if was_total && is_total => {
                Form::SpelledPart { part, earlier: form, input, spelling }
            }
            _ => return None,
        };

        // A key that is spelled alike loses its rows too, and only events can bring them back.
        let can_find = match self.flow {
            _ if self.is_widened && form == 0 => {
                // A choice among columns can take the value from another one.
                is_total && format!("{spelled:?}") == format!("{:?}", forms[WIDE_FORM - 1])
            }
            Flow::Events => is_injective || !self.is_widened,
            Flow::Stored => is_injective,
            Flow::Retracted => false,
        };
        if !can_find || embedding_of(value, forms).is_some() {
            return None;
        }
        let key =
            Value::Key { part, form: form_of(forms, spelled), is_total: was_total && is_total };
        Some(value.origin().map_or(key, |origin| key.shared_by(origin)))
    }

    /// Returns the value of an expression that chooses among copies of the key, as `coalesce` does.
    fn chosen(&self, expression: &dyn Evaluate) -> Option<Value> {
        let mut values =
            expression.choices()?.into_iter().map(|it| self.columns[it].in_some_rows());
        let first = values.next().filter(|value| matches!(value, Value::Key { .. }))?;
        values.all(|value| value == first).then_some(first)
    }

    /// Returns the value of an expression among whose components the key can be found.
    fn embedded(
        &self,
        expression: &dyn Evaluate,
        input: &Schema,
        read: &[usize],
        forms: &mut Forms,
    ) -> Option<Value> {
        let revealing = read.iter().copied().filter(|column| self.columns[*column].reveals());
        let is_composed = |column| matches!(expression.derivation(column), Derivation::Unknown);
        if self.is_widened
            || !revealing.clone().any(is_composed)
            || revealing.clone().count() != self.parts
        {
            return None;
        }
        let column_of = |part: usize| {
            let key = Value::Key { part, form: 0, is_total: true };
            let is_key = |value: Value| value == key || (self.parts == 1 && value.owned() == key);
            revealing.clone().find(|column| is_key(self.columns[*column]))
        };
        let columns = (0..self.parts).map(column_of).collect::<Option<Vec<usize>>>()?;
        let embedding = Embedding::new(expression, input, &columns)?;
        if self.flow != Flow::Events && !(self.flow == Flow::Stored && embedding.is_exact()) {
            return None;
        }
        let is_total = embedding.is_total();
        let form = form_of(forms, Form::Embedded(embedding));
        let key = Value::Key { part: ALL_PARTS, form, is_total };
        Some(self.columns[columns[0]].origin().map_or(key, |origin| key.shared_by(origin)))
    }
}

fn embedding_of(value: Value, forms: &[Form]) -> Option<&Embedding> {
    let Value::Key { form: form @ 1.., .. } = value.owned() else { return None };
    if let Form::Embedded(embedding) = &forms[form - 1] { Some(embedding) } else { None }
}

/// Returns the number of a form. The inputs of a union must get the same for equal expressions.
fn form_of(forms: &mut Forms, form: Form) -> usize {
    let text = format!("{form:?}");
    let known = forms.iter().position(|it| format!("{it:?}") == text);
    1 + known.unwrap_or_else(|| {
        forms.push(form);
        forms.len() - 1
    })
}
