//! Follows an erased key through an expression.

use std::collections::BTreeSet;

use arrow::array::{ArrayRef, new_null_array};
use arrow::datatypes::{DataType, SchemaRef};

use super::changes::conform;
use super::erasure_columns::{ALL_PARTS, Flow, Trace, Value};
use super::erasure_forms::{Form, Forms, Spelling};
use super::erasure_mentions::Share;
use super::erasure_roles::Role;
use super::erasure_values::null_columns;
use crate::fold::{Derivation, Embedding, Evaluate, PartSource, spell, text_of};

impl Trace {
    /// Returns what an expression has of the key, and adds any new form.
    pub fn value_of(
        &self,
        expression: &dyn Evaluate,
        input: &SchemaRef,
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
                (_, Derivation::Identity { spelling, is_total }) => {
                    let spelled = spelling.map_or(Some(value), |expression| {
                        let spelling = Spelling { expression, input: data_type };
                        self.spelled(value, spelling, is_total, forms)
                    });
                    match spelled {
                        None => value.obscured(),
                        Some(own) if is_total => own,
                        Some(own) => self
                            .with_fallbacks(own, expression, input, forms)
                            .unwrap_or(own.in_some_rows()),
                    }
                }
                (_, derivation) if !derivation.is_anonymous(is_measurement) => value.obscured(),
                // A part of a composed value may be the whole key.
                _ if embedding_of(value, forms)
                    .is_some_and(|own| !is_measurement || own.is_nested()) =>
                {
                    value.obscured()
                }
                (Value::Key { .. } | Value::Masked { .. }, _) => Value::Other,
                (Value::Shared(origin, Share::Key { .. } | Share::Masked { .. }), _) => {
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
        input: &SchemaRef,
        column: usize,
        forms: &Forms,
    ) -> Vec<(Value, DataType, Derivation)> {
        let (value, derivation) = (self.columns[column], expression.derivation(column));
        if let Some((_, form)) = value.owned().part_and_form()
            && self.is_document(form)
            && !matches!(derivation, Derivation::Identity { spelling: None, .. })
        {
            let fields = self.parts_in(value.owned()).map(|part| {
                let key = value.with_key(part, 0);
                match expression.field_derivation(column, &forms.paths()[part]) {
                    Some(own) => (key, DataType::Utf8, own),
                    None => (value.obscured(), DataType::Utf8, Derivation::Unknown),
                }
            });
            return fields.collect();
        }
        vec![(value, input.field(column).data_type().clone(), derivation)]
    }

    /// Returns a value as a column has it that hides it in some rows, if it is a part of a key of
    /// several that can be compared together with the others.
    pub fn mask(&self, value: Value) -> Option<Value> {
        let (Value::Masked { form, .. } | Value::Key { form, is_total: true, .. }) = value.owned()
        else {
            return None;
        };
        let part = self.part_in(value.owned()).filter(|_| 1 < self.parts)?;
        Some(Value::Masked { part, form, role: value.owned().role() }.beside(value))
    }

    /// Returns the value of an expression that gives a part of the key or a null.
    fn masked(
        &self,
        expression: &dyn Evaluate,
        input: &SchemaRef,
        is_measurement: bool,
        forms: &mut Forms,
    ) -> Option<Value> {
        let shown = expression.unmasked().filter(|_| 1 < self.parts)?;
        self.mask(self.value_of(&*shown, input, is_measurement, forms))
    }

    /// Returns the value of an expression that gives a part of the key or a constant, as
    /// `coalesce(tenant, 'none')` does.
    fn with_fallbacks(
        &self,
        value: Value,
        expression: &dyn Evaluate,
        input: &SchemaRef,
        forms: &mut Forms,
    ) -> Option<Value> {
        let masked = self.mask(value).filter(|_| embedding_of(value, forms).is_none())?;
        let fallbacks = expression.fallbacks().filter(|_| self.widening.is_none())?;

        // A constant can equal an erased part, and only events can bring its rows back.
        let reserved = match self.flow {
            Flow::Events => Vec::new(),
            Flow::Stored => {
                // The result for nulls is a constant with any spelling around the choice.
                let shown = result_for_nulls(expression, input).and_then(|it| text_of(&it));
                fallbacks.constants.into_iter().chain(shown).collect()
            }
            Flow::Retracted => return None,
        };
        let (_, earlier) = value.owned().part_and_form()?;
        let shown = if fallbacks.replace_only_nulls { value } else { masked };
        Some(shown.in_form(forms.add(Form::Chosen { earlier, reserved })))
    }

    /// Returns a value in another spelling, if rows can be found by that. `is_total` is false if
    /// the expression gives that spelling only in some rows.
    fn spelled(
        &self,
        value: Value,
        spelling: Spelling,
        is_total: bool,
        forms: &mut Forms,
    ) -> Option<Value> {
        // A field has one hash in all types of text.
        let (part, earlier) = value.owned().part_and_form()?;
        if earlier == 0 && part < self.fields && spelling.expression.is_text_cast() {
            return Some(value);
        }

        // The null of a masked part must not become the spelling of a key, as `concat` can make it.
        let is_masked = matches!(value.owned(), Value::Masked { .. });
        if is_masked && spell(&*spelling.expression, &new_null_array(&spelling.input, 1)).is_some()
        {
            return None;
        }

        // A key that is spelled alike loses its rows too, and only events can bring them back.
        let is_injective = spelling.is_injective();
        if earlier == 0 && is_total {
            forms.spelled_parts.push((part, spelling.clone()));
        }
        let spelled = Form::Spelled { earlier, spelling };
        let can_find = match (self.widening, self.flow) {
            (Some(wide), _) if earlier == 0 && wide.form_of(part).is_some() => {
                // A choice among columns can take the value from another one.
                is_total && forms.find(&spelled) == wide.form_of(part)
            }
            (None, Flow::Events) => true,
            (_, Flow::Events | Flow::Stored) => is_injective,
            (_, Flow::Retracted) => false,
        };
        (can_find && embedding_of(value, forms).is_none())
            .then(|| value.in_form(forms.add(spelled)))
    }

    /// Returns the value of an expression that chooses among copies of the key, as `coalesce` does.
    fn chosen(&self, expression: &dyn Evaluate) -> Option<Value> {
        let values = Vec::from_iter(expression.choices()?.into_iter().map(|it| self.columns[it]));
        match values[..] {
            // Both sides of a full join have the tenant on which they are joined.
            [one @ Value::Shared(left, _), other @ Value::Shared(right, _)] => {
                let own = one.matched();
                let is_joined = left.shares_scope(right)
                    && own == other.matched()
                    && left.unjoined() != Some(self.part_in(own)?);
                let shown = if expression.is_coalesce() { own } else { self.mask(own)? };
                is_joined.then_some(shown)
            }
            [first @ Value::Masked { .. }, ..] if values.iter().all(|it| *it == first) => {
                Some(first)
            }
            [first @ (Value::Key { .. } | Value::Masked { .. }), ..] => {
                let key = first.in_some_rows();
                values.iter().all(|value| value.in_some_rows() == key).then_some(key)
            }
            _ => None,
        }
    }

    /// Returns the value of an expression among whose components one part of the key, or all of
    /// them, can be found.
    fn embedded(
        &self,
        expression: &dyn Evaluate,
        input: &SchemaRef,
        read: &[usize],
        forms: &mut Forms,
    ) -> Option<Value> {
        // Each part must come from one column, and all from the same event.
        let sources = self.part_sources(expression, read, forms)?;
        let first = self.columns[sources.first()?.column];
        let parts = BTreeSet::from_iter(sources.iter().map(|source| source.part));
        if self.widening.is_some()
            || parts.len() != sources.len()
            || sources.iter().any(|it| self.columns[it.column].origin() != first.origin())
            || !sources.iter().any(|it| matches!(it.derivation(expression), Derivation::Unknown))
        {
            return None;
        }
        let part = match sources[..] {
            _ if sources.len() == self.parts => ALL_PARTS,
            [only] => only.part,
            _ => return None,
        };

        let embedding = Embedding::new(expression, input, &sources)?;
        if self.flow != Flow::Events && !(self.flow == Flow::Stored && embedding.is_exact()) {
            return None;
        }
        let is_total = embedding.is_total();
        let form = forms.add(Form::Embedded(embedding));
        let value = if is_total || part == ALL_PARTS {
            Value::Key { part, form, is_total }
        } else {
            Value::Masked { part, form, role: Role::ALL }
        };
        Some(value.beside(first))
    }

    /// Returns the parts that an expression may reveal, if all rows have them plainly.
    fn part_sources<'a>(
        &self,
        expression: &dyn Evaluate,
        read: &[usize],
        forms: &'a Forms,
    ) -> Option<Vec<PartSource<'a>>> {
        let mut sources = Vec::new();
        for column in read.iter().copied().filter(|it| self.columns[*it].reveals()) {
            let value = self.columns[column].owned();
            let Value::Key { form, is_total: true, .. } = value else { return None };
            if !self.is_plain(form) {
                return None;
            }
            sources.extend(self.parts_in(value).map(|part| {
                let path = self.is_document(form).then(|| forms.paths()[part].as_slice());
                PartSource { part, column, path }
            }));
        }
        sources.retain(|source| !matches!(source.derivation(expression), Derivation::Part));
        Some(sources)
    }
}

fn embedding_of(value: Value, forms: &Forms) -> Option<&Embedding> {
    forms.embedding(value.owned().part_and_form()?.1)
}

/// Returns the value of an expression for a row that has only nulls.
pub(super) fn result_for_nulls(expression: &dyn Evaluate, input: &SchemaRef) -> Option<ArrayRef> {
    expression.evaluate(&conform(input, null_columns(input, 1), 1).ok()?).ok()
}
