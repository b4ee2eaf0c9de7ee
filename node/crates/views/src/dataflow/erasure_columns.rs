//! What the columns of a node have of an erased key.

use std::sync::Arc;

use crate::fold::{Derivation, Evaluate};

/// What one column has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// Nothing that identifies the key.
    Other,
    /// Another value of an erased event, in a row that is [shared](Trace::is_shared).
    Beside,
    /// One column of the key.
    Key {
        part: usize,
        /// See [`super::erasure_keys`].
        form: usize,
        /// False if some rows of the erased events have another value here.
        is_total: bool,
    },
    /// The result of `top_k` of the key.
    Counters { form: usize },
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
    /// True if a row with the key also stands for other events, and must stay without the key.
    pub is_shared: bool,
}

/// The columns by which erased rows are found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finder {
    /// A row is erased if any of these lists of columns has an erased key.
    pub copies: Vec<Vec<usize>>,
    pub form: usize,
    /// True if that finds every row of the erased events.
    pub is_total: bool,
}

/// The forms after the first, each as an earlier form and the expression that converts it.
pub(super) type Forms = Vec<(usize, Arc<dyn Evaluate>)>;

impl Value {
    /// Returns true if the column may reveal the key.
    pub fn reveals(self) -> bool {
        !matches!(self, Value::Other | Value::Beside)
    }

    /// Returns the value of a column that has this one only in some of the erased rows.
    pub fn in_some_rows(self) -> Value {
        match self {
            Value::Key { part, form, .. } => Value::Key { part, form, is_total: false },
            other => other,
        }
    }

    /// Returns the value of a column that is computed from this one in an unknown way.
    pub fn obscured(self) -> Value {
        if self.reveals() { Value::Computed } else { self }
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

    /// Returns the columns with the first form of the key, unless they would miss a row that
    /// reveals it.
    pub fn finder(&self) -> Option<Finder> {
        let keys = self.columns.iter().enumerate().filter_map(|(column, value)| match *value {
            Value::Key { part, form, is_total } => Some((column, part, form, is_total)),
            _ => None,
        });
        let form = keys.clone().map(|(_, _, form, _)| form).min()?;
        let keys = Vec::from_iter(keys.filter(|key| key.2 == form));
        let of_part = |part: usize| keys.iter().filter(move |key| key.1 == part);
        let copy = |number: usize| {
            let columns = (0..self.parts).map(|part| Some(of_part(part).nth(number)?.0));
            columns.collect::<Option<Vec<usize>>>()
        };
        let copies = Vec::from_iter((0..keys.len()).map_while(copy));
        let is_total = match self.parts {
            1 => keys.iter().any(|key| key.3),
            _ => keys.iter().all(|key| key.3),
        };
        let revealing = self.columns.iter().filter(|value| value.reveals()).count();
        let is_enough = is_total || (self.parts == 1 && revealing == keys.len());
        (!copies.is_empty() && is_enough).then_some(Finder { copies, form, is_total })
    }

    /// Returns the trace after rows were removed by one form. Another form would select others.
    pub fn found_by(&self, finder: &Finder) -> Trace {
        self.with(self.columns.iter().map(|value| match value {
            Value::Key { form, .. } if *form != finder.form => Value::Computed,
            other => *other,
        }))
    }

    /// Returns what an expression has of the key, and adds any new form.
    pub fn value_of(
        &self,
        expression: &dyn Evaluate,
        is_measurement: bool,
        forms: &mut Forms,
    ) -> Value {
        let mut result = Value::Other;
        for (column, value) in self.columns.iter().enumerate() {
            if *value == Value::Other || !expression.reads(column) {
                continue;
            }
            let can_spell = self.parts == 1 && self.flow == Flow::Events;
            let own = match (*value, expression.derivation(column)) {
                _ if expression.is_trivial() => *value,
                (_, Derivation::Identity { spelling: None, is_total: true }) => *value,
                (_, Derivation::Identity { spelling: None, .. }) => value.in_some_rows(),
                (
                    Value::Key { part, form, is_total: was_total },
                    Derivation::Identity { spelling: Some(spelling), is_total },
                ) if can_spell => {
                    let form = form_of(forms, form, spelling);
                    Value::Key { part, form, is_total: was_total && is_total }
                }
                (Value::Key { .. }, derivation) if derivation.is_anonymous(is_measurement) => {
                    if self.is_shared {
                        Value::Beside
                    } else {
                        Value::Other
                    }
                }
                _ => value.obscured(),
            };
            result = match (result.reveals(), own.reveals()) {
                (true, true) => Value::Computed,
                (true, false) => result,
                (false, _) => own,
            };
        }
        result
    }
}

/// Returns the number of a form. The inputs of a union must get the same for equal expressions.
fn form_of(forms: &mut Forms, earlier: usize, spelling: Arc<dyn Evaluate>) -> usize {
    let text = format!("{spelling:?}");
    let known = forms.iter().position(|it| it.0 == earlier && format!("{:?}", it.1) == text);
    1 + known.unwrap_or_else(|| {
        forms.push((earlier, spelling));
        forms.len() - 1
    })
}
